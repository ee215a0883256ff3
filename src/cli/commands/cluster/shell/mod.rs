//! `admin`: an interactive shell for cluster commands. Each line is a command without the program's name, and runs the
//! same code as on the command line. A line uses the cluster flags that were passed to `admin`, unless it has its own.
//!
//! On a terminal, the shell prints errors and continues. Otherwise it reads commands from standard input, one per line,
//! and ends at the first command that fails, as scripts expect.

mod completion;

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use rustyline::Editor;
use rustyline::config::{CompletionType, Config};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;

use super::access::terminal;
use super::pool;
use crate::cli::client::{ClusterArgs, survive_interrupts};
use crate::cli::output::{Failure, stdout, table};
use crate::client::credentials::Store;
use completion::Completion;

/// Commands that the shell does not offer, because they do not concern a cluster, or because they run a node.
const UNAVAILABLE: [&str; 11] =
    ["admin", "apps", "cat", "check", "completions", "hadoop", "k8s", "master", "raft", "run", "serve"];
/// The shell offers this command only with a subcommand. By itself, it would run a node.
const WORKER: &str = "worker";
/// Maximum lines of the history.
const MAX_HISTORY: usize = 1000;
/// Name of the history's file.
const HISTORY: &str = "admin_history";

/// Runs a command with these arguments, the first of which is the program's name.
pub(crate) type RunCommand<'d> = &'d dyn Fn(Vec<OsString>) -> Result<(), Failure>;

pub(super) fn command(program: &str) -> Command {
    let admin = Command::new("admin")
        .about("Open an interactive shell for a cluster")
        .long_about(
            "Open an interactive shell for a cluster\n\n\
             Takes the commands that query or change a cluster, without the program's name: user, token, role, jobs, \
             data and so on. help lists them; exit or Ctrl-D ends the shell. The Tab key completes commands and \
             flags. If standard input is not a terminal, its lines run one after the other, up to the first that \
             fails.",
        )
        .after_help(format!("Examples:\n  {program} admin --context prod\n  echo 'user ls' | {program} admin"));
    ClusterArgs::augment_args(admin)
}

struct Shell<'s> {
    program: &'s str,
    tree: &'s Command,
    cluster_flags: Vec<OsString>,
    run_command: RunCommand<'s>,
}

pub(super) fn admin(
    program: &str,
    tree: &Command,
    matches: &ArgMatches,
    run_command: RunCommand<'_>,
) -> Result<(), Failure> {
    let cluster = ClusterArgs::from_arg_matches(matches)?;
    // Report invalid flags before the shell starts.
    let (address, _) = cluster.clone().finder()?;
    let shell = Shell { program, tree, cluster_flags: cluster.arguments(), run_command };
    if io::stdin().is_terminal() { shell.interact(&address) } else { shell.script() }
}

/// What the shell does after a line.
#[derive(PartialEq)]
enum Next {
    Line,
    End,
}

/// Splits a line into words. Empty lines and comments have none.
fn words(line: &str) -> Result<Vec<String>, Failure> {
    let unclosed = || Failure::Usage("a quote is not closed, or the line ends with a backslash".into());
    shlex::split(line).ok_or_else(unclosed)
}

/// Index at which to insert the cluster flags: right after the command that accepts them; `None` if no command does.
fn cluster_flags_index(tree: &Command, words: &[String]) -> Option<usize> {
    // Insert after the app's name. The app may be a pushed one, so it cannot be looked up in `tree`.
    if words.first().is_some_and(|word| word == "submit") {
        let has_app = words.get(1).is_some_and(|word| !word.starts_with('-'));
        let after_app = 2;
        return if has_app { Some(after_app) } else { None };
    }

    let mut command = tree;
    for (n, word) in words.iter().enumerate() {
        command = command.find_subcommand(word)?;
        if command.get_arguments().any(|flag| flag.get_id() == "cluster.at") {
            return Some(n + 1);
        }
    }
    None
}

