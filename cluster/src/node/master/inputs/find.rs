//! Finds the objects in the store that match the patterns of an input.

use std::collections::BTreeMap;

use gristmill_engine::error::Advice;
use gristmill_engine::input::{Hidden, repetitions};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::output_of_bad_records;
use gristmill_proto::v1::job_error::Reason;

use crate::control::master::EffectError;
use crate::node::master::MasterEnv;
use crate::node::master::operations::{Operations, never, step_failed};
use crate::node::objects;
use crate::store::{self, Kind, Meta, Name, Store};

/// Maximum number of input objects in a plan. With more, the user must merge objects first.
const MAX_OBJECTS: usize = 1_000_000;

/// Whether this folder has a `_SUCCESS`, or the store does not answer.
pub(in crate::node::master) async fn may_be_output<S: Store>(store: &S, folder: &str) -> bool {
    let Ok(manifest) = Name::new(format!("{}/{SUCCESS}", folder.trim_end_matches('/'))) else { return false };
    !store.head(&manifest).await.is_err_and(|e| e.kind != Kind::Retryable)
}

impl<E: MasterEnv> Operations<E> {
    /// The objects that match these patterns now.
    pub(super) async fn find(&self, patterns: &[String], hidden: Hidden) -> Result<Vec<(Name, Meta)>, EffectError> {
        self.find_or_none(patterns, hidden, &|_| false).await
    }

    /// Like [`Self::find`], but a pattern that `may_be_empty` need not match anything.
    pub(super) async fn find_or_none(
        &self,
        patterns: &[String],
        hidden: Hidden,
        may_be_empty: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<(Name, Meta)>, EffectError> {
        // Sort by name, regardless of the order of the patterns, so that inputs get the same numbers as in a local run.
        let mut matches = BTreeMap::new();
        for (pattern, repetition) in patterns.iter().zip(repetitions(patterns)) {
            let list = || store::list_inputs_without(self.env.store(), pattern, hidden);
            let found = objects::with_retries::<E::Rt, _, _>(list).await;
            let found = found.map_err(step_failed(Reason::Input))?;
            if found.is_empty() && !may_be_empty(pattern) && !self.is_bad_folder_of_output(pattern).await {
                let advice = Advice::UploadFiles;
                return Err(never(Reason::Input, format!("no object in the store matches {pattern}"), advice));
            }

            matches.extend(found.into_iter().map(|(name, meta)| ((name, repetition), meta)));
            if matches.len() > MAX_OBJECTS {
                let message = format!("the inputs have more than {MAX_OBJECTS} objects");
                return Err(never(Reason::Input, message, "select fewer objects, or merge small ones"));
            }
        }
        Ok(matches.into_iter().map(|((name, _), meta)| (name, meta)).collect())
    }

    /// Whether a pattern names the bad records of an existing output, which need not have any.
    async fn is_bad_folder_of_output(&self, pattern: &str) -> bool {
        match output_of_bad_records(pattern) {
            Some(output) => may_be_output(self.env.store(), output).await,
            None => false,
        }
    }
}
