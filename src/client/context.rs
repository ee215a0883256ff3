//! Contexts: names for clusters, stored in a file of the user.
//!
//! The file is JSON: the name of the current context and all contexts by name. It is GRISTMILL_CONFIG, or
//! gristmill/config.json in XDG_CONFIG_HOME or ~/.config.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use serde::{Deserialize, Serialize};

use super::Error;
use super::options::Target;

/// Environment variable with the path of the file.
const VARIABLE: &str = "GRISTMILL_CONFIG";

/// The file's content.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Target>,
    #[serde(skip)]
    path: PathBuf,
}

/// Path of the file.
pub(crate) fn path() -> Result<PathBuf, Error> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(path) = variable(VARIABLE) {
        return Ok(path);
    }

    let folder = if let Some(folder) = variable("XDG_CONFIG_HOME") {
        folder
    } else if let Some(home) = variable("HOME") {
        home.join(".config")
    } else {
        return Err(Error::settings(format!("cannot locate the contexts file; set HOME or {VARIABLE}")));
    };
    Ok(folder.join("gristmill/config.json"))
}

impl Contexts {
    /// Reads the file; no contexts if it does not exist.
    pub(crate) fn load() -> Result<Self, Error> {
        let path = path()?;
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Self { path, ..Self::default() }),
            Err(source) => return Err(Error::file("read", path, source)),
        };
        let invalid = |e| {
            Error::settings(format!("cannot read the contexts in {}: {e}; correct or remove the file", path.display()))
        };

        let contexts: Self = serde_json::from_slice(&text).map_err(invalid)?;
        Ok(Self { path, ..contexts })
    }

    /// Replaces the file atomically. Only its owner can read it.
    pub(crate) fn store(&self) -> Result<(), Error> {
        let write = || {
            let folder = self.path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
            fs::create_dir_all(folder)?;
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            file.as_file().set_permissions(fs::Permissions::from_mode(0o600))?;
            file.write_all(serde_json::to_string_pretty(self)?.as_bytes())?;
            file.write_all(b"\n")?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            Ok(())
        };
        write().map_err(|source| Error::file("write", &self.path, source))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Target, Error> {
        self.contexts.get(name).cloned().ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let advice = if known.is_empty() {
                "create one with context add".into()
            } else {
                format!("use one of: {}", known.join(", "))
            };
            Error::settings(format!("context '{name}' does not exist; {advice}"))
        })
    }

    /// The context for commands that name no cluster.
    pub(crate) fn current(&self) -> Result<Option<Target>, Error> {
        self.current.as_deref().map(|name| self.get(name)).transpose()
    }
}
