//! Turns the journals of formats 4 and 5 into temporary packs, in which `_importer/calls.py` looks records up.
//!
//! A journal has the entries of a [`log`]. Each holds the digest of a function, the digest of a call, and a value. Each
//! function gets a table, whose arguments are the digests of its calls.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;

use super::log::{self, Batch, long_digest};
use super::pack::Pack;
use super::shelf::{Shelf, unless_missing};
use super::tidy::Sorter;
use crate::python::plan::Import;

/// The bytes of an entry's two digests.
const FUNCTION_LEN: usize = 8;
const CALL_LEN: usize = 16;
/// How the description of an imported table begins. No function has this name.
const DESCRIPTION: &str = r#"{"name": "(imported)", "#;
/// The run of all imported calls. No job has this number.
const RUN: u64 = 0;

/// Whether the calls of the table with this description name their task by its number.
pub(super) fn is_imported(description: &[u8]) -> bool {
    description.starts_with(DESCRIPTION.as_bytes())
}

/// Reads the journals into packs, whose files lie in the folder `temporary`.
pub(super) fn read(shelf: &Shelf, import: &Import, temporary: &Path) -> io::Result<Vec<Pack>> {
    let mut journals = Vec::new();
    for folder in &import.folders {
        match shelf {
            Shelf::Folder(_) => list_files(Path::new(folder), &mut journals)?,
            Shelf::Store(store, _) => journals.extend(store.list(&format!("{folder}/"))?),
        }
    }
    // All workers must number the calls alike, because the ledger knows them by their keys.
    journals.sort();

    let mut importer = Importer { import, sorter: Sorter::new(shelf, temporary), order: 0 };
    let names: Vec<_> = journals.iter().map(String::as_str).collect();
    let open = |name: &str| unless_missing(shelf.open(name));
    shelf.for_each(&names, open, |name, file| match file {
        Some(file) => importer.add_journal(file, task_number(shelf, name).unwrap_or_default()),
        None => Ok(()),
    })?;
    Ok(importer.sorter.finish()?.into_iter().map(|draft| draft.pack).collect())
}

fn list_files(folder: &Path, files: &mut Vec<String>) -> io::Result<()> {
    for entry in unless_missing(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list_files(&entry.path(), files)?;
        } else if let Some(path) = entry.path().to_str() {
            files.push(path.into());
        }
    }
    Ok(())
}

/// The name of a local journal ends in `NUMBER` or `NUMBER-OFFSET`, and that of an object in `STAGE-NUMBER/ATTEMPT`.
fn task_number(shelf: &Shelf, journal: &str) -> Option<u64> {
    let mut components = journal.rsplit('/');
    let number = match shelf {
        Shelf::Folder(_) => components.next()?.split('-').next()?,
        Shelf::Store(..) => components.nth(1)?.rsplit('-').next()?,
    };
    number.parse().ok()
}

struct Importer<'i> {
    import: &'i Import,
    sorter: Sorter<'i>,
    /// The number of entries so far.
    order: u64,
}

impl Importer<'_> {
    fn add_journal(&mut self, file: File, task: u64) -> io::Result<()> {
        let mut reader = BufReader::new(file);
        let mut content = Vec::new();
        while log::read_entry(&mut reader, &mut content)? {
            self.order += 1;
            if let Some(converted) = self.convert(&content, task) {
                content = converted;
            }

            // A job of format 6 that has resumed in a folder of format 4 has left batches of its own there.
            if let Some(batch) = Batch::parse(&content) {
                self.sorter.add_batch(batch)?;
            }
        }
        Ok(())
    }

    /// Makes a batch of an entry, if it belongs to one of the job's functions.
    fn convert(&self, entry: &[u8], task: u64) -> Option<Vec<u8>> {
        let (function, rest) = entry.split_first_chunk::<FUNCTION_LEN>()?;
        let (call, value) = rest.split_first_chunk::<CALL_LEN>()?;
        let function = format!("{:016x}", u64::from_be_bytes(*function));
        if !self.import.functions.contains(&function) {
            return None;
        }

        let description = format!(r#"{DESCRIPTION}"function": "{function}"}}"#);
        let mut batch = Batch::begin(RUN, task, description.as_bytes());
        Batch::add(&mut batch, long_digest(call), self.order, value);
        Some(batch)
    }
}
