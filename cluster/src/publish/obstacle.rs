//! Decides whether a job may write its output under a name.

use gristmill_engine::error::{Advice, Message};
use gristmill_engine::output::commit::{Manifest, SUCCESS};
use gristmill_engine::output::table::Table;

use crate::store::{Error, Kind, Name, PUBLISHING, Store, content};

/// Why a job may not write its output under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// There are objects below the name, and the job does not overwrite.
    Exists,
    /// Like `Exists`, but the objects are an output that a job has only partly published.
    Unfinished,
    /// The objects below the name are not the output of a job.
    Foreign,
    /// A single object has exactly this name. Readers would mistake it for the output.
    Object,
}

impl Obstacle {
    /// Returns a description of the problem, and advice for the user. The description is meant to follow the output's
    /// name, as in "output NAME exists".
    pub fn explained(self) -> (Message, Message) {
        match self {
            Self::Exists => ("exists".into(), Advice::ChooseHowToWrite.into()),
            Self::Unfinished => {
                ("exists, unfinished: a job is publishing it, or failed to".into(), Advice::RenameOrOverwrite.into())
            }
            Self::Foreign => (
                Message::from("is not the output of a job, so ") + Advice::OverwriteSpares,
                Message::advised("choose another name", Advice::ReplacePartition),
            ),
            Self::Object => {
                ("is a file, but an output is a folder".into(), "choose another name, or delete the file".into())
            }
        }
    }

    pub(super) fn error(self, output: &Name) -> Error {
        let (why, advice) = self.explained();
        let kind = if matches!(self, Self::Exists | Self::Unfinished) { Kind::AlreadyExists } else { Kind::Denied };
        Error::new(kind, Message::from(format!("output {output} ")) + why + "; " + advice)
    }
}

/// Checks whether a job may write this output. Returns `None` if it may.
///
/// # Errors
/// Fails if the store fails.
pub async fn obstacle<S: Store>(store: &S, output: &Name, overwrite: bool) -> Result<Option<Obstacle>, Error> {
    let is_empty = store.list(&output.below(), None).await?.objects.is_empty();
    if is_empty {
        return match exists(store, output).await {
            // The credentials may cover only the objects below the name, not the name itself, so `Denied` is not an
            // obstacle.
            Err(e) if e.kind == Kind::Denied => Ok(None),
            Err(e) => Err(e),
            Ok(true) => Ok(Some(Obstacle::Object)),
            Ok(false) => Ok(None),
        };
    }

    // Check `_PUBLISHING` first. It is deleted only after `_SUCCESS` is written, so this order cannot miss both.
    let is_publishing = exists(store, &output.join(PUBLISHING)?).await?;
    let is_complete = exists(store, &output.join(SUCCESS)?).await?;
    if overwrite {
        let is_output = is_publishing || is_complete;
        return Ok(if is_output { None } else { Some(Obstacle::Foreign) });
    }
    if is_publishing && !is_complete {
        return Ok(Some(Obstacle::Unfinished));
    }
    Ok(Some(Obstacle::Exists))
}

/// Whether the output has records that the job with this id would replace. It would not if it has published them itself.
///
/// # Errors
/// Fails if the store fails.
pub async fn replaces_rows<S: Store>(store: &S, output: &Name, job: &str) -> Result<bool, Error> {
    let bytes = match content(store, &output.join(SUCCESS)?).await {
        Err(e) if e.kind == Kind::NotFound => return Ok(false),
        bytes => bytes?,
    };

    let is_own = Manifest::from_bytes(&bytes).is_ok_and(|manifest| manifest.job.as_deref() == Some(job))
        || Table::from_bytes(&bytes).is_ok_and(|table| table.has_job(job));
    Ok(!is_own && Manifest::may_list_records(&bytes))
}

pub(super) async fn exists<S: Store>(store: &S, name: &Name) -> Result<bool, Error> {
    match store.head(name).await {
        Ok(_) => Ok(true),
        Err(e) if e.kind == Kind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}
