//! Points in the work of masters and workers at which tests and the simulator can kill a node, to check that a job
//! survives a crash there. In production they do nothing.

use crate::publish::Operation;

/// A point in the processing of a job at which a node can be killed. Each job reaches these points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Point {
    /// A job is in the log, and its client has no response yet.
    Submitted,
    /// A job is about to be planned: its client may know that it was accepted.
    Planning,
    /// A job's plan is in the store, and not in the log yet.
    PlanStored,
    /// The leader has assigned a map task, and has not sent it to the worker.
    MapAssigned,
    /// The leader has assigned a reduce task, and has not sent it to the worker.
    ReduceAssigned,
    /// A worker has reported a finished map, and the report is not in the log yet.
    MapReported,
    /// A worker has reported a part in the store, and the report is not in the log yet.
    ReduceReported,
    /// An output is committed, and its publishing has not begun.
    Publishing,
    /// Publishing is about to write `_SUCCESS` or another small file.
    PublishPut,
    /// Publishing is about to copy a part.
    PublishCopy,
    /// Publishing is about to make the output visible, or to delete the output that it replaced.
    PublishLast,
    /// An output is published, and the log has no record of it yet.
    Published,
    /// A job's history is in the store, and its temporary objects still exist.
    HistoryStored,
    /// A job's temporary objects are deleted, and the log has no record of it yet.
    Cleared,
    /// On a worker: the segments of a map are on its disk, and have not been reported to the leader.
    Mapped,
    /// On a worker: all segments of a part are fetched, and reducing has not begun.
    Fetched,
    /// On a worker: a part is in the store, and has not been reported to the leader.
    Uploaded,
}

impl Point {
    pub const ALL: [Self; 17] = [
        Self::Submitted,
        Self::Planning,
        Self::PlanStored,
        Self::MapAssigned,
        Self::ReduceAssigned,
        Self::MapReported,
        Self::ReduceReported,
        Self::Publishing,
        Self::PublishPut,
        Self::PublishCopy,
        Self::PublishLast,
        Self::Published,
        Self::HistoryStored,
        Self::Cleared,
        Self::Mapped,
        Self::Fetched,
        Self::Uploaded,
    ];

    /// Name of the point in kebab case, such as `publish-copy`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Submitted => "submitted",
            Self::Planning => "planning",
            Self::PlanStored => "plan-stored",
            Self::MapAssigned => "map-assigned",
            Self::ReduceAssigned => "reduce-assigned",
            Self::MapReported => "map-reported",
            Self::ReduceReported => "reduce-reported",
            Self::Publishing => "publishing",
            Self::PublishPut => "publish-put",
            Self::PublishCopy => "publish-copy",
            Self::PublishLast => "publish-last",
            Self::Published => "published",
            Self::HistoryStored => "history-stored",
            Self::Cleared => "cleared",
            Self::Mapped => "mapped",
            Self::Fetched => "fetched",
            Self::Uploaded => "uploaded",
        }
    }

    /// The point that is reached just before this publishing operation runs.
    pub(crate) fn before(operation: &Operation) -> Self {
        match operation {
            Operation::Put(..) => Self::PublishPut,
            Operation::Copy(..) | Operation::ReplaceByCopy(..) => Self::PublishCopy,
            Operation::Replace(..) | Operation::Rename(..) | Operation::Delete(..) => Self::PublishLast,
        }
    }
}
