//! A flow model of machines, in which tasks share the capacity of disks, links and processors. The model does not track
//! each of the 60 million segments. Instead, a reducer fetches its partition of all known map outputs as one flow.
//!
//! Tasks share their machine's disk and link in proportion to their demand. All machines share the core of the network.
//! Time advances in steps of 100 ms.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::Stage;
use rand::Rng as _;
use rand_pcg::Pcg64Mcg;
use wire::task_report::End;

use super::lead::{Division, Leader};
use crate::random::{Stream, below, stream};

const STEP: Duration = Duration::from_millis(100);
/// Longest simulated time of a run.
const MAX_TIME: Duration = Duration::from_secs(100_000);
/// Time until a killed worker process is replaced.
const RESTART: Duration = Duration::from_secs(5);
/// Amounts up to this many megabytes are treated as zero.
const NOTHING: f64 = 1e-6;
/// Progress of a reduce task when it has fetched all segments, in parts per million.
const FETCHED: f64 = gristmill_cluster::control::limits::FETCHED_PPM as f64;
/// Progress of a reduce task when it has sorted all segments, in parts per million.
const SORTED: f64 = 600_000.0;

/// Machines and their network. Rates are in megabytes (10^6 bytes) per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Machines {
    /// Number of machines.
    pub count: u32,
    /// Concurrent tasks per machine.
    pub slots: u32,
    /// Disk bandwidth of a machine, for reads and writes together.
    pub disk: f64,
    /// Link bandwidth of a machine in each direction.
    pub nic: f64,
    /// Bandwidth of the network's core, which all machines share.
    pub core: f64,
    /// Highest read rate of a map task.
    pub map: f64,
    /// Disk cost of writing one byte of segments, relative to reading one byte of input. Writing costs more because
    /// segments are written in thousands of pieces.
    pub spill: f64,
    /// Highest fetch rate of a reduce task.
    pub fetch: f64,
    /// Rate at which a reduce task sorts and reduces.
    pub sort: f64,
    /// Highest write rate of a reduce task.
    pub write: f64,
    /// Whether inputs and outputs are on the machines' own disks, as in a distributed file system. Otherwise they are
    /// in a store that is reached over the link.
    pub local: bool,
    /// Number of replicas of each output. If `local`, the first is on the machine's own disk.
    pub copies: u32,
    /// Seconds until the first worker starts.
    pub start: f64,
    /// Seconds between the start of the first worker and the start of the last.
    pub ramp: f64,
    /// Fixed cost of a task, in seconds. The costs of a segment and of a request scale with it: see `Work::overhead`.
    pub task: f64,
    /// Standard deviation of the logarithm of the machines' speed.
    pub spread: f64,
    /// Fraction of the machines that are bad, which means unusually slow.
    pub bad: f64,
    /// Factor by which a bad machine is slower.
    pub badness: f64,
}

/// Size of a job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Work {
    /// Megabytes of input.
    pub input: f64,
    /// Map tasks.
    pub maps: u32,
    /// Reduce tasks.
    pub reduces: u32,
    /// Bytes of segments for each byte of input.
    pub shuffled: f64,
    /// Bytes of output for each byte of input.
    pub written: f64,
    /// Whether slow tasks get backup attempts.
    pub backups: bool,
}

/// Fixed CPU cost of a task, in seconds. `SEGMENT_SECONDS` is the cost of a segment (sender and receiver together), and
/// `REQUEST_SECONDS` that of a reducer's fetch request. `PAPER.md` derives the first two from benchmarks; the third is
/// an assumption.
pub(crate) const TASK_SECONDS: f64 = 0.005;
const SEGMENT_SECONDS: f64 = 0.000_025;
const REQUEST_SECONDS: f64 = 0.001;

