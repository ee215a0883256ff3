//! Rejects a long flag that is written with one dash. Clap would read `-output` as `-o utput`.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::output::Failure;

/// Checks the arguments of a command, the first of which is its name.
pub(crate) fn check(mut command: &Command, arguments: &[OsString]) -> Result<(), Failure> {
    let mut flags: Vec<&Arg> = command.get_arguments().collect();
    let mut words = arguments.iter().skip(1).map(|word| word.to_string_lossy()).take_while(|word| word != "--");
    while let Some(word) = words.next() {
        let Some(name) = word.strip_prefix('-') else {
            if let Some(subcommand) = command.find_subcommand(&*word) {
                command = subcommand;
                flags.retain(|flag| flag.is_global_set());
                flags.extend(subcommand.get_arguments());
            }
            continue;
        };

        if flags.iter().any(|flag| flag.is_allow_hyphen_values_set() && is_named(flag, name)) {
            // Skip the flag's value, which may itself begin with a dash.
            words.next();
            continue;
        }

        let name = name.split_once('=').map_or(name, |(name, _)| name);
        // Commands such as `hadoop fs` parse their flags themselves.
        let is_raw = flags.iter().any(|flag| flag.is_trailing_var_arg_set());
        let is_long_flag = name.len() > 1 && flags.iter().any(|flag| flag.get_long() == Some(name));
        if is_long_flag && !is_raw {
            return Err(Failure::Usage(format!("'-{name}' needs two dashes; did you mean --{name}")));
        }
    }
    Ok(())
}

/// Whether `word` (with its first dash removed) is this flag, with no value attached.
fn is_named(flag: &Arg, word: &str) -> bool {
    match word.strip_prefix('-') {
        Some(long) => {
            flag.get_long() == Some(long) || flag.get_all_aliases().is_some_and(|aliases| aliases.contains(&long))
        }
        None => flag.get_short().is_some_and(|short| word == short.to_string()),
    }
}
