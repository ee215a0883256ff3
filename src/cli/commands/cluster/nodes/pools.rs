//! A master's flags for Kubernetes: which worker pools it manages, and whether it runs the jobs of MapReduceJob
//! objects.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};

use gristmill_server::pools::{Config, Owner};

const HEADING: &str = "Kubernetes";
/// Default prefix of the names of pods.
const PREFIX: &str = "gristmill";
/// Default user that the jobs of MapReduceJob objects are submitted as.
const USER: &str = "kubernetes";
/// Longest DNS label, in bytes (RFC 1123).
const LABEL_BYTES: usize = 63;

/// Adds these flags to the command of a master.
pub(super) fn flags(command: Command) -> Command {
    let pools = Arg::new("pools").long("pools").value_name("DIR").value_parser(value_parser!(PathBuf));
    let prefix = Arg::new("pool-prefix").long("pool-prefix").value_name("NAME").requires("pools");
    let owner = Arg::new("pool-owner").long("pool-owner").value_name("KIND/NAME").requires("pools");
    let operator = Arg::new("operator").long("operator").action(ArgAction::SetTrue);
    let user = Arg::new("operator-user").long("operator-user").value_name("NAME").requires("operator");
    let namespace = Arg::new("namespace").long("namespace").value_name("NAME");
    let flags = [
        pools.value_hint(ValueHint::DirPath).help(
            "Folder with a file POOL.yaml for each pool of workers; the leading master creates and deletes their \
             pods: see k8s/README.md",
        ),
        prefix.default_value(PREFIX).value_parser(label).help("Prefix of these pods' names"),
        owner
            .value_parser(owner_of)
            .help("Kubernetes object that owns these pods, such as StatefulSet/gristmill; they are deleted with it"),
        operator.help("Run the jobs of MapReduceJob objects in Kubernetes, whenever this master leads"),
        user.default_value(USER)
            .value_parser(NonEmptyStringValueParser::new())
            .help("User who submits these jobs, and whose rights, files and quota apply"),
        namespace
            .value_parser(label)
            .help("Namespace of these pods and jobs; by default that of this pod, or of the kubeconfig file"),
    ];
    command.args(flags.map(|arg| arg.help_heading(HEADING)))
}

/// Whether a text is a DNS label: lower-case letters, digits and dashes, with no dash at either end.
fn is_label(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let has_outer_dash = text.starts_with('-') || text.ends_with('-');
    (1..=LABEL_BYTES).contains(&text.len()) && text.bytes().all(is_allowed) && !has_outer_dash
}

fn label(text: &str) -> Result<String, String> {
    if !is_label(text) {
        return Err(format!("use 1 to {LABEL_BYTES} lower-case letters, digits and dashes, as in gristmill"));
    }
    Ok(text.into())
}

fn owner_of(text: &str) -> Result<Owner, String> {
    let is_kind = |kind: &str| !kind.is_empty() && kind.bytes().all(|b| b.is_ascii_alphanumeric());
    let is_name = |name: &str| (1..=253).contains(&name.len()) && name.split('.').all(is_label);
    match text.split_once('/') {
        Some((kind, name)) if is_kind(kind) && is_name(name) => Ok(Owner { kind: kind.into(), name: name.into() }),
        _ => Err("write it as KIND/NAME, as in StatefulSet/gristmill".into()),
    }
}

/// Reads the flags; `None` if the master does not use Kubernetes.
pub(super) fn config(matches: &ArgMatches) -> Option<Config> {
    let text = |name| matches.try_get_one::<String>(name).ok().flatten().cloned();
    let pools = matches.try_get_one::<PathBuf>("pools").ok().flatten().cloned();
    let is_operator = matches!(matches.try_get_one::<bool>("operator"), Ok(Some(true)));
    if pools.is_none() && !is_operator {
        return None;
    }

    let operator = if is_operator { Some(text("operator-user").unwrap_or_else(|| USER.into())) } else { None };
    Some(Config {
        namespace: text("namespace"),
        prefix: text("pool-prefix").unwrap_or_else(|| PREFIX.into()),
        pools,
        owner: matches.try_get_one::<Owner>("pool-owner").ok().flatten().cloned(),
        operator,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Option<Config>, String> {
        let command = flags(Command::new("m").no_binary_name(true));
        command.clone().debug_assert();
        let matches = command.try_get_matches_from(line.split_whitespace()).map_err(|e| e.to_string())?;
        Ok(config(&matches))
    }

    #[test]
    fn kubernetes_is_used_only_with_pools_or_operator() {
        assert_eq!(read("").unwrap(), None);
        assert_eq!(read("--namespace n").unwrap(), None);
        let config = read("--pools d --pool-owner StatefulSet/gm --namespace n").unwrap().unwrap();
        let owner = Some(Owner { kind: "StatefulSet".into(), name: "gm".into() });
        assert_eq!((config.prefix.as_str(), config.owner, config.operator), ("gristmill", owner, None));
        let config = read("--operator").unwrap().unwrap();
        assert_eq!((config.pools, config.operator.as_deref()), (None, Some("kubernetes")));
        assert_eq!(read("--operator --operator-user ann").unwrap().unwrap().operator.as_deref(), Some("ann"));
    }

    #[test]
    fn names_invalid_in_kubernetes_are_rejected() {
        assert!(read(&format!("--pools d --pool-prefix {}", "a".repeat(64))).is_err());
        for wrong in [
            "--pool-prefix Gristmill",
            "--pools d --pool-prefix=-a",
            "--pools d --pool-prefix a_b",
            "--pools d --pool-owner gristmill",
            "--pools d --pool-owner /gristmill",
            "--pools d --pool-owner StatefulSet/",
            "--pools d --pool-owner StatefulSet/a/b",
            "--pools d --namespace N",
            "--pool-owner StatefulSet/gm",
            "--operator-user ann",
            "--operator --operator-user=",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
