//! What passes between tasks, the dispatcher and interpreters.

use std::ops::Range;

use crate::failures::TooManyFailures;

/// An argument or a result.
pub trait Payload: Clone {
    /// Its size in bytes.
    fn size(&self) -> usize;
}

impl Payload for String {
    fn size(&self) -> usize {
        self.len()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneId(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// The number of an item, and one of its rows. Items are numbered from 0 as they are submitted, across all lanes.
pub(crate) type Position = (u64, u32);

/// A record, a run of records or a batch, as a task submits it.
#[derive(Clone, Debug)]
pub struct Item<P> {
    pub argument: P,
    pub rows: u32,
    /// Whether a checkpoint saves its results.
    pub is_saved: bool,
}

/// Attempts that one interpreter makes in order. It may end the call after any of them.
#[derive(Clone, Debug)]
pub struct Call<P> {
    pub id: CallId,
    pub lane: LaneId,
    /// Whether the dispatcher needs [`Report::Started`] for each attempt, and with a time limit [`Report::Returned`].
    pub is_timed: bool,
    /// Whether its interpreter still has another call. It must end this one unmade unless all of that one succeeds.
    pub is_ahead: bool,
    /// The rows that it may skip and go on. One more might be too many for `max_failures`.
    pub max_skips: u32,
    pub attempts: Vec<Attempt<P>>,
}

/// One attempt for some rows of an item.
#[derive(Clone, Debug)]
pub struct Attempt<P> {
    pub step: Step<P>,
    pub item: u64,
    pub rows: Range<u32>,
    /// Holds at least these rows.
    pub argument: P,
    /// The row of the item with which `argument` begins.
    pub first_row: u32,
    /// The earlier attempts for these rows that have raised an error.
    pub retries: u32,
    pub may_retry: bool,
    pub last_resort: LastResort,

    pub(crate) cost: Option<f64>,
    /// Set for a *suspect*, which was in an interpreter that crashed: how often it has crashed one alone since.
    pub(crate) crashes: Option<u32>,
    /// Whether it may be offered to helpers, which are the idle interpreters of other threads or workers. Only a first
    /// attempt may.
    pub(crate) may_leave: bool,
}

#[derive(Clone, Debug)]
pub enum Step<P> {
    /// Call the function.
    Call,
    /// Call the function's `cost`.
    Price,
    /// Save these results of a batch that was halved, as those of one call.
    Join(Vec<P>),
}

/// What an interpreter does about an error that is not retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastResort {
    Fail,
    Halve,
    Skip,
}

impl<P: Payload> Attempt<P> {
    pub(crate) fn new(item: u64, rows: Range<u32>, argument: P) -> Self {
        Self {
            step: Step::Call,
            item,
            first_row: rows.start,
            rows,
            argument,
            retries: 0,
            may_retry: false,
            last_resort: LastResort::Fail,
            cost: None,
            crashes: None,
            may_leave: false,
        }
    }

    pub(crate) fn position(&self) -> Position {
        (self.item, self.rows.start)
    }

    pub(crate) fn row_count(&self) -> u32 {
        self.rows.end - self.rows.start
    }

    /// Keeps the first rows, and returns an attempt for the others if there are any.
    pub(crate) fn split_off(&mut self, rows: u32) -> Option<Self> {
        if rows >= self.row_count() {
            return None;
        }

        self.may_leave = false;
        let mut rest = self.clone();
        self.rows.end = self.rows.start + rows;
        rest.rows.start = self.rows.end;
        Some(rest)
    }
}

/// What an interpreter says about the first rows of a call that have no outcome yet.
#[derive(Clone, Debug)]
pub enum Report<P> {
    /// The function is about to be called. A concurrent interpreter repeats this while its event loop runs.
    Started,
    /// The function has returned or raised, so its time limit has ended.
    Returned,
    /// The function has ignored its cancellation.
    Stuck,
    Priced(f64),
    /// Results that more will follow.
    More(P),
    Done {
        rows: u32,
        result: P,
    },
    /// The function has raised an error for one row, or for the batch. `asked` has the seconds that a service has
    /// asked to wait.
    Failed {
        asked: f64,
        then: Failure<P>,
    },
    /// The last report of each call, with the time that it took.
    Ended {
        seconds: f64,
    },
}

#[derive(Clone, Debug)]
pub enum Failure<P> {
    Retry,
    /// The arguments for the halves. The first has half of the rows, rounded down.
    Halves(P, P),
    Skipped {
        result: P,
        reason: String,
    },
    Fatal(P),
    /// From a helper: the row, or the batch, has crashed an interpreter by itself.
    Crashed(P),
}

/// The outcome of some rows of an item.
#[derive(Clone, Debug, PartialEq)]
pub struct Part<P> {
    pub rows: Range<u32>,
    pub outcome: Outcome<P>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome<P> {
    /// Results that more will follow. The part has no rows.
    More(P),
    Done(P),
    Skipped {
        result: P,
        reason: String,
    },
    Failed(P),
    /// The row has crashed an interpreter by itself, or after some of its results were taken.
    Crashed(P),
    Stopped(TooManyFailures),
    /// No helper has made this call, so the task does.
    Own,
}

impl<P> Outcome<P> {
    /// The results, unless the task has more to do than to pass them on.
    pub fn result(&self) -> Option<&P> {
        match self {
            Self::More(result) | Self::Done(result) | Self::Skipped { result, .. } => Some(result),
            Self::Failed(_) | Self::Crashed(_) | Self::Stopped(_) | Self::Own => None,
        }
    }
}
