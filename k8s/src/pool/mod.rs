//! Parses pool files. A folder has one YAML file for each pool, named POOL.yaml.
//!
//! ```yaml
//! min: 1              # minimum number of workers
//! max: 10             # maximum number of workers
//! idle: 5m            # idle workers above the minimum are drained after this time
//! pending: 10         # maximum number of pods whose workers have not registered yet
//! startWithin: 10m    # a pod whose worker has not registered within this time is deleted
//! capabilities: []    # capabilities that jobs may require
//! reserved: false     # whether it runs only jobs that require one, or the pool itself as pool:NAME
//! priority: 0         # the pool with the highest grows first
//! slots: 2            # concurrent tasks of a worker; default: --slots in the container's arguments
//! template: {}        # a PodTemplateSpec with a container named "worker"
//! ```
//!
//! A pool's generation is a digest of everything that its pods are built from ([`crate::pod`]). Pods of another
//! generation are replaced. Limits such as `min` and `max` do not affect the generation. `pods/folder.rs` decides when
//! the files are read again.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use gristmill_cluster::control::pools::RESERVED;
use gristmill_cluster::node::pods::Pool;
use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde::Deserialize;
use serde_json::Value;

use crate::client::line;
use crate::reason::cut;
use crate::{json, pod};

/// Maximum number of bytes in a file.
const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum number of files in a folder.
const MAX_FILES: usize = 64;
/// Maximum number of workers in a pool. Same limit as in the `cluster` crate.
const MAX_WORKERS: u32 = 10_000;
/// Upper limit for `pending`, the number of a pool's pods whose workers have not registered yet.
const MAX_PENDING: u32 = 1_000;
/// Maximum number of concurrent tasks of a worker. Same limit as for `--slots`.
const MAX_SLOTS: u32 = 1_024;
/// Maximum number of capabilities of a worker. Same limit as in the `cluster` crate.
const MAX_CAPABILITIES: usize = 16;
/// Maximum number of bytes in a capability. Same limit as in the `cluster` crate.
const MAX_CAPABILITY_BYTES: usize = 64;
/// Shortest and longest allowed `idle`. Below 1 s, a worker would be considered idle in the gap between two polls for
/// tasks.
const IDLE_LIMITS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30 * 24 * 3600));
/// Shortest and longest allowed `startWithin`.
const START_LIMITS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(24 * 3600));

/// A parsed and validated pool file.
#[derive(Debug, Clone, PartialEq)]
pub struct File {
    /// The settings that the leader needs to scale the pool.
    pub pool: Pool,
    /// The template of the pool's pods.
    pub template: PodTemplateSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    min: u32,
    max: u32,
    #[serde(default = "default_idle")]
    idle: String,
    #[serde(default = "default_pending")]
    pending: u32,
    #[serde(default = "default_start_within")]
    start_within: String,
    #[serde(default)]
    capabilities: Vec<String>,
    #[serde(default)]
    reserved: bool,
    #[serde(default)]
    priority: i32,
    slots: Option<u32>,
    template: Value,
}

fn default_idle() -> String {
    "5m".into()
}

fn default_pending() -> u32 {
    10
}

fn default_start_within() -> String {
    "10m".into()
}

