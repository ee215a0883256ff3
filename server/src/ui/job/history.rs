//! Two sections of a job's page: the command that submits the job, and the job's events.

use gristmill_cluster::control::message;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_event::Kind;
use maud::{Html, html};

use super::View;
use crate::metrics::enum_label;
use crate::ui::{advice, time};

/// Quotes words for a shell.
pub fn shell_line<'w>(words: impl IntoIterator<Item = &'w str>) -> String {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_./,:=@%+".contains(&b);
    let quoted = |word: &'w str| {
        if word.bytes().all(is_plain) && !word.is_empty() {
            return word.into();
        }
        // A word that contains a NUL cannot be quoted.
        shlex::try_quote(word).unwrap_or(word.into())
    };
    words.into_iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// The command line that submits the same job again.
pub(super) fn command(job: &api::JobStatus) -> String {
    let spec = job.spec.clone().unwrap_or_default();
    let mut words = vec!["gristmill".to_string(), "submit".into()];
    words.extend(spec_words(&spec));

    let mut next = spec.then.as_deref();
    while let Some(spec) = next {
        let next_words = spec_words(spec);
        words.push("--then".into());
        words.push(shell_line(next_words.iter().map(String::as_str)));
        next = spec.then.as_deref();
    }
    shell_line(words.iter().map(String::as_str))
}

fn spec_words(spec: &api::JobSpec) -> Vec<String> {
    let app = spec.app.clone().unwrap_or_default();
    let mut words = if app.pushed.is_empty() {
        [vec![app.name], app.arguments].concat()
    } else {
        [vec![app.pushed], app.flags].concat()
    };

    // Omit the `--description` of an mrjob script's steps, because `submit` generates it.
    let is_mrjob_script = !app.steps.is_empty();
    if is_mrjob_script {
        words.retain(|word| !word.starts_with("--description="));
    }

    // Everything after `--` is positional, so the job's flags must go before it.
    let positional = match words.iter().position(|word| word == "--") {
        Some(index) => words.split_off(index),
        None => Vec::new(),
    };

    let mut flag = |name: &str, value: String| words.extend([name.to_string(), value]);
    flag("-o", spec.output.clone());
    let numbers = [
        ("--reducers", u64::from(spec.reducers)),
        ("--map-task-size", spec.map_task_bytes),
        ("--skip-bad-records", spec.skip_bad_records),
        ("--max-attempts", spec.max_attempts.into()),
    ];
    for (name, number) in numbers {
        if number > 0 {
            flag(name, number.to_string());
        }
    }

    for (name, input) in spec.input_names.iter().zip(&spec.inputs) {
        flag("--input", format!("{name}={input}"));
    }

    if !spec.keep_steps.is_empty() {
        flag("--keep-steps", spec.keep_steps.clone());
    }
    if spec.priority != 0 {
        flag("--priority", spec.priority.to_string());
    }
    if !spec.format.is_empty() {
        flag("--input-format", spec.format.clone());
    }
    if !spec.encoding.is_empty() {
        flag("--encoding", spec.encoding.clone());
    }

    match spec.compress() {
        api::Compression::Unspecified => {}
        codec => flag("--compress", enum_label(codec.as_str_name(), "COMPRESSION_")),
    }

    match spec.phase() {
        api::Phase::Map => flag("--phase", "map".into()),
        api::Phase::Reduce => flag("--phase", "reduce".into()),
        api::Phase::Unspecified => {}
    }

    for word in &spec.requires {
        flag("--require", word.clone());
    }

    for name in &spec.secrets {
        flag("--secret", name.clone());
    }

    for api::StepNeeds { step, requires, .. } in &spec.step_needs {
        for word in requires {
            flag("--step-require", format!("{step}={word}"));
        }
    }

    let table = spec.table.unwrap_or_default();
    let answers = [
        ("--changed", table.redo_changed, "redo", "accept"),
        ("--moved", table.moved, "yes", "no"),
        ("--dropped", table.restore_dropped, "restore", "skip"),
        ("--already-added", table.already_added, "yes", "no"),
        ("--deleted", table.drop_deleted.then_some(true), "drop", ""),
    ];
    for (name, answer, if_true, if_false) in answers {
        if let Some(answer) = answer {
            flag(name, if answer { if_true } else { if_false }.into());
        }
    }

    let switches = [
        ("--overwrite", spec.overwrite || table.rebuild),
        ("--append", spec.append && !table.rebuild),
        ("--replace-partitions", spec.replace_partitions),
        ("--allow-empty", spec.allow_empty),
        ("--no-backups", spec.no_backups),
    ];
    for (name, is_set) in switches {
        if is_set {
            words.push(name.to_string());
        }
    }

    for name in &spec.only_new {
        words.push(format!("--only-new={name}"));
    }

    words.extend(positional);
    if spec.input_names.is_empty() {
        words.extend_from_slice(&spec.inputs);
    }
    words
}

pub(super) fn events(view: &View<'_>) -> Html {
    let url = |page: &str| format!("/ui/jobs/{}/{page}", view.job.id);
    html! {
        @if view.trace.incidents().next().is_some() {
            div.title {
                h2 { "Events" }
                @if view.has_links() {
                    div.actions {
                        a href=(url("events")) download { "Save as JSON" }
                        a href=(url("report")) download { "Save this page" }
                    }
                }
            }
            div.scrolls {
                table {
                    tbody {
                        @for event in view.trace.incidents().rev() {
                            tr {
                                td { (time(event.time_ms)) }
                                td { (event.what) }
                                td { (event.worker) }
                                // Omit the detail of a failed job, because its error is already shown at the top of
                                // the page.
                                td.text {
                                    @match event.kind() {
                                        Kind::FailedJob => {}
                                        Kind::Pass => (super::link(view, &event.detail)),
                                        _ => (advice::worded(&message::read(&event.detail, &event.fields))),
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
