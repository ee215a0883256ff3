//! Fuzzes the flags of the built-in apps. Any list of arguments must give a job or an error message. A job runs over a
//! short text in two ways, which must agree.
//!
//! Input: app, format, parts, chunk size; then arguments, one in each line, up to an empty line; then the text.

use std::io::{Read, Seek, Write};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use gristmill_engine::app::Format;
use gristmill_engine::error::Error;
use gristmill_engine::exec::Threads;
use gristmill_engine::job::{Context, Job, Options, Target};
use gristmill_engine::mem::isa::Isa;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::{apps, input};

use crate::bytes::Bytes;

/// Longest argument in bytes. Longer expressions take long to compile, and find no more bugs.
const MAX_ARGUMENT_LEN: usize = 80;
/// Maximum number of arguments.
const MAX_ARGUMENTS: usize = 12;

/// The details of the error for binary input.
const BINARY: &str = "binary";

/// Parses the arguments, and runs the job if they are valid.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    let apps = apps();
    let app_index = usize::from(data.byte()) % apps.len();
    let app = &apps[app_index];
    let format = format_from(data.byte());
    let parts = 1 + u32::from(data.byte() % 5);
    let chunk = usize::from(data.byte()) + 1;
    let Some(job) = parse(app, &mut data) else { return };

    let options = Options { reducers: Some(parts), format, memory: 64 << 20, ..Options::default() };
    let plain = Options { isa: Isa::Portable, ..options.clone() };
    let chunked = Options { chunk, ..options };

    let text = data.0;
    let expected = outcome(&*job, text, &plain, 1);
    let actual = outcome(&*job, text, &chunked, 2);
    // Only an input of more than a chunk is examined before the job starts, so another refusal may come first.
    if let (Err(expected), Err(actual)) = (&expected, &actual)
        && (expected == BINARY || actual == BINARY)
    {
        return;
    }
    assert_eq!(expected.map(Escaped), actual.map(Escaped), "{} with {format:?}, chunks of {chunk}", app.name());
}

fn format_from(byte: u8) -> Option<Format> {
    let kind = (byte & 0x0f) % 5;
    let record_len = 1 + usize::from(byte >> 4);
    match kind {
        0 => None,
        1 => Some(Format::Lines),
        2 => Some(Format::Whole),
        3 => Some(Format::Nul),
        _ => Some(Format::Fixed(record_len)),
    }
}

fn apps() -> &'static [Entry] {
    static APPS: OnceLock<Vec<Entry>> = OnceLock::new();
    APPS.get_or_init(apps::all)
}

/// The job, if the arguments are valid.
fn parse(app: &Entry, data: &mut Bytes<'_>) -> Option<Box<dyn Job>> {
    let mut args = Vec::new();
    while !data.is_empty() && args.len() < MAX_ARGUMENTS {
        let arg = data.until(b'\n');
        if arg.is_empty() {
            break;
        }
        let arg = &arg[..arg.len().min(MAX_ARGUMENT_LEN)];
        args.push(std::os::unix::ffi::OsStringExt::from_vec(arg.to_vec()));
    }

    let args = std::iter::once(std::ffi::OsString::from("app")).chain(args);
    let error = match app.command().try_get_matches_from(args) {
        Ok(matches) => match app.job(&matches, Files::Here) {
            Ok(job) => return Some(job),
            Err(e) => e,
        },
        Err(e) => e,
    };

    assert!(!error.to_string().trim().is_empty(), "the error has no text");
    None
}

/// The output of a job, or the error with which it ends.
fn outcome(job: &dyn Job, text: &[u8], options: &Options, threads: usize) -> Result<Vec<u8>, String> {
    static POOLS: [OnceLock<Threads>; 2] = [const { OnceLock::new() }; 2];
    let exec = POOLS[threads - 1].get_or_init(|| Threads::new(threads).expect("the threads start"));

    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    file.write_all(text).expect("the disk has room");
    let inputs = input::list(&[file.path().into()]).expect("the file exists");
    job.plan(&inputs, options, threads).map_err(stable_details)?;

    let mut result = tempfile::tempfile().expect("a temporary file can be created");
    let sink = Box::new(result.try_clone().expect("the file can be cloned"));
    let context = Context { exec, observer: &(), stop: &AtomicBool::new(false) };
    let report = job.run("fuzz", inputs, options, Target::Writer(sink), &context).map_err(stable_details)?;

    let mut bytes = Vec::new();
    result.rewind().expect("the result can be read");
    result.read_to_end(&mut bytes).expect("the result can be read");
    assert_eq!(report.output_bytes, bytes.len() as u64);

    // The file has another name each time, and some apps print it.
    Ok(without(&bytes, file.path().to_string_lossy().as_bytes()))
}

/// Reduces an error to the details that do not depend on how the input is split into chunks.
fn stable_details(error: Error) -> String {
    match error {
        Error::BadRecord { offset, reason, excerpt, .. } => format!("{offset}: {reason}: {excerpt}"),
        Error::Ragged { .. } => "ragged".into(),
        Error::Usage(message) => message,
        Error::Setting(message) => message.into(),
        Error::Binary { .. } => BINARY.into(),
        Error::Read { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => "damaged".into(),
        other => panic!("{other}"),
    }
}

fn without(bytes: &[u8], name: &[u8]) -> Vec<u8> {
    let mut rest = bytes;
    let mut out = Vec::new();
    while let Some(start) = rest.windows(name.len()).position(|w| w == name) {
        out.extend_from_slice(&rest[..start]);
        rest = &rest[start + name.len()..];
    }
    out.extend_from_slice(rest);
    out
}

#[derive(PartialEq)]
struct Escaped(Vec<u8>);

impl std::fmt::Debug for Escaped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}
