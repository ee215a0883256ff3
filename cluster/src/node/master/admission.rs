//! Checks a job against the store before it is accepted, to reject jobs that are certain to fail. Planning and
//! publishing check again, because the store may change.

use gristmill_engine::input::Hidden;
use gristmill_proto::v1 as api;

use super::MasterEnv;
use super::error::{ApiError, Code, refused};
use crate::control::passes::Steps;
use crate::publish::{Obstacle, obstacle};
use crate::store::{Error, Kind, Name, Pattern, Store as _, literally};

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
            match self.is_there(input, hidden).await {
                Ok(true) => {}
                Ok(false) => {
                    let text = format!("no object in the store matches {input}");
                    return Err(refused(
                        Code::NotFound,
                        text,
                        "upload the files with `gristmill data put`, or correct the name",
                    ));
                }
                Err(e) if matches!(e.kind, Kind::Denied | Kind::Corrupt) => {
                    return Err(refused(Code::Denied, format!("input {input}: {e}"), ""));
                }
                Err(_) => {}
            }
        }

        let steps = Steps::of(job).unwrap_or_default();
        // Skip the output check for a job that appends to a table. The table's manifest may be large, so it is checked
        // during planning.
        let own = (!crate::control::spec::appends(job)).then(|| job.output.clone());

        for output in Vec::from_iter(steps.iter().flat_map(Steps::kept).chain(own)) {
            let Ok(name) = Name::new(output.as_str()) else { continue };
            match obstacle(self.env.store(), &name, job.overwrite).await.map(|found| found.map(Obstacle::explained)) {
                Ok(Some((why, advice))) => return Err(refused(Code::Output, format!("output {output} {why}"), advice)),
                Err(e) if e.kind == Kind::Denied => {
                    return Err(refused(Code::Denied, format!("output {output}: {e}"), ""));
                }
                Ok(None) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Whether an input matches any object. Lists only one page, and assumes a match if there are more pages.
    async fn is_there(&self, input: &str, hidden: Hidden) -> Result<bool, Error> {
        let store = self.env.store();
        // `may_run` has already rejected invalid patterns.
        let Ok(named) = Pattern::new(input) else { return Ok(true) };
        if let Ok(name) = Name::new(input)
            && literally(input, store.head(&name).await)?.is_some()
        {
            return Ok(true);
        }

        if let Ok(folder) = Pattern::folder(input)
            && literally(input, self.has_input(&folder, hidden).await)? == Some(true)
        {
            return Ok(true);
        }
        Ok(named.is_glob() && self.has_input(&named, hidden).await?)
    }

    async fn has_input(&self, named: &Pattern, hidden: Hidden) -> Result<bool, Error> {
        let store = self.env.store();
        let page = store.list(named.prefix(), None).await?;
        // Count keys that are not valid object names as matches. Planning reports an error for them.
        Ok(page.more || !page.left_out.is_empty() || page.objects.iter().any(|(name, _)| named.selects(name, hidden)))
    }
}
