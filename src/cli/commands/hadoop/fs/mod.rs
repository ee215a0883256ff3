//! `hadoop fs`: Hadoop's file commands, on the local folder that emulates HDFS.
//!
//! Output, messages and exit codes match Hadoop's `FsShell` (`org.apache.hadoop.fs.shell`). An error on one path does
//! not stop a command: it continues with the next path, and finally exits with code 1.

mod change;
mod copy;
mod list;
mod show;

use std::io::{BufWriter, Write as _};

use gristmill_engine::error::Error;

use super::files::{Item, missing};
use super::paths::{Hdfs, Place};
use crate::cli::output::stdout::{self, Stdout};
use crate::cli::output::{Failure, say};

/// Exit code for invalid arguments. Hadoop exits with -1, which the shell sees as 255.
const WRONG_USAGE: u8 = 255;

/// A command of `hadoop fs`.
struct Command {
    name: &'static str,
    /// Its arguments, as the usage message shows them.
    usage: &'static str,
    /// Names of its options, separated by spaces. An option written like `t=` takes a value, which is ignored. An
    /// option written like `p*` may be followed by more letters, as in `-ptopx`.
    options: &'static str,
    /// Minimum and maximum number of paths.
    paths: (usize, usize),
    run: Run,
}

type Run = fn(&mut Shell<'_>, &[String]) -> Result<(), Failure>;

impl Command {
    const fn new(
        name: &'static str,
        usage: &'static str,
        options: &'static str,
        paths: (usize, usize),
        run: Run,
    ) -> Self {
        Self { name, usage, options, paths, run }
    }
}

const ANY: usize = usize::MAX;

const COPY_USAGE: &str = "[-f] [-p] <src> ... <dst>";
const COPY_OPTIONS: &str = "f p* l d crc ignoreCrc t= q=";

/// All commands. `expunge` and `setrep` do nothing: there is no trash, and only one copy of each file.
static COMMANDS: [Command; 27] = [
    Command::new("appendToFile", "<localsrc> ... <dst>", "", (2, ANY), copy::append),
    Command::new("cat", "<src> ...", "ignoreCrc", (1, ANY), show::cat),
    Command::new("chmod", "[-R] <octal mode> <path> ...", "R", (2, ANY), change::chmod),
    Command::new("copyFromLocal", COPY_USAGE, COPY_OPTIONS, (1, ANY), copy::put),
    Command::new("copyToLocal", COPY_USAGE, COPY_OPTIONS, (1, ANY), copy::get),
    Command::new("count", "[-q] [-h] [-v] <path> ...", "q h v x", (1, ANY), list::count),
    Command::new("cp", COPY_USAGE, COPY_OPTIONS, (2, ANY), copy::cp),
    Command::new("du", "[-s] [-h] [-v] <path> ...", "s h v x", (0, ANY), list::du),
    Command::new("expunge", "", "", (0, 0), |_, _| Ok(())),
    Command::new("get", COPY_USAGE, COPY_OPTIONS, (1, ANY), copy::get),
    Command::new(
        "getmerge",
        "[-nl] [-skip-empty-file] <src> ... <localdst>",
        "nl skip-empty-file",
        (2, ANY),
        copy::merge,
    ),
    Command::new("head", "<file>", "", (1, 1), show::head),
    Command::new("ls", "[-C] [-d] [-h] [-R] [-t] [-S] [-r] [-u] [<path> ...]", "C d h R t S r u", (0, ANY), list::ls),
    Command::new("mkdir", "[-p] <path> ...", "p", (1, ANY), change::mkdir),
    Command::new("moveFromLocal", COPY_USAGE, COPY_OPTIONS, (1, ANY), copy::put),
    Command::new("mv", "<src> ... <dst>", "", (2, ANY), copy::mv),
    Command::new("put", COPY_USAGE, COPY_OPTIONS, (1, ANY), copy::put),
    Command::new("rm", "[-f] [-r|-R] [-skipTrash] <src> ...", "f r R skipTrash safely", (1, ANY), change::rm),
    Command::new(
        "rmdir",
        "[--ignore-fail-on-non-empty] <dir> ...",
        "-ignore-fail-on-non-empty",
        (1, ANY),
        change::rmdir,
    ),
    Command::new("setrep", "[-R] [-w] <rep> <path> ...", "R w", (2, ANY), |_, _| Ok(())),
    Command::new("stat", "[format] <path> ...", "R", (1, ANY), list::stat),
    Command::new("tail", "<file>", "", (1, 1), show::tail),
    Command::new("test", "-[defswrz] <path>", "d e f s w r z", (1, 1), list::test),
    Command::new("text", "<src> ...", "ignoreCrc", (1, ANY), show::text),
    Command::new("touch", "[-c] <path> ...", "a m c", (1, ANY), change::touch),
    Command::new("touchz", "<path> ...", "", (1, ANY), change::touch),
    Command::new("usage", "[cmd ...]", "", (0, ANY), usage),
];

/// Deprecated commands, as (old name, current name, implied option).
const DEPRECATED: [(&str, &str, &str); 3] = [("lsr", "ls", "R"), ("rmr", "rm", "r"), ("dus", "du", "s")];

/// A running command.
struct Shell<'s> {
    hdfs: &'s Hdfs,
    /// The name under which it was called, for messages.
    name: &'s str,
    options: Vec<String>,
    /// Standard output. Opened on first use.
    out: Option<BufWriter<Stdout>>,
    failed: bool,
}

