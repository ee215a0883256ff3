//! Pages for masters, workers and worker pools.

use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{Sections, Visitor, duration, encoded, size};
use gristmill_engine::sizes::{counted, grouped};

pub(crate) fn cluster(status: &api::ClusterStatus) -> Sections {
    let facts = [
        ("Cluster", status.cluster.clone()),
        ("Term", grouped(status.term)),
        ("Applied", entries(status.applied)),
        ("Workers", grouped(status.workers.into())),
        ("Slots", format!("{} of {} busy", status.busy_slots, status.slots)),
        ("Jobs", format!("{} running, {} queued", status.running_jobs, status.queued_jobs)),
        ("Version", format!("{}, feature level {}", status.version, status.feature_level)),
    ];
    let head = html! {
        h1 { "Cluster" }
        dl.facts.card {
            @for (name, value) in facts {
                div {
                    dt { (name) }
                    dd { (value) }
                }
            }
        }
    };

    let masters = html! {
        h2 { "Masters" }
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Address" }
                        th { "Role" }
                        th.number { "Lag" }
                        th.number { "Log" }
                        th.number { "Snapshot" }
                        th { "Id" }
                    }
                }
                tbody {
                    @for master in &status.masters {
                        (master_row(master, status.applied))
                    }
                }
            }
        }
    };
    vec![("cluster", head), ("masters", masters)]
}

fn entries(n: u64) -> String {
    format!("{} {}", grouped(n), if n == 1 { "entry" } else { "entries" })
}

fn master_row(master: &api::MasterStatus, applied: u64) -> Html {
    let role = match (master.leader, master.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };

    let lag = match master.matched {
        _ if master.leader => String::new(),
        0 => "unknown".into(),
        matched => entries(applied.saturating_sub(matched)),
    };

    // The sizes of a master that did not respond are all 0.
    let is_silent = master.log_bytes == 0;
    let size_text = |bytes: u64| match bytes {
        _ if is_silent => "unknown".into(),
        0 => "none".into(),
        bytes => size(bytes),
    };

    let log = if is_silent { String::new() } else { format!(", {}", entries(master.log_entries)) };
    html! {
        tr {
            td { (master.address) }
            td {
                span class=(format!("badge {role}")) { (role) }
                @if is_silent {
                    " "
                    span.badge.silent { "no answer" }
                }
            }
            td.number { (lag) }
            td.number { (size_text(master.log_bytes)) (log) }
            td.number { (size_text(master.snapshot_bytes)) }
            td { (master.id) }
        }
    }
}

pub(crate) fn workers(workers: &[api::Worker], pools: &[api::Pool], visitor: &Visitor) -> Sections {
    let busy: u64 = workers.iter().map(|worker| u64::from(worker.busy_slots)).sum();
    let slots: u64 = workers.iter().map(|worker| u64::from(worker.slots)).sum();
    let list = html! {
        div.title {
            h1 { "Workers" }
            @if slots > 0 {
                span.id { (grouped(busy)) " of " (counted(slots, "slot")) " busy" }
            }
        }
        @if workers.is_empty() {
            p.empty {
                "No workers are registered. Start one with "
                code { "gristmill worker" }
                "."
            }
        } @else {
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Worker" }
                            th { "State" }
                            th { "Slots" }
                            th { "Job" }
                            th { "Processor" }
                            th { "Memory" }
                            th.number { "Free scratch" }
                            th.number { "Done" }
                            th.number { "Failed" }
                            th { "Capabilities" }
                            th {}
                        }
                    }
                    tbody {
                        @for worker in workers {
                            (worker_row(worker, visitor))
                        }
                    }
                }
            }
        }
    };

    let pools = html! {
        @if !pools.is_empty() {
            (self::pools(pools, visitor))
        }
    };
    vec![("workers", list), ("pools", pools)]
}

