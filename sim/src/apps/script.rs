//! Test app that runs like a script, but without a process. It ships a code file. Its mapper copies the input, logs,
//! updates a counter, and writes a side file for each input. It prints its environment variables, and fails unless it
//! receives the secret exactly when its job requests it.

use std::path::Path;

use gristmill_engine::error::Error;
use gristmill_engine::job::{Context, Job};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{Attempt, AttemptError, Counters, Failed, Input, Runner, Session, Stage, TakeFile};

use super::{lines, plain_name, text_job};
use crate::harness::{Expected, Test};
use crate::marks::sometimes;

pub(crate) const NAME: &str = "script";
/// A counter that is decremented for each line.
const BALANCE: &str = "balance";

/// App flag that says that the job requests the secret [`KEY`].
pub(crate) const NEEDS_KEY: &str = "--needs-key";
/// The name and the value of a secret that all users may request for their jobs.
pub(crate) const KEY: (&str, &str) = ("KEY", "s3cr3t-of-a-service");

struct Script {
    variables: Vec<String>,
}

impl Runner for Script {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage == Stage::Map
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        attempt.observer.log(&attempt.to_string(), "the mapper begins");
        for variable in &self.variables {
            sometimes("a task prints a secret");
            attempt.observer.log(&attempt.to_string(), variable);
        }
        let input = attempt.split.filter(|split| split.start == 0).map(|split| plain_name(split.name));
        Ok(Box::new(Mapper { input, counters: Counters::new() }))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

struct Mapper<'m> {
    /// The name of the input file, if this mapper's split starts at offset 0. Only that mapper writes the side file.
    input: Option<&'m str>,
    counters: Counters,
}

impl Session for Mapper<'_> {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let lines = input.iter().filter(|byte| **byte == b'\n').count();
        *self.counters.entry(BALANCE.into()).or_default() -= lines as i64;
        out.extend_from_slice(input);
        Ok(input.len())
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        Ok(Some(self.counters.clone()))
    }

    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        Some((&self.counters, Some("copies")))
    }

    fn files(&mut self, take: &mut TakeFile<'_>) -> Result<(), Error> {
        sometimes("a task leaves side files");
        let Some(input) = self.input else { return Ok(()) };
        take(&side_file(input), &mut input.as_bytes())
    }
}

fn side_file(input: &str) -> String {
    format!("side/{}", input.replace('/', "-"))
}

/// Copy lines
#[derive(clap::Args)]
struct Flags {
    /// Lines of each map task
    #[arg(long)]
    lines: Option<u64>,
    /// Environment variable
    #[arg(long)]
    cmdenv: Vec<String>,
    /// Whether the job names the secret
    #[arg(long)]
    needs_key: bool,
}

fn job(flags: Flags, files: Files<'_>) -> Result<Box<dyn Job>, String> {
    let (name, value) = KEY;
    let has_key = flags.cmdenv.contains(&format!("{name}={value}"));
    if matches!(files, Files::Copies(_)) && has_key != flags.needs_key {
        return Err(format!("the job gets the variables {:?}", flags.cmdenv));
    }
    let script = Script { variables: flags.cmdenv };
    let mut job = text_job(script);
    job.division.lines = flags.lines;
    Ok(Box::new(job))
}

pub(crate) fn test() -> Test {
    let entry = Entry::with_code(NAME, job, |_| Ok(Vec::new()));
    Test::new(entry).reference(|files| Expected {
        counters: [(BALANCE, -(lines(files).count() as i64))].into(),
        side_files: files.keys().map(|name| (side_file(name), name.clone().into_bytes())).collect(),
        ..lines(files).map(|line| format!("{line}\t")).collect()
    })
}
