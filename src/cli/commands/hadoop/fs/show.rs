//! `-cat`, `-text`, `-head` and `-tail`: the content of files on standard output.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};

use gristmill_engine::codec::{Decoder, HEAD, detect, is_binary};

use super::Shell;
use crate::cli::commands::hadoop::files::{Item, fault};
use crate::cli::output::Failure;

/// Bytes read in one call.
const BUFFER: usize = 256 << 10;
/// Bytes that `-head` and `-tail` print.
const EXCERPT_BYTES: u64 = 1024;

pub(super) fn cat(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    print_each(shell, paths, Item::open)
}

/// Like `cat`, but decompresses compressed files.
pub(super) fn text(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    print_each(shell, paths, |item| {
        let mut file = item.open()?;
        let mut head = Vec::new();
        let failed = |e: io::Error| format!("`{}': {e}", item.place.shown);
        file.by_ref().take(HEAD as u64).read_to_end(&mut head).map_err(failed)?;
        let found = detect(&item.place.path, &head);
        if found.is_none() && is_binary(&head, None) {
            return Err(format!("`{}': binary data is not read; use -cat", item.place.shown));
        }

        let whole: Box<dyn Read + Send> = Box::new(io::Cursor::new(head).chain(file));
        match found {
            _ if item.len() == 0 => Ok(whole),
            None => Ok(whole),
            Some(kind) => {
                let decoder = Decoder::new(kind, whole, item.place.shown.as_str().into()).map_err(failed)?;
                Ok(Box::new(decoder))
            }
        }
    })
}

pub(super) fn head(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    print_each(shell, paths, |item| Ok(Box::new(item.open()?.take(EXCERPT_BYTES))))
}

pub(super) fn tail(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    print_each(shell, paths, |item| {
        if item.len() <= EXCERPT_BYTES {
            return item.open();
        }
        let failed = |e| fault(&item.place, &e);
        let mut file = File::open(&item.place.path).map_err(failed)?;
        file.seek(SeekFrom::End(-(EXCERPT_BYTES as i64))).map_err(failed)?;
        Ok(Box::new(file))
    })
}

/// Prints the content that `open` returns for each file.
fn print_each(
    shell: &mut Shell<'_>,
    paths: &[String],
    open: impl Fn(&Item) -> Result<Box<dyn Read + Send>, String>,
) -> Result<(), Failure> {
    let mut buffer = vec![0; BUFFER];
    for item in shell.items(paths) {
        let Some(mut file) = shell.report(open(&item)) else { continue };
        loop {
            match file.read(&mut buffer) {
                Ok(0) => break,
                Ok(n) => shell.write(&buffer[..n])?,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => {
                    shell.report::<()>(Err(format!("`{}': {e}", item.place.shown)));
                    break;
                }
            }
        }
    }
    Ok(())
}