/// Parses the file of the pool `name`.
///
/// # Errors
/// The message is one line that names the invalid field and the reason, but not the file.
pub fn parse(name: &str, text: &str) -> Result<File, String> {
    check_name(name)?;

    let mut options = serde_saphyr::Options::default();
    options.with_snippet = false;
    let written: RawFile = serde_saphyr::from_str_with_options(text, options).map_err(|e| unreadable(text, &e))?;
    let template: PodTemplateSpec = json::parse(&written.template).map_err(|e| line(&format!("template.{e}")))?;
    let reserialized = serde_json::to_value(&template).map_err(|e| e.to_string())?;
    if let Some(path) = unknown_field(&written.template, &reserialized) {
        return Err(format!("template{path}: unknown field"));
    }

    pod::check(&template)?;
    let slots_argument = template.spec.as_ref().and_then(pod::slots);
    let slots = slots(written.slots, slots_argument)?;
    let capabilities = capabilities(name, &written, &template)?;

    check_range("max", written.max, 0, MAX_WORKERS)?;
    if written.min > written.max {
        return Err(format!("min: {} is larger than max, {}", written.min, written.max));
    }

    check_range("pending", written.pending, 1, MAX_PENDING)?;
    let pool = Pool {
        name: name.into(),
        min: written.min,
        max: written.max,
        idle: duration("idle", &written.idle, IDLE_LIMITS)?,
        pending: written.pending,
        start_within: duration("startWithin", &written.start_within, START_LIMITS)?,
        slots,
        generation: generation(&template, slots, &capabilities)?,
        capabilities,
        priority: written.priority,
        runs_programs: template.spec.as_ref().is_none_or(pod::runs_programs),
    };
    Ok(File { pool, template })
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let has_dash_at_end = name.starts_with('-') || name.ends_with('-');
    let has_valid_length = (1..=pod::MAX_POOL_NAME_BYTES).contains(&name.len());
    let is_valid = has_valid_length && name.bytes().all(is_allowed) && !has_dash_at_end;
    if !is_valid {
        return Err(format!(
            "a pool's name must have 1 to {} lower-case letters, digits and '-', and no '-' at its ends",
            pod::MAX_POOL_NAME_BYTES
        ));
    }
    Ok(())
}

/// The capabilities in the file, and those that the pool implies.
fn capabilities(name: &str, written: &RawFile, template: &PodTemplateSpec) -> Result<Vec<String>, String> {
    let mut capabilities = written.capabilities.clone();
    if written.reserved {
        capabilities.push(RESERVED.into());
    }

    capabilities.sort();
    capabilities.dedup();
    let has_valid_length = |word: &String| (1..=MAX_CAPABILITY_BYTES).contains(&word.len());
    if capabilities.len() > MAX_CAPABILITIES || !capabilities.iter().all(has_valid_length) {
        return Err(format!(
            "capabilities: at most {MAX_CAPABILITIES} words of 1 to {MAX_CAPABILITY_BYTES} bytes are allowed"
        ));
    }

    let pool_capability = format!("pool:{name}");
    let takes_flags = template.spec.as_ref().is_some_and(pod::has_arguments);
    let can_add = takes_flags && capabilities.len() < MAX_CAPABILITIES;
    if can_add && !capabilities.contains(&pool_capability) {
        capabilities.push(pool_capability);
    }
    Ok(capabilities)
}

/// Formats a parse error. Quotes the offending line, because the parser's message may be as vague as "invalid u32".
fn unreadable(text: &str, error: &serde_saphyr::Error) -> String {
    let source_line = error.location().and_then(|location| {
        let number = usize::try_from(location.line()).ok()?;
        text.lines().nth(number.checked_sub(1)?)
    });
    match source_line.map(str::trim) {
        Some(source_line) if !source_line.is_empty() => line(&format!("{error}: {}", cut(source_line, 80))),
        _ => line(&error.to_string()),
    }
}

fn check_range(field: &str, value: u32, min: u32, max: u32) -> Result<(), String> {
    if !(min..=max).contains(&value) {
        return Err(format!("{field}: {value} is not between {min} and {max}"));
    }
    Ok(())
}

/// The number of slots: from the file's `slots`, or from the argument `--slots` if that is a number (and not `$(SLOTS)`). If
/// both are given, they must be equal.
fn slots(written: Option<u32>, argument: Option<u32>) -> Result<u32, String> {
    let slots = match (written, argument) {
        (Some(slots), Some(other)) if slots != other => {
            return Err(format!("slots: {slots} differs from --slots={other} in the template's arguments"));
        }
        (None, None) => {
            return Err("slots is missing: set it here, or with --slots=N in the template's arguments".into());
        }
        (Some(slots), _) | (None, Some(slots)) => slots,
    };

    check_range("slots", slots, 1, MAX_SLOTS)?;
    Ok(slots)
}

