//! Checks a job against the store before it is accepted, to reject jobs that are certain to fail. Planning and
//! publishing check again, because the store may change.

use gristmill_engine::error::{Advice, Message, Place};
use gristmill_engine::input::Hidden;
use gristmill_engine::output::table::output_of_bad_records;
use gristmill_proto::v1 as api;

use super::MasterEnv;
use super::error::{ApiError, Code, refused};
use super::inputs::find::may_be_output;
use crate::control::passes::Steps;
use crate::control::spec;
use crate::publish::{self, obstacle};
use crate::store::{Error, Kind, Name, Pattern, Store as _, found_as_literal};

pub(super) fn invalid_input(input: &str, e: Error) -> ApiError {
    refused(Code::Invalid, e.text.at(Place::of_path(input)), "correct the name of the input")
}

/// Checks new jobs against the store.
pub(super) struct Admission<'n, E: MasterEnv> {
    pub(super) env: &'n E,
}

impl<E: MasterEnv> Admission<'_, E> {
    /// Rejects a job whose inputs are missing or forbidden, or whose output exists. Other store errors are ignored
    /// here, because planning or publishing reports them. The same goes for an output folder whose parent is an object,
    /// which only publishing detects.
    pub(super) async fn check_store(&self, job: &api::JobSpec) -> Result<(), ApiError> {
        for (n, input) in job.inputs.iter().enumerate() {
            let hidden = job.input_names.get(n).map_or(Hidden::Hadoop, |name| Hidden::of_input(name));
            match self.matches_any(input, hidden).await {
                Ok(true) => {}
                Ok(false) if self.may_be_empty(job, n).await => {}
                Ok(false) => {
                    Pattern::new(input).map_err(|e| invalid_input(input, e))?;
                    let message = Message::from(format!("no object in the store matches {input}"));
                    return Err(refused(Code::NotFound, message.at(Place::of_path(input)), Advice::UploadFiles));
                }
                Err(e) if matches!(e.kind, Kind::Denied | Kind::Corrupt) => {
                    let message = Message::from(format!("input {input}: ")) + e.text;
                    return Err(refused(Code::Denied, message.at(Place::of_path(input)), ""));
                }
                Err(_) => {}
            }
        }

        let steps = Steps::of(job).unwrap_or_default();
        let mut outputs: Vec<_> = steps.iter().flat_map(Steps::kept).collect();
        // Skip the output check for a job that appends to a table. The table's manifest may be large, so it is checked
        // during planning.
        if !spec::appends(job) {
            outputs.push(job.output.clone());
        }

        for output in outputs {
            let Ok(name) = Name::new(output.as_str()) else { continue };
            match obstacle(self.env.store(), &name, job.overwrite).await {
                Ok(Some(found)) => {
                    let (why, advice) = found.explained();
                    return Err(refused(Code::Output, Message::from(format!("output {output} ")) + why, advice));
                }
                Err(e) if e.kind == Kind::Denied => {
                    return Err(refused(Code::Denied, format!("output {output}: {e}"), ""));
                }
                Ok(None) | Err(_) => {}
            }
        }

        if job.overwrite {
            self.check_overwrite(job).await?;
        }
        Ok(())
    }

    /// Whether the input at this position need not match anything, as far as that is known before the job is planned.
    async fn may_be_empty(&self, job: &api::JobSpec, position: usize) -> bool {
        if let Some(output) = output_of_bad_records(&job.inputs[position]) {
            return may_be_output(self.env.store(), output).await;
        }

        let input = job.input_names.get(position).map_or("", String::as_str);
        let adds_new_files = job.append && spec::reads_once(job, input);
        (adds_new_files || spec::takes_care(job)) && may_be_output(self.env.store(), &job.output).await
    }

    /// Refuses to overwrite a table if it would then add its inputs again.
    async fn check_overwrite(&self, job: &api::JobSpec) -> Result<(), ApiError> {
        let store = self.env.store();
        let output = spec::output(job);
        let Ok(Some(table)) = publish::table_to_read(store, output).await else { return Ok(()) };

        let folder = publish::known_as(store, &format!("{output}/"));
        let rebuilds = false;
        let checked = table.check_overwrite(&folder, &publish::sources(store, &job.inputs), rebuilds);
        checked.map_err(|why| refused(Code::Output, Message::from(format!("cannot overwrite {output}: ")) + why, ""))
    }

    /// Whether an input matches any object. Lists only one page, and assumes a match if there are more pages.
    async fn matches_any(&self, input: &str, hidden: Hidden) -> Result<bool, Error> {
        let store = self.env.store();
        if let Ok(name) = Name::new(input) {
            let head = store.head(&name).await;
            if found_as_literal(input, head)?.is_some() {
                return Ok(true);
            }
        }

        if let Ok(folder) = Pattern::folder(input) {
            let has_input = self.has_input(&folder, hidden).await;
            if found_as_literal(input, has_input)? == Some(true) {
                return Ok(true);
            }
        }

        let Ok(pattern) = Pattern::new(input) else { return Ok(false) };
        Ok(pattern.is_glob() && self.has_input(&pattern, hidden).await?)
    }

    async fn has_input(&self, pattern: &Pattern, hidden: Hidden) -> Result<bool, Error> {
        let store = self.env.store();
        let page = store.list(pattern.prefix(), None).await?;
        // Count keys that are not valid object names as matches. Planning reports an error for them.
        let has_invalid_keys = !page.left_out.is_empty();
        if page.more || has_invalid_keys {
            return Ok(true);
        }
        Ok(page.objects.iter().any(|(name, _)| pattern.selects(name, hidden)))
    }
}
