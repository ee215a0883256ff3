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
    /// Set if the action returns the job's records as they are: how many of them it returns at most.
    pub max_records: Option<u64>,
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

/// The user's name for a job, or else what it runs, as in "nightly.py: write_parquet" or "streaming map.py".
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

    let mut words = vec![app(job)];
    words.extend(programs(spec).into_iter().map(String::from));
    words.join(" ")
}

/// The names of the user's programs that an app runs. A pushed app is known by its own name instead.
fn programs(app: &api::App) -> Vec<&str> {
    match app.name.as_str() {
        _ if !app.pushed.is_empty() => Vec::new(),
        "python" | "wasm" | "mrjob" => Vec::from_iter(user_file(app)),
        "streaming" => scripts(app),
        _ => Vec::new(),
    }
}

/// The scripts of a streaming job's mapper, combiner and reducer, each once.
fn scripts(app: &api::App) -> Vec<&str> {
    let mut scripts = Vec::new();
    for stage in ["mapper", "combiner", "reducer"] {
        if let Some(script) = flag_value(app, stage).and_then(|command| script_of(app, command))
            && script != "NONE"
            && !scripts.contains(&script)
        {
            scripts.push(script);
        }
    }
    scripts
}

/// The first shipped file that a command names, as "map.py" in "python3 map.py", or else the command's program.
fn script_of<'c>(app: &api::App, command: &'c str) -> Option<&'c str> {
    let words = || command.split_whitespace().map(|word| file_name(word.trim_matches(['"', '\''])));
    let is_shipped = |word: &&str| app.files.iter().any(|file| file_name(&file.path) == *word);
    words().find(is_shipped).or_else(|| words().next())
}

fn flag_value<'a>(app: &'a api::App, name: &str) -> Option<&'a str> {
    let flag = format!("--{name}");
    let mut arguments = app.arguments.iter();
    while let Some(argument) = arguments.next() {
        if *argument == flag {
            return arguments.next().map(String::as_str);
        }
        if let Some(value) = argument.strip_prefix(&flag).and_then(|rest| rest.strip_prefix('=')) {
            return Some(value);
        }
    }
    None
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// The name of the Python or WebAssembly file that an app runs, if it runs one.
fn user_file(app: &api::App) -> Option<&str> {
    let is_code = |word: &&String| !word.starts_with('-') && (word.ends_with(".py") || word.ends_with(".wasm"));
    app.arguments.iter().rfind(is_code).map(|path| file_name(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_named_after_its_user_its_script_or_its_app() {
        let cases: [(&str, &[&str], &str); 8] = [
            ("python", &[r#"--plan={"graph": 1, "caption": {"title": "a.py: count"}}"#], "a.py: count"),
            ("python", &["--plan={}", "job-1.plan"], "python"),
            ("python", &["jobs/index.py"], "python index.py"),
            ("streaming", &["--mapper=python3 bin/map.py", "--reducer=sum.sh -x"], "streaming map.py sum.sh"),
            ("streaming", &["--mapper", "grep rye", "--reducer", "NONE"], "streaming grep"),
            ("streaming", &["--mapper=cat", "--combiner=./sum.sh", "--reducer=sum.sh"], "streaming cat sum.sh"),
            (CARE_APP, &["--drop=day=1"], "table drop"),
            ("sort", &["--plan=x"], "sort"),
        ];
        for (app, arguments, expected) in cases {
            let mut spec = api::JobSpec::new(app, ["in"], "out").with_arguments(arguments.iter().copied());
            let shipped = api::AppFile { path: "bin/map.py".into(), ..Default::default() };
            spec.app.as_mut().unwrap().files.push(shipped);
            let job = |spec: &api::JobSpec| api::JobStatus { spec: Some(spec.clone()), ..Default::default() };
            assert_eq!(name(&job(&spec)), expected);

            spec.labels.insert("name".into(), "nightly".into());
            assert_eq!(name(&job(&spec)), "nightly");
        }
    }
}
