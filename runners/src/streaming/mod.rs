//! `run streaming`: runs scripts in any language as mapper, combiner and reducer, compatibly with Hadoop Streaming.
//!
//! `settings` reads `-D` settings, and `conf` reads settings from files. `names` lists the known settings with their
//! old names, and `key_options` parses options such as `-k1,2n`. `reader` parses the flag `-inputreader`. `unshipped`
//! finds files that a command refers to but that no flag ships. `scripts` starts the commands; `aggregate` and
//! `identity` are built-in commands. The engine's `runner` divides and shuffles lines, and `process` runs the scripts.
//! `mrjob` turns an mrjob script into such jobs.
//!
//! Reference: the documentation and source code of Hadoop Streaming (`hadoop-streaming`, 3.x).

mod aggregate;
mod conf;
mod identity;
mod key_options;
pub mod mrjob;
mod names;
mod reader;
mod scripts;
mod settings;
mod unshipped;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use gristmill_engine::job::Job;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{RunnerJob, Stage};

use crate::process::folder;
use crate::sandbox::flags::{Policy, SandboxFlags};
use crate::trial::{self, Function, FunctionId, Kind, Trial};
use scripts::{Code, Setup, ShippedFiles};
use settings::{Classes, Settings, class};

/// The app's name.
pub const NAME: &str = gristmill_engine::runner::normalise_flags::STREAMING;

/// Hadoop flags that take a value, and that we accept but ignore. They are declared as aliases of `-fs`.
const IGNORED: [&str; 6] = ["dfs", "jt", "libjars", "mapdebug", "reducedebug", "tokenCacheFile"];

/// Run scripts as mapper and reducer, as Hadoop Streaming does
///
/// A mapper reads lines and writes lines of key, tab and value; a reducer reads these sorted by key. Each runs in a
/// folder of its own with the files that -file ships. Flags may have one dash or two. See docs/reference/streaming.md for all
/// details.
#[derive(clap::Args)]
struct Flags {
    /// Inputs, like INPUT; separate several with commas, or repeat the flag
    // Not split by clap, because commas within braces belong to a glob. The program splits the list later.
    #[arg(id = "job.more-input", long = "input", value_name = "INPUT")]
    _input: Vec<OsString>,
    /// Command of the mapper; it runs without a shell
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    mapper: String,
    /// Command of the reducer; aggregate: the built-in one; NONE: no reducer; by default the mapper's lines are sorted
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    reducer: Option<String>,
    /// Command that reduces the output of each map task before the shuffle
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    combiner: Option<String>,
    /// File to ship with the scripts, as an executable; may be given several times
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Files to ship with the scripts, separated by commas; FILE#NAME renames a file
    #[arg(long, alias = "cacheFile", value_name = "FILES", value_delimiter = ',')]
    files: Vec<String>,
    /// Number of reducers, and so of parts; 0: no reducer [default: 1]
    #[arg(long = "numReduceTasks", value_name = "N")]
    reduces: Option<u32>,
    /// HashPartitioner or KeyFieldBasedPartitioner
    #[arg(long, value_name = "CLASS")]
    partitioner: Option<String>,
    /// TextInputFormat, KeyValueTextInputFormat, NLineInputFormat (a map task for each N lines) or
    /// CombineTextInputFormat (several small files for a map task)
    #[arg(long, value_name = "CLASS")]
    inputformat: Option<String>,
    /// Records of several lines: StreamXmlRecord,begin=<page>,end=</page>
    #[arg(long, value_name = "READER")]
    inputreader: Option<String>,
    /// TextOutputFormat
    #[arg(long, value_name = "CLASS")]
    outputformat: Option<String>,
    /// Environment variable for the scripts; may be given several times
    #[arg(long, value_name = "NAME=VALUE", allow_hyphen_values = true)]
    cmdenv: Vec<String>,
    /// Format of the lines between scripts: text, or keyonlytext for lines that are only a key
    #[arg(long, value_name = "WAY")]
    io: Option<String>,
    /// Do not write parts without records
    #[arg(long = "lazyOutput")]
    lazy: bool,
    /// Hadoop setting, such as mapreduce.job.reduces=4; may be given several times
    #[arg(short = 'D', alias = "jobconf", value_name = "NAME=VALUE", allow_hyphen_values = true)]
    define: Vec<String>,
    /// Let one mapper read many small files, which is faster; only for mappers that treat all lines alike
    #[arg(long)]
    combine_files: bool,
    /// Write a folder for each key of the output, with parts that hold its values
    #[arg(long)]
    split_by_key: bool,
    /// Do not append a tab to lines that contain none
    #[arg(long = "no-trailing-tab")]
    bare: bool,
    /// Accepted and without effect
    #[arg(long, aliases = ["background", "debug"], hide = true, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Accepted and without effect
    #[arg(long, aliases = IGNORED, value_name = "VALUE", hide = true)]
    fs: Vec<String>,
    /// Hadoop's XML file with settings; may be given several times. Later files and -D replace earlier values
    #[arg(long, alias = "additionalconfspec", value_name = "FILE")]
    conf: Vec<PathBuf>,
    /// Archives (zip, jar, tar, tar.gz) to unpack for the scripts, separated by commas; each becomes a folder with the
    /// archive's name, or NAME with FILE#NAME
    #[arg(long, alias = "cacheArchive", value_name = "FILES", value_delimiter = ',')]
    archives: Vec<String>,
    #[command(flatten)]
    sandbox: SandboxFlags,
}