impl Work {
    /// The fixed overhead of a map task and of a reduce task, in seconds. It excludes the time for processing data.
    pub(crate) fn overhead(&self, machines: &Machines) -> (f64, f64) {
        let segment_seconds = f64::from(self.maps) * SEGMENT_SECONDS;
        let request_seconds = f64::from(self.maps.min(machines.count)) * REQUEST_SECONDS;
        let fetches = segment_seconds + request_seconds;
        (machines.task, machines.task * (1.0 + fetches / TASK_SECONDS))
    }
}

/// Worker processes that are killed. Their replacements start without any map output.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Kill {
    /// Seconds since the start of the run.
    pub at: f64,
    /// Number of workers.
    pub workers: u32,
}

/// Transfer rates in megabytes per second, averaged over one second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Rates {
    /// Input read.
    pub input: f64,
    /// Segments fetched.
    pub shuffle: f64,
    /// Output written, not counting extra replicas.
    pub output: f64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct RunResult {
    /// Seconds from the start of the run to the end of the job; 0 if the job did not end.
    pub total: f64,
    /// Seconds until all maps had finished for the first time.
    pub mapped: f64,
    /// Seconds until the last segment had been fetched.
    pub fetched: f64,
    /// One entry per second.
    pub rates: Vec<Rates>,
    /// Number of attempts that were assigned while another machine ran the same task.
    pub again: u32,
    /// Megabytes sent between machines, and to and from a store.
    pub network: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    /// The task is paying its fixed overhead, of which this many seconds remain.
    Begins(f64),
    Maps,
    Fetches,
    Sorts,
    Writes,
}

struct Task {
    task: wire::Task,
    given_ms: u64,
    phase: Phase,
    /// Megabytes processed in the current phase.
    done: f64,
    /// Reduce tasks only: number of known maps whose output was lost before this task had fetched it.
    blocked: f64,
}

/// Marks segments whose location the machine does not know yet. Other values are machine numbers.
const UNKNOWN: u16 = u16::MAX;
/// Marks segments that were lost with their worker.
const DEAD: u16 = u16::MAX - 1;

struct Machine {
    speed: f64,
    /// Time at which the machine's next worker process starts.
    begins: Duration,
    incarnation: Option<u64>,
    sequence: u64,
    awaits_answer: bool,
    /// Whether a task has ended or started to sort since the last poll, so that the worker polls at once.
    has_news: bool,
    tasks: BTreeMap<(u64, u64), Task>,
    reports: Vec<wire::TaskReport>,
    segments_known: Option<wire::SegmentsKnown>,
    places: Vec<u16>,
    known: u32,
    dead: u32,
}

impl Machine {
    fn count(&self, phase: Phase) -> f64 {
        self.tasks.values().filter(|task| task.phase == phase).count() as f64
    }
}

struct Model<'m> {
    machines: &'m Machines,
    work: &'m Work,
    nodes: Vec<Machine>,
    by_incarnation: BTreeMap<u64, usize>,
    /// Total rates of the previous time step, in megabytes per second. They determine the load on the network's core.
    load: Rates,
    sum: Rates,
    result: RunResult,
}

/// A number between 0 and 1.
fn uniform(random: &mut Pcg64Mcg) -> f64 {
    f64::from(random.next_u32()) / f64::from(u32::MAX)
}

/// Approximates the normal distribution by the sum of twelve uniform values (Irwin-Hall).
fn normal(random: &mut Pcg64Mcg) -> f64 {
    (0..12).map(|_| uniform(random)).sum::<f64>() - 6.0
}

