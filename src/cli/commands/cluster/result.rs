//! `job result`: downloads the output of a job through any master, and decompresses it on this machine unless `--raw`
//! is given.

use std::io::{self, Read, Write};

use bytes::Bytes;
use clap::ArgMatches;
use gristmill_cluster::node;
use gristmill_engine::codec::{Compression, Decoder};
use gristmill_engine::convert::Printer;
use gristmill_engine::row::OutputFormat;
use gristmill_engine::steps::conversion_of;

use super::data::each_piece;
use crate::cli::client::{Client, block_on, finish};
use crate::cli::output::{Failure, stdout};
use crate::client::Download;

/// Size of the buffer for decompressed data, in bytes.
const BUFFER: usize = 256 << 10;
/// Maximum number of downloaded pieces that are queued for the decompressor.
const PIECES: usize = 4;

pub(super) fn result(client: &Client, job: &str, of: &ArgMatches) -> Result<(), Failure> {
    let part = of.get_one::<u32>("part").copied();
    let status = finish(client.status(job))?;
    let is_raw = of.get_flag("raw");
    let format = status.steps.last().and_then(|last| conversion_of(&last.name)).filter(|_| !is_raw);
    let is_packed = !is_raw && format != Some(OutputFormat::Parquet);
    let codec = node::compression(status.spec.unwrap_or_default().compress()).filter(|_| is_packed);
    // The output of a format conversion has one part per map task. Fetch and print those parts one by one.
    let parts = match (part, format) {
        (None, Some(_)) => (0..status.maps.unwrap_or_default().total).map(Some).collect(),
        _ => vec![part],
    };
    let (mut out, name) = (Printer::new(stdout::open()?, format), format!("the result of job {job}"));
    for part in parts {
        out = print(finish(client.parts(job, part))?, codec, &name, out)?;
        out.end_part(&name)?;
    }
    Ok(())
}

fn print<W: Write + Send + 'static>(
    download: Download,
    codec: Option<Compression>,
    name: &str,
    mut out: Printer<W>,
) -> Result<Printer<W>, Failure> {
    let Some(codec) = codec else {
        return block_on(each_piece(download, &mut |piece| Ok(out.push(piece)?))).map(|()| out);
    };
    let (send, receive) = std::sync::mpsc::sync_channel::<Bytes>(PIECES);
    let name = name.to_string();
    let unpacking = std::thread::spawn(move || unpack(codec, name, Pieces { receive, piece: Bytes::new() }, out));
    // If the decompressor fails, sending to it fails too. The match below reports the decompressor's own error instead.
    let brought = block_on(each_piece(download, &mut |piece| {
        let taken = send.send(Bytes::copy_from_slice(piece));
        taken.map_err(|_| Failure::Output("the decompressor stopped before the end of the result".into()))
    }));
    drop(send);
    let unpacked = unpacking.join().unwrap_or_else(|_| Err(Failure::Bug("the decompressor panicked".into())));
    match (brought, unpacked) {
        (Err(Failure::Output(_)), unpacked) => unpacked,
        (brought, unpacked) => brought.and(unpacked),
    }
}

fn unpack<W: Write>(
    codec: Compression,
    name: String,
    pieces: Pieces,
    mut out: Printer<W>,
) -> Result<Printer<W>, Failure> {
    let damaged = |e: io::Error| Failure::Output(e.to_string());
    let mut decoder = Decoder::new(codec, Box::new(pieces), name.into()).map_err(damaged)?;
    let mut buffer = vec![0; BUFFER];
    loop {
        match decoder.read(&mut buffer) {
            Ok(0) => return Ok(out),
            Ok(n) => out.push(&buffer[..n])?,
            Err(e) => return Err(damaged(e)),
        }
    }
}

/// Adapts a channel of downloaded pieces to `Read`.
struct Pieces {
    receive: std::sync::mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.receive.recv() {
                Ok(piece) => self.piece = piece,
                Err(_) => return Ok(0),
            }
        }
        let n = buffer.len().min(self.piece.len());
        buffer[..n].copy_from_slice(&self.piece.split_to(n));
        Ok(n)
    }
}
