//! The control plane: the cluster's replicated state, and how its leader acts on it. It is synchronous and pure: no
//! network, clock, threads or randomness. `node/` carries out its effects, in production and in the simulator alike.
//!
//! It has two halves:
//!
//! - [`state::State`] is replicated. Only [`apply`] writes it, identically on every master at the same log index.
//! - [`master::Master`] exists only on the leader. It takes inputs ([`master::Input`]) and the current time, and
//!   returns effects ([`master::Effect`]). It derives its work from the state, and keeps in memory only what a new
//!   leader can rebuild: heartbeats, progress and assignments. Its parts, such as the `scheduler`, are in `master/`.
//!
//! # The life of a job
//!
//! 1. A client's request becomes a `SubmitJob` command, which any master proposes. `apply` checks the spec (`spec`) and
//!    returns the existing job if the idempotency key was used in the last 24 hours. Otherwise it claims the outputs of
//!    the job and of its follow-up jobs (`then`), pins the app's build to one that a worker offers, and creates the job
//!    in the state *queued*. The job's id is the log index of the command.
//! 2. The leader's node passes applied changes to its `Master`. The master asks for a plan ([`master::Effect::Plan`]):
//!    the inputs are listed and split, and the plan is stored under its digest. The master proposes `PlanJob` with the
//!    digest and the numbers of tasks, which moves the job to *mapping*. The plan itself never enters the log; a new
//!    leader reads it from the store ([`master::Effect::LoadPlan`]).
//! 3. Workers register (`RegisterWorker`; its log index is the worker's incarnation) and poll. A poll is held open
//!    until there is news. When tasks are waiting, the scheduler picks the user with the fewest running attempts, then
//!    the job by priority and age, then a task that suits the worker: first the survey, which samples keys to choose
//!    key ranges, then maps, preferably those that read an object that the worker has cached, then reduces, then backup
//!    attempts for stragglers. The answer carries the task under an attempt id that is never reused: (term, counter).
//! 4. A worker reports the end of an attempt in every poll until an answer says that the result is *settled*, that is,
//!    accepted or rejected. The master collects reports while one `TaskChanges` command is in flight, and proposes them
//!    together. In `apply`, the first completion of a task wins, provided that the attempt belongs to the job's epoch
//!    and has not failed, and that its worker is alive. A map's segments stay on the worker; the state records the
//!    attempt, the worker and one digest.
//! 5. Reducers start before all maps are done, on a limited share of the slots. Each poll answer lists the maps whose
//!    segments became available since the previous answer ([`gristmill_proto::internal::v1::SegmentUpdate`]). Once
//!    every map has finished, the job is *shuffling*. Once any reducer has fetched all segments, the job is *reducing*.
//! 6. Failures: a failed task is retried on another worker, and after four failures of a task the job fails. A worker
//!    whose lease expires is removed (`RemoveWorker`), and the map outputs on its disk are marked as *lost*. Lost maps
//!    run again, unless every unfinished reducer has already fetched its segments. If the new output has the same
//!    digest, it replaces the lost one. A different digest raises the job's epoch, which invalidates all reduce
//!    attempts, including finished ones.
//! 7. When the last part is done, the same `apply` call moves the job to *committing*. The output is then *decided*:
//!    its list of attempts and digests is final, and the job can no longer be cancelled. The master requests
//!    publication ([`master::Effect::Publish`]) until it succeeds, and then proposes `JobPublished`, which moves the
//!    job to *completed*. The same command submits the next follow-up job.
//! 8. The master asks to retire an ended job ([`master::Effect::Retire`]): its history is written to the store, and the
//!    files of its attempts are deleted. `ArchiveJob` then replaces the job with a summary row of at most 200 bytes.
//!
//! A job with steps goes through items 2 to 8 once for each of its passes: see [`passes`]. In a stream, a slow reader
//! delays the assignment of tasks (3) and the commit (7): see `stream`.
//!
//! # How `node/` uses this module
//!
//! `node/` wraps [`state::State`] as the log's state machine. For each entry, call [`state::State::apply`] and encode
//! the reply. On the leader, also collect the changes, and after each batch pass them to [`master::Input::Applied`]
//! with a clone of the state. On [`apply::Halt`], exit the process without a snapshot: the state is missing a command
//! that the other masters have applied. [`state::State::snapshot`] is cheap, but iterating over the snapshot is not.
//!
//! On becoming leader, wait until the first entry of the term is applied, then call [`master::Master::lead`]. From then
//! on, pass in one input at a time under one lock, and never hold that lock while carrying out an effect. When deposed,
//! drop the master and answer the waiting polls with an error. The node itself proposes submissions, cancellations and
//! registrations; the [`master::Master`] sees them as applied changes.
//!
//! An effect may be carried out twice, late, or by a deposed leader. This is safe for three reasons.
//! [`master::Effect::Publish`] acts only on a decided output, whose source objects are deleted once the job is retired.
//! Each attempt writes its own objects ([`commit`]). And [`master::Effect::Sweep`] deletes the objects that stale
//! attempts leave behind.

pub(crate) mod accounts;
pub mod apply;
pub mod commit;
pub(crate) mod counters;
mod damage;
pub mod figures;
pub mod history;
pub mod ids;
pub mod job;
mod jobs;
pub mod limits;
pub mod master;
pub mod message;
pub mod passes;
pub mod pools;
mod record;
mod refusal;
pub mod rights;
pub(crate) mod snapshot;
pub mod spec;
pub mod state;
pub(crate) mod stream;
pub mod task;
mod workers;
