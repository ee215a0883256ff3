//! The flag `--secret` of nodes: a secret that jobs may request, the roles that may use it, and the file with its
//! value.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{Arg, ArgAction, ArgMatches};
use gristmill_cluster::auth::Secret;
use gristmill_cluster::node::secrets::JobSecret;

use crate::cli::output::Failure;

/// Maximum size of a secret's value in bytes. Linux limits an environment variable to 128 KiB.
const MAX_BYTES: u64 = 64 << 10;

/// A value of `--secret`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli::commands::cluster) struct Provided {
    name: String,
    pub(in crate::cli::commands::cluster) file: Option<PathBuf>,
    roles: Vec<String>,
}

impl FromStr for Provided {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fields = text.split(',');
        let name = name(fields.next().unwrap_or_default())?;
        let mut secret = Self { name, file: None, roles: Vec::new() };
        for field in fields {
            match field.split_once('=').filter(|(_, value)| !value.is_empty()) {
                Some(("role", role)) => secret.roles.push(role.into()),
                Some(("file", file)) if secret.file.is_none() => secret.file = Some(file.into()),
                _ => return Err(format!("unexpected '{field}'; use role=ROLE and at most one file=FILE")),
            }
        }
        Ok(secret)
    }
}

/// Validates the name of a secret, which is also the name of its environment variable.
pub(in crate::cli::commands::cluster) fn name(text: &str) -> Result<String, String> {
    let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let starts_with_digit = text.starts_with(|first: char| first.is_ascii_digit());
    if !(1..=64).contains(&text.len()) || !is_word || starts_with_digit {
        return Err("a secret is named like an environment variable, with at most 64 letters, digits and '_'".into());
    }
    Ok(text.into())
}

pub(super) fn flag() -> Arg {
    Arg::new("secret")
        .long("secret")
        .value_name("NAME[,file=FILE][,role=ROLE]")
        .action(ArgAction::Append)
        .value_parser(Provided::from_str)
        .help(
            "Secret that jobs of administrators and of these roles may name, and then get as the environment variable NAME. \
             Masters need the roles, and workers the file; may be given several times",
        )
}

pub(in crate::cli::commands::cluster) fn provided(matches: &ArgMatches) -> impl Iterator<Item = &Provided> {
    matches.get_many::<Provided>("secret").into_iter().flatten()
}

/// Builds the node's secrets from its flags. If the node has a worker, checks that every secret's file can be read.
pub(super) fn secrets(matches: &ArgMatches, has_worker: bool) -> Result<Vec<JobSecret>, Failure> {
    let secret = |Provided { name, file, roles }: Provided| {
        let invalid = |why: String| Failure::Usage(format!("--secret {name}: {why}"));
        if provided(matches).filter(|other| other.name == name).count() > 1 {
            return Err(invalid("it is given twice; list all roles in one flag".into()));
        }

        let secret = JobSecret::new(name.clone(), roles);
        if !has_worker {
            return Ok(secret);
        }

        let file = file.ok_or_else(|| invalid("a worker needs its value; add ,file=FILE".into()))?;
        read(&file).map_err(invalid)?;
        Ok(secret.with_value(move || read(&file)))
    };
    provided(matches).cloned().map(secret).collect()
}

/// The text of a file, without a leading byte order mark and trailing line ends.
fn read(file: &Path) -> Result<Secret, String> {
    let shown = file.display();
    let mut text = String::new();
    let failed = |e| format!("cannot read {shown}: {e}");
    let opened = std::fs::File::open(file).map_err(failed)?;
    let bytes = opened.take(MAX_BYTES + 1).read_to_string(&mut text).map_err(failed)?;
    if bytes as u64 > MAX_BYTES {
        return Err(format!("{shown} has more than 64 KiB"));
    }

    let byte_order_mark = '\u{feff}';
    match text.trim_start_matches(byte_order_mark).trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{shown} is empty")),
        value if value.contains('\0') => Err(format!("{shown} contains NUL; encode the value as Base64")),
        value => Ok(value.to_string().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_may_be_repeated_and_other_fields_are_refused() {
        let roles = vec!["a".into(), "b".into()];
        assert_eq!(
            "K_1,role=a,file=f,role=b".parse(),
            Ok(Provided { name: "K_1".into(), file: Some("f".into()), roles })
        );
        for wrong in ["", "1K", "K=value", "my-key", "K,", "K,role=", "K,file=a,file=b", "K,value=x"] {
            assert!(wrong.parse::<Provided>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn files_as_editors_save_them_give_the_value_or_a_reason() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let value = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read(file.path()).map(|value| value.expose().to_string())
        };
        for saved in ["a key", "a key\n", "\u{feff}a key\r\n"] {
            assert_eq!(value(saved.as_bytes()).as_deref(), Ok("a key"));
        }
        let large = [b'k'; MAX_BYTES as usize + 1];
        for (saved, why) in [(&b"\n"[..], "is empty"), (b"k\0", "NUL"), (b"\xff\xfek", "UTF-8"), (&large, "64 KiB")] {
            assert!(value(saved).unwrap_err().contains(why), "{why}");
        }
    }
}
