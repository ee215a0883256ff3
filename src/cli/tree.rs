//! The tree of commands, in which every app is a subcommand of `run`.
//!
//! An app's own flags take precedence. If an app uses the short name of a common flag, the common flag keeps only its
//! long name. An app that uses a common flag's long name is rejected, since the flag would have two meanings.

use std::ffi::OsString;

use clap::builder::styling::{AnsiColor, Styles};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Command};
use gristmill_engine::registry::Entry;

use super::commands::run::then;
use super::commands::{cat, completions, man, table};
use super::flags::JobFlags;
use super::output::{Failure, failure};

/// Builds only as much of the command tree as these arguments need. For `run APP` and `submit APP` that is the command
/// of one app, because building the whole tree takes milliseconds.
pub(crate) fn for_arguments(
    program: &str,
    apps: &[Entry],
    entries: &[Entry],
    arguments: &[OsString],
) -> Result<Command, Failure> {
    let word = |n: usize| arguments.get(n).and_then(|word| word.to_str());
    let named: Vec<Entry> = entries.iter().filter(|entry| Some(entry.name()) == word(2)).cloned().collect();
    let job = match (word(1), named.len()) {
        (Some("run"), 1) => run(program, &named)?,
        #[cfg(feature = "cluster")]
        (Some("submit"), 1) => super::commands::cluster::submit_command(program, &named)?,
        _ => return command(program, apps, entries),
    };
    Ok(root(program, apps).subcommand(job))
}

/// Builds the whole command tree for the program named `program`. `entries` lists the apps that `run` offers. The
/// examples in the help use the first of `apps`.
pub(crate) fn command(program: &str, apps: &[Entry], entries: &[Entry]) -> Result<Command, Failure> {
    let list =
        Command::new("apps").about("List the apps that run offers").after_help(format!("Example:\n  {program} apps"));
    let tree = root(program, apps).subcommand(run(program, entries)?).subcommand(cat::command(program));
    let tree = tree.subcommand(table::command(program)).subcommand(list);
    #[cfg(feature = "scripts")]
    let tree = tree.subcommand(super::commands::run::check::command(program)?);
    #[cfg(feature = "scripts")]
    let tree = tree.subcommand(super::commands::hadoop::command(program));
    #[cfg(feature = "cluster")]
    let tree =
        super::commands::cluster::commands(program, entries, tree)?.subcommand(super::commands::raft::command(program));
    Ok(tree.subcommand(completions::command(program)).subcommand(man::command(program)))
}

/// The program's own command, without subcommands.
fn root(program: &str, apps: &[Entry]) -> Command {
    let version = match program {
        env!("CARGO_PKG_NAME") => env!("CARGO_PKG_VERSION").to_string(),
        _ => format!("with {} {}", env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION")),
    };
    Command::new(program.to_string())
        .version(version)
        .about("MapReduce in one binary, without other services")
        .after_help(format!("{}\n\n{}", examples(program, apps), failure::EXIT_CODES))
        .styles(styles())
        .subcommand_required(true)
        .arg_required_else_help(true)
}

fn styles() -> Styles {
    let heading = AnsiColor::Green.on_default().bold();
    Styles::styled().header(heading).usage(heading).literal(AnsiColor::Cyan.on_default().bold())
}

fn examples(program: &str, apps: &[Entry]) -> String {
    let app = apps.first().map_or("APP", Entry::name);
    format!(
        "Examples:\n  {program} run {app} books/ -o out/\n  {program} cat out/ | head\n  {program} run {app} --help"
    )
}

pub(crate) fn run(program: &str, apps: &[Entry]) -> Result<Command, Failure> {
    let mut run = Command::new("run")
        .about("Run an app on files")
        .after_help(examples(program, apps))
        .subcommand_value_name("APP")
        .subcommand_help_heading("Apps")
        .subcommand_required(true)
        .arg_required_else_help(true);

    for entry in apps {
        if run.find_subcommand(entry.name()).is_some() {
            return Err(Failure::Usage(format!("two apps have the name '{}'; rename one of them", entry.name())));
        }
        run = run.subcommand(app(program, entry)?);
    }
    Ok(run)
}

/// The command of an app, with its own flags and the common ones.
fn app(program: &str, entry: &Entry) -> Result<Command, Failure> {
    let common = JobFlags::augment_args(Command::new("ours"));
    #[cfg(feature = "cluster")]
    let common = common.arg(super::commands::cluster::context_flag());
    // If the app defines its own `--then` flag, do not add the common one.
    let has_then = entry.command().get_arguments().any(|app_flag| app_flag.get_long() == Some("then"));
    let command = with_common_flags(entry, if has_then { common } else { common.arg(then::flag()) })?;
    Ok(command.after_help(format!("Example:\n  {program} run {} {}", entry.name(), entry.example())))
}

/// An app's command with its own arguments and those of `common`.
pub(crate) fn with_common_flags(entry: &Entry, mut common: Command) -> Result<Command, Failure> {
    for app_flag in entry.command().get_arguments() {
        let clashes = |flag: &&clap::Arg| {
            let has_same_long = flag.get_long().is_some() && flag.get_long() == app_flag.get_long();
            has_same_long || flag.get_id() == app_flag.get_id()
        };
        let clash = common.get_arguments().find(clashes);
        if let Some(clash) = clash
            && clash.get_id().as_str().starts_with(super::flags::TABLE_ID_PREFIX)
            && let Some(long) = clash.get_long()
        {
            let id = clash.get_id().clone();
            let prefixed = format!("table-{long}");
            // The app keeps its flag, and the common table flag gets a prefix: `--append` becomes `--table-append`.
            common = common.mut_arg(id, |arg| arg.long(prefixed));
        }

        if let Some(taken) = common.get_arguments().find(clashes) {
            let flag = taken.get_long().unwrap_or(taken.get_id().as_str());
            let message = format!(
                "the flag --{flag} of app '{}' conflicts with the common flag --{flag}; rename it",
                entry.name()
            );
            return Err(Failure::Usage(message));
        }

        let short =
            common.get_arguments().find(|flag| flag.get_short().is_some() && flag.get_short() == app_flag.get_short());
        if let Some(id) = short.map(|flag| flag.get_id().clone()) {
            common = common.mut_arg(id, |arg| arg.short(None));
        }
    }

    // If a flag is given twice, the last value wins, as scripts and aliases expect. `repeated` detects such flags.
    Ok(entry.command().args(common.get_arguments().cloned()).args_override_self(true))
}

/// The first flag of `run APP` that is given several times although only its last value is used.
pub(crate) fn repeated(command: &Command, app: &str, arguments: &[OsString]) -> Option<String> {
    let app = command.find_subcommand("run")?.find_subcommand(app)?;
    let from = arguments.iter().position(|word| word == app.get_name())?;
    let strict = app.clone().args_override_self(false);
    let e = strict.try_get_matches_from(&arguments[from..]).err()?;
    match e.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) if e.kind() == ErrorKind::ArgumentConflict => Some(flag.clone()),
        _ => None,
    }
}
