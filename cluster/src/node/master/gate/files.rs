//! Decides who may read and write which files, in the store and in attached buckets.

use crate::control::commit::ROOT;
use crate::control::rights::{Principal, Right};
use crate::node::master::MasterEnv;
use crate::node::master::consensus::Consensus;
use crate::store::{Attached, Name, Store as _, within};

/// Checks the rights of callers to files.
pub(in crate::node::master) struct FileRights<'n, E: MasterEnv> {
    pub(in crate::node::master) env: &'n E,
    pub(in crate::node::master) consensus: &'n Consensus<E>,
}

impl<'n, E: MasterEnv> FileRights<'n, E> {
    /// Whether the caller may read the file `name`, or, if `name` is a prefix, all files that begin with it.
    pub(in crate::node::master) fn may_read(&self, who: &Principal, name: &str) -> bool {
        if let Some(name) = self.in_store(name) {
            return who.may_read(name);
        }

        self.attached(name).any(|bucket| {
            let roles = [&bucket.readers[..], &bucket.writers].concat();
            let has_role = self.has_role(who, &roles);
            let may_read_by_role = who.rights.has(Right::DataRead) && has_role;
            who.rights.has(Right::DataReadAny) || may_read_by_role
        })
    }

    /// Whether the caller may write or remove this file. For a folder, also check [`Self::locked_within`].
    pub(in crate::node::master) fn may_write(&self, who: &Principal, name: &str) -> bool {
        if let Some(stored) = self.in_store(name) {
            // Reject the URL of the store's root, because it covers the cluster's internal objects.
            let is_root_url = stored != name && stored.is_empty();
            return !is_root_url && who.may_write(stored);
        }

        let innermost = self.attached(name).max_by_key(|bucket| bucket.url.len());
        let Some(bucket) = innermost else { return false };
        if bucket.writers.is_empty() {
            return false;
        }

        if who.rights.has(Right::DataWriteAny) {
            return true;
        }
        who.rights.has(Right::DataWrite) && self.has_role(who, &bucket.writers)
    }

    /// If `folder` contains an attached bucket prefix that the caller may not write, returns the URL of that prefix.
    pub(in crate::node::master) fn locked_within(&self, who: &Principal, folder: &str) -> Option<&'n str> {
        let mut urls = self.env.store().attached().iter().map(|bucket| &*bucket.url);
        let is_in_folder = |url: &str| within(folder.trim_end_matches('/'), url).is_some();
        urls.find(|url| is_in_folder(url) && !self.may_write(who, url))
    }

    /// Advice to show to a caller who is denied access to `name`.
    pub(in crate::node::master) fn advice(&self, who: &Principal, name: &str) -> String {
        match (self.in_store(name), &*who.prefix) {
            (None, _) => "ask an administrator to attach this bucket to the cluster for your role (--attach)".into(),
            (_, "") => "ask an administrator".into(),
            (_, prefix) => format!("your own files are below {prefix}, files that everybody may read below shared/"),
        }
    }

    /// Resolves a name or URL to a name in the cluster's own store; `None` if it lies elsewhere. The cluster's internal
    /// objects cannot be addressed by URL.
    fn in_store<'s>(&self, name: &'s str) -> Option<&'s str> {
        if Name::scheme(name).is_empty() {
            return Some(name);
        }

        let url = self.env.store().url()?;
        within(url, name).filter(|name| !name.starts_with(ROOT))
    }

    fn attached(&self, name: &str) -> impl Iterator<Item = &Attached> {
        self.env.store().attached().iter().filter(move |bucket| within(&bucket.url, name).is_some())
    }

    /// Whether `roles` contains both the caller's effective role and the role of the caller's user. The two differ for
    /// a machine token with its own role. Checking only the token's role would be unsafe, because users choose that
    /// role themselves.
    pub(in crate::node::master) fn has_role(&self, who: &Principal, roles: &[String]) -> bool {
        let user = self.consensus.access(|access| access.user(&who.name).cloned());
        roles.iter().any(|role| **role == *who.role) && user.is_some_and(|user| roles.contains(&user.role))
    }
}
