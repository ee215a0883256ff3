//! `certs`: creates a certificate authority and certificates of nodes, and shows the content of any certificate.
//! `gristmill_server::tls::authority` signs them; `atomic_write` writes the files.

mod atomic_write;

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use zeroize::Zeroizing;

use crate::cli::output::{Failure, one_line, stdout, table};
use atomic_write::File;
use gristmill_server::tls::authority::{AUTHORITY_DAYS, Authority, Error, NODE_DAYS, Pair};
use gristmill_server::tls::roles::Roles;
use gristmill_server::tls::x509;

/// Base name of the authority's files.
const AUTHORITY: &str = "ca";
/// Roles that a certificate can be created for. Their names are also the base names of the files.
const ROLES: [(&str, Roles); 3] = [("master", Roles::MASTER), ("worker", Roles::WORKER), ("node", Roles::BOTH)];

pub(super) fn command(program: &str) -> Command {
    Command::new("certs")
        .about("Create certificates for the nodes of a cluster, and show them")
        .after_help(format!("Example:\n  {program} certs init certs --name master-0.example.com"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(init_command(program))
        .subcommand(issue_command(program))
        .subcommand(show_command(program))
}

fn init_command(program: &str) -> Command {
    signing("init", "Folder for the certificates; created if it does not exist")
        .about("Create an authority, and certificates for a master, a worker and a node that is both")
        .after_help(format!(
            "Examples:\n  {program} certs init certs --name master-0.example.com --name worker-0.example.com\n  \
             {program} certs init certs --name 10.0.0.5 --days 90\n\n\
             Creates ca.pem, master.pem, worker.pem, node.pem and a key for each, such as master-key.pem. Nodes\n\
             need ca.pem and their own two files, clients need ca.pem. Anyone with ca-key.pem can add nodes to\n\
             the cluster: do not copy it to nodes or clients."
        ))
}

fn issue_command(program: &str) -> Command {
    let role = Arg::new("role").long("role").value_name("ROLE").required(true);
    let out = Arg::new("out").long("out").value_name("NAME").required(true).value_parser(file_name);
    signing("issue", "Folder of the authority, as created by certs init")
        .about("Create another certificate, signed by an existing authority")
        .arg(
            role.value_parser(ROLES.map(|(name, _)| name))
                .help("Role of the node; 'node' is a master and a worker in one process"),
        )
        .arg(out.help("Name of the new files in the same folder: NAME.pem and NAME-key.pem"))
        .after_help(format!(
            "Examples:\n  {program} certs issue certs --role worker --name worker-1.example.com --out worker-1\n  \
             {program} certs issue certs --role master --name master-0.example.com --out master --force"
        ))
}

fn show_command(program: &str) -> Command {
    let file = Arg::new("file").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
    Command::new("show")
        .about("Show the certificates in a PEM file")
        .arg(file.value_hint(ValueHint::FilePath).help("File with the certificates"))
        .after_help(format!("Example:\n  {program} certs show certs/master.pem"))
}

/// Builds a subcommand that signs certificates, with the flags that all such subcommands share.
fn signing(name: &'static str, folder: &'static str) -> Command {
    let days = Arg::new("days").long("days").value_name("N").value_parser(value_parser!(u32).range(1..=3_650));
    let names = Arg::new("name").long("name").value_name("HOST").required(true).action(ArgAction::Append);
    let dir = Arg::new("dir").value_name("DIR").required(true).value_parser(value_parser!(PathBuf));
    Command::new(name)
        .arg(dir.value_hint(ValueHint::DirPath).help(folder))
        .arg(names.value_parser(host).help(
            "Host name or IP address at which others reach the node; may be given several times; localhost, 127.0.0.1 \
             and ::1 are always included",
        ))
        .arg(days.help(format!("Days for which certificates are valid, 1 to 3650; by default {NODE_DAYS}")))
        .arg(Arg::new("force").long("force").action(ArgAction::SetTrue).help("Replace existing files"))
}

/// Accepts an IP address or a host name: labels of letters, digits and dashes, the first of which may be `*`.
fn host(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        let has_outer_dash = label.starts_with('-') || label.ends_with('-');
        let is_plain = label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        (1..=63).contains(&label.len()) && is_plain && !has_outer_dash
    };

    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_host_name = text.len() <= 253 && name.split('.').all(is_label);
    if is_host_name || text.parse::<IpAddr>().is_ok() {
        return Ok(text.to_string());
    }
    Err("write a host name or an IP address without a port, such as master-0.example.com or 10.0.0.5".into())
}

/// Validates a base name for a certificate's files. The authority's own names are rejected.
fn file_name(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
    let is_file_name = is_plain && (1..=200).contains(&text.len()) && !text.starts_with('.');
    let is_reserved = text.eq_ignore_ascii_case(AUTHORITY) || text.eq_ignore_ascii_case(&key_of(AUTHORITY));
    if !is_file_name || is_reserved {
        return Err("use letters, digits, dashes, dots and underscores, but not the name 'ca'".into());
    }
    Ok(text.to_string())
}

fn key_of(name: &str) -> String {
    format!("{name}-key")
}

pub(super) fn certs(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    match matches.subcommand() {
        Some(("init", matches)) => init(program, matches),
        Some(("issue", matches)) => issue(matches),
        Some(("show", matches)) => show(matches),
        _ => Ok(()),
    }
}

fn failed(e: Error) -> Failure {
    Failure::Usage(e.to_string())
}

fn folder(matches: &ArgMatches) -> PathBuf {
    matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default()
}

/// Signs a certificate for the host names in `--name`, valid for `--days`.
fn sign(authority: &Authority, roles: Roles, matches: &ArgMatches) -> Result<Pair, Failure> {
    let names: Vec<String> = matches.get_many::<String>("name").into_iter().flatten().cloned().collect();
    let days = matches.get_one::<u32>("days").copied().unwrap_or(NODE_DAYS);
    authority.sign(roles, &names, SystemTime::now(), days).map_err(failed)
}

/// Writes certificates and their keys, either all files or none.
fn put(matches: &ArgMatches, pairs: &[(String, Pair)]) -> Result<(), Failure> {
    let mut files = Vec::new();
    for (name, pair) in pairs {
        files.push(File { name: format!("{}.pem", key_of(name)), text: &pair.key, secret: true });
        files.push(File { name: format!("{name}.pem"), text: &pair.certificate, secret: false });
    }
    atomic_write::put(&folder(matches), &files, matches.get_flag("force"))
}

fn init(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let (authority, authority_pair) = Authority::new(SystemTime::now()).map_err(failed)?;
    let mut pairs = vec![(AUTHORITY.to_string(), authority_pair)];
    for (name, roles) in ROLES {
        pairs.push((name.to_string(), sign(&authority, roles, matches)?));
    }

    put(matches, &pairs)?;
    let dir = folder(matches);
    let dir = dir.display();
    let next = format!(
        "created in {dir}: an authority, valid for {AUTHORITY_DAYS} days, and certificates for a master, a worker and a \
         node\n\
         next: {program} master --tls-ca {dir}/ca.pem --tls-cert {dir}/master.pem --tls-key {dir}/master-key.pem …\n"
    );
    stdout::print(next)
}

fn issue(matches: &ArgMatches) -> Result<(), Failure> {
    let dir = folder(matches);
    let certificate = read(&dir.join(format!("{AUTHORITY}.pem")))?;
    let key = read(&dir.join(format!("{}.pem", key_of(AUTHORITY))))?;
    let authority = Authority::of(&certificate, &key).map_err(failed)?;
    let role = matches.get_one::<String>("role").map_or("", String::as_str);
    let roles = ROLES.iter().find(|(name, _)| *name == role).map_or(Roles::NONE, |(_, roles)| *roles);
    let name = matches.get_one::<String>("out").cloned().unwrap_or_default();
    let pair = sign(&authority, roles, matches)?;
    put(matches, &[(name, pair)])
}

/// Reads a PEM file. It may contain a key, so its text is zeroed when dropped.
fn read(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let read = fs::read_to_string(path).map(Zeroizing::new);
    read.map_err(|source| Failure::File { action: "read", path: path.into(), source })
}

fn show(matches: &ArgMatches) -> Result<(), Failure> {
    let path = matches.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    let text = read(&path)?;
    let cannot_show = |why: String| Failure::Usage(format!("cannot show {}: {why}", path.display()));
    let mut tables = Vec::new();
    for der in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let der = der.map_err(|e| cannot_show(e.to_string()))?;
        let Some(certificate) = x509::Certificate::read(&der) else {
            return Err(cannot_show("it contains an invalid certificate".into()));
        };
        tables.push(table(&rows(&der, &certificate)));
    }

    if tables.is_empty() {
        return Err(cannot_show("it contains no certificate; use a PEM file, with a line 'BEGIN CERTIFICATE'".into()));
    }
    stdout::print(tables.join("\n"))
}

