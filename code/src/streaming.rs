//! `run streaming`: scripts in any language as mapper, combiner and reducer, by the contract of Hadoop Streaming.
//!
//! `settings` reads `-D` settings, and `conf` those in files. `names` lists them with their old names, and `key_options`
//! parses options such as `-k1,2n`. `reader` reads the flag `-inputreader`. `unshipped` finds files that commands name
//! but no flag ships. `aggregate` is Hadoop's reducer of that name. The engine's `runner` divides and shuffles lines, and
//! `process` runs the scripts.
//! Source of the contract: Hadoop's documentation and code of Streaming (`hadoop-streaming`, 3.x).

mod aggregate;
mod conf;
mod identity;
mod key_options;
mod names;
mod reader;
mod settings;
mod unshipped;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use gristmill_engine::error::Error;
use gristmill_engine::job::{Context, Job, MAX_PARTS};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{
    Attempt, Failed, Input, Reduces, Runner, RunnerJob, Session, Shape, Stage, Text, Trouble,
};

use crate::process::folder::{self, OUTPUT, Shipped, TMP};
use crate::process::script::{Idle, Running, Script};
use crate::process::{self, Command, Place, words};
use crate::sandbox::flags::{Policy, SandboxFlags};
use aggregate::Aggregate;
use settings::{Classes, Settings, class};

/// The app's name.
pub const NAME: &str = gristmill_engine::runner::normalise_flags::STREAMING;

/// Hadoop's flags with a value that are accepted without effect, as aliases of `-fs`.
const IGNORED: [&str; 6] = ["dfs", "jt", "libjars", "mapdebug", "reducedebug", "tokenCacheFile"];

/// Run scripts as mapper and reducer, as Hadoop Streaming does
///
/// A mapper reads lines and writes lines of key, tab and value; a reducer reads these sorted by key. Each runs in a
/// folder of its own with the files that -file ships. Flags may have one dash or two. See docs/streaming.md for all
/// details.
#[derive(clap::Args)]
struct Flags {
    /// Inputs, like INPUT; separate several with commas, or repeat the flag
    // The program divides it, since commas within braces belong to a glob.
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
    let build = move |flags: Flags, files: Files<'_>| job(&flags, files, policy.as_ref());
    let named = |flags: &Flags| {
        let shipped = folder::shipped(&flags.file, &flags.files, &flags.archives)?;
        Ok(shipped.iter().map(|file| file.path.to_string_lossy().into_owned()).collect())
    };
    Entry::with_code::<Flags>(NAME, build, named).with_example(
        "-input logs/ -output out -mapper map.py -reducer reduce.py -file map.py -file reduce.py -numReduceTasks 4",
    )
}

/// Replaces each `--conf=FILE` among the `arguments` of a submission by the settings in it, because masters need them
/// but do not read a job's files. Leaves out settings of Hadoop's services, which often hold passwords, and returns a
/// note about them.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn inline_settings(of: &clap::ArgMatches, arguments: &mut Vec<String>) -> Result<Option<String>, String> {
    let flags = <Flags as clap::FromArgMatches>::from_arg_matches(of).map_err(|e| e.to_string())?;
    let all = conf::defines(&flags.conf, &flags.define)?;
    let (left, sent): (Vec<_>, Vec<_>) = all.iter().partition(|define| names::is_of_services(define));
    arguments.retain(|argument| !argument.starts_with("--conf="));
    arguments.splice(..0, sent.iter().map(|define| format!("-D{define}")));
    let first = left.first().and_then(|define| define.split('=').next());
    Ok(first
        .map(|name| format!("-conf: settings of Hadoop's own services, such as {name}, are not sent to the cluster")))
}

