//! `Data.Remove`: deletes a file, or all files below a folder.
//!
//! A part that an output lists is never deleted by itself. It goes with its output, or with its partition, which a job
//! drops in a commit (`partitions`).

use std::collections::BTreeSet;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::store::{Error, Kind, Name, Store as _, list_all};
use gristmill_engine::output::commit::SUCCESS;
use tokio::task::JoinSet;
use tonic::Status;

use super::outputs::Output;
use super::{Data, MAX_CALLS, parse_name, status, with_retries};

impl Data {
    /// Deletes the file `name`, and with `recursive` all files below it. Returns their number.
    pub(super) async fn delete(&self, who: &Principal, name: &str, recursive: bool) -> Result<u64, Status> {
        let names_folder = name.ends_with('/');
        let name = parse_name(name.trim_end_matches('/'))?;
        let below = name.below();

        let mut names = Vec::new();
        if recursive {
            let found = with_retries(|| list_all(&self.store, &below)).await.map_err(status)?;
            names.extend(found.into_iter().map(|(name, _)| name));
        }
        if !names_folder {
            match with_retries(|| self.store.head(&name)).await {
                Ok(_) => names.push(name.clone()),
                Err(e) if e.kind == Kind::NotFound || recursive => {}
                Err(e) => return Err(status(e)),
            }
        }

        if names.is_empty() {
            if !recursive && !self.store.list(&below, None).await.map_err(status)?.objects.is_empty() {
                return Err(Status::failed_precondition(format!("{name} is a folder; remove it with -r")));
            }
            return Ok(0);
        }

        // Read the manifest after the listing, so that it knows about every commit whose parts are in the listing.
        if let Some(output) = self.output_around(who, &name).await? {
            check_unlisted(&output, &names)?;
        }

        // Delete the success markers first, so that a half-deleted output never looks complete.
        let is_marker = |name: &Name| name.as_str().rsplit('/').next() == Some(SUCCESS);
        let (markers, rest): (Vec<Name>, Vec<Name>) = names.into_iter().partition(is_marker);
        let files = (markers.len() + rest.len()) as u64;
        self.delete_all(markers).await.map_err(status)?;
        self.delete_all(rest).await.map_err(status)?;
        Ok(files)
    }

    async fn delete_all(&self, names: Vec<Name>) -> Result<(), Error> {
        let mut names = names.into_iter();
        let mut deleting = JoinSet::new();
        loop {
            while deleting.len() < MAX_CALLS {
                let Some(name) = names.next() else { break };
                let store = self.store.clone();
                deleting.spawn(async move { with_retries(|| store.delete(&name, None)).await });
            }

            match deleting.join_next().await {
                None => return Ok(()),
                Some(Err(e)) => return Err(Error::new(Kind::Retryable, e.to_string())),
                Some(Ok(done)) => done?,
            }
        }
    }
}

/// Fails if the output lists one of these files, or is about to.
fn check_unlisted(output: &Output, names: &[Name]) -> Result<(), Status> {
    let Output { folder, table, .. } = output;
    let listed: BTreeSet<&str> = table.parts().iter().map(|part| part.name.as_str()).collect();

    for name in names {
        let path = output.path_of(name);
        let message = if listed.contains(path) {
            let whole = match path.rsplit_once('/') {
                Some((partition, _)) => format!("its partition {folder}/{partition}/, or all of {folder}/"),
                None => format!("all of {folder}/"),
            };
            format!("{name} is a part that {folder}/{SUCCESS} lists; remove {whole}")
        } else if table.may_list_later(path) {
            format!("{name} belongs to a commit to {folder} that has not ended; try again after the next commit")
        } else {
            continue;
        };
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}
