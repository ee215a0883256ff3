//! A master's flags for user accounts: whether users must log in, the first user's password, and the cost of hashing
//! passwords.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};
use gristmill_cluster::auth::Secret;
use gristmill_cluster::auth::password::{BYTES, Cost};
use gristmill_cluster::node::master::Accounts;

use crate::cli::output::Failure;
use gristmill_engine::sizes::Size;
use gristmill_server::boot::Access;

/// Minimum memory for hashing a password, in bytes.
const MIN_HASH_MEMORY: u64 = 8 << 10;
/// Heading of these flags in the help.
pub(super) const HEADING: &str = "Users";

/// Adds these flags to a command that runs a master.
pub(super) fn flags(command: Command) -> Command {
    let file = |name: &'static str, help: &'static str| {
        let file = Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf));
        file.value_hint(ValueHint::FilePath).help(help).help_heading(HEADING)
    };
    #[cfg(feature = "objects")]
    let command = super::kubernetes::flags(command);
    let no_login = Arg::new("no-login").long("no-login").action(ArgAction::SetTrue).help_heading(HEADING);
    let others = ["insecure", "tls-ca", "tls-cert", "tls-key", "admin-password-file", "recover-admin"];
    command
        .arg(no_login.conflicts_with_all(others).help(
            "Give everybody administrator rights, without login; only for nodes that listen on this machine alone",
        ))
        .arg(file(
            "admin-password-file",
            "File whose first line is the password of the first user, admin; by default a password is generated and \
             written to the file admin-password in the data folder",
        ))
        .arg(file(
            "recover-admin",
            "File whose first line replaces a lost password of admin, as soon as this master leads",
        ))
        .arg(
            Arg::new("password-cost")
                .long("password-cost")
                .value_name("MEMORY,PASSES")
                .default_value("19MiB,2")
                .value_parser(cost)
                .help("Cost of hashing a password, which slows down guessing: memory, and number of passes over it")
                .help_heading(HEADING),
        )
}

fn cost(text: &str) -> Result<Cost, String> {
    let fail = || format!("'{text}' is not a valid cost; write memory and passes as in 19MiB,2, with at least 8KiB,1");
    let (memory, passes) = text.split_once(',').ok_or_else(fail)?;
    let memory: Size = memory.parse()?;
    if memory.0 < MIN_HASH_MEMORY {
        return Err(fail());
    }

    let memory_kib = u32::try_from(memory.0 / 1024).map_err(|_| fail())?;
    let cost = Cost { memory_kib, passes: passes.parse().map_err(|_| fail())? };
    if cost.is_possible() { Ok(cost) } else { Err(fail()) }
}

/// Reads the flags.
pub(super) fn access(matches: &ArgMatches) -> Result<Access, Failure> {
    let login = !matches.get_flag("no-login");
    let secret = |name| matches.get_one::<PathBuf>(name).map(|path| password(path)).transpose();
    let accounts = Accounts {
        cost: matches.get_one::<Cost>("password-cost").copied().unwrap_or_default(),
        first: login,
        password: secret("admin-password-file")?,
        password_file: None,
        reset: secret("recover-admin")?,
    };

    Ok(Access {
        login,
        accounts,
        #[cfg(feature = "objects")]
        kubernetes: super::kubernetes::config(matches)?,
    })
}

/// Reads a password from the first line of a file.
fn password(path: &Path) -> Result<Secret, Failure> {
    let failed = |source| Failure::File { action: "read", path: path.into(), source };
    let file = std::fs::File::open(path).map_err(failed)?;
    let read_limit = 2 * BYTES.end();
    let mut line = String::with_capacity(read_limit);

    // Read up to twice the maximum length, so that an overlong password is rejected instead of truncated.
    let mut reader = BufReader::new(file.take(read_limit as u64));
    reader.read_line(&mut line).map_err(failed)?;
    line.truncate(line.trim_end_matches(['\n', '\r']).len());
    if BYTES.contains(&line.len()) {
        return Ok(line.into());
    }

    let path = path.display();
    let bytes = line.len();
    let message = format!(
        "the password in the first line of {path} has {bytes} bytes, but must have {} to {}",
        BYTES.start(),
        BYTES.end()
    );
    Err(Failure::Usage(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_costs_are_parsed() {
        assert_eq!(cost("19MiB,2"), Ok(Cost::default()));
        assert_eq!(cost("8KiB,1"), Ok(Cost { memory_kib: 8, passes: 1 }));
        for not in ["", "8KiB", "7KiB,1", "8KiB,0", "8KiB,x", "99TiB,1", ",1"] {
            assert!(cost(not).is_err(), "{not}");
        }
    }

    #[test]
    fn the_password_is_the_first_line_of_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        std::fs::write(&path, "correct horse\r\nbattery\n").unwrap();
        assert_eq!(password(&path).unwrap().expose(), "correct horse");
        for not in ["", "short\n", "x".repeat(5000).as_str()] {
            std::fs::write(&path, not).unwrap();
            assert!(password(&path).is_err(), "{not}");
        }
    }
}