fn job(flags: &Flags, files: Files<'_>, policy: Option<&Policy>) -> Result<Box<dyn Job>, String> {
    let sandbox = flags.sandbox.clone().under(files, policy)?;
    if let (Some(file), Files::Elsewhere | Files::Copies(_)) = (flags.conf.first(), files) {
        let file = file.display();
        return Err(format!(
            "-conf {file} works only with run and submit streaming; give its settings with -D NAME=VALUE"
        ));
    }
    let settings = Settings::new(&[conf::defines(&flags.conf, &flags.define)?, flags.define.clone()].concat())?;
    let reduces = reducers(flags, &settings)?;
    let mut shipped = folder::shipped(&flags.file, &flags.files, &flags.archives)?;
    folder::find(&mut shipped, files)?;
    if let Files::Here = files {
        let commands = [Some(&flags.mapper), flags.combiner.as_ref(), flags.reducer.as_ref()];
        unshipped::add(commands.into_iter().flatten().map(String::as_str), &mut shipped);
    }
    let code = |line: &str, flag: &str| Code::new(line, &shipped).map_err(|e| format!("{flag}: {e}"));
    let reducer = flags.reducer.as_deref().map(str::trim);
    let map_only = reduces == Some(0) || reducer == Some("NONE");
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
    let text = Arc::new(settings.text(&classes)?);
    let (compression, mut division, notes) = (settings.compression()?, settings.division(&classes)?, settings.notes());
    division.combines |= flags.combine_files;
    if division.combines && division.lines.is_some() {
        return Err("NLineInputFormat gives each mapper lines of one file; leave --combine-files out".into());
    }
    let scripts = Scripts {
        mapper: code(&flags.mapper, "-mapper")?,
        combiner,
        reducer,
        text: text.clone(),
        environment: variables(&flags.cmdenv)?,
        patience: settings.patience()?,
        prefix: settings.get("stream.stderr.reporter.prefix").unwrap_or("reporter:").into(),
        codes_count: settings.is("stream.non.zero.exit.is.failure", true)?,
        attempts: [settings.number("mapreduce.map.maxattempts")?, settings.number("mapreduce.reduce.maxattempts")?]
            .map(|n| n.unwrap_or(4).clamp(1, MOST_ATTEMPTS) as u32),
        settings,
        shipped,
        sandbox,
        idle: Idle::default(),
        here: OnceLock::new(),
    };
    let then = match scripts.reducer {
        _ if map_only => Reduces::None,
        None => Reduces::Identity,
        Some(_) => Reduces::Code,
    };
    let parts = reduces.filter(|n| *n > 0);
    let mut job = RunnerJob::new(Box::new(scripts), Shape::Text(text), then, parts, flags.lazy);
    job.splits_by_key = flags.split_by_key;
    (job.compression, job.division, job.notes) = (compression, division, notes);
    Ok(Box::new(job))
}

/// Number of reducers, if it is set.
fn reducers(flags: &Flags, settings: &Settings) -> Result<Option<u32>, String> {
    let most = u64::from(MAX_PARTS);
    match flags.reduces.map(u64::from).or(settings.number("mapreduce.job.reduces")?) {
        Some(n) if n > most => Err(format!("the number of reducers must be 0 to {most}, not {n}")),
        n => Ok(n.map(|n| n as u32)),
    }
}

/// Maximum number of attempts per task that a job can ask for.
const MOST_ATTEMPTS: u64 = 100;

fn variables(cmdenv: &[String]) -> Result<Vec<(String, String)>, String> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_string(), value.to_string())),
        _ => Err(format!("-cmdenv {text} is not NAME=VALUE")),
    };
    cmdenv.iter().map(pair).collect()
}

/// The code of a stage: a command, or one that is built in.
#[derive(Clone)]
enum Code {
    Process(Vec<String>),
    Aggregate,
    Identity,
}

impl Code {
    fn new(line: &str, shipped: &[Shipped]) -> Result<Self, String> {
        let mut words = words::split(line);
        match words.as_slice() {
            [] => return Err("the command is empty".into()),
            [word] if word.eq_ignore_ascii_case("aggregate") => return Ok(Self::Aggregate),
            [word] if class(word) == "IdentityMapper" => return Ok(Self::Identity),
            _ => {}
        }
        // A command that begins with the path of a shipped file runs the shipped copy.
        if let Some(file) = shipped.iter().find(|file| file.is_meant(&words[0])) {
            words[0] = file.name.clone();
        } else if identity::is_cat(&words) && shipped.iter().all(|file| file.name != words[0]) {
            return Ok(Self::Identity);
        }
        Ok(Self::Process(words))
    }
}

/// The scripts of a job.
struct Scripts {
    mapper: Code,
    combiner: Option<Code>,
    reducer: Option<Code>,
    text: Arc<Text>,
    environment: Vec<(String, String)>,
    patience: Option<std::time::Duration>,
    prefix: String,
    codes_count: bool,
    /// Attempts per map task, and per reduce task.
    attempts: [u32; 2],
    settings: Settings,
    shipped: Vec<Shipped>,
    sandbox: SandboxFlags,
    /// Declared before `here`, so that supervisors end before the files are removed.
    idle: Idle,
    here: OnceLock<Place>,
}

impl Scripts {
    fn code(&self, stage: Stage) -> Option<&Code> {
        match stage {
            Stage::Map => Some(&self.mapper),
            Stage::Combine => self.combiner.as_ref(),
            Stage::Reduce => self.reducer.as_ref(),
        }
    }

    /// The command of an attempt that works in `folder`.
    fn command(&self, words: &[String], attempt: &Attempt<'_>, here: &Place, folder: &Path) -> Command {
        let environment = self.environment(attempt, folder);
        Command {
            words: words.to_vec(),
            sandbox: self.sandbox.sandbox(words, &environment, folder, here.files.readable()),
            advice: self.sandbox.advice(),
            limits: here.limits,
            environment,
            folder: folder.into(),
            prefix: self.prefix.clone(),
            patience: self.patience,
            codes_count: self.codes_count,
        }
    }

