//! Tab completion in the shell: commands, and the long flags of the command on the line. It does not complete values,
//! such as names of jobs.

use clap::Command;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper, Result};

/// A command's name, flags and subcommands, as far as completion needs them.
struct CommandNode {
    name: String,
    flags: Vec<String>,
    /// Flags that its subcommands accept too.
    global: Vec<String>,
    subcommands: Vec<CommandNode>,
}

impl CommandNode {
    fn of(command: &Command) -> Self {
        let mut flags = Vec::new();
        let mut global = Vec::new();
        for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
            let Some(long) = flag.get_long() else { continue };
            if flag.is_global_set() {
                global.push(format!("--{long}"));
            } else {
                flags.push(format!("--{long}"));
            }
        }
        let subcommands = command.get_subcommands().filter(|command| !command.is_hide_set()).map(Self::of).collect();
        Self { name: command.get_name().into(), flags, global, subcommands }
    }
}

/// Completes the lines of the shell.
pub(super) struct Completion {
    commands: Vec<CommandNode>,
}

impl Completion {
    pub(super) fn new<'c>(commands: impl Iterator<Item = &'c Command>) -> Self {
        let built_in = ["help", "exit"].map(|name| CommandNode::of(&Command::new(name)));
        Self { commands: commands.map(CommandNode::of).chain(built_in).collect() }
    }

    /// Where the last word of the line begins, and its possible completions.
    fn candidates(&self, line: &str) -> (usize, Vec<String>) {
        let space = line.char_indices().rfind(|(_, c)| c.is_whitespace());
        let start = space.map_or(0, |(index, c)| index + c.len_utf8());
        let (before, prefix) = line.split_at(start);
        let mut subcommands = &self.commands;
        let mut flags = Vec::<String>::new();
        let mut global = vec!["--help".to_string()];

        for word in before.split_whitespace() {
            if let Some(command) = subcommands.iter().find(|command| command.name == word) {
                subcommands = &command.subcommands;
                flags.clone_from(&command.flags);
                global.extend(command.global.iter().cloned());
            }
        }

        let mut words: Vec<String> = if prefix.starts_with('-') {
            [flags, global].concat()
        } else {
            subcommands.iter().map(|command| command.name.clone()).collect()
        };
        words.retain(|word| word.starts_with(prefix));
        (start, words)
    }
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> Result<(usize, Vec<Pair>)> {
        let (start, found) = self.candidates(line.get(..pos).unwrap_or(line));
        let pair = |word: String| Pair { replacement: format!("{word} "), display: word };
        Ok((start, found.into_iter().map(pair).collect()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use clap::{Arg, ArgAction};

    use super::*;

    #[test]
    fn commands_and_flags_are_completed() {
        let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let user = Command::new("user").arg(flag("at").global(true));
        let user = user.subcommand(Command::new("add").arg(flag("role"))).subcommand(Command::new("ls"));
        let tree = Command::new("g").subcommand(user).subcommand(Command::new("audit"));
        let completion = Completion::new(tree.get_subcommands());
        for (line, start, want) in [
            ("u", 0, "user"),
            ("", 0, "user audit help exit"),
            ("user ", 5, "add ls"),
            ("user a", 5, "add"),
            ("user add --", 9, "--role --help --at"),
            ("user add ann --r", 13, "--role"),
            ("user ls --", 8, "--help --at"),
            ("user add x", 9, ""),
            ("é", 0, ""),
            ("user\u{3000}a", 7, "add"),
        ] {
            let (at, found) = completion.candidates(line);
            assert_eq!((at, found.join(" ").as_str()), (start, want), "{line}");
        }
    }
}