/// Runs a job on machines. The same seed gives the same run.
pub fn run(machines: &Machines, work: &Work, kill: Option<Kill>, seed: u64) -> RunResult {
    let after = Duration::from_secs_f64(machines.start);
    let division = Division { maps: work.maps, reduces: work.reduces, after, backups: work.backups };
    let mut leader = Leader::new(division);
    let mut is_submitted = false;
    let mut model = Model::new(machines, work, seed);
    let mut now = Duration::ZERO;
    let mut kill = kill;

    while now < MAX_TIME {
        now += STEP;
        if let Some(Kill { at, workers }) = kill
            && Duration::from_secs_f64(at) <= now
        {
            model.kill(workers, now, seed);
            kill = None;
        }

        model.send_polls(&mut leader, now);
        if !is_submitted && !model.by_incarnation.is_empty() {
            // Submit the job only now, because a worker that offers its app must have registered.
            leader.submit();
            is_submitted = true;
        }

        leader.turn(now);
        let answers = std::mem::take(&mut leader.answers);
        for (incarnation, answer) in answers {
            model.take_answer(incarnation, answer);
        }

        model.flow(now);
        if model.result.mapped == 0.0 && leader.maps_done() == work.maps {
            model.result.mapped = now.as_secs_f64();
        }

        if is_submitted && leader.is_done() {
            model.result.total = now.as_secs_f64();
            break;
        }
    }
    model.result
}

impl<'m> Model<'m> {
    fn new(machines: &'m Machines, work: &'m Work, seed: u64) -> Self {
        let machine = |n: u32| {
            let mut random = stream(seed, Stream::Nodes, u64::from(n));
            let begins = Duration::from_secs_f64(machines.start + machines.ramp * uniform(&mut random));
            let is_bad = uniform(&mut random) < machines.bad;
            let slowdown = if is_bad { machines.badness } else { 1.0 };
            let speed = (machines.spread * normal(&mut random)).exp() / slowdown;
            Machine::new(speed, begins, work.maps)
        };

        let nodes = (0..machines.count).map(machine).collect();
        Self {
            machines,
            work,
            nodes,
            by_incarnation: BTreeMap::new(),
            load: Rates::default(),
            sum: Rates::default(),
            result: RunResult::default(),
        }
    }

    /// Megabytes that a task processes in this phase.
    fn work_of(&self, phase: Phase) -> f64 {
        let maps = f64::from(self.work.maps);
        let reduces = f64::from(self.work.reduces);
        let per_reduce = |share: f64| (self.work.input * share / reduces).max(NOTHING);
        match phase {
            Phase::Begins(_) => 0.0,
            Phase::Maps => (self.work.input / maps).max(NOTHING),
            Phase::Fetches | Phase::Sorts => per_reduce(self.work.shuffled),
            Phase::Writes => per_reduce(self.work.written),
        }
    }

