//! Suggests the command that the user probably meant, where clap only reports an unknown word.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use gristmill_engine::error::Error;
use gristmill_engine::input;
use gristmill_engine::registry::Entry;

use super::output::Failure;

/// Commands that users know from other tools: the parent command, the unknown name, and our equivalent.
const OTHER_NAMES: [(&str, &str, &str); 4] =
    [("job", "list", "jobs"), ("job", "ls", "jobs"), ("data", "cat", "data get NAME -"), ("data", "list", "data ls")];
/// Extensions of files with code, and the apps that run them.
const CODE: [(&str, &str); 2] = [(".py", "python"), (".wasm", "wasm")];

/// Turns clap's error about these arguments into a failure. The first argument is the program's name.
pub(super) fn for_parse_error(command: &Command, apps: &[Entry], arguments: &[OsString], e: clap::Error) -> Failure {
    let program = command.get_name();
    let word = |n: usize| arguments.get(n).and_then(|word| word.to_str()).unwrap_or_default();

    // If only one path is given, clap assigns it to DEST and reports the source as missing, which is confusing.
    let is_transfer = word(1) == "data" && ["put", "get", "fetch"].contains(&word(2));
    if is_transfer && e.kind() == ErrorKind::MissingRequiredArgument {
        let typed = format!("data {}", word(2));
        return Failure::Usage(format!(
            "{typed} needs a source and then a destination; see '{program} {typed} --help'"
        ));
    }

    if let (ErrorKind::UnknownArgument, "mrjob", Some(flag)) = (e.kind(), word(2), e.get(ContextKind::InvalidArg)) {
        let help = format!("{program} {} mrjob --help", word(1));
        return Failure::Usage(format!("unknown flag {flag}; give the script's own options after --, or see '{help}'"));
    }

    let Some(ContextValue::String(name)) = e.get(ContextKind::InvalidSubcommand) else { return e.into() };
    let is_app = |name: &str| apps.iter().any(|entry| entry.name() == name);
    if is_app(name) {
        return Failure::Usage(format!("'{name}' is an app, not a command; did you mean: {program} run {name}"));
    }

    let meant = match word(1) {
        "run" => {
            let code = CODE.iter().find(|(extension, app)| name.ends_with(extension) && is_app(app));
            code.map(|(_, app)| format!("run {app} {name}"))
        }
        first if first == name => {
            let mut parents = command.get_subcommands().filter(|parent| parent.find_subcommand(name).is_some());
            match (parents.next(), parents.next()) {
                (Some(parent), None) => Some(format!("{} {name}", parent.get_name())),
                _ => None,
            }
        }
        typed_parent => {
            let known = OTHER_NAMES.iter().find(|(parent, unknown, _)| *parent == typed_parent && unknown == name);
            known.map(|(_, _, equivalent)| equivalent.to_string())
        }
    };

    match meant {
        Some(meant) => Failure::Usage(format!("unknown command '{name}'; did you mean: {program} {meant}")),
        None => e.into(),
    }
}

/// Suggests `-o` if the last argument is a missing input that follows an existing one. The user probably meant it as
/// the output, as in Hadoop.
pub(super) fn for_run_failure(arguments: &[OsString], failure: Failure) -> Failure {
    let Failure::Engine(Error::Input(input::Error::Missing { path })) = &failure else { return failure };
    let [.., before, last] = arguments else { return failure };

    let looks_like_output = path == Path::new(last) && Path::new(before).exists();
    let names_output = arguments.iter().any(|word| word == "-o");
    if looks_like_output && !names_output {
        return Failure::Output(format!("{}, or name the output with -o {}", failure.line(), path.display()));
    }
    failure
}
