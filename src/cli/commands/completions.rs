//! `completions`: prints the scripts with which shells complete the program's commands, apps and flags. They are
//! generated from the tree of commands.

use clap::{ArgMatches, Command, value_parser};
use clap_complete::{Shell, generate};

use crate::cli::output::{Failure, stdout};

pub(crate) fn command(program: &str) -> Command {
    let shell = clap::Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    Command::new("completions")
        .about("Print a script that completes commands and flags in a shell")
        .arg(shell.help("Shell that runs the script"))
        .after_help(format!("Example:\n  {program} completions bash > /etc/bash_completion.d/{program}"))
}

pub(crate) fn completions(program: &str, tree: &mut Command, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(shell) = matches.get_one::<Shell>("shell") else { return Ok(()) };
    let mut script = Vec::new();
    generate(*shell, tree, program, &mut script);
    stdout::print(script)
}
