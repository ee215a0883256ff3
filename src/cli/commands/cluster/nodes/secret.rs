//! The shared secret by which nodes without certificates authenticate each other: it is read from the file that a flag
//! names, or from the file that the first master generates.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::ArgMatches;
use gristmill_engine::file_system::private;
use zeroize::Zeroizing;

use crate::cli::client::max_wait;
use crate::cli::output::Failure;
use gristmill_server::net::wire::Proof;

/// Name of the secret's file in a node's own folder.
const NAME: &str = "node-secret";
/// Length of a secret in bytes. A shorter secret could be guessed.
const BYTES: std::ops::RangeInclusive<usize> = 16..=4096;
/// Pause between two checks whether the secret's file exists.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The proof of the secret, which this node sends to other nodes and requires from them. `None` if it has no secret.
pub(super) fn proof(role: &str, data: &Path, matches: &ArgMatches) -> Result<Option<Proof>, Failure> {
    let flag = |name| matches!(matches.try_get_one::<bool>(name), Ok(Some(true)));
    if let Some(path) = matches.get_one::<PathBuf>("node-secret") {
        wait_for(path)?;
        return read(path).map(Some);
    }

    let has_argument = |name| matches.try_contains_id(name).unwrap_or_default();
    match role {
        _ if flag("no-login") => Ok(None),
        // A worker may start without a secret. That works in a cluster without login, and any other cluster rejects the
        // worker.
        "worker" => Ok(None),
        _ if has_argument("peers") => Err(Failure::Usage(
            "masters with --peers need certificates (--tls-ca, --tls-cert, --tls-key) or the same --node-secret FILE; \
             create one with: head -c 32 /dev/urandom | base64 > FILE"
                .into(),
        )),
        _ if has_argument("join") => Err(Failure::Usage(
            "a master that joins others needs certificates (--tls-ca, --tls-cert, --tls-key) or --node-secret with a \
             copy of the file node-secret from the first master's data folder"
                .into(),
        )),
        _ => read_or_create(data).map(Some),
    }
}

/// Waits for the secret's file, which the first master may still be creating.
fn wait_for(path: &Path) -> Result<(), Failure> {
    let until = Instant::now() + max_wait()?;
    loop {
        let found = std::fs::metadata(path);
        let is_missing = found.as_ref().is_err_and(|e| e.kind() == ErrorKind::NotFound);
        let is_empty = found.is_ok_and(|file| file.is_file() && file.len() == 0);
        if (is_missing || is_empty) && Instant::now() < until {
            std::thread::sleep(CHECK_INTERVAL);
        } else if is_missing {
            let message =
                format!("no such file; the first master creates {NAME} in its data folder: use a copy of that");
            let source = std::io::Error::new(ErrorKind::NotFound, message);
            return Err(Failure::File { action: "read", path: path.into(), source });
        } else {
            return Ok(());
        }
    }
}

fn read(path: &Path) -> Result<Proof, Failure> {
    let failed = |source| Failure::File { action: "read", path: path.into(), source };
    let mut secret = Zeroizing::new(Vec::new());
    let file = File::open(path).map_err(failed)?;
    file.take(*BYTES.end() as u64 + 1).read_to_end(&mut secret).map_err(failed)?;
    let trimmed = secret.trim_ascii();
    if !BYTES.contains(&trimmed.len()) {
        let path = path.display();
        let bytes = trimmed.len();
        let message =
            format!("the node secret in {path} has {bytes} bytes, but must have {} to {}", BYTES.start(), BYTES.end());
        return Err(Failure::Usage(message));
    }
    Ok(Proof::of(trimmed))
}

/// Reads the secret in the node's own folder, and generates one if there is none.
fn read_or_create(data: &Path) -> Result<Proof, Failure> {
    let path = data.join(NAME);
    let failed = |source| Failure::File { action: "create", path: path.clone(), source };
    private::create_folder(data).map_err(failed)?;
    match OpenOptions::new().write(true).create_new(true).mode(private::FILE).open(&path) {
        Ok(mut file) => {
            let secret = Zeroizing::new(format!("{:032x}{:032x}\n", rand::random::<u128>(), rand::random::<u128>()));
            file.write_all(secret.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)?;
        }
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
        Err(e) => return Err(failed(e)),
    }
    read(&path)
}
