//! `Cluster.Backup` and `Cluster.Backups`: the leader puts its state into the store. The format of a backup is
//! described in `node/backup`.

use std::sync::Arc;

use futures_util::FutureExt as _;
use gristmill_proto::v1 as api;

use super::audit::Audit;
use super::consensus::Consensus;
use super::error::refused;
use super::{ApiError, Code, MasterEnv};
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::backup::{self, LATEST, SCRATCH};
use crate::node::env::Note;
use crate::node::objects::with_retries;
use crate::node::semaphore::BoundedSemaphore;
use crate::node::spool;
use crate::store::{self, Kind, Name, Store as _};
use gristmill_engine::scratch::{self, Mapping};

/// Maximum length of a name given by the user, in bytes.
const NAME_BYTES: usize = 64;
/// Length of the digest at the end of a backup, in bytes.
const DIGEST_BYTES: u64 = 32;

/// Formats the timestamp for a generated backup name, in UTC, such as `20260213T101500.123Z`. Names in this format sort
/// by time.
fn stamp(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%Y%m%dT%H%M%S%.3fZ").to_string()
}

/// Whether a backup's name has the generated form: a timestamp followed by the last applied log index.
fn is_generated_name(name: &str) -> bool {
    let pattern = "00000000T000000.000Z";
    let fits_pattern = |(found, expected): (char, char)| match expected {
        '0' => found.is_ascii_digit(),
        _ => found == expected,
    };

    let Some((time, applied)) = name.split_once('-') else { return false };
    let is_stamp = time.len() == pattern.len() && time.chars().zip(pattern.chars()).all(fits_pattern);
    let is_index = !applied.is_empty() && applied.chars().all(|c| c.is_ascii_digit());
    is_stamp && is_index
}

/// Checks the name given by the user, if there is one.
fn checked_name(name: &str) -> Result<Option<&str>, ApiError> {
    if name.is_empty() {
        return Ok(None);
    }

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_valid = name.len() <= NAME_BYTES && !name.starts_with('.') && name.chars().all(is_allowed);
    if !is_valid {
        let rule = format!("use up to {NAME_BYTES} letters, digits, '-', '_' and '.', and do not begin with '.'");
        return Err(refused(Code::Invalid, "the backup's name is invalid", rule));
    }

    if name == LATEST || is_generated_name(name) {
        return Err(refused(Code::Invalid, format!("the backup name {name} is reserved"), "choose another name"));
    }
    Ok(Some(name))
}

fn unavailable(e: &dyn std::fmt::Display) -> ApiError {
    refused(Code::Unavailable, format!("cannot take the backup: {e}"), "try again")
}

/// Writes the whole state to a scratch file.
fn write(
    scratch: &dyn scratch::Scratch,
    file: &str,
    info: &api::BackupInfo,
    state: &State,
) -> Result<Arc<dyn Mapping>, scratch::Error> {
    let mut writer = scratch.create(file)?;
    backup::write(&mut writer, info, state).map_err(scratch::Error::at("write", scratch.place(file)))?;
    drop(writer);
    scratch.map(file)
}

/// Takes and lists backups.
pub(super) struct Backups<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) permits: &'n Arc<BoundedSemaphore>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> Backups<'_, E> {
    /// `Cluster.Backup`.
    pub(super) async fn take(&self, who: &Principal, request: api::BackupRequest) -> Result<api::BackupInfo, ApiError> {
        let name = checked_name(&request.name)?;
        self.consensus.confirm().await?;
        let Some(permit) = self.permits.take().await else {
            return Err(refused(Code::Unavailable, "another backup is in progress", "wait until it has finished"));
        };

        if self.consensus.state().cluster() == 0 {
            return Err(refused(Code::Unavailable, "the cluster is not initialized yet", "try again"));
        }

        // The copy comes first: a change of the accounts is then either in the backup, or finds the copy and updates it.
        self.consensus.accounts_copy().save_for_backup().await.map_err(|e| unavailable(&e))?;

        let state = self.consensus.state();
        let cluster = state.cluster();
        let mut info = backup::describe(&state, self.env.wall_ms());
        let name = match name {
            Some(name) => name.to_string(),
            None => format!("{}-{}", stamp(info.time_ms), info.applied),
        };
        let name = Name::new(format!("{}{name}", backup::folder(cluster))).map_err(|e| unavailable(&e))?;
        self.check_free(&name).await?;

        // Remove the scratch files of an earlier backup that was aborted.
        spool::remove(self.env, SCRATCH.into()).await.map_err(|e| unavailable(&e))?;
        let scratch = self.env.scratch().clone();
        let head = info.clone();

        // The write continues even if the caller is cancelled, so move the permit into the closure to hold it until the
        // write ends.
        let write_to_disk = move || {
            let file = write(&*scratch, &format!("{SCRATCH}taken"), &head, &state);
            (file, permit)
        };
        let written = self.env.blocking(write_to_disk).boxed().await;
        let (file, _permit) = written.ok_or_else(|| unavailable(&"writing it to disk panicked"))?;
        let file = file.map_err(|e| unavailable(&e))?;
        info.name = name.to_string();
        info.bytes = file.bytes().len() as u64;

        let put = self.put_backup(&name, file).await;
        if let Err(e) = spool::remove(self.env, SCRATCH.into()).await {
            self.env.note(Note::Trouble {
                what: format!("cannot delete a backup's temporary file from this master's disk: {e}"),
            });
        }

        put?;
        self.audit.done(who, "Cluster/Backup", name.as_str());
        if request.keep == 0 {
            return Ok(info);
        }

        if let Err(e) = self.remove_older(cluster, &name, request.keep).await {
            self.env.note(Note::Trouble { what: format!("cannot delete older backups: {e}") });
        }
        Ok(info)
    }

