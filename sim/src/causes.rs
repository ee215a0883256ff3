//! Records which kinds of faults a run has had, and when. Each exit, refusal, retry and repeated task must be explained
//! by such a fault (`invariants/causes`). A fault excuses only what happens while it lasts or soon after.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::sync::lock;

use crate::plan::{DiskFault, Fault, Target};
use crate::points::{
    ARCHIVING, COPYING, ENTRIES_TAKEN, FINISHED, NUMBERING, OUTPUT_DAMAGED, PIECE_SENT, POD_CREATED, SEGMENTS_DAMAGED,
    SEGMENTS_GONE, SEGMENTS_MOVED, SHUFFLING, SUBMITTING, VOTE_GRANTED,
};
use crate::runtime::{NodeId, now};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// A master dies, pauses, transfers its leadership, or has a faulty disk.
    Master,
    /// A worker dies.
    Worker,
    /// Messages are lost or late, or a worker pauses.
    Silence,
    Store,
    /// A worker's disk is full or loses files.
    Scratch,
    /// A worker is drained, or the settings of its pool change.
    Drain,
    /// Workers run as pods. This is not a fault, but it explains drains, because the leader scales pools down.
    Pool,
    /// A wall clock jumps.
    Clock,
    /// A session ends, or a user loses rights.
    Access,
    /// All keys that sign tokens are revoked.
    Keys,
    /// A user is removed, which also removes its quota.
    Removal,
    /// A job that runs outside the cluster appends to a table.
    Rival,
}

impl Cause {
    /// Whether its effects can show at any later time, as those of a damaged file or a wrong clock do.
    fn is_lasting(self) -> bool {
        !matches!(self, Self::Master | Self::Worker | Self::Silence | Self::Store)
    }
}

/// How long the effects of a fault can show after its end. It exceeds the longest timeout of a call between nodes, and
/// the longest time by which the store applies a call late.
const AFTERMATH: Duration = Duration::from_secs(15);

/// Faults after which the leader's view of the workers may differ from the observed messages.
pub(crate) const LEADER_FAULTS: [Cause; 2] = [Cause::Master, Cause::Silence];
/// Faults that change the set of workers, or the leader's knowledge of it.
pub(crate) const NODE_FAULTS: [Cause; 5] = [Cause::Master, Cause::Silence, Cause::Worker, Cause::Drain, Cause::Pool];
/// All infrastructure faults: those of nodes, the network, workers' disks and the store.
pub(crate) const MACHINE_FAULTS: [Cause; 7] =
    [Cause::Master, Cause::Silence, Cause::Worker, Cause::Drain, Cause::Pool, Cause::Store, Cause::Scratch];

/// The faults of a run so far. Clones share the record.
#[derive(Clone, Default)]
pub(crate) struct Causes(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    /// The kind of each fault, and its time. The time ends at [`Duration::MAX`] while the fault lasts.
    spans: Vec<(Cause, Range<Duration>)>,
    /// Nodes that have a reason to exit: they were asked to stop, or their disk has failed.
    may_exit: BTreeSet<NodeId>,
}

impl Causes {
    /// Records a fault that takes no time.
    pub(crate) fn add(&self, cause: Cause) {
        let spans = self.begin(&[cause]);
        self.end(spans);
    }

    /// Records the beginning of a fault of these kinds. Returns the argument for [`Causes::end`].
    pub(crate) fn begin(&self, kinds: &[Cause]) -> Range<usize> {
        let spans = &mut lock(&self.0).spans;
        let first = spans.len();
        spans.extend(kinds.iter().map(|cause| (*cause, now()..Duration::MAX)));
        first..spans.len()
    }

    pub(crate) fn end(&self, spans: Range<usize>) {
        for (cause, time) in &mut lock(&self.0).spans[spans] {
            if !cause.is_lasting() {
                time.end = now();
            }
        }
    }

    /// Whether a fault of these kinds can have had an effect at some time between `from` and `to`.
    pub(crate) fn touch(&self, kinds: &[Cause], from: Duration, to: Duration) -> bool {
        let overlaps = |time: &Range<Duration>| time.start <= to && from <= time.end.saturating_add(AFTERMATH);
        lock(&self.0).spans.iter().any(|(cause, time)| kinds.contains(cause) && overlaps(time))
    }

    /// Whether a fault of these kinds can have an effect now.
    pub(crate) fn touch_now(&self, kinds: &[Cause]) -> bool {
        self.touch(kinds, now(), now())
    }

    pub(crate) fn allow_exit(&self, node: NodeId) {
        lock(&self.0).may_exit.insert(node);
    }

    pub(crate) fn may_exit(&self, node: NodeId) -> bool {
        lock(&self.0).may_exit.contains(&node)
    }
}

impl Fault {
    /// The causes to record when this fault is injected. Empty for upgrades and for faults that are triggered by a code
    /// point or a step: their causes are recorded when they take effect.
    pub(crate) fn causes(&self) -> &'static [Cause] {
        match self {
            Self::Kill { who: Target::W(_), .. } | Self::Wipe { who: Target::W(_), .. } | Self::KillRack { .. } => {
                &[Cause::Worker]
            }
            Self::Pause { who: Target::W(_), .. } | Self::Cut { .. } | Self::Isolate { .. } | Self::Weather { .. } => {
                &[Cause::Silence]
            }
            Self::Kill { .. }
            | Self::Wipe { .. }
            | Self::Pause { .. }
            | Self::KillMasters { .. }
            | Self::Disk { .. }
            | Self::SnapshotCut { .. }
            | Self::Transfer => &[Cause::Master],
            Self::Store { .. } => &[Cause::Store],
            Self::SegmentsLost { .. } | Self::ScratchFull { .. } => &[Cause::Scratch],
            Self::Drain { outage: 0, .. } => &[Cause::Drain],
            Self::Drain { .. } => &[Cause::Drain, Cause::Store],
            Self::WallStep { .. } => &[Cause::Clock],
            Self::Drift { .. } | Self::Point { .. } | Self::Upgrade { .. } | Self::InStep { .. } => &[],
        }
    }
}

impl DiskFault {
    /// Whether this fault may make a master exit or fail to start.
    pub(crate) fn is_fatal(self) -> bool {
        !matches!(self, Self::Slow(_))
    }
}

/// The cause to record when the fault at `point` fires. `None` unless `point` is one of the simulator's own points.
pub(crate) fn cause_of_point(point: &str) -> Option<Cause> {
    match point {
        VOTE_GRANTED | ENTRIES_TAKEN | COPYING | NUMBERING => Some(Cause::Master),
        SUBMITTING | SHUFFLING | FINISHED => Some(Cause::Silence),
        SEGMENTS_GONE | SEGMENTS_DAMAGED | OUTPUT_DAMAGED => Some(Cause::Scratch),
        PIECE_SENT => Some(Cause::Worker),
        ARCHIVING => Some(Cause::Store),
        POD_CREATED | SEGMENTS_MOVED => Some(Cause::Drain),
        _ => None,
    }
}
