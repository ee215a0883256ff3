//! Decides when and where a user's function is called.
//!
//! A task submits items to its *lane* of a [`Dispatcher`], and takes their results in the same order. In between, the
//! dispatcher cuts [`Call`]s and hands them to interpreters or [`Helpers`]. An interpreter makes one attempt for each
//! item, and sends [`Report`]s. Retries, rates, pauses, time limits and crashes are handled here.
//!
//! The crate reads no clock and does no I/O: the caller passes the time. Arguments and results are opaque to it.

mod call;
mod dispatcher;
mod estimates;
mod failures;
mod gate;
mod helpers;
mod lane;
mod pacer;
mod settings;

pub use call::{Attempt, Call, CallId, Failure, Item, LaneId, LastResort, Outcome, Part, Payload, Report, Step};
pub use dispatcher::{Demand, Dispatcher, Work};
pub use failures::TooManyFailures;
pub use helpers::{Helpers, Returned};
pub use lane::{Results, max_lane_bytes};
pub use settings::{Rate, Settings, Share};