/// The app's entry for the registry.
pub fn entry(policy: Option<Policy>) -> Entry {
    entry_with(policy, None)
}

/// The app's entry. With a `trial`, it builds the job for a check.
pub(crate) fn entry_with(policy: Option<Policy>, trial: Option<Arc<Trial>>) -> Entry {
    let build = move |flags: Flags, files: Files<'_>| -> Result<Box<dyn Job>, String> {
        let job = job(&flags, files, policy.as_ref())?;
        let job = match &trial {
            Some(trial) => checked(job, &flags, trial),
            None => job,
        };
        Ok(Box::new(job))
    };
    let needed_files = |flags: &Flags| {
        let shipped = folder::shipped(&flags.file, &flags.files, &flags.archives)?;
        Ok(shipped.iter().map(|file| file.path.to_string_lossy().into_owned()).collect())
    };

    Entry::with_code::<Flags>(NAME, build, needed_files).with_example(
        "-input logs/ -output out -mapper map.py -reducer reduce.py -file map.py -file reduce.py -numReduceTasks 4",
    )
}

/// Replaces each `--conf=FILE` among the `arguments` of a submission with the file's settings, as `-D` flags. Masters
/// need the settings, but do not read a job's files. Settings of Hadoop's own services often hold passwords, so they
/// are left out, and the returned note says so.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn inline_settings(matches: &clap::ArgMatches, arguments: &mut Vec<String>) -> Result<Option<String>, String> {
    let flags = <Flags as clap::FromArgMatches>::from_arg_matches(matches).map_err(|e| e.to_string())?;
    let defines = conf::defines(&flags.conf, &flags.define)?;
    let (withheld, sent): (Vec<_>, Vec<_>) = defines.iter().partition(|define| names::is_for_services(define));
    arguments.retain(|argument| !argument.starts_with("--conf="));
    arguments.splice(..0, sent.iter().map(|define| format!("-D{define}")));

    let Some(name) = withheld.first().and_then(|define| define.split('=').next()) else { return Ok(None) };
    Ok(Some(format!("-conf: settings of Hadoop's own services, such as {name}, are not sent to the cluster")))
}

