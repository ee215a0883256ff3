//! `hadoop jar` and `hadoop streaming`: wrap `run streaming` to accept HDFS paths, and to produce the log and exit
//! codes of Hadoop Streaming.

use std::ffi::OsString;

use clap::{ArgMatches, Command};
use gristmill_engine::error::Error;
use gristmill_engine::output::commit;
use gristmill_engine::registry::Entry;
use gristmill_engine::runner::normalise_flags::{self, STREAMING};

use super::counters;
use super::log::{JOB, JobLog, STREAM_JOB, record};
use super::paths::{Hdfs, VARIABLE};
use crate::cli::commands::run::{self, PreparedJob, UnlistedJob};
use crate::cli::inputs;
use crate::cli::output::{Failure, say};

/// Exit codes of Hadoop Streaming. `FAILED` is also used for invalid flags. `NOT_BEGUN` means that the job could not
/// start.
const FAILED: u8 = 1;
const NOT_BEGUN: u8 = 5;

/// The kind of paths in a flag's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathKind {
    /// HDFS paths, separated by commas.
    Inputs,
    /// An HDFS path.
    Output,
    /// Local files or URLs, separated by commas, each with an optional `#NAME`.
    Shipped,
    /// Like `Shipped`, but for HDFS paths.
    Cached,
}

/// Flags whose values name files.
const FLAGS: [(&str, PathKind); 7] = [
    ("input", PathKind::Inputs),
    ("output", PathKind::Output),
    ("file", PathKind::Shipped),
    ("files", PathKind::Shipped),
    ("archives", PathKind::Shipped),
    ("cacheFile", PathKind::Cached),
    ("cacheArchive", PathKind::Cached),
];

/// Whether `hadoop jar` with this jar and these flags is a job of Hadoop Streaming.
pub(super) fn is_streaming(jar: &str, flags: &[String]) -> bool {
    let name = jar.rsplit('/').next().unwrap_or_default();
    name.contains("streaming") || flags.iter().any(|flag| flag == "-mapper")
}

/// Runs a job with the flags of Hadoop Streaming. `tree` parses them.
pub(super) fn run(
    program: &str,
    tree: &mut Command,
    apps: &[Entry],
    hdfs: &Hdfs,
    flags: &[String],
) -> Result<(), Failure> {
    let Some(entry) = apps.iter().find(|entry| entry.name() == STREAMING) else { return Ok(()) };
    let flags = match flags {
        // The jar's main class may come first.
        [class, flags @ ..] if class == "streamjob" || class.starts_with("org.apache.hadoop.streaming.") => flags,
        flags => flags,
    };
    let matches =
        localise_flags(hdfs, flags).map_err(Failure::Usage).and_then(|flags| parsed(program, tree, hdfs, flags));
    let prepared = matches.and_then(|matches| UnlistedJob::new(entry, &matches)?.list());
    let mut job = match prepared.and_then(checked) {
        Ok(job) => job,
        Err(Failure::Arguments(e)) if !e.use_stderr() => return Err(e.into()),
        Err(e) => return Err(launch_failed(&e)),
    };

    if job.flags.wants_own_report() {
        return run::run_prepared(program, job, None);
    }

    let log = JobLog::begin(!job.flags.is_verbose());
    for note in &job.notes() {
        log.info(STREAM_JOB, note);
    }

    let input_bytes = job.listing.inputs.iter().map(|input| input.len).sum();
    let report = job.run(&log).map_err(|e| failed(&log, &e))?;
    log.info(JOB, &format!("Job {} completed successfully", log.job()));
    log.info(JOB, &counters::text(&report, input_bytes));
    let output = job.flags.folder().map(|path| hdfs.url(path)).unwrap_or_default();
    log.info(STREAM_JOB, &format!("Output directory: {output}"));
    Ok(())
}

/// Rejects a job without `-input` or `-output`, or whose output exists, as Hadoop Streaming does.
fn checked(job: PreparedJob) -> Result<PreparedJob, Failure> {
    if !job.flags.has_inputs() {
        return Err(Failure::Usage("-input is missing".into()));
    }
    let folder = job.flags.folder().ok_or_else(|| Failure::Usage("-output is missing".into()))?;
    commit::check(folder, job.flags.overwrite)?;
    Ok(job)
}

/// Parses flags as those of `run streaming`.
fn parsed(program: &str, tree: &mut Command, hdfs: &Hdfs, flags: Vec<OsString>) -> Result<ArgMatches, Failure> {
    // Disable `-o`, because its path would not be translated from HDFS. Positional inputs are rejected below for the
    // same reason.
    let without_short = |app: Command| app.mut_arg("job.output", |arg| arg.short(None));
    *tree = std::mem::take(tree).mut_subcommand("run", |run| run.mut_subcommand(STREAMING, without_short));

    // As in Hadoop, tasks may read HDFS. They may also write to /tmp, where mrjob's setup script creates a lock file.
    let root = hdfs.root();
    let read = format!("--sandbox-read={root}");
    let variable = format!("--cmdenv={VARIABLE}={root}");
    let mut words = [program, "run", STREAMING, "--sandbox-write=/tmp", &read, &variable].map(OsString::from).to_vec();

    // Let tasks read this executable: they call `hadoop fs` too, which is often a symlink to it.
    if let Ok(executable) = std::env::current_exe()
        && executable.is_file()
    {
        words.extend(["--sandbox-read".into(), executable.into_os_string()]);
    }
    words.extend(flags);

    let matches = tree.try_get_matches_from_mut(words)?;
    let app_matches = matches.subcommand_matches("run").and_then(|run| run.subcommand_matches(STREAMING)).cloned();
    let matches = app_matches.ok_or_else(|| Failure::Bug("the flags of a job were not parsed".into()))?;
    if let Some(word) = matches.get_one::<OsString>("job.input") {
        return Err(Failure::Usage(format!("unexpected argument {}; name inputs with -input", word.display())));
    }
    if matches.contains_id("job.then") {
        return Err(Failure::Usage("hadoop runs one job at a time; use run streaming for --then".into()));
    }

    #[cfg(feature = "cluster")]
    if matches.contains_id("job.context") {
        return Err(Failure::Usage("hadoop runs jobs on this machine; use submit streaming for a cluster".into()));
    }
    Ok(matches)
}

