//! Converts a job's spec and plan from protobuf messages to the engine's types. Masters use this to plan jobs, and
//! workers to run tasks.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{Compression as Codec, JobSpec};

use gristmill_engine::app::Format;
use gristmill_engine::codec::Compression;
use gristmill_engine::job::Options;
use gristmill_engine::task::Object;

/// Engine options for the tasks of a job.
///
/// # Errors
/// Returns a one-line description of the error in the spec.
pub fn options(spec: &JobSpec, memory: u64) -> Result<Options, String> {
    let format = match spec.format.as_str() {
        "" => None,
        format => Some(format.parse::<Format>()?),
    };
    let encoding = match spec.encoding.as_str() {
        "" => None,
        encoding => Some(encoding.parse()?),
    };

    let compress = compression(spec.compress());
    let reducers = if spec.reducers > 0 { Some(spec.reducers) } else { None };
    let skip_bad_records = spec.skip_bad_records;
    let named = spec.inputs[..].into();
    Ok(Options { reducers, format, encoding, named, compress, memory, skip_bad_records, ..Options::default() })
}

/// Compression of the output's parts.
pub(crate) fn compression(codec: Codec) -> Option<Compression> {
    match codec {
        Codec::Unspecified => None,
        Codec::Gzip => Some(Compression::Gzip),
        Codec::Zstd => Some(Compression::Zstd),
        Codec::Bzip2 => Some(Compression::Bzip2),
        Codec::Deflate => Some(Compression::Deflate),
    }
}

/// The codec that represents `compression` in a job's spec.
pub fn codec(compression: Compression) -> Codec {
    let codecs = [Codec::Gzip, Codec::Zstd, Codec::Bzip2, Codec::Deflate];
    codecs.into_iter().find(|codec| self::compression(*codec) == Some(compression)).unwrap_or_default()
}

/// The inputs of a plan.
pub(crate) fn listing(plan: &wire::PlanFile) -> Vec<Object> {
    plan.objects.iter().map(|object| Object::new(object.name.as_str(), object.size)).collect()
}