/// A digest of everything that a pod is built from. The template is serialized again first, so that the order of fields and
/// unset fields do not change the digest.
fn generation(template: &PodTemplateSpec, slots: u32, capabilities: &[String]) -> Result<u32, String> {
    let bytes = serde_json::to_vec(&(template, slots, capabilities)).map_err(|e| e.to_string())?;
    Ok(crc32c::crc32c(&bytes))
}

/// Parses a duration such as "90s", "5m" or "1h30m".
fn duration(field: &str, text: &str, (min, max): (Duration, Duration)) -> Result<Duration, String> {
    let total = SpanParser::new()
        .parse_span(text)
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .and_then(Duration::try_from)
        .map_err(|_| format!("{field}: {text:?} is not a duration; write it as 90s, 5m or 1h30m"))?;

    if !(min..=max).contains(&total) {
        return Err(format!("{field}: {text} is not between {} s and {} s", min.as_secs(), max.as_secs()));
    }
    Ok(total)
}

/// Finds an unknown field and returns its path. A field is unknown if it is in the file (`written`) but missing after
/// parsing and serializing again (`reserialized`). Null and empty values are ignored, because serialization also
/// drops those.
fn unknown_field(written: &Value, reserialized: &Value) -> Option<String> {
    match (written, reserialized) {
        (Value::Object(written), Value::Object(reserialized)) => {
            written.iter().find_map(|(field, value)| match reserialized.get(field) {
                Some(kept) => unknown_field(value, kept).map(|path| format!(".{field}{path}")),
                None if is_empty(value) => None,
                None => Some(format!(".{field}")),
            })
        }
        (Value::Array(written), Value::Array(reserialized)) => {
            for (index, (value, kept)) in written.iter().zip(reserialized).enumerate() {
                if let Some(path) = unknown_field(value, kept) {
                    return Some(format!("[{index}]{path}"));
                }
            }
            None
        }
        _ => None,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// Reads the pool files of a folder, and returns their contents by pool name. Skips names that begin with a dot, which
/// ConfigMap mounts and editors use for their own files.
///
/// # Errors
/// The folder cannot be read, or contains a file that is not a pool file. The message is one line and names the path.
pub(crate) fn texts(folder: &Path) -> Result<BTreeMap<String, String>, String> {
    let failed = |e: std::io::Error| format!("cannot read {}: {e}", folder.display());
    let mut texts = BTreeMap::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            return Err(format!("the name of {} is not UTF-8", path.display()));
        };
        if name.starts_with('.') {
            continue;
        }

        let Some(pool) = name.strip_suffix(".yaml") else {
            return Err(format!(
                "{} is not the file of a pool: name it POOL.yaml, or start its name with a dot",
                path.display()
            ));
        };
        if texts.len() == MAX_FILES {
            return Err(format!("{} has more than {MAX_FILES} pools", folder.display()));
        }
        texts.insert(pool.to_string(), read(&path)?);
    }
    Ok(texts)
}

fn read(path: &Path) -> Result<String, String> {
    let failed = |e: std::io::Error| format!("cannot read {}: {e}", path.display());
    let mut text = String::new();
    let file = std::fs::File::open(path).map_err(failed)?;
    file.take(MAX_FILE_BYTES as u64 + 1).read_to_string(&mut text).map_err(failed)?;
    if text.len() > MAX_FILE_BYTES {
        return Err(format!("{} has more than {MAX_FILE_BYTES} bytes", path.display()));
    }
    Ok(text)
}

/// Parses all files of a folder.
///
/// # Errors
/// A file is invalid. The message is one line with the name of the first such file and the reason.
pub(crate) fn files(texts: &BTreeMap<String, String>) -> Result<BTreeMap<String, File>, String> {
    let mut files = BTreeMap::new();
    for (name, text) in texts {
        let file = parse(name, text).map_err(|error| format!("{name}.yaml: {error}"))?;
        files.insert(name.clone(), file);
    }
    Ok(files)
}

#[cfg(test)]
mod tests;
