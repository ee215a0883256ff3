//! Converts the state to the records of a snapshot, and back. `snapshot` orders the records and packs them into chunks.
//! Fields that can be computed from others are not stored, but computed when a record is read.

use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::record::Kind;
use gristmill_proto::internal::v1::result::Place as WirePlace;
use gristmill_proto::v1::JobState;
use imbl::Vector;

use super::damage::Damage;
use super::ids::{Digest, Stage};
use super::job::Job;
use super::jobs::{Jobs, Key};
use super::rights::Rights;
use super::state::State;
use super::task::{AttemptInfo, Failed, Place, Result as TaskResult, TaskRecord};

/// Maximum number of tasks in one snapshot record. With this limit, a record fits into a chunk even if each task has 6
/// KiB of failures and the record has [`COUNTER_VALUES`] counter values.
const TASKS: usize = 64;
/// Maximum number of counter values in one record. Each takes up to 12 bytes.
const COUNTER_VALUES: usize = 32 << 10;
/// Maximum number of incidents in one record.
pub(super) const INCIDENTS: usize = 256;

pub(super) fn job(job: &Job) -> Kind {
    Kind::Job(wire::JobRecord {
        id: job.id,
        principal: job.principal.to_string(),
        spec: Some((*job.spec).clone()),
        state: job.state.into(),
        submitted_ms: job.submitted_ms,
        started_ms: job.started_ms,
        ended_ms: job.ended_ms,
        plan: job.plan.clone(),
        epoch: job.epoch,
        counter_names: job.counter_names.iter().map(ToString::to_string).collect(),
        error: job.error.as_deref().cloned(),
        retry_of: job.retry_of,
        next: job.next,
        decided_ms: job.decided_ms,
        incidents_left_out: job.incidents_left_out,
        heaviest: job.heaviest.to_vec(),
        functions: super::figures::messages(&job.functions),
        passes: job.passes.as_deref().cloned(),
        pass: job.pass.as_deref().cloned(),
        keeps_build: job.keeps_build,
        parts_read: job.parts_read,
    })
}

/// Incidents from `first` on, or `None` if there are none.
pub(super) fn incidents(job: &Job, first: usize) -> Option<Kind> {
    let page = job.incidents.iter().skip(first).take(INCIDENTS);
    let incidents: Vec<_> = page.map(|incident| wire::Incident::clone(incident)).collect();
    if incidents.is_empty() {
        return None;
    }
    Some(Kind::Incidents(wire::IncidentsRecord { incidents }))
}

/// Number of a job's tasks in each record.
pub(super) fn tasks_per_record(job: &Job) -> usize {
    let fitting = knob!(COUNTER_VALUES, 1, 4) / job.counter_names.len().max(1);
    fitting.clamp(1, knob!(TASKS, 1, 4))
}

/// Tasks of a stage from `first` on, or `None` if there are none.
pub(super) fn tasks(job: &Job, stage: Stage, first: usize) -> Option<Kind> {
    let per_record = tasks_per_record(job);
    let tasks: Vec<wire::TaskRecord> = match stage {
        Stage::Map => job.maps.iter().skip(first).take(per_record).map(task).collect(),
        Stage::Reduce => job.reduces.iter().skip(first).take(per_record).map(task).collect(),
        _ => job.survey.iter().skip(first).take(per_record).map(task).collect(),
    };
    if tasks.is_empty() {
        return None;
    }
    Some(Kind::Tasks(wire::TasksRecord { stage: stage.into(), tasks }))
}

fn task(task: &TaskRecord) -> wire::TaskRecord {
    let failed = |failed: &Failed| wire::FailedAttempt {
        attempt: Some(failed.attempt.into()),
        charged: failed.charged,
        worker: failed.worker,
        record: failed.record,
    };
    wire::TaskRecord {
        done: task.result.as_deref().map(result),
        failed: task.failed.iter().map(failed).collect(),
        failure: task.failure.as_deref().cloned(),
    }
}

