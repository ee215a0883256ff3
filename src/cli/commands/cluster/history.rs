//! `job events`, `job report` and `job logs`: a job's history, its report, and the log lines of its tasks. They work
//! for both running and finished jobs.

use clap::{Arg, ArgAction, ArgMatches, Command};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_event::Kind;
use gristmill_proto::v1::jobs_client::JobsClient;
use serde_json::{Value, json};

use super::json_array;
use super::report::{seconds, text};
use crate::cli::client::{Client, WITHIN, answered, block_on};
use crate::cli::output::{Failure, format, stdout, table};
use gristmill_server::net::grpc_status;
use gristmill_server::trace::Trace;
use gristmill_server::trace::report::Report;

fn output() -> Arg {
    let output = Arg::new("output").long("output").short('o').value_name("FORMAT").default_value("table");
    output.value_parser(["table", "json"]).help("Output format")
}

/// The `--output` flag of `job report`. Its value is a format, or the name of an HTML file to write.
fn page() -> Arg {
    let parse = |text: &str| match text {
        "table" | "json" => Ok(text.to_string()),
        _ if cfg!(feature = "ui") && text.ends_with(".html") => Ok(text.to_string()),
        _ => Err("write table, json or the name of a file that ends in .html"),
    };
    output()
        .value_name("FORMAT|FILE.html")
        .value_parser(parse)
        .help("Output format: table or json; or the name of an HTML file to write, with the job's complete page")
}

/// Adds these commands to `job`.
pub(super) fn commands(program: &str, job: Command, id: impl Fn() -> Arg) -> Command {
    let job_command = |name, about, example: &str| {
        Command::new(name).about(about).arg(id()).after_help(format!("Example:\n  {program} job {example}"))
    };
    let events = job_command("events", "List the events of a job, oldest first", "events 5b1c0a94e37d2f68-12");
    let report = job_command(
        "report",
        "Show the run times of a job's stages and tasks, and its failures",
        "report 5b1c0a94e37d2f68-12",
    );
    let report = report.arg(page());
    let task = Arg::new("task")
        .long("task")
        .value_name("TASK")
        .help("Show only lines of this task, such as 'map 12', 'reduce 0' or survey");
    let follow = Arg::new("follow").long("follow").short('f').action(ArgAction::SetTrue);
    let logs = job_command(
        "logs",
        "Show the log lines of a job's tasks, and why attempts failed",
        "logs 5b1c0a94e37d2f68-12 --task 'map 3'",
    );
    let logs = logs.arg(task).arg(follow.help("Print new lines until the job ends")).arg(output());
    job.subcommand(events.arg(output())).subcommand(report).subcommand(logs)
}

/// Runs one of these commands.
pub(super) fn command(name: &str, matches: &ArgMatches, channel: Client, id: &str) -> Result<(), Failure> {
    match name {
        "events" => events(matches, channel, id),
        "report" => report(matches, channel, id),
        "logs" => logs(matches, channel, id),
        _ => Ok(()),
    }
}

/// All events of a job.
async fn history(channel: Client, job: &str) -> Result<Vec<api::JobEvent>, Failure> {
    let request = api::HistoryRequest { job: job.into(), ..Default::default() };
    let mut client = JobsClient::new(channel);
    let mut answers = answered(client.history(grpc_status::request(request, WITHIN))).await?;
    let mut events = Vec::new();
    let failed = |status: tonic::Status| Failure::Cluster(status.message().into());
    while let Some(event) = answers.message().await.map_err(failed)? {
        events.push(event);
    }
    Ok(events)
}

fn kind(event: &api::JobEvent) -> String {
    event.kind().as_str_name().trim_start_matches("KIND_").to_lowercase()
}

fn as_json(event: &api::JobEvent) -> Value {
    json!({
        "time_ms": event.time_ms, "kind": kind(event), "what": event.what, "detail": event.detail, "task": event.task,
        "attempt": event.attempt, "worker": event.worker, "given_ms": event.given_ms, "backup": event.backup,
        "input_bytes": event.input_bytes, "output_records": event.output_records, "output_bytes": event.output_bytes,
        "spilled_bytes": event.spilled_bytes, "fetched_after_ms": event.fetched_after_ms,
        "cause": event.cause().as_str_name().trim_start_matches("CAUSE_").to_lowercase(),
    })
}

fn events(matches: &ArgMatches, channel: Client, id: &str) -> Result<(), Failure> {
    let events = block_on(history(channel, id))?;
    if format(matches) == "json" {
        return stdout::print(json_array(events.iter().map(as_json)));
    }

    let submitted_ms = events.iter().find(|event| event.kind() == Kind::Submitted).map_or(0, |event| event.time_ms);
    let row = |event: &api::JobEvent| {
        let after = seconds(event.time_ms.saturating_sub(submitted_ms));
        vec![after, event.what.clone(), event.worker.clone(), event.attempt.clone(), event.detail.clone()]
    };
    let head = ["AFTER", "EVENT", "WORKER", "ATTEMPT", "DETAIL"].map(String::from).to_vec();
    let mut rows = vec![head];
    rows.extend(events.iter().map(row));
    stdout::print(table(&rows))
}

fn report(matches: &ArgMatches, channel: Client, id: &str) -> Result<(), Failure> {
    let (job, events) = block_on(async {
        let job = channel.status(id).await?;
        Ok((job, history(channel, id).await?))
    })?;
    let trace = Trace::of(&events);
    let report = Report::of(&job, &trace);
    stdout::print(match format(matches) {
        #[cfg(feature = "ui")]
        path if path.ends_with(".html") => {
            let written = std::fs::write(path, gristmill_server::ui::job::standalone_page(&job, &trace));
            return written.map_err(|source| Failure::File { action: "write", path: path.into(), source });
        }
        "json" => json!(report).to_string() + "\n",
        _ => text(&report),
    })
}

/// Prints log lines as they arrive; with `-o json`, one object per line.
fn logs(matches: &ArgMatches, channel: Client, id: &str) -> Result<(), Failure> {
    let json = format(matches) == "json";
    let follow = matches.get_flag("follow");
    let task = matches.get_one::<String>("task").cloned().unwrap_or_default();
    block_on(async {
        let request = api::LogsRequest { job: id.into(), task, follow };
        let mut client = JobsClient::new(channel);

        // Only the start of the stream has a deadline, because the logs may be followed for as long as the job runs.
        let mut answers = answered(client.logs(request)).await?;
        let failed = |status: tonic::Status| Failure::Cluster(status.message().into());
        while let Some(log_line) = answers.message().await.map_err(failed)? {
            let kind = log_line.kind().as_str_name().trim_start_matches("KIND_").to_lowercase();
            let api::LogLine { time_ms, task, attempt, worker, line, data, .. } = log_line;
            if json {
                let object = json!({
                    "time_ms": time_ms, "task": task, "attempt": attempt, "worker": worker, "line": line,
                    "kind": kind, "data": data,
                });
                stdout::print(format!("{object}\n"))?;
            } else {
                stdout::print(format!("{task} [{attempt} on {worker}] {line}\n"))?;
            }
        }
        Ok(())
    })
}
