//! `job result`: downloads the output of a job through any master. Unless `--raw` is given, a second thread
//! decompresses each part, and prints it as `cat` does.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use bytes::Bytes;
use clap::ArgMatches;
use gristmill_cluster::node;
use gristmill_engine::codec::{Compression, Decoder};
use gristmill_engine::convert::Printer;
use gristmill_engine::row::OutputFormat;
use gristmill_engine::steps::conversion_of;

use super::data::for_each_piece;
use crate::cli::client::{Client, block_on, finish};
use crate::cli::output::{Failure, stdout};
use crate::client::{Download, ErrorKind};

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
    let job_codec = match format {
        Some(OutputFormat::Parquet) => None,
        _ => node::compression(status.spec.unwrap_or_default().compress()),
    };
    let out = Printer::new(stdout::open()?, format);
    let (sender, receiver) = sync_channel(1);
    let printing = std::thread::spawn(move || print(&receiver, &name, out));

    let fetcher = Fetcher { client, job, job_codec, parts: sender };
    let fetched = block_on(fetcher.fetch(part));
    drop(fetcher);

    let printed = printing.join().unwrap_or_else(|_| Err(Failure::Bug("the decompressor panicked".into())));
    match fetched {
        // Sending to a printer that has failed fails too. Report the printer's own error.
        Err(Failure::Output(_)) => printed.and(fetched),
        fetched => fetched.and(printed),
    }
}

/// Downloads parts, and passes them to the printer.
struct Fetcher<'f> {
    client: &'f Client,
    job: &'f str,
    /// The codec of a part that comes without its name.
    job_codec: Option<Compression>,
    parts: SyncSender<Part>,
}

impl Fetcher<'_> {
    async fn fetch(&self, part: Option<u32>) -> Result<(), Failure> {
        let mut download = self.client.parts(self.job, part).await?;
        let mut pieces = None;
        while let Some(chunk) = download.next_chunk().await? {
            if let Some(header) = &chunk.part {
                let codec = Compression::of(Path::new(&header.name));
                pieces = Some(self.begin_part(codec, Some(header.name.clone()))?);
            }

            match &pieces {
                Some(pieces) => send(pieces, chunk.content)?,
                None => {
                    drop(download);
                    return self.fetch_by_number(part).await;
                }
            }
        }
        Ok(())
    }

    /// Makes a call for each part. Masters of earlier releases do not mark where a part begins.
    async fn fetch_by_number(&self, part: Option<u32>) -> Result<(), Failure> {
        if part.is_some() {
            let download = self.client.parts(self.job, part).await?;
            return self.forward(download).await;
        }

        for number in 0.. {
            match self.client.result_part(self.job, number).await {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                download => self.forward(download?).await?,
            }
        }

        // A result that was removed meanwhile ends the loop too.
        self.client.result_part(self.job, 0).await?;
        Ok(())
    }

    async fn forward(&self, mut download: Download) -> Result<(), Failure> {
        let pieces = self.begin_part(self.job_codec, None)?;
        while let Some(piece) = download.next().await? {
            send(&pieces, piece)?;
        }
        Ok(())
    }

    /// Returns the sender for the next part's pieces. The part ends when that sender is dropped.
    fn begin_part(&self, codec: Option<Compression>, path: Option<String>) -> Result<SyncSender<Bytes>, Failure> {
        let (sender, pieces) = sync_channel(PIECES);
        send(&self.parts, Part { codec, path, pieces, piece: Bytes::new() })?;
        Ok(sender)
    }
}

fn send<T>(printer: &SyncSender<T>, item: T) -> Result<(), Failure> {
    printer.send(item).map_err(|_| Failure::Output("the decompressor stopped before the end of the result".into()))
}

fn print<W: Write>(parts: &Receiver<Part>, name: &str, mut out: Printer<W>) -> Result<(), Failure> {
    let damaged = |e: io::Error| Failure::Output(e.to_string());
    let mut buffer = vec![0; BUFFER];
    for mut part in parts {
        let path = part.path.take();
        let mut reader: Box<dyn Read> = match part.codec {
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
        out.end_part(path.as_deref().unwrap_or(name))?;
    }
    Ok(())
}

/// A part as stored, which can be read while it is downloaded.
struct Part {
    codec: Option<Compression>,
    /// Its path in the output, if the master has sent that.
    path: Option<String>,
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