/// Runs a command, such as `-ls /logs`.
pub(super) fn run(hdfs: &Hdfs, arguments: &[String]) -> Result<(), Failure> {
    let Some((called, rest)) = without_generic(arguments).split_first() else {
        for command in &COMMANDS {
            say(&usage_of(command));
        }
        return Err(Failure::Reported(WRONG_USAGE));
    };
    let name = called.strip_prefix('-').unwrap_or_default();
    let name = if ["help", "-help"].contains(&name) { "usage" } else { name };
    let deprecated = DEPRECATED.iter().find(|(old, ..)| *old == name);
    let current_name = deprecated.map_or(name, |(_, new, _)| new);
    let Some(command) = COMMANDS.iter().find(|command| command.name == current_name) else {
        say(&format!("{called}: Unknown command"));
        if COMMANDS.iter().any(|command| command.name == called) {
            say(&format!("Did you mean -{called}?  This command begins with a dash."));
        }
        return Err(Failure::Reported(WRONG_USAGE));
    };

    let mut shell = Shell { hdfs, name, options: Vec::new(), out: None, failed: false };
    if let Some((_, new, option)) = deprecated {
        say(&format!("{name}: DEPRECATED: Please use '{new} -{option}' instead."));
        shell.options.push(option.to_string());
    }

    let paths = parse_options(command, rest, &mut shell.options).map_err(Failure::Usage);
    match paths.and_then(|paths| (command.run)(&mut shell, paths)) {
        Err(Failure::Usage(text)) => {
            say(&format!("{called}: {text}"));
            say(&usage_of(command));
            Err(Failure::Reported(WRONG_USAGE))
        }
        result => shell.end(result),
    }
}

/// Skips Hadoop's generic options, such as `-fs URL`. They have no effect, because HDFS is always a local folder.
fn without_generic(mut arguments: &[String]) -> &[String] {
    while let [option, rest @ ..] = arguments {
        arguments = match option.as_str() {
            "-D" | "-fs" | "-conf" | "-jt" => rest.get(1..).unwrap_or_default(),
            option if option.starts_with("-D") => rest,
            _ => break,
        };
    }
    arguments
}

/// Parses the options of a command into `options`, and returns the paths after them.
fn parse_options<'a>(
    command: &Command,
    mut arguments: &'a [String],
    options: &mut Vec<String>,
) -> Result<&'a [String], String> {
    while let [argument, rest @ ..] = arguments
        && let Some(name) = argument.strip_prefix('-').filter(|name| !name.is_empty())
    {
        arguments = rest;
        if name == "-" {
            break;
        }

        let matches_name = |option: &&str| match option.strip_suffix('*') {
            Some(letter) => name.starts_with(letter),
            None => option.trim_end_matches('=') == name,
        };
        let option =
            command.options.split(' ').find(matches_name).ok_or_else(|| format!("Illegal option {argument}"))?;
        if option.ends_with('=') {
            arguments = arguments.get(1..).unwrap_or_default();
        }
        options.push(option.trim_end_matches(['=', '*']).into());
    }

    let count = arguments.len();
    let (min, max) = command.paths;
    if count < min {
        return Err(format!("Not enough arguments: expected {min} but got {count}"));
    }
    if count > max {
        return Err(format!("Too many arguments: expected {max} but got {count}"));
    }
    Ok(arguments)
}

