//! The names by which people know a job and its steps.

use gristmill_engine::registry::CARE_APP;
use gristmill_proto::v1 as api;
use serde::Deserialize;

use super::report::app;

/// What the plan of a Dataset says for people. Mirrors `Caption` in python/gristmill/_plan/captions.py.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Caption {
    /// The user's name for the job, or its script and action. Empty in the plans of earlier releases.
    pub title: String,
    /// What each step does, in the words of `Dataset.explain`.
    pub steps: Vec<String>,
}

#[derive(Deserialize)]
struct Plan {
    #[serde(default)]
    caption: Caption,
}

impl Caption {
    /// `None` unless the job belongs to a Dataset of Python.
    pub fn of(job: &api::JobStatus) -> Option<Self> {
        let app = job.spec.as_ref()?.app.as_ref()?;
        if app.name != "python" {
            return None;
        }

        let plan = app.arguments.iter().find_map(|flag| flag.strip_prefix("--plan="))?;
        Some(serde_json::from_str::<Plan>(plan).ok()?.caption)
    }
}

/// The user's name for a job, or else what it runs, as in "nightly.py: write_parquet" or "python index.py".
pub fn name(job: &api::JobStatus) -> String {
    if let Some(name) = job.spec.as_ref().and_then(|spec| spec.labels.get("name")) {
        return name.clone();
    }
    if let Some(Caption { title, .. }) = Caption::of(job)
        && !title.is_empty()
    {
        return title;
    }

    let Some(spec) = job.spec.as_ref().and_then(|spec| spec.app.as_ref()) else { return String::new() };
    if spec.name == CARE_APP {
        let drops = spec.arguments.iter().any(|flag| flag.starts_with("--drop"));
        return if drops { "table drop" } else { "table compact" }.into();
    }
    match user_file(spec) {
        Some(file) => format!("{} {file}", app(job)),
        None => app(job),
    }
}

/// The name of the Python or WebAssembly file that an app runs, if it runs one.
fn user_file(app: &api::App) -> Option<&str> {
    let runs_file = app.pushed.is_empty() && matches!(app.name.as_str(), "python" | "wasm");
    if !runs_file {
        return None;
    }

    let path = app.arguments.last()?;
    let file = path.rsplit('/').next()?;
    let is_code = file.ends_with(".py") || file.ends_with(".wasm");
    if is_code { Some(file) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_named_after_its_user_its_script_or_its_app() {
        let cases: [(&str, &[&str], &str); 5] = [
            ("python", &[r#"--plan={"graph": 1, "caption": {"title": "a.py: count"}}"#], "a.py: count"),
            ("python", &["--plan={}", "job-1.plan"], "python"),
            ("python", &["jobs/index.py"], "python index.py"),
            (CARE_APP, &["--drop=day=1"], "table drop"),
            ("sort", &["--plan=x"], "sort"),
        ];
        for (app, arguments, expected) in cases {
            let mut spec = api::JobSpec::new(app, ["in"], "out").with_arguments(arguments.iter().copied());
            let job = |spec: &api::JobSpec| api::JobStatus { spec: Some(spec.clone()), ..Default::default() };
            assert_eq!(name(&job(&spec)), expected);

            spec.labels.insert("name".into(), "nightly".into());
            assert_eq!(name(&job(&spec)), "nightly");
        }
    }
}