    /// Kills the processes of randomly chosen workers.
    fn kill(&mut self, workers: u32, now: Duration, seed: u64) {
        let mut random = stream(seed, Stream::Plan, 0);
        let mut alive: Vec<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].incarnation.is_some()).collect();
        let mut killed = vec![false; self.nodes.len()];
        for _ in 0..workers.min(alive.len() as u32) {
            let index = below(&mut random, alive.len() as u64) as usize;
            let victim = alive.swap_remove(index);
            killed[victim] = true;
        }

        let work = self.work_of(Phase::Fetches);
        for (n, machine) in self.nodes.iter_mut().enumerate() {
            if killed[n] {
                self.by_incarnation.retain(|_, index| *index != n);
                *machine = Machine::new(machine.speed, now + RESTART, self.work.maps);
                continue;
            }

            let mut lost = 0_usize;
            for place in &mut machine.places {
                if killed.get(usize::from(*place)) == Some(&true) {
                    *place = DEAD;
                    lost += 1;
                }
            }

            let known = f64::from(machine.known.max(1));

            for task in machine.tasks.values_mut().filter(|task| task.phase == Phase::Fetches) {
                // Assume that if the task has fetched x% of the known segments, it has also fetched x% of the lost
                // ones.
                let fetched_maps = task.done / work * f64::from(self.work.maps);
                let fetched_share = (fetched_maps / known).min(1.0);
                task.blocked += lost as f64 * (1.0 - fetched_share);
            }
            machine.dead += lost as u32;
        }
    }

    /// Starts processes that are due and sends the workers' polls.
    fn send_polls(&mut self, leader: &mut Leader, now: Duration) {
        for n in 0..self.nodes.len() {
            let machine = &mut self.nodes[n];
            if machine.incarnation.is_none() && now >= machine.begins {
                machine.incarnation = leader.register(n, self.machines.slots);
                if let Some(incarnation) = machine.incarnation {
                    self.by_incarnation.insert(incarnation, n);
                }
            }

            let machine = &self.nodes[n];
            let wants_to_poll = !machine.awaits_answer || machine.has_news;
            if machine.incarnation.is_some() && wants_to_poll {
                let poll = self.poll(n);
                leader.poll(poll);
            }
        }
    }

    fn poll(&mut self, n: usize) -> wire::Poll {
        let running = |task: &Task| wire::Running {
            task: Some(task.task),
            progress_ppm: self.progress(task),
            fetched: matches!(task.phase, Phase::Sorts | Phase::Writes),
            given_ms: task.given_ms,
            ..wire::Running::default()
        };

        let running = self.nodes[n].tasks.values().map(running).collect();
        let machine = &mut self.nodes[n];
        machine.sequence += 1;
        machine.awaits_answer = true;
        machine.has_news = false;
        wire::Poll {
            incarnation: machine.incarnation.unwrap_or_default(),
            sequence: machine.sequence,
            free_slots: self.machines.slots.saturating_sub(machine.tasks.len() as u32),
            running,
            reports: machine.reports.clone(),
            known: machine.segments_known.into_iter().collect(),
            ..wire::Poll::default()
        }
    }

    fn progress(&self, task: &Task) -> u32 {
        let part = || (task.done / self.work_of(task.phase)).min(1.0);
        let ppm = match task.phase {
            Phase::Begins(_) => 0.0,
            Phase::Maps => 1_000_000.0 * part(),
            Phase::Fetches => FETCHED * part(),
            Phase::Sorts => FETCHED + (SORTED - FETCHED) * part(),
            Phase::Writes => SORTED + (1_000_000.0 - SORTED) * part(),
        };
        ppm as u32
    }

    fn take_answer(&mut self, incarnation: u64, answer: wire::PollAnswer) {
        let Some(n) = self.by_incarnation.get(&incarnation).copied() else { return };
        let machine = &mut self.nodes[n];
        if answer.sequence != machine.sequence {
            return;
        }

        machine.awaits_answer = false;
        if !answer.fenced.is_empty() {
            *machine = Machine::new(machine.speed, machine.begins, self.work.maps);
            self.by_incarnation.remove(&incarnation);
            return;
        }

        let id = |attempt: &wire::Attempt| (attempt.term, attempt.counter);
        for attempt in &answer.cancel {
            machine.tasks.remove(&id(attempt));
        }

        let attempt_of = |report: &wire::TaskReport| report.task.and_then(|task| task.attempt);
        machine.reports.retain(|report| attempt_of(report).is_none_or(|attempt| !answer.settled.contains(&attempt)));
        for update in answer.segments {
            let wire::SegmentUpdate { job, epoch, list, position, .. } = update;
            machine.segments_known = Some(wire::SegmentsKnown { job, epoch, list, position });
            for place in update.places {
                let holder = self.by_incarnation.get(&place.incarnation).map_or(DEAD, |n| *n as u16);
                machine.learn(place.map, holder);
            }
        }

        let mut begun = Vec::new();
        for assignment in answer.assignments {
            let Some(task) = assignment.task else { continue };
            let Some(attempt) = task.attempt else { continue };
            let blocked = f64::from(machine.dead);
            let (map_overhead, reduce_overhead) = self.work.overhead(self.machines);
            let phase = Phase::Begins(if task.stage() == Stage::Map { map_overhead } else { reduce_overhead });
            let task = Task { task, given_ms: assignment.given_ms, phase, done: 0.0, blocked };
            machine.tasks.insert((attempt.term, attempt.counter), task);
            begun.push(attempt);
        }

        let duplicates = begun.into_iter().filter(|attempt| self.runs_elsewhere(n, *attempt)).count();
        self.result.again += duplicates as u32;
    }

    /// Whether another machine runs an attempt at the same task.
    fn runs_elsewhere(&self, n: usize, attempt: wire::Attempt) -> bool {
        let Some(new) = self.nodes[n].tasks.get(&(attempt.term, attempt.counter)) else { return false };
        let same = |task: &Task| task.task.stage == new.task.stage && task.task.partition == new.task.partition;
        self.nodes.iter().enumerate().any(|(other, machine)| other != n && machine.tasks.values().any(same))
    }

    /// Advances all tasks by one step.
    fn flow(&mut self, now: Duration) {
        let seconds = STEP.as_secs_f64();
        let remote_copies =
            if self.machines.local { self.machines.copies.saturating_sub(1) } else { self.machines.copies };

        // The extra replicas of the output are spread evenly over all machines.
        let replica_load = self.load.output * f64::from(remote_copies);
        let replica_rate = if self.machines.local { replica_load / f64::from(self.machines.count) } else { 0.0 };
        let input_load = if self.machines.local { 0.0 } else { self.load.input };
        let core_load = self.load.shuffle + replica_load + input_load;

        // `core_factor` is the factor by which the network's core slows down transfers. It comes from the previous
        // step's load, which was already throttled, so the square root dampens the correction. Rates then converge
        // within a few steps.
        let core_factor = throttle(self.machines.core, core_load).sqrt();
        let mut step = Rates::default();

        for n in 0..self.nodes.len() {
            let flowed = self.flow_of(n, replica_rate, core_factor, seconds);
            step.input += flowed.input;
            step.shuffle += flowed.shuffle;
            step.output += flowed.output;
        }

        if step.shuffle > 0.0 {
            self.result.fetched = now.as_secs_f64();
        }

        self.result.network += step.shuffle + step.output * f64::from(remote_copies);
        if !self.machines.local {
            self.result.network += step.input;
        }

        let per_second = |mb: f64| mb / seconds;
        self.load =
            Rates { input: per_second(step.input), shuffle: per_second(step.shuffle), output: per_second(step.output) };
        self.sum.add(&step);

        let is_whole_second = now.as_secs_f64().fract() < seconds / 2.0;
        if is_whole_second {
            let last_second = std::mem::take(&mut self.sum);
            self.result.rates.push(last_second);
        }
    }

    /// Advances one machine's tasks by one step. Returns the megabytes that they moved.
    fn flow_of(&mut self, n: usize, replica_rate: f64, core_factor: f64, seconds: f64) -> Rates {
        let hardware = self.machines;
        let machine = &self.nodes[n];
        let maps = machine.count(Phase::Maps);
        let fetches = machine.count(Phase::Fetches);
        let writes = machine.count(Phase::Writes);
        let local_share = if hardware.local { 1.0 } else { 0.0 };
        let remote_share = 1.0 - local_share;

        // A map uses the disk to read its input and to write its segments.
        let disk_per_byte = local_share + self.work.shuffled * hardware.spill;
        let max_map_rate = hardware.map * machine.speed;
        let map_demand = maps * max_map_rate;
        let disk_demand = map_demand * disk_per_byte + writes * hardware.write * local_share + replica_rate;
        let disk_factor = throttle(hardware.disk * machine.speed, disk_demand);

        let link_demand = map_demand * remote_share + fetches * hardware.fetch + replica_rate;
        let network_factor = core_factor.min(throttle(hardware.nic, link_demand));
        let input_factor = if hardware.local { 1.0 } else { network_factor };
        let map_rate = max_map_rate * disk_factor.min(input_factor);
        let fetch_rate = hardware.fetch * network_factor;

        // A local write is as slow as its slowest replica. Writes to a store do not use the machines' disks.
        let write_factor = if hardware.local { disk_factor * machine.speed.min(1.0) } else { 1.0 };
        let write_rate = hardware.write * write_factor * core_factor;
        let sort_rate = hardware.sort * machine.speed;

        let map = self.work_of(Phase::Maps);
        let fetch = self.work_of(Phase::Fetches);
        let write = self.work_of(Phase::Writes);
        let segment = fetch / f64::from(self.work.maps);
        let machine = &mut self.nodes[n];
        let known = f64::from(machine.known);
        let mut flowed = Rates::default();
        let mut ended = Vec::new();

        for (id, task) in &mut machine.tasks {
            let mut advance = |rate: f64, upto: f64| {
                let more = (rate * seconds).min((upto - task.done).max(0.0));
                task.done += more;
                more
            };
            let next = match task.phase {
                Phase::Begins(left) if left > seconds => Some(Phase::Begins(left - seconds)),
                Phase::Begins(_) if task.task.stage() == Stage::Map => Some(Phase::Maps),
                Phase::Begins(_) => Some(Phase::Fetches),
                Phase::Maps => {
                    flowed.input += advance(map_rate, map);
                    if task.done + NOTHING >= map {
                        ended.push(*id);
                    }
                    None
                }
                Phase::Fetches => {
                    let available = (known - task.blocked).max(0.0) * segment;
                    flowed.shuffle += advance(fetch_rate, available.min(fetch));
                    let tolerance = NOTHING * segment.min(1.0);
                    if task.done + tolerance >= fetch { Some(Phase::Sorts) } else { None }
                }
                Phase::Sorts => {
                    advance(sort_rate, fetch);
                    if task.done + NOTHING >= fetch { Some(Phase::Writes) } else { None }
                }
                Phase::Writes => {
                    flowed.output += advance(write_rate, write);
                    if task.done + NOTHING >= write {
                        ended.push(*id);
                    }
                    None
                }
            };

            if let Some(next) = next {
                if next == Phase::Sorts {
                    machine.has_news = true;
                }
                task.phase = next;
                task.done = 0.0;
            }
        }

        for id in ended {
            machine.end(id);
        }
        flowed
    }
}