/// The arguments for a line. The shell's cluster flags are added, unless the line has its own.
fn arguments(program: &str, tree: &Command, words: Vec<String>, cluster_flags: &[OsString]) -> Vec<OsString> {
    let index = cluster_flags_index(tree, &words);
    let mut arguments: Vec<OsString> = words.into_iter().map(OsString::from).collect();
    if let Some(index) = index
        && !ClusterArgs::is_among(&arguments)
    {
        arguments.splice(index..index, cluster_flags.iter().cloned());
    }
    arguments.insert(0, program.into());
    arguments
}

/// The commands that the shell offers. `worker` is offered only with its subcommands.
fn offered(tree: &Command) -> impl Iterator<Item = Command> {
    let commands = tree.get_subcommands().filter(|command| !UNAVAILABLE.contains(&command.get_name()));
    commands.map(|command| match command.get_name() {
        WORKER => Command::new(WORKER)
            .about("Show and change pools of workers, add and remove workers")
            .subcommands(command.get_subcommands().cloned()),
        _ => command.clone(),
    })
}

/// Whether a line has a command that the shell does not offer.
fn is_unavailable(words: &[String]) -> bool {
    match words.first().map(String::as_str) {
        Some(WORKER) => {
            let subcommand = words.get(1).map_or("", String::as_str);
            let is_offered = pool::NAMES.contains(&subcommand) || ["help", "--help", "-h"].contains(&subcommand);
            !is_offered
        }
        first => first.is_some_and(|first| UNAVAILABLE.contains(&first)),
    }
}

fn help(tree: &Command) -> String {
    let row = |command: Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        vec![command.get_name().to_string(), about]
    };
    let built_in = [["help", "List the commands; help COMMAND describes one"], ["exit", "End the shell"]];
    let built_in = built_in.map(|row| row.map(String::from).to_vec());
    let rows: Vec<_> = offered(tree).map(row).chain(built_in).collect();
    table(&rows)
}

