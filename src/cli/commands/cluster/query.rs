//! `jobs`, `job`, `workers` and `cluster`: the commands that query a cluster.

use clap::{Arg, ArgMatches, Args as _, Command};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_proto::v1::jobs_client::JobsClient;
use serde_json::{Value, json};

use crate::cli::client::{ClusterArgs, WITHIN, answered, block_on, channel, finish};
use crate::cli::output::{Failure, format, output, stdout, table};
use gristmill_engine::sizes::{Size, counted};
use gristmill_server::net::grpc_status;
use gristmill_server::trace::report::{app, state, step_result};

pub(super) fn commands(program: &str, all: Command) -> Command {
    let id =
        || Arg::new("job").value_name("JOB").required(true).help(format!("Id of the job, as listed by {program} jobs"));
    let one = |name, about, example: &str| {
        Command::new(name).about(about).arg(id()).after_help(format!("Example:\n  {program} job {example}"))
    };
    let job = Command::new("job")
        .about("Show, follow, cancel or repeat a job")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(one("show", "Show a job", "show 5b1c0a94e37d2f68-12").arg(output()))
        .subcommand(one("watch", "Follow a job to its end", "watch 5b1c0a94e37d2f68-12"))
        .subcommand(one("cancel", "Cancel a job", "cancel 5b1c0a94e37d2f68-12"))
        .subcommand(
            one("result", "Print the result of a completed job, decompressed", "result 5b1c0a94e37d2f68-12 | head")
                .arg(
                    Arg::new("part")
                        .long("part")
                        .value_name("N")
                        .value_parser(clap::value_parser!(u32))
                        .help("Print only this part, counted from 0"),
                )
                .arg(
                    Arg::new("raw")
                        .long("raw")
                        .action(clap::ArgAction::SetTrue)
                        .help("Print the parts as they are stored, without decompression"),
                ),
        )
        .subcommand(one(
            "retry",
            "Submit a failed or cancelled job again, with the code that was uploaded for it",
            "retry 5b1c0a94e37d2f68-12",
        ))
        .after_help(format!("Example:\n  {program} job show 5b1c0a94e37d2f68-12"));
    let job = super::history::commands(program, job, id);
    let jobs = Command::new("jobs").about("List jobs, the newest first").arg(output());
    let workers = Command::new("workers").about("List workers").arg(output());
    let status = Command::new("status").about("Show the masters and the load of the cluster").arg(output());
    let cluster = Command::new("cluster")
        .about("Show the state of the cluster, or back it up")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(status.after_help(format!("Example:\n  {program} cluster status")))
        .subcommands(super::backup::commands(program))
        .after_help(format!("Example:\n  {program} cluster status"));
    let at = ClusterArgs::augment_args;
    all.subcommand(at(jobs).after_help(format!("Example:\n  {program} jobs")))
        .subcommand(at(job))
        .subcommand(at(workers).after_help(format!("Example:\n  {program} workers -o wide")))
        .subcommand(at(cluster))
        .subcommand(at(super::app::command(program)))
        .subcommand(at(super::data::command(program)))
        .subcommand(at(super::debug::command(program)))
}

fn tasks(counts: Option<&api::TaskCounts>) -> String {
    counts.map_or_else(String::new, |counts| format!("{}/{}", counts.done, counts.total))
}

fn as_json(job: &api::JobStatus) -> Value {
    let counts = |counts: Option<&api::TaskCounts>| {
        counts.map(|c| {
            json!({"total": c.total, "done": c.done, "running": c.running, "backups": c.backups, "failures": c.failures})
        })
    };
    let spec = job.spec.clone().unwrap_or_default();
    let heavy = |h: &api::HeavyKey| json!({"key": String::from_utf8_lossy(&h.key), "values": h.values, "part": h.part});
    let step = |s: &api::StepStatus| json!({"name": s.name, "done": s.done, "rounds": s.rounds, "records": s.records, "bytes": s.bytes, "note": s.note, "duration_ms": s.duration_ms});
    json!({
        "id": job.id, "app": app(job), "state": state(job), "user": job.principal, "inputs": spec.inputs,
        "output": spec.output, "submitted_ms": job.submitted_ms, "started_ms": job.started_ms, "ended_ms": job.ended_ms,
        "maps": counts(job.maps.as_ref()), "reduces": counts(job.reduces.as_ref()), "input_bytes": job.input_bytes,
        "bad_records": job.bad_records, "output_records": job.output_records, "output_bytes": job.output_bytes, "counters": job.all_counters(),
        "error": job.error.as_ref().map(|e| {
            let reason = e.reason().as_str_name().trim_start_matches("REASON_").to_lowercase();
            json!({"reason": reason, "message": e.message, "next_step": e.next_step})
        }),
        "retry_of": job.retry_of, "next": job.next, "notices": job.notices,
        "heaviest": job.heaviest.iter().map(heavy).collect::<Vec<_>>(),
        "steps": job.steps.iter().map(step).collect::<Vec<_>>(), "parent": job.parent,
        "pass": job.pass.as_ref().map(|pass| json!({"job": pass.job, "label": pass.label})),
    })
}

