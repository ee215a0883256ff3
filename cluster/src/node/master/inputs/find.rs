//! Finds the objects in the store that match the patterns of an input.

use gristmill_engine::input::Hidden;
use gristmill_proto::v1::job_error::Reason;

use crate::control::master::EffectError;
use crate::node::master::MasterEnv;
use crate::node::master::operations::{Operations, never, step_failed};
use crate::node::objects;
use crate::store::{self, Meta, Name};

/// Maximum number of input objects in a plan. With more, the user must merge objects first.
const MAX_OBJECTS: usize = 1_000_000;

impl<E: MasterEnv> Operations<E> {
    /// The objects that match these patterns now.
    pub(super) async fn find(&self, patterns: &[String], hidden: Hidden) -> Result<Vec<(Name, Meta)>, EffectError> {
        let mut matches = Vec::new();
        for pattern in patterns {
            let list = || store::list_inputs_without(self.env.store(), pattern, hidden);
            let found = objects::with_retries::<E::Rt, _, _>(list).await;
            let found = found.map_err(step_failed(Reason::Input))?;
            if found.is_empty() {
                let advice = "upload the files with `gristmill data put`, or correct the name";
                return Err(never(Reason::Input, format!("no object in the store matches {pattern}"), advice));
            }

            matches.extend(found);
            if matches.len() > MAX_OBJECTS {
                let message = format!("the inputs have more than {MAX_OBJECTS} objects");
                return Err(never(Reason::Input, message, "select fewer objects, or merge small ones"));
            }
        }

        // Sort by name, regardless of the order of the patterns, so that inputs get the same numbers as in a local run.
        matches.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(matches)
    }
}