    /// `Cluster.Backups`.
    pub(super) async fn list(&self) -> Result<api::BackupsResponse, ApiError> {
        self.consensus.confirm().await?;
        let found = backup::list(self.env, self.consensus.state().cluster()).await;
        let unreadable =
            |e: store::Error| refused(Code::Unavailable, format!("cannot list the backups: {e}"), "try again");
        Ok(api::BackupsResponse { backups: found.map_err(unreadable)? })
    }

    /// Rejects a name that is taken, before the state is written to disk.
    async fn check_free(&self, name: &Name) -> Result<(), ApiError> {
        match with_retries::<E::Rt, _, _>(|| self.env.store().head(name)).await {
            Ok(_) => Err(name_taken(name)),
            Err(e) if e.kind == Kind::NotFound => Ok(()),
            Err(e) => Err(unavailable(&e)),
        }
    }

    async fn put_backup(&self, name: &Name, file: Arc<dyn Mapping>) -> Result<(), ApiError> {
        match with_retries::<E::Rt, _, _>(|| self.env.store().put(name, file.clone())).await {
            Ok(()) => Ok(()),
            // An earlier attempt may have succeeded although its response was lost.
            Err(e) if e.kind == Kind::AlreadyExists => match self.has_content(name, file.bytes()).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(name_taken(name)),
                Err(e) => Err(unavailable(&e)),
            },
            Err(e) => Err(unavailable(&e)),
        }
    }

    /// Whether a stored object has the same length and digest as these bytes.
    async fn has_content(&self, name: &Name, bytes: &[u8]) -> Result<bool, store::Error> {
        let len = bytes.len() as u64;
        let digest_start = len.saturating_sub(DIGEST_BYTES);
        let digest = with_retries::<E::Rt, _, _>(|| self.env.store().get(name, digest_start..len)).await?;
        let meta = with_retries::<E::Rt, _, _>(|| self.env.store().head(name)).await?;
        Ok(meta.len == len && bytes.ends_with(&digest))
    }

    /// Deletes old backups that have generated names. Keeps the backup `taken`, and the newest `keep - 1` of the
    /// others.
    async fn remove_older(&self, cluster: u64, taken: &Name, keep: u32) -> Result<(), store::Error> {
        let folder = backup::folder(cluster);
        let mut found = with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &folder)).await?;
        found.retain(|(name, _)| name != taken && name.as_str().strip_prefix(&folder).is_some_and(is_generated_name));

        // The listing is sorted by name, and generated names sort by time.
        let others = usize::try_from(keep - 1).unwrap_or(usize::MAX);
        found.truncate(found.len().saturating_sub(others));
        for (name, _) in &found {
            with_retries::<E::Rt, _, _>(|| self.env.store().delete(name, None)).await?;
        }
        Ok(())
    }
}

fn name_taken(name: &Name) -> ApiError {
    refused(Code::Conflict, format!("backup {name} already exists"), "choose another name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_sort_by_time() {
        for (ms, want) in [
            (0, "19700101T000000.000Z"),
            (951_827_696_007, "20000229T123456.007Z"),
            (1_795_651_199_999, "20261125T235959.999Z"),
            (1_798_761_600_000, "20270101T000000.000Z"),
            (4_107_542_400_000, "21000301T000000.000Z"),
        ] {
            assert_eq!(stamp(ms), want);
            assert!(is_generated_name(&format!("{want}-7")));
        }
        for not in ["", "20270101T000000.000Z", "20270101T000000.000Z-", "20270101T000000.000Z-x", "20270101T000000Z-7"]
        {
            assert!(!is_generated_name(not), "{not}");
        }
    }

    #[test]
    fn given_names_must_be_valid_and_differ_from_generated_names() {
        assert_eq!(checked_name("").unwrap(), None);
        assert_eq!(checked_name("before-2.0_x").unwrap(), Some("before-2.0_x"));
        for not in [".x", "a/b", "a b", "é", "latest", "20270101T000000.000Z-7", &"x".repeat(65)] {
            assert!(checked_name(not).is_err(), "{not}");
        }
    }
}
