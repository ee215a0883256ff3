//! Checks a job against the store before it is accepted, to reject jobs that are certain to fail. Planning and
//! publishing check again, because the store may change.

use gristmill_proto::v1 as api;

use super::api::{ApiError, Code, refused};
use super::{MasterEnv, MasterNode};
use crate::control::passes::Steps;
use crate::store::{Error, Kind, Name, Pattern, Store as _};
use gristmill_engine::output::commit::SUCCESS;

impl<E: MasterEnv> MasterNode<E> {
    /// Rejects a job whose inputs are missing or forbidden, or whose output exists. Other store errors are ignored
    /// here, because planning or publishing reports them. Publishing also reports an output folder whose parent is an
    /// object.
    pub(super) async fn check_store(&self, job: &api::JobSpec) -> Result<(), ApiError> {
        for input in &job.inputs {
            match self.is_there(input).await {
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
        for output in Vec::from_iter(steps.iter().flat_map(Steps::kept).chain([job.output.clone()])) {
            match self.is_taken(&output, job.overwrite).await {
                Ok(Some((why, advice))) => return Err(refused(Code::Output, format!("output {output} {why}"), advice)),
                Err(e) if e.kind == Kind::Denied => {
                    return Err(refused(Code::Denied, format!("output {output}: {e}"), ""));
                }
                Ok(None) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Whether an input matches any object. Looks at one page of the listing only; if there are more pages, assumes a
    /// match.
    async fn is_there(&self, input: &str) -> Result<bool, Error> {
        let store = self.inner.env.store();
        // `may_run` has rejected invalid patterns.
        let Ok(mut named) = Pattern::new(input) else { return Ok(true) };
        if let Ok(name) = Name::new(input)
            && !named.is_glob()
        {
            match store.head(&name).await {
                Err(e) if e.kind == Kind::NotFound => {}
                found => return found.map(|_| true),
            }
            named = Pattern::new(&format!("{input}/"))?;
        }
        let page = store.list(named.prefix(), None).await?;
        // Keys that are not valid names are reported when the job is planned.
        Ok(page.more || !page.left_out.is_empty() || page.objects.iter().any(|(name, _)| named.names_input(name)))
    }

    /// The reason why a job may not write to its output, with advice; `None` if it may.
    async fn is_taken(&self, output: &str, overwrite: bool) -> Result<Option<(&'static str, &'static str)>, Error> {
        let store = self.inner.env.store();
        let Ok(output) = Name::new(output) else { return Ok(None) };
        if store.list(&output.below(), None).await?.objects.is_empty() {
            return Ok(None);
        }
        if !overwrite {
            return Ok(Some(("exists", "choose another name or pass --overwrite")));
        }
        match store.head(&output.join(SUCCESS)?).await {
            Err(e) if e.kind == Kind::NotFound => {
                Ok(Some(("is not the output of a job, so --overwrite leaves it alone", "choose another name")))
            }
            found => found.map(|_| None),
        }
    }
}
