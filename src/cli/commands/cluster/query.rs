//! `jobs`, `job`, `workers` and `cluster`: the commands that query a cluster.

use clap::{Arg, ArgMatches, Args as _, Command};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_proto::v1::jobs_client::JobsClient;
use serde_json::{Value, json};

use super::json_array;
use crate::cli::client::{ClusterArgs, WITHIN, answered, block_on, channel, finish};
use crate::cli::output::failure::one_line;
use crate::cli::output::report::shown_counters;
use crate::cli::output::{Failure, format, output, stdout, table};
use gristmill_cluster::control::figures;
use gristmill_engine::sizes::{Size, counted};
use gristmill_server::net::grpc_status;
use gristmill_server::trace::names::{Caption, name};
use gristmill_server::trace::records::{result_records, step_results};
use gristmill_server::trace::remaining::remaining_text;
use gristmill_server::trace::report::{app, state};

pub(super) fn commands(program: &str, root: Command) -> Command {
    let id =
        || Arg::new("job").value_name("JOB").required(true).help(format!("Id of the job, as listed by {program} jobs"));
    let job_command = |name, about, example: &str| {
        Command::new(name).about(about).arg(id()).after_help(format!("Example:\n  {program} job {example}"))
    };
    let job = Command::new("job")
        .about("Show, follow, cancel or repeat a job")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(job_command("show", "Show a job", "show 5b1c0a94e37d2f68-12").arg(output()))
        .subcommand(job_command("watch", "Follow a job to its end", "watch 5b1c0a94e37d2f68-12"))
        .subcommand(job_command("cancel", "Cancel a job", "cancel 5b1c0a94e37d2f68-12"))
        .subcommand(
            job_command(
                "result",
                "Print the result of a completed job, decompressed",
                "result 5b1c0a94e37d2f68-12 | head",
            )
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
        .subcommand(job_command(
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
    let with_cluster_flags = ClusterArgs::augment_args;
    root.subcommand(with_cluster_flags(jobs).after_help(format!("Example:\n  {program} jobs")))
        .subcommand(with_cluster_flags(job))
        .subcommand(with_cluster_flags(workers).after_help(format!("Example:\n  {program} workers -o wide")))
        .subcommand(with_cluster_flags(cluster))
        .subcommand(with_cluster_flags(super::app::command(program)))
        .subcommand(with_cluster_flags(super::data::command(program)))
        .subcommand(with_cluster_flags(super::debug::command(program)))
}

fn tasks(counts: Option<&api::TaskCounts>) -> String {
    counts.map_or_else(String::new, |counts| format!("{}/{}", counts.done, counts.total))
}

fn as_json(job: &api::JobStatus) -> Value {
    let counts = |counts: Option<&api::TaskCounts>| {
        counts.map(|tasks| {
            json!({
                "total": tasks.total, "done": tasks.done, "running": tasks.running, "backups": tasks.backups,
                "failures": tasks.failures, "progress": f64::from(tasks.progress_ppm) / 1e6,
            })
        })
    };
    let heavy =
        |key: &api::HeavyKey| json!({"key": String::from_utf8_lossy(&key.key), "values": key.values, "part": key.part});
    let step = |step: &api::StepStatus| {
        json!({
            "name": step.name, "done": step.done, "rounds": step.rounds, "records": step.records, "bytes": step.bytes,
            "note": step.note, "duration_ms": step.duration_ms,
        })
    };
    let error = job.error.as_ref().map(|error| {
        let reason = error.reason().as_str_name().trim_start_matches("REASON_").to_lowercase();
        json!({"reason": reason, "message": error.message, "next_step": error.next_step})
    });

    let spec = job.spec.clone().unwrap_or_default();
    json!({
        "id": job.id, "app": app(job), "state": state(job), "user": job.principal, "inputs": spec.inputs,
        "output": spec.output, "submitted_ms": job.submitted_ms, "started_ms": job.started_ms, "ended_ms": job.ended_ms,
        "maps": counts(job.maps.as_ref()), "reduces": counts(job.reduces.as_ref()), "input_bytes": job.input_bytes,
        "withheld": job.withheld,
        "bad_records": job.bad_records, "output_records": job.output_records, "output_bytes": job.output_bytes,
        "counters": shown_counters(job), "error": error, "retry_of": job.retry_of, "next": job.next,
        "notices": job.notices, "name": name(job), "functions": figures::summed(&job.functions),
        "heaviest": job.heaviest.iter().map(heavy).collect::<Vec<_>>(),
        "steps": job.steps.iter().map(step).collect::<Vec<_>>(), "parent": job.parent,
        "pass": job.pass.as_ref().map(|pass| json!({"job": pass.job, "label": pass.label})),
    })
}

pub(super) fn jobs(matches: &ArgMatches) -> Result<(), Failure> {
    let channel = channel(matches)?;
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

    stdout::print(match format(matches) {
        "json" => json_array(jobs.iter().map(as_json)),
        "name" => jobs.iter().map(|job| job.id.clone() + "\n").collect(),
        format => {
            let mut head = vec!["JOB", "APP", "STATE", "MAPS", "REDUCES"];
            if format == "wide" {
                head.extend(["USER", "OUTPUT", "RECORDS"]);
            }
            let has_names = jobs.iter().any(|job| own_name(job).is_some());
            if has_names {
                head.push("NAME");
            }

            let row = |job: &api::JobStatus| {
                let mut row =
                    vec![job.id.clone(), app(job), state(job), tasks(job.maps.as_ref()), tasks(job.reduces.as_ref())];
                if format == "wide" {
                    let output = job.spec.as_ref().map(|spec| spec.output.clone()).unwrap_or_default();
                    row.extend([job.principal.clone(), output, records(job)]);
                }
                if has_names {
                    row.push(own_name(job).unwrap_or_default());
                }
                row
            };

            let mut rows = vec![head.into_iter().map(String::from).collect()];
            rows.extend(jobs.iter().map(row));
            table(&rows)
        }
    })
}

/// The name of a job, if it does not simply follow from its app.
fn own_name(job: &api::JobStatus) -> Option<String> {
    let name = name(job);
    let is_of_app = name.split(' ').next() == Some(&app(job));
    if is_of_app { None } else { Some(one_line(&name)) }
}

/// The number of records in a job's result. Empty if it is not known.
fn records(job: &api::JobStatus) -> String {
    result_records(job).map(|records| records.to_string()).unwrap_or_default()
}

fn state_text(job: &api::JobStatus) -> String {
    let spec = job.spec.clone().unwrap_or_default();
    let mut command_line = vec![app(job)];
    // The arguments of a Dataset's job are its plan.
    if Caption::of(job).is_none() {
        command_line.extend(spec.app.unwrap_or_default().arguments);
    }

    let mut rows = vec![
        ("job", job.id.clone()),
        ("name", own_name(job).unwrap_or_default()),
        ("app", command_line.join(" ")),
        ("state", state(job)),
        ("time left", remaining_text(job).unwrap_or_default()),
        ("inputs", spec.inputs.join(" ")),
        ("output", spec.output),
        ("maps", tasks(job.maps.as_ref())),
        ("reduces", tasks(job.reduces.as_ref())),
        ("records", records(job)),
    ];
    if job.bad_records > 0 {
        rows.push(("bad records", job.bad_records.to_string()));
    }

    for (step, result) in job.steps.iter().zip(step_results(job)) {
        if step.rounds > 0 {
            rows.push(("step", format!("{}: {result}", step.name)));
        }
    }
    if let Some(pass) = &job.pass {
        rows.push(("latest pass", format!("{}: job {}", pass.label, pass.job)));
    }
    rows.push(("pass of", job.parent.clone()));
    rows.extend(figures::summed(&job.functions).lines().into_iter().map(|line| ("function", line)));

    let counters = shown_counters(job).iter().map(|(name, n)| format!("{name}={n}")).collect::<Vec<_>>();
    rows.push(("counters", counters.join(" ")));
    rows.extend(job.notices.iter().map(|waits| ("waits", waits.clone())));
    if let Some(error) = &job.error {
        rows.push(("error", error.message.clone()));
        rows.push(("next step", error.next_step.clone()));
    }
    rows.push(("note", job.withheld.clone()));

    rows.retain(|(_, value)| !value.is_empty());
    let cells: Vec<_> = rows.into_iter().map(|(name, value)| vec![name.to_string(), value]).collect();
    table(&cells)
}

pub(super) fn job(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let id = matches.get_one::<String>("job").cloned().unwrap_or_default();
    let channel = channel(matches)?;
    match subcommand {
        "show" => {
            let job = finish(channel.status(&id))?;
            stdout::print(match format(matches) {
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
            let mut client = JobsClient::new(channel);
            let reply = block_on(answered(client.retry(grpc_status::request(request, WITHIN))))?;
            stdout::print(reply.job + "\n")
        }
        "result" => super::result::result(&channel, &id, matches),
        "watch" => super::submit::watch(program, &channel, &id),
        _ => super::history::command(subcommand, matches, channel, &id),
    }
}

fn load_as_json(load: api::WorkerLoad) -> Value {
    json!({
        "busy_millicores": load.busy_millicores, "cores": load.cores, "used_memory_bytes": load.used_memory_bytes,
        "memory_bytes": load.memory_bytes, "free_scratch_bytes": load.free_scratch_bytes,
    })
}

fn load_cells(load: api::WorkerLoad) -> [String; 3] {
    [
        format!("{:.1}/{}", f64::from(load.busy_millicores) / 1e3, load.cores),
        format!("{}/{}", Size(load.used_memory_bytes), Size(load.memory_bytes)),
        load.free_scratch_bytes.map(|bytes| Size(bytes).to_string()).unwrap_or_default(),
    ]
}

pub(super) fn workers(matches: &ArgMatches) -> Result<(), Failure> {
    let mut client = ClusterClient::new(channel(matches)?);
    let request = grpc_status::request(api::WorkersRequest {}, WITHIN);
    let workers = block_on(answered(client.workers(request)))?.workers;

    stdout::print(match format(matches) {
        "json" => {
            let as_json = |worker: &api::Worker| {
                json!({
                    "name": worker.name, "address": worker.address, "state": worker.state, "slots": worker.slots,
                    "busy_slots": worker.busy_slots, "incarnation": worker.incarnation, "apps": worker.apps,
                    "capabilities": worker.capabilities, "jobs": worker.jobs, "load": worker.load.map(load_as_json),
                })
            };
            json_array(workers.iter().map(as_json))
        }
        "name" => workers.iter().map(|worker| worker.name.clone() + "\n").collect(),
        format => {
            let mut rows = vec![["WORKER", "STATE", "BUSY", "ADDRESS"].map(String::from).to_vec()];
            if format == "wide" {
                rows[0].extend(["APPS", "CORES", "MEMORY", "FREE SCRATCH", "CAPABILITIES", "JOBS"].map(String::from));
            }

            for worker in &workers {
                let busy = format!("{}/{}", worker.busy_slots, worker.slots);
                let mut row = vec![worker.name.clone(), worker.state.clone(), busy, worker.address.clone()];
                if format == "wide" {
                    row.push(worker.apps.join(","));
                    row.extend(worker.load.map(load_cells).unwrap_or_default());
                    row.push(worker.capabilities.join(","));
                    row.push(worker.jobs.join(","));
                }
                rows.push(row);
            }
            table(&rows)
        }
    })
}

pub(super) fn cluster(matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let mut client = ClusterClient::new(channel(matches)?);
    match subcommand {
        "backup" => return super::backup::take(client, matches),
        "backups" => return super::backup::list(client, matches),
        _ => {}
    }

    let request = grpc_status::request(api::StatusRequest {}, WITHIN);
    let status = block_on(answered(client.status(request)))?;

    let role = |master: &api::MasterStatus| match (master.leader, master.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    stdout::print(match format(matches) {
        "json" => {
            let as_json = |master: &api::MasterStatus| {
                json!({
                    "id": master.id, "address": master.address, "role": role(master), "matched": master.matched,
                    "log_bytes": master.log_bytes, "log_entries": master.log_entries,
                    "snapshot_bytes": master.snapshot_bytes,
                })
            };
            let masters: Vec<Value> = status.masters.iter().map(as_json).collect();
            let json = json!({
                "cluster": status.cluster, "term": status.term, "applied": status.applied, "masters": masters,
                "workers": status.workers, "slots": status.slots, "busy_slots": status.busy_slots,
                "queued_jobs": status.queued_jobs, "running_jobs": status.running_jobs,
                "state_digest": status.state_digest, "version": status.version, "feature_level": status.feature_level,
            });
            json.to_string() + "\n"
        }
        "name" => status.cluster + "\n",
        _ => {
            let head = format!(
                "cluster {}, term {}, {}, {} of {} busy, {} running, {} queued\n",
                status.cluster,
                status.term,
                counted(status.workers.into(), "worker"),
                status.busy_slots,
                counted(status.slots.into(), "slot"),
                counted(status.running_jobs.into(), "job"),
                status.queued_jobs
            );
            let row = |master: &api::MasterStatus| {
                let log = match master.log_bytes {
                    0 => "log size unknown".into(),
                    bytes => format!("log {}, entries since snapshot: {}", Size(bytes), master.log_entries),
                };
                let replicated = match master.matched {
                    0 if !master.leader => "has not answered the leader".into(),
                    entry => format!("replicated to entry {entry}"),
                };
                vec![role(master).to_string(), master.id.clone(), master.address.clone(), replicated, log]
            };
            head + &table(&status.masters.iter().map(row).collect::<Vec<_>>())
        }
    })
}