    /// Later variables replace earlier ones of the same name. Their order: inherited variables, the job's settings,
    /// facts about the attempt, the user's variables.
    fn environment(&self, attempt: &Attempt<'_>, folder: &Path) -> Vec<(OsString, OsString)> {
        let mut all = process::inherited();
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let mut set = |name: &str, value: &str| {
            // A variable cannot contain NUL.
            if !value.contains('\0') {
                all.insert(name.chars().map(plain).collect::<String>().into(), value.into());
            }
        };
        self.settings.iter().for_each(|(name, value)| set(name, value));
        for (names, value) in self.attempt_facts(attempt, folder) {
            names.iter().for_each(|name| set(name, &value));
        }
        all.insert("TMPDIR".into(), folder.join(TMP).into());
        all.extend(self.environment.iter().map(|(name, value)| (name.into(), value.into())));
        process::with_path(folder, all)
    }

    /// Variables that describe an attempt, under Hadoop's old and new names.
    fn attempt_facts(&self, attempt: &Attempt<'_>, folder: &Path) -> Vec<(&'static [&'static str], String)> {
        let of = match attempt.job {
            "" => format!("local{}_0001", std::process::id()),
            job => job.replace('-', "_"),
        };
        let kind = if attempt.stage == Stage::Reduce { "r" } else { "m" };
        let task = format!("{of}_{kind}_{:06}", attempt.task);
        let name = self.settings.get("mapreduce.job.name").unwrap_or(NAME);
        let mut all: Vec<(&'static [&'static str], String)> = vec![
            (&["mapreduce_job_id", "mapred_job_id"], format!("job_{of}")),
            (&["mapreduce_job_name", "mapred_job_name"], name.into()),
            (&["mapreduce_task_id", "mapred_tip_id"], format!("task_{task}")),
            (&["mapreduce_task_attempt_id", "mapred_task_id"], format!("attempt_{task}_{}", attempt.id)),
            (&["mapreduce_task_partition", "mapred_task_partition"], attempt.task.to_string()),
            (&["mapreduce_task_ismap", "mapred_task_is_map"], (attempt.stage != Stage::Reduce).to_string()),
            (
                &["mapreduce_task_output_dir", "mapred_work_output_dir"],
                folder.join(OUTPUT).to_string_lossy().into_owned(),
            ),
            (&["mapreduce_job_maps", "mapred_map_tasks"], attempt.maps.to_string()),
            (&["mapreduce_job_reduces", "mapred_reduce_tasks"], attempt.reduces.to_string()),
        ];
        if let Some(split) = attempt.split {
            let whole = std::path::absolute(split.name).map(|path| path.to_string_lossy().into_owned());
            // On a cluster this is a name in the store, not a path.
            let path = whole.ok().filter(|_| attempt.job.is_empty()).unwrap_or_else(|| split.name.into());
            all.push((&["mapreduce_map_input_file", "map_input_file"], path));
            all.push((&["mapreduce_map_input_start", "map_input_start"], split.start.to_string()));
            all.push((&["mapreduce_map_input_length", "map_input_length"], split.len.to_string()));
        }
        all
    }
}

impl Runner for Scripts {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        let here = Place::new(&self.sandbox, &self.shipped, folder, context)?.0;
        self.here.set(here).map_err(|_| Error::Usage("a job of scripts runs once".into()))
    }

    fn has(&self, stage: Stage) -> bool {
        self.code(stage).is_some()
    }

    fn attempts(&self, stage: Stage) -> u32 {
        self.attempts[usize::from(stage == Stage::Reduce)]
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, Trouble> {
        let failed = |what: String| Failed { what, words: Vec::new() };
        let words = match self.code(attempt.stage) {
            None => return Err(failed("the job has no script for this stage".into()).into()),
            Some(Code::Aggregate) => {
                let combines = attempt.stage == Stage::Combine;
                let between = self.text.between.0.as_deref().unwrap_or_default();
                return Ok(Box::new(Aggregate::new(between, &self.text.reduced.separator, combines)));
            }
            Some(Code::Identity) => return Ok(Box::new(identity::Identity)),
            Some(Code::Process(words)) => words,
        };
        let here = self.here.get().ok_or_else(|| failed("the files of its job are missing".into()))?;
        let script = match self.idle.restart(attempt.stage, |folder| self.environment(attempt, folder)) {
            Some(script) => script,
            None => {
                let folder = here.files.attempt()?;
                Script::begin(attempt.stage, &self.command(words, attempt, here, folder.path()), folder)?
            }
        };
        Ok(Box::new(Running::new(script, attempt, &self.idle, &here.files)))
    }

    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String> {
        let Some(Code::Process(words)) = self.code(attempt.stage) else { return None };
        let here = self.here.get()?;
        let folder = here.files.attempt().ok()?;
        let command = self.command(words, attempt, here, folder.path());
        let kept = here.files.keep(&command, input).ok()?;
        Some(format!("sh {}", kept.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The job of a command line in Hadoop's syntax, whose files need not exist.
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
