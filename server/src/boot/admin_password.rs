//! The file in a master's data folder that holds the generated password of the first user.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use gristmill_cluster::auth::Secret;
use gristmill_cluster::auth::password::{GENERATED_LENGTH, generate_password};
use gristmill_cluster::node::master::PasswordFile;
use gristmill_engine::file_system::private;

use super::folder::{self, ADMIN_PASSWORD};

/// The file, which need not exist.
#[derive(Debug)]
pub(super) struct AdminPassword {
    data: PathBuf,
}

impl AdminPassword {
    pub(super) fn new(data: &Path) -> Self {
        Self { data: data.into() }
    }

    /// The password that this node has saved before. Ignores a file that another account can have written or read.
    fn saved(&self) -> Option<Secret> {
        let path = self.data.join(ADMIN_PASSWORD);
        let metadata = fs::symlink_metadata(&path).ok()?;
        let is_ours = metadata.is_file() && metadata.uid() == rustix::process::geteuid().as_raw();
        if !is_ours || private::is_open(&path) || metadata.len() != GENERATED_LENGTH as u64 + 1 {
            return None;
        }

        let line = Secret::from(fs::read_to_string(path).ok()?);
        Some(line.expose().strip_suffix('\n')?.to_string().into())
    }
}

impl PasswordFile for AdminPassword {
    fn name(&self) -> String {
        self.data.join(ADMIN_PASSWORD).display().to_string()
    }

    fn read_or_generate(&self) -> io::Result<Secret> {
        if let Some(password) = self.saved() {
            return Ok(password);
        }

        let password = generate_password(&rand::random::<[u8; GENERATED_LENGTH]>());
        let line = Secret::from([password.expose(), "\n"].concat());
        folder::write(&self.data, ADMIN_PASSWORD, line.expose()).map_err(io::Error::other)?;
        Ok(password)
    }
}
