//! The output of commands: the flag that chooses its format, and tables.

use clap::{Arg, ArgMatches};
pub(crate) use gristmill_engine::row::table;

pub(crate) fn output() -> Arg {
    let output = Arg::new("output").long("output").short('o').value_name("FORMAT").default_value("table");
    output.value_parser(["table", "wide", "json", "name"]).help("Output format")
}

pub(crate) fn format(matches: &ArgMatches) -> &str {
    matches.get_one::<String>("output").map_or("table", String::as_str)
}