/// The fraction of `demand` that `capacity` can serve.
fn throttle(capacity: f64, demand: f64) -> f64 {
    (capacity / demand.max(NOTHING)).min(1.0)
}

impl Rates {
    fn add(&mut self, more: &Self) {
        self.input += more.input;
        self.shuffle += more.shuffle;
        self.output += more.output;
    }
}

impl Machine {
    fn new(speed: f64, begins: Duration, maps: u32) -> Self {
        Self {
            speed,
            begins,
            incarnation: None,
            sequence: 0,
            awaits_answer: false,
            has_news: false,
            tasks: BTreeMap::new(),
            reports: Vec::new(),
            segments_known: None,
            places: vec![UNKNOWN; maps as usize],
            known: 0,
            dead: 0,
        }
    }

    /// Records where a map's segments are.
    fn learn(&mut self, map: u32, holder: u16) {
        let Some(place) = self.places.get_mut(map as usize) else { return };
        match (*place, holder) {
            (UNKNOWN, _) => {
                self.known += 1;
                if holder == DEAD {
                    self.dead += 1;
                }
            }
            (DEAD, DEAD) => {}
            (DEAD, _) => {
                let before = f64::from(self.dead.max(1));
                self.dead = self.dead.saturating_sub(1);
                for task in self.tasks.values_mut() {
                    task.blocked -= task.blocked / before;
                }
            }
            _ => {}
        }
        *place = holder;
    }

    /// Ends a finished task and queues its report.
    fn end(&mut self, id: (u64, u64)) {
        let Some(Task { task, given_ms, .. }) = self.tasks.remove(&id) else { return };
        let mut digest = vec![task.stage as u8; 12];
        digest.extend(task.partition.to_be_bytes());
        let end = Some(End::Done(wire::Done { digest: digest.into(), ..wire::Done::default() }));
        self.reports.push(wire::TaskReport { task: Some(task), end, given_ms });
        self.has_news = true;
    }
}
