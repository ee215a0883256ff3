//! Reads from buckets for `run` and `cat`, and writes to them for `run`. `gristmill_server::store` does the work, on a
//! runtime that this module starts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use gristmill_engine::error::Error;
use gristmill_engine::input::{self, Hidden, Input, Source};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::Table;
use gristmill_server::store::{Output, Readers, inputs, on_outage};
use tokio::runtime::{Builder, Handle, Runtime};

use super::output::{Failure, say};
use super::signals;

/// Number of threads for downloads and uploads. They also do the TLS work, so a single thread could not saturate a fast
/// network.
const THREADS: usize = 2;
/// [`Readers::memory`] for `cat`, in bytes.
const MEMORY: u64 = 256 << 20;
/// Maximum number of attempts to download a manifest that commits keep replacing.
const MAX_DOWNLOADS: usize = 10;

/// The runtime of all transfers. It lives as long as the process, because inputs refer to it.
fn runtime() -> Result<&'static Handle, Failure> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime.handle());
    }
    on_outage(say);
    let runtime = Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    let runtime = runtime.map_err(|e| Failure::System("start network threads", e))?;
    Ok(RUNTIME.get_or_init(|| runtime).handle())
}

fn text(url: impl Into<OsString>) -> Result<String, Failure> {
    url.into().into_string().map_err(|url| Failure::Usage(format!("{}: the URL is not UTF-8", url.display())))
}

/// Lists the objects that URLs name, as inputs of a job with this many threads and this much memory.
pub(crate) fn list(urls: &[OsString], hidden: Hidden, threads: usize, memory: u64) -> Result<Vec<Input>, Failure> {
    let urls = urls.iter().map(text).collect::<Result<Vec<_>, _>>()?;
    let readers = Readers { threads, memory, stop: &signals::STOP };
    Ok(inputs::list_without(&urls, hidden, readers, runtime()?).map_err(Error::from)?)
}

/// Opens the output of a job. The job writes it below `scratch` first.
pub(crate) fn output(url: &Path, overwrite: bool, scratch: &Path) -> Result<Output, Failure> {
    Ok(Output::begin(&text(url)?, overwrite, scratch, runtime()?)?)
}

/// Reads the table that a job is going to append to.
pub(crate) fn table(url: &Path) -> Result<Option<Table>, Failure> {
    Ok(Output::table(&text(url)?, runtime()?)?)
}

/// Like [`list`], for one reader. The error is [`io::ErrorKind::NotFound`] if there is no object.
fn find(url: &Path) -> io::Result<Vec<Input>> {
    let threads = 1;
    list(&[url.into()], Hidden::Hadoop, threads, MEMORY).map_err(|e| match e {
        Failure::Engine(Error::Input(input::Error::NoObjects { .. })) => io::ErrorKind::NotFound.into(),
        Failure::Engine(Error::Input(input::Error::Remote { source, .. })) => match source.kind() {
            // Here `NotFound` means that the bucket is missing. Change the kind, so that callers do not mistake it for
            // a missing object.
            io::ErrorKind::NotFound => io::Error::other(source),
            _ => source,
        },
        e => io::Error::other(e.line()),
    })
}

/// Reads the `_SUCCESS` of an output. The download fails if a commit replaces that object meanwhile, so it is repeated.
pub(crate) fn manifest(output: &Path) -> io::Result<Vec<u8>> {
    let download = |inputs: Vec<Input>| -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for input in inputs {
            input.reader()?.read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    };
    let version_of = |inputs: &[Input]| match inputs.first().map(|input| &input.source) {
        Some(Source::Remote(remote)) => remote.0.version(),
        _ => None,
    };

    let url = output.join(SUCCESS);
    let mut found = find(&url)?;
    for _ in 1..MAX_DOWNLOADS {
        let version = version_of(&found);
        let downloaded = download(found);
        if downloaded.is_ok() {
            return downloaded;
        }

        found = find(&url)?;
        if version_of(&found) == version {
            return downloaded;
        }
    }
    download(found)
}

/// The parts and other files of an output, by URL.
pub(crate) fn parts(output: &Path) -> io::Result<BTreeMap<PathBuf, Input>> {
    // Joining an empty name appends a slash, so that the URL names all objects in the folder.
    let objects = find(&output.join(""))?;
    Ok(objects.into_iter().map(|input| (input.path.clone(), input)).collect())
}