impl Shell<'_> {
    fn line(&self, line: &str) -> Result<Next, Failure> {
        let words = words(line)?;
        match (words.first().map(String::as_str), words.len()) {
            (None, _) => {}
            (Some("exit" | "quit"), 1) => return Ok(Next::End),
            (Some("help"), 1) => stdout::print(help(self.tree))?,
            (Some(command), _) if is_unavailable(&words) => {
                let message =
                    format!("{command} is not available in this shell; exit, and run {} {command}", self.program);
                return Err(Failure::Usage(message));
            }
            _ => {
                let arguments = arguments(self.program, self.tree, words, &self.cluster_flags);
                (self.run_command)(arguments)?;
            }
        }
        Ok(Next::Line)
    }

    fn print(&self, failure: &Failure) {
        // Ignore the exit code, because the shell continues.
        let _ = failure.print(self.program);
    }

    /// Runs the lines of standard input. Does not read ahead, because a command may itself read the following lines.
    fn script(&self) -> Result<(), Failure> {
        while let Some(line) = terminal::line()? {
            match self.line(&line) {
                Ok(Next::Line) => {}
                Ok(Next::End) => return Ok(()),
                // Printing help is not a failure.
                Err(failure) if failure.code() == 0 => self.print(&failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    fn interact(&self, address: &str) -> Result<(), Failure> {
        let failed = |e: ReadlineError| Failure::System("read a line of the terminal", io::Error::other(e));
        let config = Config::builder().completion_type(CompletionType::List).auto_add_history(true);
        let config = config.max_history_size(MAX_HISTORY).map_err(failed)?.build();
        let mut editor = Editor::<Completion, DefaultHistory>::with_config(config).map_err(failed)?;
        let commands: Vec<_> = offered(self.tree).collect();
        editor.set_helper(Some(Completion::new(commands.iter())));

        let history = history();
        if let Some(history) = &history {
            // The file may not exist yet.
            let _ = editor.load_history(history);
        }

        survive_interrupts();
        let prompt = format!("{} {address}> ", self.program);
        loop {
            let line = match editor.readline(&prompt) {
                Ok(line) => line,
                // Ctrl-C discards the line.
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Eof) => return Ok(()),
                Err(e) => return Err(failed(e)),
            };
            if let Some(history) = &history {
                // Ignore errors: the shell works without a history.
                let _ = editor.append_history(history);
            }

            match self.line(&line) {
                Ok(Next::Line) => {}
                Ok(Next::End) => return Ok(()),
                Err(failure) => self.print(&failure),
            }
        }
    }
}

/// Path of the history file. Creates its folder if needed, with access for its owner only; `None` without a home directory.
fn history() -> Option<PathBuf> {
    let store = Store::new().ok()?;
    store.make_folder().ok()?;
    Some(store.beside(HISTORY))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree() -> Command {
        let user = Command::new("user").subcommand(Command::new("ls")).subcommand(Command::new("add"));
        let context = Command::new("context").subcommand(Command::new("ls"));
        let all = Command::new("g").subcommand(ClusterArgs::augment_args(user)).subcommand(context);
        let pool = ClusterArgs::augment_args(Command::new("pool").subcommand(Command::new("ls")));
        let worker = Command::new("worker").arg(clap::Arg::new("data").long("data")).subcommand(pool);
        all.subcommand(Command::new("submit")).subcommand(worker).subcommand(Command::new("serve").about("A node"))
    }

    fn arguments_of(line: &str) -> String {
        let all = arguments("g", &tree(), words(line).unwrap(), &["--at=m:1".into(), "--insecure".into()]);
        all.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn lines_get_the_cluster_flags_of_the_shell() {
        for (line, want) in [
            ("user ls -o wide", "g|user|--at=m:1|--insecure|ls|-o|wide"),
            ("user add 'ann b' --at x:1", "g|user|add|ann b|--at|x:1"),
            ("context ls", "g|context|ls"),
            ("submit words in -o out -- --at", "g|submit|words|--at=m:1|--insecure|in|-o|out|--|--at"),
            ("submit --help", "g|submit|--help"),
            ("worker pool ls", "g|worker|pool|--at=m:1|--insecure|ls"),
            ("nothing", "g|nothing"),
        ] {
            assert_eq!(arguments_of(line), want, "{line}");
        }
        assert!(words("user 'ls").is_err());
        assert!(words("").unwrap().is_empty() && words("  # a comment").unwrap().is_empty());
    }

    #[test]
    fn lines_run_only_the_offered_commands() {
        let tree = tree();
        let seen = std::cell::RefCell::new(Vec::new());
        let run_command = |arguments: Vec<OsString>| {
            seen.borrow_mut().push(arguments.len());
            if arguments.len() > 2 { Ok(()) } else { Err(Failure::Usage("no".into())) }
        };
        let shell = Shell { program: "g", tree: &tree, cluster_flags: Vec::new(), run_command: &run_command };
        assert!(shell.line("user ls").is_ok_and(|next| next == Next::Line));
        assert!(shell.line("user").is_err() && shell.line("serve --data x").is_err());
        assert!(shell.line("worker --data x --masters m").is_err() && shell.line("worker").is_err());
        assert!(shell.line("worker pool ls").is_ok_and(|next| next == Next::Line));
        assert!(shell.line(" exit ").is_ok_and(|next| next == Next::End));
        assert_eq!(*seen.borrow(), [3, 2, 4], "refused commands do not run");
    }

    #[test]
    fn help_lists_the_offered_commands() {
        let help = help(&tree());
        assert!(help.contains("user") && help.contains("exit") && !help.contains("serve"), "{help}");
        assert!(help.contains("worker"), "{help}");
        let worker = offered(&tree()).find(|command| command.get_name() == "worker").unwrap();
        assert!(worker.get_arguments().next().is_none() && worker.find_subcommand("pool").is_some());
    }
}
