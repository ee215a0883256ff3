//! The real scheduler and the real replicated state, on a log that commits each command after a fixed delay and never
//! fails. Listing inputs and publishing outputs also take a fixed time and succeed. Archiving is left out.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_cluster::control::master::{Config, Effect, Input, Master, Now, Plan, Proposed};
use gristmill_cluster::control::state::State;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{App, JobSpec};
use prost::Message as _;

/// Time from proposing a command to applying it: a round trip to another master and a disk write.
const COMMIT: Duration = Duration::from_millis(10);
/// Time to publish an output. Its parts exist already and only get their final names.
const PUBLISH: Duration = Duration::from_secs(1);
/// Name of the modelled app, which never runs.
const APP: &str = "modelled";

/// How many tasks a job has, and when they may start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Division {
    pub(super) maps: u32,
    pub(super) reduces: u32,
    /// No task is assigned before this time, measured from the start of the run.
    pub(super) after: Duration,
    /// Whether slow tasks get backup attempts.
    pub(super) backups: bool,
}

#[expect(clippy::large_enum_variant, reason = "few are due at a time")]
enum Due {
    Commit { ticket: u64, command: wire::Command, answered: Duration },
    Proposed { ticket: u64 },
    Input(Input),
}

/// A master that never loses its leadership.
pub(super) struct Leader {
    state: State,
    index: u64,
    master: Master,
    now: Duration,
    division: Division,
    tick: Duration,
    next_tick: Duration,
    due: BTreeMap<(Duration, u64), Due>,
    last_number: u64,
    /// Answers to polls that the model has not taken yet, each with the worker's incarnation.
    pub(super) answers: Vec<(u64, wire::PollAnswer)>,
}

impl Leader {
    pub(super) fn new(division: Division) -> Self {
        let config = Config::default();
        let tick = config.tick;
        let (master, _) = Master::lead(Now::default(), 1, State::default(), config);
        let mut leader = Self {
            state: State::default(),
            index: 0,
            master,
            now: Duration::ZERO,
            division,
            tick,
            next_tick: Duration::ZERO,
            due: BTreeMap::new(),
            last_number: 0,
            answers: Vec::new(),
        };
        leader.commit(Action::InitCluster(wire::InitCluster { cluster: 1, level: 1 }));
        leader
    }

    /// Advances time to `now` and processes everything that is due.
    pub(super) fn turn(&mut self, now: Duration) {
        while let Some(entry) = self.due.first_entry() {
            let (at, _) = *entry.key();
            if at > now {
                break;
            }

            let due = entry.remove();
            self.now = self.now.max(at);
            match due {
                Due::Commit { ticket, command, answered } => {
                    self.apply(&command);
                    self.schedule(answered, Due::Proposed { ticket });
                }
                Due::Proposed { ticket } => self.handle(Input::Proposed { ticket, outcome: Proposed::Applied }),
                Due::Input(input) => self.handle(input),
            }
        }

        self.now = now;
        if now >= self.next_tick {
            self.next_tick = now + self.tick;
            self.handle(Input::Tick);
        }
    }

    /// Registers a new worker process. Returns its incarnation.
    pub(super) fn register(&mut self, machine: usize, slots: u32) -> Option<u64> {
        let app = wire::AppOffer { name: APP.into(), build: "1".into() };
        let register = wire::Register {
            name: format!("m{machine}"),
            address: format!("m{machine}:1"),
            slots,
            apps: vec![app],
            uid: String::new(),
            capabilities: Vec::new(),
            // A restarted worker has the same folder, so its earlier incarnation is removed at once.
            folder: 1 + machine as u64,
        };

        match self.commit(Action::RegisterWorker(register)) {
            Some(Outcome::Registered(registered)) if registered.incarnation > 0 => Some(registered.incarnation),
            _ => None,
        }
    }

    pub(super) fn submit(&mut self) {
        let spec = JobSpec {
            app: Some(App { name: APP.into(), ..App::default() }),
            inputs: vec!["in/".into()],
            output: "out".into(),
            no_backups: !self.division.backups,
            ..JobSpec::default()
        };
        self.commit(Action::SubmitJob(wire::SubmitJob { key: "key".into(), spec: Some(spec), retry_of: 0 }));
    }

    /// Whether the job has ended.
    pub(super) fn is_done(&self) -> bool {
        self.state.jobs().all(|job| job.has_ended())
    }

    /// Number of finished maps whose output is still available.
    pub(super) fn maps_done(&self) -> u32 {
        let Some(job) = self.state.jobs().next() else { return 0 };
        let planned = self.division.maps.min(job.maps.len() as u32);
        planned - job.maps_missing()
    }

    pub(super) fn poll(&mut self, poll: wire::Poll) {
        self.handle(Input::Poll(poll));
    }

    fn commit(&mut self, action: Action) -> Option<Outcome> {
        let command = wire::Command {
            now_ms: self.wall_ms(),
            principal: "ann".into(),
            level: 1,
            action: Some(action),
            ..Default::default()
        };
        self.apply(&command)
    }

    fn apply(&mut self, command: &wire::Command) -> Option<Outcome> {
        self.index += 1;
        let applied = self.state.apply(self.index, &command.encode_to_vec()).ok()?;
        self.handle(Input::Applied { state: self.state.clone(), changes: applied.changes });
        applied.reply.outcome
    }

    fn wall_ms(&self) -> u64 {
        1_000_000 + u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX)
    }

    fn handle(&mut self, input: Input) {
        let now = Now { mono: self.now, wall_ms: self.wall_ms() };
        for effect in self.master.handle(now, input) {
            match effect {
                Effect::Propose { ticket, command, pause } => {
                    let answered = self.now + COMMIT.max(pause);
                    self.schedule(self.now + COMMIT, Due::Commit { ticket, command: *command, answered });
                }
                Effect::Answer { incarnation, answer } => self.answers.push((incarnation, answer)),
                Effect::Plan(job) | Effect::LoadPlan(job) => {
                    let input = Input::Planned { job: job.id, result: Ok(self.plan()) };
                    self.schedule(self.now.max(self.division.after), Due::Input(input));
                }
                Effect::Publish(publication) => {
                    let input = Input::Published { job: publication.job, result: Ok(()) };
                    self.schedule(self.now + PUBLISH, Due::Input(input));
                }
                // These effects do not influence running times.
                Effect::Retire(_) | Effect::Judge(_) | Effect::Sweep { .. } | Effect::StepDown => {}
            }
        }
    }

    fn plan(&self) -> Plan {
        let Division { maps, reduces, .. } = self.division;
        let range = |map: u32| wire::InputRange { name: format!("in/{map}"), end: 1, size: 1, ..Default::default() };
        let maps = (0..maps).map(|map| vec![range(map)]).collect();
        Plan { digest: [1; 16], maps, reduces, ..Plan::default() }
    }

    fn schedule(&mut self, at: Duration, due: Due) {
        self.last_number += 1;
        self.due.insert((at, self.last_number), due);
    }
}