fn job(flags: &Flags, files: Files<'_>, policy: Option<&Policy>) -> Result<RunnerJob, String> {
    let sandbox = flags.sandbox.clone().under(files, policy)?;
    if let (Some(file), Files::Elsewhere | Files::Copies(_)) = (flags.conf.first(), files) {
        let file = file.display();
        return Err(format!(
            "-conf {file} works only with run and submit streaming; give its settings with -D NAME=VALUE"
        ));
    }

    let mut defines = conf::defines(&flags.conf, &flags.define)?;
    defines.extend_from_slice(&flags.define);
    let settings = Settings::new(&defines)?;
    let parts = scripts::reducers(flags.reduces, &settings)?;
    let mut shipped = folder::shipped(&flags.file, &flags.files, &flags.archives)?;
    folder::find(&mut shipped, files)?;
    if let Files::Here = files {
        let commands = [Some(&flags.mapper), flags.combiner.as_ref(), flags.reducer.as_ref()];
        unshipped::add(commands.into_iter().flatten().map(String::as_str), &mut shipped);
    }

    let code = |line: &str, flag: &str| Code::new(line, &shipped).map_err(|e| format!("{flag}: {e}"));
    let reducer = flags.reducer.as_deref().map(str::trim);
    let map_only = parts == Some(0) || reducer == Some("NONE");
    let reducer = match reducer {
        _ if map_only => None,
        None => None,
        Some(name) if class(name) == "IdentityReducer" => None,
        Some(line) => Some(code(line, "-reducer")?),
    };

    let combiner = match flags.combiner.as_deref() {
        _ if map_only => None,
        Some(line) => Some(code(line, "-combiner")?),
        None if matches!(reducer, Some(Code::Aggregate)) => Some(Code::Aggregate),
        None => None,
    };
    let classes = Classes {
        input: flags.inputformat.as_deref(),
        reader: flags.inputreader.as_deref(),
        output: flags.outputformat.as_deref(),
        partitioner: flags.partitioner.as_deref(),
        io: flags.io.as_deref(),
        bare: flags.bare,
        reduces: reducer.is_some(),
    };

    let mapper = code(&flags.mapper, "-mapper")?;
    let notes = settings.notes();
    let setup = Setup {
        mapper,
        combiner,
        reducer,
        map_only,
        parts,
        reads_files: false,
        settings,
        variables: &flags.cmdenv,
        shipped_files: ShippedFiles::Files(shipped),
        sandbox,
        prepared: Arc::default(),
    };

    let mut job = setup.job(&classes)?;
    job.division.combines |= flags.combine_files;
    if job.division.combines && job.division.lines.is_some() {
        return Err("NLineInputFormat gives each mapper lines of one file; leave --combine-files out".into());
    }

    job.lazy = flags.lazy;
    job.splits_by_key = flags.split_by_key;
    job.notes = notes;
    Ok(job)
}

/// Wraps a job for a check, so that `trial` can vary its scripts.
fn checked(job: RunnerJob, flags: &Flags, trial: &Arc<Trial>) -> RunnerJob {
    let id = |kind| FunctionId { kind, step: 0, source: 0 };
    let scripts = [
        (Stage::Map, Kind::Map, "mapper", Some(&flags.mapper)),
        (Stage::Combine, Kind::Combine, "combiner", flags.combiner.as_ref()),
        (Stage::Reduce, Kind::Reduce, "reducer", flags.reducer.as_ref()),
    ];

    let mut functions = Vec::new();
    for (stage, kind, role, command) in scripts {
        if let Some(command) = command
            && job.runner.has(stage)
        {
            // With NLineInputFormat the user has chosen the splits, so the mapper may depend on them.
            let reads_splits = kind == Kind::Map && job.division.lines.is_none();
            functions.push(Function { id: id(kind), name: format!("{role} `{command}`"), reads_splits });
        }
    }

    trial.define(functions);
    let only_input = Some(0);
    let row_codec = None;
    trial::vary(job, trial, id(Kind::Map), only_input, row_codec)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a job from a command line in Hadoop's syntax. The files that it names need not exist.
    fn built(line: &str) -> Result<(), String> {
        let words = line.split(' ').map(OsString::from).collect();
        let flags = gristmill_engine::runner::normalise_flags::flags(words);
        let entry = entry(None);
        let matches = entry.command().no_binary_name(true).try_get_matches_from(flags).map_err(|e| e.to_string())?;
        assert_eq!(entry.files(&matches).unwrap(), ["map.py", "words", "stop", "env.zip"]);
        entry.job(&matches, Files::Elsewhere).map(drop).map_err(|e| e.to_string())
    }

    #[test]
    fn deprecated_flags_and_flags_without_effect_are_accepted() {
        let line = "-fs local -jt local -libjars a.jar -verbose -debug -background -Dmapred.reduce.tasks=2 \
            -input a b -mapper map.py -file map.py words -jobconf stream.num.map.output.key.fields=2 \
            -cacheFile stop#list -cacheArchive env.zip#env -D mapred.job.name=x";
        built(line).unwrap();
        for flag in ["-conf", "-additionalconfspec"] {
            let refused = built(&format!("{line} {flag} job.xml")).unwrap_err();
            assert!(refused.contains("-conf job.xml works only with"), "{refused}");
        }
    }
}
