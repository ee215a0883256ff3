//! Reads and looks up the files that a [`Selection`] asks about, on this machine and in buckets.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::sync::atomic::Ordering;

use gristmill_engine::error::Error;
use gristmill_engine::input::{Input, Source};
use gristmill_engine::output::table::{Examined, Examiner, MAX_DIGESTED_BYTES, Selection};

use crate::cli::output::Failure;
use crate::cli::signals;

/// Bytes that are read in one call.
const BLOCK: u64 = 1 << 20;

/// Reads the files whose content is needed. `inputs` has the input of each file's name.
pub(super) fn examine_files(selection: &mut Selection<'_>, inputs: &BTreeMap<&str, &Input>) -> Result<(), Failure> {
    let is_remote = inputs.values().any(|input| matches!(input.source, Source::Remote(_)));
    for examiner in selection.examiners(if is_remote { MAX_DIGESTED_BYTES } else { u64::MAX }) {
        let Some(input) = inputs.get(examiner.name()) else { continue };
        selection.add_examined(examine(input, examiner)?);
    }
    Ok(())
}

fn examine(input: &Input, mut examiner: Examiner) -> Result<Examined, Failure> {
    let failed = |source| Failure::File { action: "read", path: input.path.clone(), source };
    let capacity = input.len.clamp(1, BLOCK) as usize;
    let mut reader = BufReader::with_capacity(capacity, input.reader().map_err(failed)?);
    loop {
        if signals::STOP.load(Ordering::Relaxed) {
            return Err(Error::Interrupted.into());
        }
        if examiner.step() {
            continue;
        }

        let block = reader.fill_buf().map_err(failed)?;
        if block.is_empty() {
            return Ok(examiner.finish());
        }
        examiner.push(block);
        let len = block.len();
        reader.consume(len);
    }
}

/// Finds out which of the recorded inputs that the job does not read are gone.
pub(super) fn look_up_unoffered(selection: &mut Selection<'_>) -> Result<(), Failure> {
    let (paths, others): (Vec<_>, Vec<_>) = selection.unoffered().into_iter().partition(|name| name.starts_with('/'));
    for name in paths {
        match Path::new(&name).metadata() {
            Ok(metadata) => selection.set_len(name, Some(metadata.len())),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                selection.set_len(name, None);
            }
            Err(_) => {}
        }
    }
    look_up_objects(selection, others)
}

/// Lists the folders of these objects, each once.
#[cfg(feature = "objects")]
fn look_up_objects(selection: &mut Selection<'_>, urls: Vec<String>) -> Result<(), Failure> {
    let mut folders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for url in urls {
        if crate::cli::location::is_bucket(Path::new(&url))
            && let Some((folder, _)) = url.rsplit_once('/')
        {
            folders.entry(folder.into()).or_default().push(url);
        }
    }

    for (folder, urls) in folders {
        let objects = match crate::cli::buckets::parts(Path::new(&folder)) {
            Ok(objects) => objects,
            Err(e) if e.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            // The job may have no right to a folder that it does not read.
            Err(_) if !urls.iter().any(|url| selection.is_in_sources(url)) => continue,
            Err(source) => return Err(Failure::File { action: "list", path: folder.into(), source }),
        };
        for url in urls {
            let len = objects.get(Path::new(&url)).map(|object| object.len);
            selection.set_len(url, len);
        }
    }
    Ok(())
}

#[cfg(not(feature = "objects"))]
fn look_up_objects(_: &mut Selection<'_>, _: Vec<String>) -> Result<(), Failure> {
    Ok(())
}
