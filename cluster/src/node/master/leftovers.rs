//! Finds what a new user would own without having made it: files below the prefix, and the jobs and apps of an earlier
//! user of the same name.
//!
//! It looks for the things themselves, not for a record of removed users. So it also finds those of users whom an
//! earlier release removed, of another cluster on the same store, and of folders that never had an owner.

use std::collections::BTreeSet;
use std::sync::Mutex;

use futures_util::stream::{self, StreamExt as _};
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::v1 as api;
use prost::Message as _;

use super::audit::{self, Audit};
use super::consensus::Consensus;
use super::error::refused;
use super::{ApiError, Code, MasterEnv};
use crate::control::commit;
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::objects::{self, with_retries};
use crate::store::{self, Kind, Name, Store as _};

/// Maximum number of concurrent reads in the store.
const MAX_READS: usize = 16;

/// The users who have submitted jobs according to the audit log's files. Those never change, so a master reads each
/// file once. Grows by one name for each file, and one for each user.
#[derive(Default)]
pub(super) struct Submitters {
    read_files: BTreeSet<Name>,
    users: BTreeSet<String>,
}

/// Checks new users.
pub(super) struct Leftovers<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) submitters: &'n Mutex<Submitters>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> Leftovers<'_, E> {
    /// Fails if the state would reject this user, or if the user would own something that exists already.
    pub(super) async fn check(&self, who: &Principal, add: &wire::AddUser) -> Result<(), ApiError> {
        let name = add.user.as_ref().map_or("", |user| user.name.as_str());
        let Err(error) = self.find_refusal(who, name, add).await else { return Ok(()) };

        if add.registers {
            let no_user = "";
            let no_session = "";
            self.audit.refusal(no_user, no_session, &who.from, "Access/Register", name, &error);
        } else {
            self.audit.denied(who, "Users/Add", name, &error);
        }
        Err(error)
    }

    async fn find_refusal(&self, who: &Principal, name: &str, add: &wire::AddUser) -> Result<(), ApiError> {
        // The store is searched only for a valid prefix, and only for a caller who may add this user.
        let state = self.consensus.rehearse(who, Action::AddUser(add.clone()))?;
        let prefix = state.access().user(name).map_or("", |user| user.prefix.as_str());

        let unreadable = |e: store::Error| {
            refused(Code::Unavailable, format!("cannot check the store for files of {name}: {e}"), "try again")
        };
        let found = self.find(&state, name, prefix).await.map_err(unreadable)?;
        if found.is_empty() {
            return Ok(());
        }

        // Anybody can try to register, and must not learn what the store contains.
        if add.registers {
            return Err(refused(Code::Conflict, format!("the name {name:?} is taken"), "choose another name"));
        }
        let message = format!("a new user {name} would own {}", found.join(" and "));
        Err(refused(Code::State, message, "choose another name, or hand them over with --inherit"))
    }

    /// Describes each kind of thing that exists for this name and prefix.
    async fn find(&self, state: &State, name: &str, prefix: &str) -> Result<Vec<String>, store::Error> {
        let mut found = Vec::new();
        if self.has_files(state, prefix).await? {
            found.push(format!("the files that are already below {prefix}"));
        }

        let has_jobs = self.has_jobs(state, name).await?;
        let has_apps = self.has_apps(name).await?;
        let kinds = match (has_jobs, has_apps) {
            (true, true) => "jobs and apps",
            (true, false) => "jobs",
            (false, true) => "apps",
            (false, false) => return Ok(found),
        };
        found.push(format!("the {kinds} of an earlier user {name}"));
        Ok(found)
    }

    /// Whether there are files below a prefix, or a job is about to write some.
    async fn has_files(&self, state: &State, prefix: &str) -> Result<bool, store::Error> {
        if state.overlapping_claim(prefix).is_some() {
            return Ok(true);
        }
        let page = with_retries::<E::Rt, _, _>(|| self.env.store().list(prefix, None)).await?;
        Ok(!page.objects.is_empty() || page.more)
    }

    /// The state lists only the newer jobs. Older ones are still found by their ids, and the audit log names their users.
    async fn has_jobs(&self, state: &State, user: &str) -> Result<bool, store::Error> {
        let is_listed =
            state.jobs().any(|job| *job.principal == *user) || state.archive().any(|job| job.principal == user);
        let first_id = 0;
        let is_audited = state.access().events_from(first_id).any(|event| is_submission(event) && event.user == user);
        if is_listed || is_audited {
            return Ok(true);
        }

        self.read_new_audit_files(state.cluster()).await?;
        Ok(lock(self.submitters).users.contains(user))
    }

    async fn read_new_audit_files(&self, cluster: u64) -> Result<(), store::Error> {
        let folder = commit::audit(cluster);
        let mut files = with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &folder)).await?;
        files.retain(|(file, _)| !lock(self.submitters).read_files.contains(file));

        let reads: Vec<_> = files.iter().map(|(file, _)| self.note_submitters(file)).collect();
        let mut reads = stream::iter(reads).buffer_unordered(knob!(MAX_READS, 1, 2));
        while let Some(read) = reads.next().await {
            read?;
        }
        Ok(())
    }

    async fn note_submitters(&self, file: &Name) -> Result<(), store::Error> {
        let events = audit::read_file(self.env, file).await?;
        let mut submitters = lock(self.submitters);
        submitters.users.extend(events.into_iter().filter(is_submission).map(|event| event.user));
        submitters.read_files.insert(file.clone());
        Ok(())
    }

    async fn has_apps(&self, user: &str) -> Result<bool, store::Error> {
        let all_apps = "";
        let folder = commit::app_versions(all_apps);
        let mut versions = with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &folder)).await?;

        // A removed version is an empty object. All other versions of an app have the same owner.
        versions.retain(|(_, meta)| meta.len > 0);
        versions.dedup_by_key(|(version, _)| version.as_str().rsplit_once('/').map(|(app, _)| app.to_string()));

        let reads: Vec<_> = versions.iter().map(|(version, _)| self.read_owner(version)).collect();
        let mut owners = stream::iter(reads).buffer_unordered(knob!(MAX_READS, 1, 2));
        while let Some(owner) = owners.next().await {
            if owner?.as_deref() == Some(user) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The owner of an app's version; `None` if the version is gone or damaged, so that nobody can use it.
    async fn read_owner(&self, version: &Name) -> Result<Option<String>, store::Error> {
        match objects::whole(self.env, version.as_str()).await {
            Ok(bytes) => Ok(api::PushedApp::decode(&bytes[..]).ok().map(|app| app.owner)),
            Err(e) if e.kind == Kind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }
}

/// Whether an event records a new job.
fn is_submission(event: &api::AuditEvent) -> bool {
    event.refused.is_empty() && matches!(event.action.as_str(), "Jobs/Submit" | "Jobs/Retry")
}
