//! `job result`: downloads the output of a job through any master. Unless `--raw` is given, a second thread
//! decompresses each part, and prints it as `cat` does.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use bytes::Bytes;
use clap::ArgMatches;
use gristmill_engine::codec::{Compression, Decoder};
use gristmill_engine::convert::Printer;
use gristmill_engine::steps::conversion_of;

use super::data::for_each_piece;
use crate::cli::client::{Client, block_on, finish};
use crate::cli::output::{Failure, stdout};

/// Size of the buffer for decompressed data, in bytes.
const BUFFER: usize = 256 << 10;
/// Maximum number of downloaded pieces of a part that are queued for the printer.
const PIECES: usize = 4;

pub(super) fn result(client: &Client, job: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let part = matches.get_one::<u32>("part").copied();
    let status = finish(client.status(job))?;
    let name = format!("the result of job {job}");
    if matches.get_flag("raw") {
        let download = finish(client.parts(job, part))?;
        let mut out = Printer::new(stdout::open()?, None);
        block_on(for_each_piece(download, &mut |piece| Ok(out.push(piece)?)))?;
        return Ok(out.end_part(&name)?);
    }

    let format = status.steps.last().and_then(|last| conversion_of(&last.name));
    let out = Printer::new(stdout::open()?, format);
    let (sender, receiver) = sync_channel(1);
    let printing = std::thread::spawn(move || print(&receiver, &name, out));

    let fetched = block_on(fetch(client, job, part, sender));

    let printed = printing.join().unwrap_or_else(|_| Err(Failure::Bug("the decompressor panicked".into())));
    match fetched {
        // Sending to a printer that has failed fails too. Report the printer's own error.
        Err(Failure::Output(_)) => printed.and(fetched),
        fetched => fetched.and(printed),
    }
}

/// Downloads parts, and passes them to the printer.
async fn fetch(client: &Client, job: &str, part: Option<u32>, printer: SyncSender<Part>) -> Result<(), Failure> {
    let mut download = client.parts(job, part).await?;
    // A part ends when its sender is dropped.
    let mut current_part = None;
    while let Some(chunk) = download.next_chunk().await? {
        if let Some(header) = chunk.part {
            let (sender, pieces) = sync_channel(PIECES);
            current_part = Some(sender);
            send(&printer, Part { path: header.name, pieces, piece: Bytes::new() })?;
        }

        let Some(pieces) = &current_part else {
            return Err(Failure::Output("the master does not mark the parts of the result; upgrade it".into()));
        };
        send(pieces, chunk.content)?;
    }
    Ok(())
}

fn send<T>(printer: &SyncSender<T>, item: T) -> Result<(), Failure> {
    printer.send(item).map_err(|_| Failure::Output("the decompressor stopped before the end of the result".into()))
}

fn print<W: Write>(parts: &Receiver<Part>, name: &str, mut out: Printer<W>) -> Result<(), Failure> {
    let damaged = |e: io::Error| Failure::Output(e.to_string());
    let mut buffer = vec![0; BUFFER];
    for part in parts {
        let path = part.path.clone();
        let mut reader: Box<dyn Read> = match Compression::of(Path::new(&path)) {
            Some(codec) => {
                let decoder = Decoder::new(codec, Box::new(part), name.into()).map_err(damaged)?;
                Box::new(decoder)
            }
            None => Box::new(part),
        };

        loop {
            match reader.read(&mut buffer).map_err(damaged)? {
                0 => break,
                n => out.push(&buffer[..n])?,
            }
        }
        out.end_part(&path)?;
    }
    Ok(())
}

/// A part as stored, which can be read while it is downloaded.
struct Part {
    /// Its path in the output.
    path: String,
    pieces: Receiver<Bytes>,
    /// The unread rest of the latest piece.
    piece: Bytes,
}

impl Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.pieces.recv() {
                Ok(piece) => self.piece = piece,
                Err(_) => return Ok(0),
            }
        }
        let n = buffer.len().min(self.piece.len());
        let bytes = self.piece.split_to(n);
        buffer[..n].copy_from_slice(&bytes);
        Ok(n)
    }
}