/// The table's rows for one certificate.
fn rows(der: &CertificateDer<'_>, certificate: &x509::Certificate) -> Vec<Vec<String>> {
    let digest: [u8; 32] = Sha256::digest(der).into();
    let row = |name: &str, value: &str| vec![name.to_string(), one_line(value)];
    vec![
        row("subject", &certificate.subject),
        row("names", &certificate.names.join(", ")),
        row("roles", &Roles::of(der).to_string()),
        row("not before", &certificate.begins),
        row("not after", &certificate.ends),
        row("sha256", &digest.map(|byte| format!("{byte:02x}")).join(":")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_host_and_file_names_are_rejected() {
        for good in ["master-0.example.com", "*.masters.ns.svc", "10.0.0.5", "::1", "localhost", "a"] {
            assert_eq!(host(good), Ok(good.to_string()));
        }
        for bad in ["", "m:7070", "[::1]", "a..b", "-a", "a-", "*", "a.*.b", "mä", "a b", "https://m", &"a".repeat(64)]
        {
            assert!(host(bad).is_err(), "{bad}");
        }
        assert!(file_name("worker-1").is_ok() && file_name("w.2_b").is_ok());
        for bad in ["", "ca", "CA", "ca-key", "../x", "a/b", ".hidden", "a b"] {
            assert!(file_name(bad).is_err(), "{bad}");
        }
    }
}
