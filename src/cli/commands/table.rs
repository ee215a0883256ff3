//! `table`: shows a table, compacts it, or drops partitions or inputs. The last two are jobs of the app
//! [`CARE_APP`], which run where the table is: on this machine, or on the cluster that `--at` or `--context` names.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint};
use gristmill_engine::output::table::{self, State, Table};
use gristmill_engine::registry::{CARE_APP, Entry};
use gristmill_engine::row;
use gristmill_engine::sizes::{Size, counted, grouped};

use super::run::{self, UnlistedJob};
use crate::cli::output::{Failure, say, stdout};
use crate::cli::{app_of, location, tree};

/// Number of the latest commits and of the last partitions that `show` prints, unless it prints all.
const SHOWN: usize = 10;

pub(crate) fn command(program: &str) -> Command {
    let folder = Arg::new("table").value_name("TABLE").required(true).value_hint(ValueHint::DirPath);
    let folder = folder.help("Folder or bucket of the table; with --at or --context, its name in that cluster's store");
    let format = Arg::new("output").long("output").short('o').value_name("FORMAT").default_value("table");
    let show = Command::new("show")
        .about("Show a table's size, columns, partitions and commits")
        .arg(folder.clone())
        .arg(format.value_parser(["table", "wide", "json"]).help("Output format; wide has all partitions and commits"))
        .after_help(format!("Example:\n  {program} table show sales"));

    let size = Arg::new("size").long("max-file-size").value_name("SIZE").default_value("128MiB");
    let compact = Command::new("compact")
        .about("Merge the small parts of each partition; no row changes")
        .arg(folder.clone())
        .arg(size.value_parser(clap::value_parser!(Size)).help("Merge parts into files of about this size"))
        .after_help(format!("Example:\n  {program} table compact sales"));

    let partitions = Arg::new("partition").value_name("PARTITION").required_unless_present("input").num_args(1..);
    let input = Arg::new("input").long("input").value_name("FILE").action(ArgAction::Append);
    let drop = Command::new("drop")
        .about("Delete partitions, or the rows of input files; the table does not add these files again")
        .arg(folder)
        .arg(partitions.help("Folders in the table, such as day=1, with everything below them"))
        .arg(input.conflicts_with("partition").help("Delete the rows of this file instead; may be given several times"))
        .after_help(format!("Example:\n  {program} table drop sales day=1 day=2"));

    let table = Command::new("table")
        .about("Show or take care of an output that jobs add to")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([show, compact, drop])
        .after_help(format!("Example:\n  {program} table show sales"));
    #[cfg(feature = "cluster")]
    let table = super::cluster::table::with_flags(table);
    table
}

pub(crate) fn table(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((verb, matches)) = matches.subcommand() else { return Ok(()) };
    let Some(name) = matches.get_one::<String>("table") else { return Ok(()) };
    let place = Place::of(matches, name)?;

    let flags: Vec<String> = match verb {
        "show" => return stdout::print(shown(&place.state()?, matches)),
        "compact" => matches.get_one::<Size>("size").iter().map(|size| format!("--max-file-size={}", size.0)).collect(),
        _ => {
            let values = |id: &str| matches.get_many::<String>(id).into_iter().flatten();
            let inputs = values("input").map(|name| format!("--drop-input={name}"));
            values("partition").map(|name| format!("--drop={name}")).chain(inputs).collect()
        }
    };

    let before = place.state()?;
    place.take_care(program, flags)?;
    let after = place.state()?;
    if after.version == before.version {
        say(&format!("{program}: {name} has no parts to merge"));
    } else {
        say(&format!("{program}: {name} has {}; it had {}", size_of(&after), size_of(&before)));
    }
    Ok(())
}

/// Where a table is.
enum Place {
    /// A folder of this machine, or a bucket.
    Here(String),
    #[cfg(feature = "cluster")]
    Cluster(Box<super::cluster::table::Stored>),
}

impl Place {
    fn of(matches: &ArgMatches, name: &str) -> Result<Self, Failure> {
        #[cfg(feature = "cluster")]
        if let Some(stored) = super::cluster::table::Stored::of(matches, name)? {
            return Ok(Self::Cluster(Box::new(stored)));
        }

        let _ = matches;
        let path = location::path(name.as_ref(), "name a folder of this machine").map_err(Failure::Usage)?;
        Ok(Self::Here(path.to_string_lossy().into_owned()))
    }

    fn state(&self) -> Result<State, Failure> {
        match self {
            Self::Here(folder) => state_of(Path::new(folder)),
            #[cfg(feature = "cluster")]
            Self::Cluster(stored) => stored.state(),
        }
    }

