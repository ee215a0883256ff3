//! A user puts a file into the output folder of a job with several passes, so that the last pass fails. The user then
//! removes the file, and retries the job.

use std::sync::Arc;

use gristmill_cluster::store::{Name, Store as _};
use gristmill_proto::v1::JobState;

use super::{Submission, User, inputs};
use crate::causes::LEADER_FAULTS;
use crate::marks::sometimes;
use crate::runtime::now;

fn obstacle(submission: &Submission) -> String {
    format!("{}/obstacle", submission.output)
}

impl User {
    /// Decides at random whether to obstruct a job. Only jobs with several passes and exclusive use of the output
    /// `name` qualify.
    pub(super) fn may_obstruct(&mut self, submission: &Submission, name: &str) -> bool {
        let is_alone =
            submission.output.ends_with(&format!("out/{name}")) && !submission.overwrite && submission.then.is_none();
        is_alone && submission.has_passes() && self.roll(2) == 0
    }

    pub(super) async fn obstruct(&self, submission: &Submission) {
        let store = self.users.cluster.store.memory();
        // Skip this if a fault may have delayed the answer to the submission, because the job may be publishing its
        // output already.
        let is_touched = self.users.cluster.causes.touch(&LEADER_FAULTS, submission.asked, now());
        if submission.is_obstructed && !is_touched {
            inputs::write(store, &obstacle(submission), Arc::default()).await;
        }
    }

    pub(super) async fn remove_obstacle(&self, submission: &Submission, state: JobState) {
        let store = self.users.cluster.store.memory();
        let Ok(name) = Name::new(obstacle(submission)) else { return };
        if !submission.is_obstructed {
            return;
        }

        let deleted = store.delete(&name, None).await;
        if deleted.is_ok() && state == JobState::Failed {
            sometimes("an output is obstructed in the last pass");
        }
    }
}
