//! A master's flags for Kubernetes authentication: whether it accepts service account tokens, and which API server
//! verifies them.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};

use super::accounts::HEADING;
use crate::cli::output::Failure;
use gristmill_server::api::token_review::{AUDIENCE, Config, FOLDER, api, api_of_pod};

/// Adds these flags to the command of a master, which must have the flag `no-login`.
pub(super) fn flags(command: Command) -> Command {
    let accept = Arg::new("kubernetes-tokens").long("kubernetes-tokens").action(ArgAction::SetTrue);
    let option = |name: &'static str, value: &'static str, help: String| {
        Arg::new(name).long(name).value_name(value).requires("kubernetes-tokens").help(help).help_heading(HEADING)
    };
    let folder = format!("Folder with this node's own token, and ca.crt of the API server; by default {FOLDER}");
    command
        .arg(accept.conflicts_with("no-login").help_heading(HEADING).help(
            "Accept tokens of Kubernetes service accounts that users are bound to (see user set-account); the \
             Kubernetes API verifies them",
        ))
        .arg(
            option(
                "kubernetes-api",
                "URL",
                "URL of the Kubernetes API server; by default from the environment variables of a pod".into(),
            )
            .value_parser(api)
            .value_hint(ValueHint::Url),
        )
        .arg(
            option("kubernetes-folder", "DIR", folder)
                .value_parser(value_parser!(PathBuf))
                .value_hint(ValueHint::DirPath),
        )
        .arg(
            option(
                "kubernetes-audience",
                "NAME",
                format!("Audience that these tokens must have; by default {AUDIENCE}"),
            )
            .value_parser(NonEmptyStringValueParser::new()),
        )
}

/// Reads the flags. `None` if service account tokens are not accepted.
pub(super) fn config(matches: &ArgMatches) -> Result<Option<Config>, Failure> {
    if !matches.get_flag("kubernetes-tokens") {
        return Ok(None);
    }

    let text = |name| matches.get_one::<String>(name).cloned();
    let not_found = || {
        Failure::Usage(
            "cannot find the Kubernetes API server outside of a pod; pass its URL with --kubernetes-api".to_string(),
        )
    };
    let server = text("kubernetes-api").or_else(|| api_of_pod(|name| std::env::var(name).ok()));
    let config = Config {
        api: server.ok_or_else(not_found)?,
        folder: matches.get_one::<PathBuf>("kubernetes-folder").cloned().unwrap_or_else(|| FOLDER.into()),
        audience: text("kubernetes-audience").unwrap_or_else(|| AUDIENCE.into()),
    };

    // Report unreadable files at startup, not when the first token arrives.
    config.check().map_err(|(path, source)| Failure::File { action: "read", path, source })?;
    Ok(Some(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Option<Config>, String> {
        let no_login = Arg::new("no-login").long("no-login").action(ArgAction::SetTrue);
        let command = flags(Command::new("m").no_binary_name(true).arg(no_login));
        let matches = command.try_get_matches_from(line.split_whitespace()).map_err(|e| e.to_string())?;
        config(&matches).map_err(|e| e.to_string())
    }

    #[test]
    fn kubernetes_tokens_need_their_flag() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        assert!(read("").unwrap().is_none());
        let line = format!("--kubernetes-tokens --kubernetes-api https://k8s:6443/ --kubernetes-folder {path}");
        assert!(read(&line).unwrap_err().contains("token"), "a missing token file is reported");
        for name in ["token", "ca.crt"] {
            std::fs::write(folder.path().join(name), "x").unwrap();
        }
        let config = read(&line).unwrap().unwrap();
        assert_eq!(
            (&*config.api, &*config.folder, &*config.audience),
            ("https://k8s:6443", folder.path(), "gristmill")
        );
        for wrong in [
            "--kubernetes-audience x",
            "--kubernetes-api https://k8s",
            "--kubernetes-tokens --no-login",
            "--kubernetes-tokens --kubernetes-api http://k8s",
            "--kubernetes-tokens --kubernetes-api https://k8s --kubernetes-audience=",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
