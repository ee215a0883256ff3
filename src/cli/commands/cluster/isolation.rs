//! Lists the files of a node that the code of jobs must never read, and checks that the sandbox can hide them. A worker
//! that cannot keep users apart does not start.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use gristmill_runners::sandbox::flags::{self, Policy, SandboxMode};
use gristmill_server::store::Location;

use super::nodes::job_secrets;
use crate::cli::output::Failure;

/// The flags that name a private file or folder. A worker has only some of them.
const PRIVATE_FLAGS: [&str; 6] =
    ["data", "tls-key", "node-secret", "admin-password-file", "recover-admin", "kubernetes-folder"];
/// Parts of the names of variables that may name a file with credentials. The variables of an attached bucket have a prefix.
const CREDENTIAL_VARIABLES: [&str; 5] =
    ["AWS_CONFIG_FILE", "CREDENTIALS", "KUBECONFIG", "SERVICE_ACCOUNT", "TOKEN_FILE"];

/// How much of the sandbox the kernel of a worker must support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Isolation {
    /// Landlock and seccomp, in any version
    Auto,
    /// The complete sandbox
    Required,
    /// Nothing: only for clusters whose users may all act as administrators
    Optional,
}

/// A file or folder that jobs must not read.
pub(super) struct Private {
    /// The flag or variable that names it.
    setting: String,
    /// Its absolute path.
    pub(super) path: PathBuf,
}

/// The node's folder, its store, and its files with keys, passwords, secrets and credentials.
pub(super) fn private_paths(matches: &ArgMatches) -> Vec<Private> {
    let mut found = Vec::new();
    let mut add = |setting: &str, path: &Path| {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
        found.push(Private { setting: setting.into(), path });
    };

    for flag in PRIVATE_FLAGS {
        if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(flag) {
            add(&format!("--{flag}"), path);
        }
    }
    match (matches.get_one::<Location>("store"), matches.get_one::<PathBuf>("data")) {
        (Some(Location::Folder(store)), _) => add("--store", store),
        (None, Some(data)) => add("--store", &data.join("store")),
        _ => {}
    }
    for file in job_secrets::provided(matches).filter_map(|secret| secret.file.as_ref()) {
        add("--secret", file);
    }

    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let names_credentials = CREDENTIAL_VARIABLES.iter().any(|part| name.contains(part));
        if names_credentials && Path::new(&value).is_file() {
            add(&name, value.as_ref());
        }
    }
    found
}

/// Checks that this machine and the policy keep jobs from the node's private files.
pub(super) fn check(isolation: Isolation, policy: &Policy, matches: &ArgMatches) -> Result<(), Failure> {
    if isolation == Isolation::Required {
        flags::check(SandboxMode::Required).map_err(Failure::Usage)?;
    }

    if let Some(feature) = flags::missing_isolation() {
        let problem = format!("this kernel has no {feature}, so the sandbox cannot keep a job from");
        if isolation != Isolation::Optional {
            return Err(Failure::Usage(format!(
                "{problem} the files of other users; use Linux 5.13 or newer with {feature} enabled, or leave out \
                 --processes, or add --sandbox optional if you trust every user like an administrator"
            )));
        }
        if job_secrets::provided(matches).next().is_some() {
            return Err(Failure::Usage(format!("{problem} the secrets of others; leave out --secret")));
        }
    }

    for Private { setting, path } in private_paths(matches) {
        if let Some(folder) = policy.folder_that_exposes(&path) {
            return Err(Failure::Usage(format!(
                "{setting} {}: the sandbox lets all jobs read its folder {}; move it out of there, or give jobs a \
                 narrower folder in --sandbox-read, PYTHONPATH and similar variables",
                path.display(),
                folder.display()
            )));
        }
    }
    Ok(())
}
