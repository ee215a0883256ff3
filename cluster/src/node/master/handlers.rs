//! Builds the handler of each subject from the parts of a master. A handler only borrows, so each call builds its own.

use super::admission::Admission;
use super::audit::Audit;
use super::backup::Backups;
use super::cluster::Cluster;
use super::first_user::FirstUser;
use super::gate::files::FileRights;
use super::history::History;
use super::jobs::Jobs;
use super::leftovers::Leftovers;
use super::level::FeatureLevel;
use super::logins::Logins;
use super::pools::Pools;
use super::stream::Streams;
use super::submit::Submissions;
use super::users::Users;
use super::workers::Workers;
use super::{Inner, MasterEnv};

impl<E: MasterEnv> Inner<E> {
    pub(super) fn jobs(&self) -> Jobs<'_, E> {
        Jobs {
            env: &self.env,
            consensus: &self.consensus,
            driver: &self.driver,
            operations: &self.operations,
            audit: self.audit(),
        }
    }

    pub(super) fn cluster(&self) -> Cluster<'_, E> {
        Cluster { env: &self.env, log: &self.log, consensus: &self.consensus, driver: &self.driver }
    }

    pub(super) fn submissions(&self) -> Submissions<'_, E> {
        Submissions {
            env: &self.env,
            consensus: &self.consensus,
            driver: &self.driver,
            jobs: self.jobs(),
            files: self.file_rights(),
            admission: self.admission(),
            audit: self.audit(),
        }
    }

    pub(super) fn admission(&self) -> Admission<'_, E> {
        Admission { env: &self.env }
    }

    pub(super) fn history(&self) -> History<'_, E> {
        History { env: &self.env, consensus: &self.consensus, driver: &self.driver, jobs: self.jobs() }
    }

    pub(super) fn streams(&self) -> Streams<'_, E> {
        Streams { env: &self.env, consensus: &self.consensus, driver: &self.driver, jobs: self.jobs() }
    }

    pub(super) fn file_rights(&self) -> FileRights<'_, E> {
        FileRights { env: &self.env, consensus: &self.consensus }
    }

    pub(super) fn logins(&self) -> Logins<'_, E> {
        Logins {
            log: &self.log,
            consensus: &self.consensus,
            passwords: &self.passwords,
            gate: &self.gate,
            leftovers: self.leftovers(),
            audit: self.audit(),
        }
    }

    pub(super) fn users(&self) -> Users<'_, E> {
        Users {
            consensus: &self.consensus,
            passwords: &self.passwords,
            leftovers: self.leftovers(),
            audit: self.audit(),
        }
    }

    fn leftovers(&self) -> Leftovers<'_, E> {
        Leftovers { env: &self.env, consensus: &self.consensus, submitters: &self.submitters, audit: self.audit() }
    }

    pub(super) fn audit(&self) -> Audit<'_, E> {
        Audit { env: &self.env, consensus: &self.consensus, queue: &self.audit_queue }
    }

    pub(super) fn first_user(&self) -> FirstUser<'_, E> {
        FirstUser {
            env: &self.env,
            log: &self.log,
            consensus: &self.consensus,
            driver: &self.driver,
            stop: &self.stop,
            accounts: &self.options.accounts,
            passwords: &self.passwords,
            audit: self.audit(),
        }
    }

    pub(super) fn workers(&self) -> Workers<'_, E> {
        Workers { env: &self.env, log: &self.log, consensus: &self.consensus, driver: &self.driver }
    }

    pub(super) fn feature_level(&self) -> FeatureLevel<'_, E> {
        FeatureLevel { env: &self.env, log: &self.log, consensus: &self.consensus, driver: &self.driver }
    }

    pub(super) fn backups(&self) -> Backups<'_, E> {
        Backups { env: &self.env, consensus: &self.consensus, permits: &self.backup_permits, audit: self.audit() }
    }

    pub(super) fn pools(&self) -> Pools<'_, E> {
        Pools {
            env: &self.env,
            log: &self.log,
            consensus: &self.consensus,
            driver: &self.driver,
            stop: &self.stop,
            pods: self.options.pods.as_deref(),
            published: &self.published_pools,
        }
    }
}
