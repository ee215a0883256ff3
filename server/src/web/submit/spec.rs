//! Turns the form into a job's spec. Whatever the user has filled in takes effect, or the form is refused.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use gristmill_cluster::control::limits;
use gristmill_cluster::node;
use gristmill_engine::app::Format;
use gristmill_engine::codec::charset::Encoding;
use gristmill_engine::job::parts::{self, Overridden, TRIAL_BYTES, trial_plan};
use gristmill_engine::job::{Job, Options};
use gristmill_engine::task::Object;
use gristmill_engine::task::plan::{MAX_TASKS, TASK_BYTES};
use gristmill_proto::v1 as api;

use super::app::Chosen;
use super::files::parse_list;
use super::flags::{Flags, TASK_SIZE};
use super::maps;
use super::mistake::Mistake;
use crate::ui::submit::{Field, Form};

/// The typed and the uploaded inputs. Each is named once, because a job reads an input as often as it is named.
pub(super) fn inputs(form: &Form) -> Result<Vec<String>, Mistake> {
    let typed = form.inputs.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut inputs: Vec<String> = typed.map(String::from).collect();
    inputs.extend(parse_list::<String>(Field::Uploads, &form.uploads)?);

    let mut seen = BTreeSet::new();
    inputs.retain(|input| seen.insert(input.clone()));
    if inputs.len() > limits::INPUTS {
        return Err(Mistake::TooManyInputs);
    }
    Ok(inputs)
}

/// The number of map tasks that the user asks for.
pub(super) fn wanted_maps(form: &Form) -> Result<Option<u64>, Mistake> {
    parse_number(Field::Maps, &form.maps, 1..=MAX_TASKS)
}

/// Builds the spec. `objects` are the files of the inputs, which are needed only for [`wanted_maps`].
pub(super) fn build(
    form: &Form,
    chosen: &Chosen,
    inputs: Vec<String>,
    objects: &[Object],
) -> Result<api::JobSpec, Mistake> {
    let flags = Flags::parse(&form.flags, chosen.entry.name())?;
    let app = chosen.app(form, &flags)?;
    let job = chosen.job(&app.arguments)?;

    let parts = parse_number(Field::Parts, &form.reducers, 1..=limits::PARTS.into())?;
    let parts = parts.map(|parts| parts as u32);
    check_reducers(form, &*job, parts)?;

    let format = parse_value::<Format>(Field::Format, &form.format)?;
    if format.is_some() && flags.has("--inputreader") {
        return Err(Mistake::Contradiction { field: Field::Format, flag: "-inputreader" });
    }

    let encoding = parse_value::<Encoding>(Field::Encoding, &form.encoding)?;
    let bad_records = parse_number(Field::BadRecords, &form.bad_records, 0..=limits::BAD_RECORDS)?;
    let compress = compression(form, &*job)?;
    let options = Options { format, reducers: parts, ..Options::default() };
    let map_task_bytes = task_bytes(form, &flags, &*job, objects, &options)?;
    if inputs.is_empty() {
        return Err(Mistake::NoInputs);
    }

    Ok(api::JobSpec {
        app: Some(app),
        inputs,
        output: form.output.trim().trim_end_matches('/').into(),
        overwrite: form.overwrite.is_some(),
        reducers: parts.unwrap_or(0),
        map_task_bytes: map_task_bytes.unwrap_or(0),
        format: format.map(|format| format.to_string()).unwrap_or_default(),
        encoding: encoding.map(|encoding| encoding.to_string()).unwrap_or_default(),
        skip_bad_records: bad_records.unwrap_or(0),
        compress: compress.into(),
        allow_empty: form.allow_empty.is_some(),
        max_attempts: job.attempts().unwrap_or(0),
        ..Default::default()
    })
}

fn parse_number(field: Field, text: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Mistake> {
    match parse_value(field, text) {
        Ok(None) => Ok(None),
        Ok(Some(number)) if range.contains(&number) => Ok(Some(number)),
        _ => Err(Mistake::Number { field, min: *range.start(), max: *range.end() }),
    }
}

/// Parses the text of a field. `None` if it is empty.
fn parse_value<T: FromStr<Err: Display>>(field: Field, text: &str) -> Result<Option<T>, Mistake> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|e: T::Err| Mistake::Value { field, problem: e.to_string() })
}

/// Refuses a number of parts, or a reducer, that the app or its flags override.
fn check_reducers(form: &Form, job: &dyn Job, wanted: Option<u32>) -> Result<(), Mistake> {
    let app = form.app.clone();
    let names_reducer = !matches!(form.reducer.trim(), "" | "NONE");
    if names_reducer && trial_plan(job, None, TASK_BYTES).is_some_and(|plan| plan.parts == 0) {
        return Err(Mistake::NoReducers { field: Field::Reducer, app });
    }

    parts::check(job, wanted).map_err(|overridden| match overridden {
        Overridden::NoReducers => Mistake::NoReducers { field: Field::Parts, app },
        Overridden::Fixed { wanted, fixed } => Mistake::FixedParts { app, wanted, fixed },
    })
}

fn compression(form: &Form, job: &dyn Job) -> Result<api::Compression, Mistake> {
    let field = Field::Compress;
    let chosen = match form.compress.as_str() {
        "" => return Ok(api::Compression::Unspecified),
        "gzip" => api::Compression::Gzip,
        "zstd" => api::Compression::Zstd,
        other => return Err(Mistake::Value { field, problem: format!("unknown codec '{other}'") }),
    };

    if job.compression().is_some_and(|own| node::codec(own) != chosen) {
        return Err(Mistake::Contradiction { field, flag: "the codec" });
    }
    Ok(chosen)
}

/// The size of a map task, from the field or from the flag.
fn task_bytes(
    form: &Form,
    flags: &Flags,
    job: &dyn Job,
    objects: &[Object],
    options: &Options,
) -> Result<Option<u64>, Mistake> {
    match (wanted_maps(form)?, flags.task_bytes) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(Mistake::Contradiction { field: Field::Maps, flag: TASK_SIZE }),
        (Some(_), None) if divides_itself(job) => Err(Mistake::FixedDivision(Field::Maps.to_string())),
        (None, Some(_)) if divides_itself(job) => Err(Mistake::FixedDivision(TASK_SIZE.into())),
        (None, Some(bytes)) => Ok(Some(bytes)),
        // The leader reports inputs that match nothing.
        (Some(_), None) if objects.is_empty() => Ok(None),
        (Some(wanted), None) => maps::task_bytes(job, objects, options, wanted).map(Some),
    }
}

/// Whether the app's flags define its map tasks, whatever size the spec has.
fn divides_itself(job: &dyn Job) -> bool {
    let Some(tasks) = job.tasks() else { return false };
    let count = |task_bytes| trial_plan(job, None, task_bytes).map(|plan| plan.tasks.len());
    let with_small_tasks = count(1 << 20);
    let ignores_size = with_small_tasks.is_some() && with_small_tasks == count(TRIAL_BYTES);
    ignores_size || tasks.lines_per_task().is_some()
}