fn usage_of(command: &Command) -> String {
    format!("Usage: hadoop fs [generic options] -{} {}", command.name, command.usage).trim_end().into()
}

/// `-usage` and `-help`: prints how commands are called.
fn usage(shell: &mut Shell<'_>, names: &[String]) -> Result<(), Failure> {
    let is_named =
        |command: &&Command| names.is_empty() || names.iter().any(|name| name.trim_start_matches('-') == command.name);
    for command in COMMANDS.iter().filter(is_named) {
        shell.print(&usage_of(command))?;
    }
    Ok(())
}

impl Shell<'_> {
    fn has(&self, option: &str) -> bool {
        self.options.iter().any(|given| given == option)
    }

    /// Standard output, opened at the first use.
    fn out(&mut self) -> Result<&mut BufWriter<Stdout>, Failure> {
        let out = match self.out.take() {
            Some(out) => out,
            None => stdout::open()?,
        };
        Ok(self.out.insert(out))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.out()?.write_all(bytes).map_err(|e| Error::Stdout(e).into())
    }

    /// Prints a line.
    fn print(&mut self, line: &str) -> Result<(), Failure> {
        self.write(format!("{line}\n").as_bytes())
    }

    /// Returns the value of `result`, or prints its error. After an error the command continues, but finally exits with
    /// code 1.
    fn report<T>(&mut self, result: Result<T, String>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(text) => {
                say(&format!("{}: {text}", self.name));
                self.failed = true;
                None
            }
        }
    }

    /// Expands paths and patterns to places. Reports patterns that match nothing.
    fn places(&mut self, paths: &[String]) -> Vec<Place> {
        let mut places = Vec::new();
        for path in paths {
            let found = self.hdfs.expand(path);
            let found = found.and_then(|found| if found.is_empty() { Err(missing(path)) } else { Ok(found) });
            if let Some(found) = self.report(found) {
                places.extend(found);
            }
        }
        places
    }

    /// Expands paths and patterns to existing files and folders. Reports paths that do not exist.
    fn items(&mut self, paths: &[String]) -> Vec<Item> {
        let places = self.places(paths);
        places.into_iter().filter_map(|place| self.report(Item::at(place))).collect()
    }

    fn end(mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        result?;
        if let Some(out) = &mut self.out {
            out.flush().map_err(Error::Stdout)?;
        }
        if self.failed { Err(Failure::Reported(1)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn options_come_before_paths() {
        let parse_options = |line: &str| {
            let (words, mut options) = (words(line), Vec::new());
            let command = COMMANDS.iter().find(|command| command.name == words[0]).unwrap();
            parse_options(command, &words[1..], &mut options).map(|paths| (options.join(" "), paths.join(" ")))
        };
        let ok = |options: &str, paths: &str| Ok((options.to_string(), paths.to_string()));
        assert_eq!(parse_options("rm -r -skipTrash a -f"), ok("r skipTrash", "a -f"));
        assert_eq!(parse_options("cp -ptopx -t 4 a b"), ok("p t", "a b"));
        assert_eq!(parse_options("put - b"), ok("", "- b"));
        assert_eq!(parse_options("cat -- -a"), ok("", "-a"));
        assert_eq!(parse_options("rm -rf a"), Err("Illegal option -rf".into()));
        assert_eq!(parse_options("mv a"), Err("Not enough arguments: expected 2 but got 1".into()));
        assert_eq!(parse_options("tail a b"), Err("Too many arguments: expected 1 but got 2".into()));
    }

    #[test]
    fn generic_options_are_skipped() {
        let line = words("-D a=b -Dc=d -fs hdfs://node -ls -d");
        assert_eq!(without_generic(&line), ["-ls", "-d"]);
        assert_eq!(without_generic(&words("-D")), [""; 0]);
    }

    #[test]
    fn old_names_lead_to_commands() {
        assert!(DEPRECATED.iter().all(|(_, new, _)| COMMANDS.iter().any(|command| command.name == *new)));
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
    }
}
