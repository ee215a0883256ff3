//! `run python`: runs a Python file as a job. The file defines the functions `map` and `reduce`, or `steps`. A Dataset
//! of the Python package runs the same way, with a `plan` in place of the file.
//!
//! Each thread has an interpreter for the whole job, which runs `python/gristmill/_worker`. Each module in this list
//! uses only the modules before it:
//!
//! - `frame` and `codec` are the formats in which this program and an interpreter exchange records.
//! - `plan` describes a Dataset, and `steps` the passes of a file with steps.
//! - `output` handles the frames that an interpreter sends, and `input` builds the frames that it receives.
//! - `saved` stores the calls of a checkpoint.
//! - `install` puts the job's files in place, and `interpreter` starts and keeps the processes.
//! - `calls` connects tasks, actors and helpers to the dispatcher, and passes their calls to `saved`.
//! - `task` runs one attempt, and `runner` is the interface to the engine.

mod calls;
mod codec;
mod frame;
mod input;
pub(crate) mod install;
mod interpreter;
mod output;
mod plan;
mod runner;
mod saved;
mod steps;
mod task;

use std::sync::Arc;

use gristmill_engine::convert::Build;
use gristmill_engine::job::Job;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::row::Rows;
use gristmill_engine::runner::Reduces;
use gristmill_engine::steps::{Load, LookupJob, Pass, Work, Writes};

pub use crate::process::python_path::MODULES;
use crate::sandbox::flags::Policy;
use crate::trial::{self, FunctionId, Kind, RowCodec, Trial};
use input::{join, probe, rows};
pub use install::environment::PACKED;
pub use install::{compiled, pack};
use interpreter::file::File;
pub use interpreter::file::end_resident;
use interpreter::flags::Flags;
pub use interpreter::flags::SERIAL;
use runner::{Broadcast, Functions, Table};

/// The app's name.
pub const NAME: &str = "python";

/// The app's entry for the registry.
pub fn entry(policy: Option<Policy>) -> Entry {
    entry_with(policy, None)
}

/// The app's entry. With a `trial`, it builds the job for a check.
pub(crate) fn entry_with(policy: Option<Policy>, trial: Option<Arc<Trial>>) -> Entry {
    let build = move |mut flags: Flags, files: Files<'_>| {
        if trial.is_some() {
            // A check takes its own sample, and must run every task.
            flags.limit = None;
            flags.checkpoint = None;
        }

        if let Some(plan) = &flags.plan
            && !matches!(files, Files::Elsewhere)
        {
            plan.check_version()?;
        }

        flags.settle(files)?;
        flags.sandbox = flags.sandbox.under(files, policy.as_ref())?;
        let pass = flags.passes.pass.take();
        let rows = flags.rows.clone();
        let file = Arc::new(File::new(flags, files, trial.clone())?);
        let build: Build = Arc::new(move |rows, pass| {
            let job = job(file.clone(), rows, pass);
            Ok((job, &["key", "value"]))
        });
        rows.job(pass, &build)
    };
    Entry::with_code::<Flags>(NAME, build, |flags| flags.script.paths()).with_example("job.py books/ -o out/")
}

/// The job of a file, or of one of its passes.
fn job(file: Arc<File>, rows: Rows, pass: Option<Pass>) -> Box<dyn Job> {
    if let Some(plan) = &file.flags.plan
        && let Some(pass) = &pass
        && let Some(job) = plan.native_job(pass)
    {
        file.import_ahead();
        return job;
    }

    let unloaded = job_with(file.clone(), rows.clone(), pass.clone(), None);
    let Some(pass) = pass else { return unloaded };
    let Some(side) = pass.broadcast() else { return unloaded };

    let probe_pass = pass.clone();
    let load: Load = Box::new(move |parts, _, _| {
        let digests =
            if file.checkpoint.is_some() { parts.iter().map(|part| Digest::of(part)).collect() } else { Vec::new() };
        let table = match file.flags.plan.as_ref().and_then(|plan| plan.join(&probe_pass)) {
            Some(by_name) => join::Table::load(by_name, side, parts).map(|table| Table::ByName(table.into())),
            None => probe::table(parts).map(|table| Table::Pairs(table.into())),
        };
        let Some(table) = table else { return Ok(None) };
        let broadcast = (table, digests);
        Ok(Some(job_with(file.clone(), rows.clone(), Some(probe_pass.clone()), Some(broadcast))))
    });
    let dataset = if pass.reads_input() { 0 } else { side };
    Box::new(LookupJob::new(&pass, dataset, unloaded, load))
}

fn job_with(file: Arc<File>, mut rows: Rows, pass: Option<Pass>, table: Option<Broadcast>) -> Box<dyn Job> {
    let flags = &file.flags;
    let writes_output = pass.as_ref().is_none_or(|pass| pass.writes == Writes::Output);
    let reduces = if flags.map_only { Reduces::None } else { Reduces::Code };
    let planned = flags.plan.as_ref().zip(pass.as_ref());
    let pairs = flags.pairs && writes_output;
    rows.writes &= writes_output;
    let functions = Functions::new(file.clone(), rows.clone(), pass.clone(), pairs, table, job);

    let mut job = crate::packed_job(Box::new(functions), reduces);
    job.splits_by_key = flags.split_by_key;
    job.notes = file.installation.notes();
    if let Some(pass) = &pass {
        steps::set_up(&mut job, pass);
    }

    job.writes_records |= rows.writes || pairs;
    job.columns = if job.reads_records { Vec::new() } else { rows.columns };
    if let Some((plan, pass)) = planned {
        plan.set_up(&mut job, pass);
    }

    if let Some(trial) = &file.trial {
        let (mapper, input) = mapper(&file, pass.as_ref());
        let codec = RowCodec { encode: rows::pickle_each_row, frame: rows::frame_of_rows };
        job = trial::vary(job, trial, mapper, input, Some(codec));
    }

    job.checkpoint = file.checkpoint.as_ref().map(|checkpoint| match pass {
        Some(pass) => checkpoint.of_pass(&pass),
        None => checkpoint.clone(),
    });
    Box::new(job)
}