fn result(result: &TaskResult) -> wire::Result {
    let (place, worker) = match result.place {
        Place::Store => (WirePlace::Store, 0),
        Place::Worker(worker) => (WirePlace::Worker, worker),
        Place::Lost => (WirePlace::Lost, 0),
    };
    let digest = bytes::Bytes::copy_from_slice(&result.digest);
    wire::Result {
        attempt: Some(result.attempt.into()),
        place: place.into(),
        worker,
        done: Some(wire::Done { digest, ..result.done.clone() }),
        counter_names: result.counters.iter().map(|(name, _)| u32::from(*name)).collect(),
        counter_values: result.counters.iter().map(|(_, value)| *value).collect(),
        epoch: result.epoch,
        ended_ms: result.info.ended_ms,
        given_ms: result.info.given_ms,
        backup: result.info.backup,
        worker_name: result.info.worker.to_string(),
    }
}

pub(super) fn key(digest: &Digest, key: Key) -> Kind {
    Kind::Key(wire::KeyRecord {
        digest: bytes::Bytes::copy_from_slice(digest),
        spec: bytes::Bytes::copy_from_slice(&key.spec),
        job: key.job,
        at_ms: key.at_ms,
    })
}

pub(super) fn role(name: &str, rights: Rights) -> Kind {
    Kind::Role(wire::RoleRecord { name: name.into(), rights: rights.names().map(String::from).collect() })
}

impl State {
    /// Adds a record to the state. Records of tasks and incidents belong to `last`, the latest job that was read.
    pub(super) fn add_record(&mut self, kind: Kind, last: &mut Option<Job>) -> Result<(), Damage> {
        if !matches!(kind, Kind::Tasks(_) | Kind::Incidents(_)) {
            let complete_job = last.take();
            self.jobs.add_job(complete_job);
        }
        match kind {
            Kind::Head(head) => {
                if head.level > self.understands.level {
                    return Err(Damage::Level(head.level));
                }
                self.level = head.level;
                self.cluster = head.cluster;
                self.now_ms = head.now_ms;
                self.applied = head.applied;
            }
            Kind::Job(record) => *last = Some(read_job(record)?),
            Kind::Tasks(record) => {
                let job = last.as_mut().ok_or(Damage::Record("tasks without a job"))?;
                read_tasks(job, record)?;
            }
            Kind::Incidents(record) => {
                let job = last.as_mut().ok_or(Damage::Record("incidents without a job"))?;
                job.incidents.extend(record.incidents.into_iter().map(Arc::new));
            }
            Kind::Worker(worker) => self.workers.insert(worker),
            Kind::Archived(row) => {
                self.jobs.archive.insert(row.id, Arc::new(row));
            }
            Kind::Key(row) => {
                let key = digest(&row.digest)?;
                let spec = digest(&row.spec)?;
                self.jobs.keys.remember(key, Key { spec, job: row.job, at_ms: row.at_ms });
            }
            Kind::Drained(drained) => {
                self.workers.drained.insert(drained.incarnation, drained.uid.into());
            }
            Kind::Pool(pool) => {
                self.workers.pools.insert(pool.name.as_str().into(), Arc::new(pool));
            }
            Kind::User(user) => self.access.insert_user(user),
            Kind::Session(session) => self.access.insert_session(session),
            Kind::Role(role) => {
                let rights = Rights::of(role.rights.iter().map(String::as_str));
                let rights = rights.map_err(|_| Damage::Record("a role with an unknown right"))?;
                self.access.roles.insert(role.name.into(), rights);
            }
            Kind::SigningKey(key) => {
                self.access.keys.insert(key.kid.as_str().into(), Arc::new(key));
            }
            Kind::Policy(policy) => self.access.registration = policy.registration,
            Kind::Audit(event) => {
                self.access.audit.insert(event.id, Arc::new(event));
            }
            Kind::End(_) => {}
        }
        Ok(())
    }
}

