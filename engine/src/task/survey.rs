//! The survey of a sorting job: samples the whole input to find the first keys of the job's parts.
//!
//! One worker runs it before the first map task. It reads a few megabytes, spread over the input.

use super::Objects;
use super::input::TaskInput;
use super::plan::{Object, Range};
use crate::error::Error;
use crate::input::decode::ReadOptions;
use crate::input::source::InputSource;
use crate::options::Options;
use crate::pipeline::{AnyApp, MappingPolicy, check, splitters};
use crate::row::Rows;

/// The first key of each part except the first; empty if the job divides keys by a hash.
pub(crate) fn survey(
    app: &dyn AnyApp,
    rows: &Rows,
    inputs: &[Object],
    parts: u32,
    objects: &dyn Objects,
    options: &Options,
) -> Result<Vec<Vec<u8>>, Error> {
    check(app, options)?;
    let Some(sorting) = app.sorting() else { return Ok(Vec::new()) };
    let format = options.format.unwrap_or(app.format());
    let reading = ReadOptions::new(format, options).with_rows(rows).with_scratch(None);
    with_whole_input(inputs, objects, reading, |input| splitters(sorting, input, options.isa, parts))
}

/// Calls `sample` with all of a job's input.
pub(crate) fn with_whole_input<T>(
    inputs: &[Object],
    objects: &dyn Objects,
    reading: ReadOptions,
    sample: impl FnOnce(&dyn InputSource) -> Result<T, Error>,
) -> Result<T, Error> {
    let whole = |(n, object): (usize, &Object)| Range { object: n as u32, start: 0, end: object.len };
    let ranges: Vec<Range> = inputs.iter().enumerate().map(whole).collect();
    let policy = MappingPolicy { release: false, pin: false };
    sample(&TaskInput::new(objects, inputs, &ranges, reading, policy)?)
}