/// The function that the map tasks of a job or a pass call, and the number of the named input that they read, if any.
fn mapper(file: &File, pass: Option<&Pass>) -> (FunctionId, Option<usize>) {
    let Some(pass) = pass else { return (FunctionId { kind: Kind::Map, step: 0, source: 0 }, Some(0)) };
    let (kind, source) = if pass.work == Work::Probe { (Kind::Reduce, 0) } else { (Kind::Map, pass.source) };
    (FunctionId { kind, step: pass.step, source }, named_input(file, pass))
}

fn named_input(file: &File, pass: &Pass) -> Option<usize> {
    if !pass.reads.is_empty() {
        return None;
    }

    let graph = file.defined()?.graph.as_ref()?;
    let name = &graph.steps.get(pass.step)?.sources.get(pass.source)?.name;
    graph.inputs.iter().position(|input| input.name == *name)
}

/// Fuzz target: feeds `bytes` to each parser of untrusted data. These are the parsers of an interpreter's output
/// (groups, pairs, rows and keys), of stored datasets, and of JSON Lines.
///
/// # Panics
/// Panics if encoding and decoding changes a key.
#[cfg(feature = "fuzz")]
#[expect(clippy::expect_used, reason = "a panic reports a bug to the fuzzer")]
pub fn fuzz(bytes: &[u8]) {
    use codec::{key, marshal, pairs};
    use gristmill_engine::runner::Session as _;
    use output::packer::{Packer, Unmapped};
    use plan::Takes;

    saved::fuzz(bytes);
    calls::fuzz(bytes);

    let mut reader = marshal::Reader(bytes);
    // Parsing may fail, but it must terminate and stay within bounds.
    let _ = reader.groups(|key, n, values| {
        assert!(key.len() <= bytes.len() && values.len() <= bytes.len() && n <= i32::MAX as usize);
        Some(())
    });
    let _ = pairs::write(bytes, |_| true, &mut Vec::new());
    let _ = pairs::write_plain_key(bytes, &["a".into()], &mut Vec::new());
    let _ = output::census::Census::default().pairs(bytes);
    let _ = Packer::default().pack_list(bytes, 3, &mut Vec::new());
    let _ = probe::table(&[bytes]);
    let by_name = serde_json::json!({"keys": [["a"], ["a"]], "how": "full", "suffix": "_"});
    let by_name = serde_json::from_value(by_name).expect("it is a join");
    let probing = join::Table::load(&by_name, 0, &[bytes]).map(|table| join::Joiner::probing(&by_name, table.into()));
    for mut joiner in probing.into_iter().chain([join::Joiner::merging(&by_name)]) {
        let router = &mut input::router::Router::new(Takes::Rows, Default::default());
        let _ = joiner.push(bytes, router, &mut Vec::new()).and_then(|_| joiner.finish(router, &mut Vec::new()));
    }

    for takes in [Takes::Rows, Takes::Nothing, Takes::Tables, Takes::Views] {
        let router = &mut input::router::Router::new(takes, Default::default());
        let columns = if takes == Takes::Tables { vec!["a".into()] } else { Vec::new() };
        router.reads = Some(vec!["a".into()]);
        let _ = input::json::JsonRows::new(u64::MAX, columns).push(bytes, router, &mut Vec::new());
    }

    let _ = output::rows::rows_of_frame(bytes);
    let _ = output::rows::batch_of_frame(bytes);
    if let Ok(block) = gristmill_engine::order::Block::read(bytes) {
        let _ = block.pieces(0..block.row_count(), true);
    }
    let router = || input::router::Router::new(Takes::Views, Default::default());
    let _ = router().write_view(bytes, &mut Vec::new());
    let _ = router().write_batch(bytes, &mut Vec::new());
    let _ = router().operate(bytes, &mut Vec::new());
    let _ = frame::first(bytes);
    codec::cells::fuzz(bytes);
    codec::parser::fuzz(bytes);
    let _ = Unmapped::new(0, 3).exchange(bytes, &mut Vec::new());
    let _ = output::fold::Fold::default().push(b'+', bytes, &mut |_, _| Some(()));
    let mut encoded = Vec::new();
    let mut key = Vec::new();
    let mut encoded_again = Vec::new();
    if key::encode(bytes, &mut encoded).is_some() {
        key::decode(&encoded, &mut key).expect("an encoded key can be decoded");
        key::encode(&key, &mut encoded_again).expect("a decoded key can be encoded");
        assert_eq!(encoded, encoded_again, "encoding a key again changes it");
    }

    // Keys that are read from shuffle segments are untrusted too.
    let _ = key::decode(bytes, &mut Vec::new());
}