pub(super) fn jobs(of: &ArgMatches) -> Result<(), Failure> {
    let channel = channel(of)?;
    let jobs = block_on(async {
        let mut client = JobsClient::new(channel);
        let mut jobs = Vec::new();
        let mut page_token = String::new();
        loop {
            let request = api::ListJobsRequest { page_size: 1000, page_token, ..Default::default() };
            let page = answered(client.list(grpc_status::request(request, WITHIN))).await?;
            jobs.extend(page.jobs);
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(jobs);
            }
        }
    })?;

    stdout::print(match format(of) {
        "json" => Value::from(jobs.iter().map(as_json).collect::<Vec<_>>()).to_string() + "\n",
        "name" => jobs.iter().map(|job| job.id.clone() + "\n").collect(),
        format => {
            let mut head = vec!["JOB", "APP", "STATE", "MAPS", "REDUCES"];
            if format == "wide" {
                head.extend(["USER", "OUTPUT", "RECORDS"]);
            }

            let row = |job: &api::JobStatus| {
                let mut row =
                    vec![job.id.clone(), app(job), state(job), tasks(job.maps.as_ref()), tasks(job.reduces.as_ref())];
                if format == "wide" {
                    let output = job.spec.as_ref().map(|spec| spec.output.clone()).unwrap_or_default();
                    row.extend([job.principal.clone(), output, job.output_records.to_string()]);
                }
                row
            };

            let head = head.into_iter().map(String::from).collect();
            table(&std::iter::once(head).chain(jobs.iter().map(row)).collect::<Vec<_>>())
        }
    })
}

fn state_text(job: &api::JobStatus) -> String {
    let spec = job.spec.clone().unwrap_or_default();
    let mut rows = vec![
        ("job", job.id.clone()),
        ("app", [vec![app(job)], spec.app.unwrap_or_default().arguments].concat().join(" ")),
        ("state", state(job)),
        ("inputs", spec.inputs.join(" ")),
        ("output", spec.output),
        ("maps", tasks(job.maps.as_ref())),
        ("reduces", tasks(job.reduces.as_ref())),
        ("records", job.output_records.to_string()),
    ];
    if job.bad_records > 0 {
        rows.push(("bad records", job.bad_records.to_string()));
    }

    let step = |step: &api::StepStatus| format!("{}: {}", step.name, step_result(step));
    rows.extend(job.steps.iter().filter(|step| step.rounds > 0).map(|one| ("step", step(one))));
    rows.extend(job.pass.iter().map(|pass| ("latest pass", format!("{}: job {}", pass.label, pass.job))));
    rows.push(("pass of", job.parent.clone()));
    let counters = job.all_counters().iter().map(|(name, n)| format!("{name}={n}")).collect::<Vec<_>>();
    rows.push(("counters", counters.join(" ")));
    rows.extend(job.notices.iter().map(|waits| ("waits", waits.clone())));
    if let Some(error) = &job.error {
        rows.push(("error", error.message.clone()));
        rows.push(("next step", error.next_step.clone()));
    }

    rows.retain(|(_, value)| !value.is_empty());
    table(&rows.into_iter().map(|(name, value)| vec![name.to_string(), value]).collect::<Vec<_>>())
}