/// Replaces HDFS paths in flags by paths on this machine.
fn localise_flags(hdfs: &Hdfs, flags: &[String]) -> Result<Vec<OsString>, String> {
    let flags = normalise_flags::flags(flags.iter().map(OsString::from).collect());
    let mut flags = flags.iter().map(|flag| flag.to_string_lossy());
    let mut localised = Vec::new();
    while let Some(flag) = flags.next() {
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.into())),
            None => (&*flag, None),
        };
        let Some((_, kind)) = FLAGS.iter().find(|(known, _)| name.strip_prefix("--") == Some(known)) else {
            localised.push(OsString::from(&*flag));
            continue;
        };
        let value = match value {
            Some(value) => value,
            None => flags.next().ok_or_else(|| format!("{name} needs a value"))?,
        };
        let local_value = localise_value(hdfs, *kind, &value)?;
        localised.extend([name.into(), local_value.into()]);
    }
    Ok(localised)
}

fn localise_value(hdfs: &Hdfs, kind: PathKind, value: &str) -> Result<String, String> {
    let local = |path: &str| {
        let place = if kind == PathKind::Shipped { hdfs.local(path)? } else { hdfs.place(path)? };
        if kind == PathKind::Output {
            place.check_replaceable()?;
        }
        place.path.into_os_string().into_string().map_err(|path| format!("{} is not UTF-8", path.display()))
    };
    match kind {
        PathKind::Output => local(value),
        PathKind::Inputs => {
            let mut paths = Vec::new();
            for path in &inputs::split_list(value.as_ref()) {
                paths.push(local(&path.to_string_lossy())?);
            }
            Ok(paths.join(","))
        }
        PathKind::Shipped | PathKind::Cached => {
            let local_with_alias = |file: &str| match file.split_once('#') {
                Some((path, name)) => Ok(format!("{}#{name}", local(path)?)),
                None => local(file),
            };
            let files: Result<Vec<_>, String> = value.split(',').map(local_with_alias).collect();
            Ok(files?.join(","))
        }
    }
}

/// Reports why a job could not begin.
fn launch_failed(e: &Failure) -> Failure {
    let is_usage = matches!(e, Failure::Usage(_) | Failure::Arguments(_));
    streaming_failed(&format!("Error Launching job : {}", e.line()), if is_usage { FAILED } else { NOT_BEGUN })
}

/// Reports why a job failed.
fn failed(log: &JobLog, e: &Failure) -> Failure {
    if let Failure::Engine(Error::Code(code)) = e {
        log.failed(code);
    }
    record("INFO", JOB, &format!("Job {} failed with state FAILED due to: {}", log.job(), e.line()));
    let code = if matches!(e, Failure::Interrupted { .. }) { e.code() } else { FAILED };
    streaming_failed("Job not successful!", code)
}

/// Prints the last lines of Hadoop Streaming after an error.
fn streaming_failed(message: &str, code: u8) -> Failure {
    record("ERROR", STREAM_JOB, message);
    say("Streaming Command Failed!");
    Failure::Reported(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_hdfs_become_paths_of_this_machine() {
        let localise_flags = |line: &str| {
            let flags: Vec<String> = line.split(' ').map(String::from).collect();
            localise_flags(&Hdfs::for_tests(), &flags)
                .map(|flags| flags.join(std::ffi::OsStr::new(" ")).into_string().unwrap())
        };
        for (line, want) in [
            ("-input a,/b/{c,d} -input hdfs://node/e/*", "--input /data/user/ann/a,/data/b/{c,d} --input /data/e/*"),
            ("--output=/o -D a=/b", "--output /data/o -D a=/b"),
            ("-input file:///logs/a", "--input /logs/a"),
            ("-files a.py,hdfs:///b.py#c.py -file /d", "--files a.py,/data/b.py#c.py --file /d"),
            ("--cacheFile /a#b --cacheArchive hdfs:///c.zip#d", "--cacheFile /data/a#b --cacheArchive /data/c.zip#d"),
            ("-mapper /bin/cat -reducer NONE", "--mapper /bin/cat --reducer NONE"),
        ] {
            assert_eq!(localise_flags(line).unwrap(), want);
        }
        for wrong in ["-input", "-output /", "-input ftp://host/a"] {
            assert!(localise_flags(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn jobs_of_streaming_are_recognised() {
        let is = |jar, flag: &str| is_streaming(jar, &[flag.to_string()]);
        assert!(is("/opt/hadoop-streaming-3.3.6.jar", "-input") && is("x.jar", "-mapper"));
        assert!(!is("/opt/streaming/hadoop-mapreduce-examples.jar", "pi"));
    }
}