fn worker_row(worker: &api::Worker, visitor: &Visitor) -> Html {
    let api::Worker { name, pool, .. } = worker;
    let is_in_pool = !pool.is_empty();
    let url = |action| format!("/ui/workers/{}/{action}", encoded(name));

    let effect = "It gets no new tasks, finishes its running ones for up to an hour, and exits.";
    let replacement = if is_in_pool { " Its pool may replace it." } else { "" };
    let drain_question = format!("Drain {name}? {effect}{replacement}");
    let remove_question = format!("Remove {name} from pool {pool}? {effect} The pool's minimum falls if necessary.");
    html! {
        tr {
            td {
                (worker.name)
                small { (worker.address) }
            }
            td {
                span class=(format!("badge {}", worker.state.replace(' ', "-"))) { (worker.state) }
            }
            td {
                progress max=(worker.slots) value=(worker.busy_slots) aria-label="busy" {}
                small { (worker.busy_slots) " of " (worker.slots) }
            }
            td {
                @for job in &worker.jobs {
                    a href=(format!("/ui/jobs/{job}")) { "#" (super::jobs::short_id(job)) }
                    " "
                }
            }
            (load(worker.load))
            td.number { (grouped(worker.tasks_done)) }
            td.number { (grouped(worker.tasks_failed)) }
            td.apps {
                (worker.capabilities.join(", "))
                small { "Apps: " (worker.apps.join(", ")) }
            }
            td.buttons {
                @if worker.state != "draining" && visitor.may("workers.drain") {
                    (visitor.confirmed_button(&url("drain"), "Drain", &drain_question))
                }
                @if is_in_pool && visitor.may("workers.scale") {
                    (visitor.confirmed_button(&url("remove"), "Remove", &remove_question))
                }
            }
        }
    }
}

/// Three cells of a worker's row: its busy cores, its used memory and its free scratch space.
fn load(load: Option<api::WorkerLoad>) -> Html {
    let Some(load) = load else { return html! { td colspan="3" {} } };
    let busy_cores = f64::from(load.busy_millicores) / 1e3;
    html! {
        td {
            progress max=(load.cores) value=(busy_cores) aria-label="processor" {}
            small { (format!("{busy_cores:.1}")) " of " (counted(load.cores.into(), "core")) }
        }
        td {
            progress max=(load.memory_bytes) value=(load.used_memory_bytes) aria-label="memory" {}
            small { (size(load.used_memory_bytes)) " of " (size(load.memory_bytes)) }
        }
        td.number { (load.free_scratch_bytes.map(size).unwrap_or_default()) }
    }
}

fn pools(pools: &[api::Pool], visitor: &Visitor) -> Html {
    html! {
        h2 { "Pools" }
        @for pool in pools {
            div.card {
                h3 { (pool.name) }
                p {
                    (pool.ready) " ready, " (pool.pending) " pending, " (pool.draining) " draining. Target: "
                    (pool.wanted) ", limits: " (pool.min) " to " (pool.max)
                    ". Idle workers are drained after " (duration(pool.idle_ms)) "."
                }
                @for notice in &pool.notices {
                    p.notice { (notice) }
                }
                @if visitor.may("workers.scale") {
                    (scaling_forms(pool, visitor))
                }
            }
        }
    }
}

fn scaling_forms(pool: &api::Pool, visitor: &Visitor) -> Html {
    let url = |action| format!("/ui/pools/{}/{action}", encoded(&pool.name));
    html! {
        form.filter method="post" action=(url("set")) {
            (visitor.form_key())
            label {
                "At least "
                input type="number" name="min" min="0" max="10000" value=(pool.min) required;
            }
            label {
                "At most "
                input type="number" name="max" min="0" max="10000" value=(pool.max) required;
            }
            button { "Set" }
        }
        form.filter method="post" action=(url("add")) {
            (visitor.form_key())
            label {
                "Add "
                input type="number" name="count" min="1" max="1000" value="1" required;
            }
            button { "Add workers" }
        }
    }
}