    /// Runs a job of [`CARE_APP`] with these flags.
    fn take_care(&self, program: &str, flags: Vec<String>) -> Result<(), Failure> {
        match self {
            Self::Here(folder) => take_care_here(program, folder, flags),
            #[cfg(feature = "cluster")]
            Self::Cluster(stored) => stored.take_care(program, flags),
        }
    }
}

fn take_care_here(program: &str, folder: &str, flags: Vec<String>) -> Result<(), Failure> {
    let mut words: Vec<OsString> = [program, "run", CARE_APP, "--append", "--quiet"].map(OsString::from).into();
    words.extend(flags.into_iter().map(OsString::from));
    words.extend(
        [format!("--table={folder}"), format!("--output={folder}"), "--".into(), folder.into()].map(OsString::from),
    );

    let apps = [Entry::care()];
    let matches = tree::for_arguments(program, &apps, &apps, &words)?.try_get_matches_from(&words)?;
    let app = matches.subcommand().and_then(|(_, run)| app_of(&apps, run));
    let (entry, flags) = app.ok_or_else(|| Failure::Bug("the job has no app".into()))?;
    let repeated_flag = None;
    run::run_prepared(program, UnlistedJob::new(entry, flags)?.list()?, repeated_flag)
}

/// The table in a folder or a bucket; `None` if that is not the output of a job.
pub(crate) fn read_table(folder: &Path) -> Result<Option<Table>, Failure> {
    #[cfg(feature = "objects")]
    if location::is_bucket(folder) {
        return match crate::cli::buckets::manifest(folder) {
            Ok(bytes) => Ok(Table::from_bytes(&bytes).ok()),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(Failure::File { action: "read", path: folder.into(), source }),
        };
    }
    Ok(table::folder::upstream(folder)?)
}

/// The state of the table in a folder or a bucket.
pub(crate) fn state_of(folder: &Path) -> Result<State, Failure> {
    let table = read_table(folder)?.ok_or_else(|| Failure::NoTable(folder.to_string_lossy().into()))?;
    Ok(table.state())
}

fn size_of(state: &State) -> String {
    format!("{} in {}", counted(state.rows, "row"), counted(state.parts as u64, "part"))
}

fn shown(state: &State, matches: &ArgMatches) -> String {
    let limit = match matches.get_one::<String>("output").map(String::as_str) {
        Some("json") => return format!("{}\n", serde_json::json!(state)),
        Some("wide") => usize::MAX,
        _ => SHOWN,
    };

    let mut facts = vec![
        vec!["version".into(), state.version.to_string()],
        vec!["size".into(), format!("{}, {} of {}", size_of(state), Size(state.bytes), state.format)],
        vec!["inputs".into(), counted(state.inputs as u64, "recorded file")],
    ];
    if !state.columns.is_empty() {
        let names = state.columns.join(", ").replace(char::is_control, "\u{fffd}");
        facts.push(vec!["columns".into(), names]);
    }
    if !state.dropped.is_empty() {
        facts.push(vec!["dropped".into(), counted(state.dropped.len() as u64, "partition")]);
    }

    let partitions = state.partitions.iter().map(|partition| {
        let size = Size(partition.bytes).to_string();
        vec![partition.name.clone(), grouped(partition.rows), partition.parts.to_string(), size]
    });
    let commits = state.commits.iter().map(|commit| {
        let numbers = [commit.inputs as u64, commit.added_rows, commit.removed_rows].map(grouped);
        let first = [commit.version.to_string(), commit.action.name().into(), commit.time()];
        first.into_iter().chain(numbers).chain([commit.job.clone()]).collect()
    });

    row::table(&facts)
        + &section(&["PARTITION", "ROWS", "PARTS", "SIZE"], partitions.collect(), limit)
        + &section(&["VERSION", "ACTION", "BEGUN", "INPUTS", "ADDED", "REMOVED", "JOB"], commits.collect(), limit)
}

/// The last `limit` rows under their heading, after an empty line. Nothing if there are no rows.
fn section(heading: &[&str], mut rows: Vec<Vec<String>>, limit: usize) -> String {
    if rows.is_empty() {
        return String::new();
    }

    let left_out = rows.len().saturating_sub(limit);
    rows.splice(..left_out, [heading.iter().map(ToString::to_string).collect()]);
    let mut text = format!("\n{}", row::table(&rows));
    if left_out > 0 {
        text += &format!("({} more before these; -o wide shows all)\n", grouped(left_out as u64));
    }
    text
}