impl Jobs {
    fn add_job(&mut self, job: Option<Job>) {
        let Some(mut job) = job else { return };
        job.recount();
        if !job.has_ended() {
            self.enter(&job);
        } else if job.state == JobState::Completed {
            self.hold_output(&job);
        }
        self.unarchived.insert(job.id, Arc::new(job));
    }
}

fn digest(bytes: &[u8]) -> Result<Digest, Damage> {
    bytes.try_into().map_err(|_| Damage::Record("a digest does not have 16 bytes"))
}

fn read_job(record: wire::JobRecord) -> Result<Job, Damage> {
    let state = JobState::try_from(record.state).map_err(|_| Damage::Record("a job has an unknown state"))?;
    let spec = record.spec.ok_or(Damage::Record("a job has no spec"))?;
    let mut job = Job::new(record.id, record.principal.into(), Arc::new(spec), record.submitted_ms);
    job.state = state;
    job.started_ms = record.started_ms;
    job.ended_ms = record.ended_ms;
    job.plan = record.plan;
    job.epoch = record.epoch;
    job.counter_names = record.counter_names.into_iter().map(Into::into).collect();
    job.error = record.error.map(Arc::new);
    job.retry_of = record.retry_of;
    job.next = record.next;
    job.keeps_build = record.keeps_build;
    job.parts_read = record.parts_read;
    job.decided_ms = record.decided_ms;
    job.incidents_left_out = record.incidents_left_out;
    job.heaviest = Arc::new(record.heaviest);
    job.functions = Arc::new(super::figures::summed(&record.functions));
    job.passes = record.passes.map(Arc::new);
    job.pass = record.pass.map(Arc::new);
    Ok(job)
}

fn read_tasks(job: &mut Job, record: wire::TasksRecord) -> Result<(), Damage> {
    let stage = record.stage();
    for record in record.tasks {
        let task = read_task(record)?;
        let tasks: &mut Vector<TaskRecord> = match stage {
            Stage::Map => &mut job.maps,
            Stage::Reduce => &mut job.reduces,
            Stage::Survey | Stage::Unspecified => {
                job.survey = Some(task);
                continue;
            }
        };
        tasks.push_back(task);
    }
    Ok(())
}

fn read_task(record: wire::TaskRecord) -> Result<TaskRecord, Damage> {
    let failed = |failed: wire::FailedAttempt| Failed {
        attempt: failed.attempt.unwrap_or_default().into(),
        charged: failed.charged,
        worker: failed.worker,
        record: failed.record,
    };
    let result = record.done.map(read_result).transpose()?;
    Ok(TaskRecord {
        result: result.map(Arc::new),
        failed: record.failed.into_iter().map(failed).collect(),
        failure: record.failure.map(Arc::new),
    })
}

fn read_result(record: wire::Result) -> Result<TaskResult, Damage> {
    let place = match record.place() {
        WirePlace::Store => Place::Store,
        WirePlace::Worker => Place::Worker(record.worker),
        WirePlace::Lost => Place::Lost,
        WirePlace::Unspecified => return Err(Damage::Record("a result without a place")),
    };
    let mut done = record.done.unwrap_or_default();
    let digest = digest(&done.digest)?;
    done.digest = bytes::Bytes::new();
    let names = record.counter_names.into_iter().map(|name| u16::try_from(name).unwrap_or(u16::MAX));
    Ok(TaskResult {
        attempt: record.attempt.unwrap_or_default().into(),
        epoch: record.epoch,
        place,
        digest,
        done,
        counters: names.zip(record.counter_values).collect(),
        info: AttemptInfo {
            worker: record.worker_name.into(),
            given_ms: record.given_ms,
            ended_ms: record.ended_ms,
            backup: record.backup,
        },
    })
}