pub(super) fn job(program: &str, of: &ArgMatches) -> Result<(), Failure> {
    let Some((what, of)) = of.subcommand() else { return Ok(()) };
    let id = of.get_one::<String>("job").cloned().unwrap_or_default();
    let channel = channel(of)?;
    match what {
        "show" => {
            let job = finish(channel.status(&id))?;
            stdout::print(match format(of) {
                "json" => as_json(&job).to_string() + "\n",
                "name" => job.id + "\n",
                _ => state_text(&job),
            })
        }
        "cancel" => {
            let job = finish(channel.cancel(&id))?;
            stdout::print(format!("{} is {}\n", job.id, state(&job)))
        }
        "retry" => {
            let request = api::RetryJobRequest { job: id, key: crate::client::jobs::key() };
            let done = block_on(answered(JobsClient::new(channel).retry(grpc_status::request(request, WITHIN))))?;
            stdout::print(done.job + "\n")
        }
        "result" => super::result::result(&channel, &id, of),
        _ => match super::history::command(what, of, channel.clone(), &id) {
            Some(done) => done,
            None => super::submit::watch(program, &channel, &id),
        },
    }
}

pub(super) fn workers(of: &ArgMatches) -> Result<(), Failure> {
    let mut client = ClusterClient::new(channel(of)?);
    let found =
        block_on(async { answered(client.workers(grpc_status::request(api::WorkersRequest {}, WITHIN))).await })?;
    let workers = found.workers;
    stdout::print(match format(of) {
        "json" => {
            let worker = |w: &api::Worker| {
                json!({
                    "name": w.name, "address": w.address, "state": w.state, "slots": w.slots, "busy_slots": w.busy_slots,
                    "incarnation": w.incarnation, "apps": w.apps,
                })
            };
            Value::from(workers.iter().map(worker).collect::<Vec<_>>()).to_string() + "\n"
        }
        "name" => workers.iter().map(|worker| worker.name.clone() + "\n").collect(),
        format => {
            let mut rows = vec![["WORKER", "STATE", "BUSY", "ADDRESS"].map(String::from).to_vec()];
            if format == "wide" {
                rows[0].push("APPS".into());
            }

            rows.extend(workers.iter().map(|w| {
                let busy = format!("{}/{}", w.busy_slots, w.slots);
                let mut row = vec![w.name.clone(), w.state.clone(), busy, w.address.clone()];
                if format == "wide" {
                    row.push(w.apps.join(","));
                }
                row
            }));
            table(&rows)
        }
    })
}

pub(super) fn cluster(of: &ArgMatches) -> Result<(), Failure> {
    let Some((what, of)) = of.subcommand() else { return Ok(()) };
    let mut client = ClusterClient::new(channel(of)?);
    match what {
        "backup" => return super::backup::take(client, of),
        "backups" => return super::backup::list(client, of),
        _ => {}
    }

    let s = block_on(async { answered(client.status(grpc_status::request(api::StatusRequest {}, WITHIN))).await })?;
    let role = |m: &api::MasterStatus| match (m.leader, m.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    stdout::print(match format(of) {
        "json" => {
            let master = |m: &api::MasterStatus| {
                json!({
                    "id": m.id, "address": m.address, "role": role(m), "matched": m.matched, "log_bytes": m.log_bytes,
                    "log_entries": m.log_entries, "snapshot_bytes": m.snapshot_bytes,
                })
            };
            let masters: Vec<Value> = s.masters.iter().map(master).collect();
            let all = json!({
                "cluster": s.cluster, "term": s.term, "applied": s.applied, "masters": masters, "workers": s.workers,
                "slots": s.slots, "busy_slots": s.busy_slots, "queued_jobs": s.queued_jobs,
                "running_jobs": s.running_jobs, "state_digest": s.state_digest, "version": s.version,
                "feature_level": s.feature_level,
            });
            all.to_string() + "\n"
        }
        "name" => s.cluster + "\n",
        _ => {
            let head = format!(
                "cluster {}, term {}, {}, {} of {} busy, {} running, {} queued\n",
                s.cluster,
                s.term,
                counted(s.workers.into(), "worker"),
                s.busy_slots,
                counted(s.slots.into(), "slot"),
                counted(s.running_jobs.into(), "job"),
                s.queued_jobs
            );
            let row = |m: &api::MasterStatus| {
                let log = match m.log_bytes {
                    0 => "log size unknown".into(),
                    bytes => format!("log {}, entries since snapshot: {}", Size(bytes), m.log_entries),
                };
                let replicated = match m.matched {
                    0 if !m.leader => "has not answered the leader".into(),
                    entry => format!("replicated to entry {entry}"),
                };
                vec![role(m).to_string(), m.id.clone(), m.address.clone(), replicated, log]
            };
            head + &table(&s.masters.iter().map(row).collect::<Vec<_>>())
        }
    })
}
