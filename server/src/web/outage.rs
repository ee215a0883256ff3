//! Finds out whether a call has failed because this master reaches no majority of the masters.
//!
//! Without a majority no call can say so, and no login can be checked. So this module asks the masters directly. Its
//! message has only their number, because visitors who are not logged in see it too.

use std::time::Duration;

use gristmill_cluster::node::master::{ApiError, Code as Kind, MasterNode};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::api::admin;
use crate::api::services::api_status;
use crate::net::channels::Channels;
use crate::world::World;

/// A master that takes longer than this to answer counts as silent.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Whether a call may succeed later without any change by its caller.
pub(super) fn is_temporary(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Aborted | Code::DeadlineExceeded | Code::Unknown)
}

/// This master, and its connections to the others.
pub(crate) struct Masters {
    pub(crate) node: MasterNode<World>,
    pub(crate) channels: Channels,
}

/// The masters with a vote, of which at most half answer.
pub(super) struct Outage {
    /// Addresses of the masters that answer, including this one.
    pub(super) answering: Vec<String>,
    /// Addresses of the others.
    pub(super) silent: Vec<String>,
}

impl Masters {
    /// Asks each master with a vote. Returns `None` if a majority answers.
    pub(super) async fn outage(&self) -> Option<Outage> {
        let this_node = self.node.log().identity().node;
        let mut answers = JoinSet::new();
        for voter in self.node.log().metrics().voters {
            let client = admin::Client::new(self.channels.clone(), &voter.address, ANSWER_WITHIN);
            answers.spawn(async move {
                // Check the id, because another node may have taken over the address.
                let has_answered = voter.id == this_node || client.status().await.is_ok_and(|node| node.id == voter.id);
                (voter.address, has_answered)
            });
        }

        let mut outage = Outage { answering: Vec::new(), silent: Vec::new() };
        let mut answers = answers.join_all().await;
        answers.sort();
        for (address, has_answered) in answers {
            if has_answered {
                outage.answering.push(address);
            } else {
                outage.silent.push(address);
            }
        }

        let lacks_majority = !outage.silent.is_empty() && outage.answering.len() <= outage.silent.len();
        lacks_majority.then_some(outage)
    }
}

impl Outage {
    /// The error that explains a failed call.
    pub(super) fn status(&self) -> Status {
        let answering = self.answering.len();
        let all = answering + self.silent.len();
        api_status(ApiError::Refused {
            code: Kind::Unavailable,
            message: format!("no majority: this master reaches only {answering} of {all} masters, itself included")
                .into(),
            next_step: "start the missing masters, or open this page at another one".into(),
        })
    }
}
