//! `man`: writes manual pages for all commands, one file each. They are generated from the tree of commands, like the
//! help.

use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};

use crate::cli::output::Failure;

pub(crate) fn command(program: &str) -> Command {
    let folder = Arg::new("folder").value_name("DIR").required(true).value_parser(value_parser!(PathBuf));
    Command::new("man")
        .about("Write manual pages, one for each command")
        .arg(folder.help("Folder for the pages; created if it does not exist"))
        .after_help(format!("Example:\n  {program} man ~/.local/share/man/man1 && man {program}-run"))
}

pub(crate) fn man(tree: Command, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(folder) = matches.get_one::<PathBuf>("folder") else { return Ok(()) };
    let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(tree, folder));
    written.map_err(|source| Failure::File { action: "write manual pages to", path: folder.clone(), source })
}
