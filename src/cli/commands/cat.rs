//! `cat`: prints the parts of an output in order, decompressed, and checks them against the manifest. It reads outputs
//! in folders of this machine and in buckets; `job result` does the same for a cluster's job.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint};
use gristmill_engine::convert::{Printer, read_header};
use gristmill_engine::input::Input;
use gristmill_engine::output::commit::{Manifest, PartEntry, SUCCESS, decompressed, open_part};
use gristmill_engine::row::OutputFormat;
use gristmill_engine::sizes::{counted, grouped};

use crate::cli::location;
use crate::cli::output::{Failure, stdout};

/// Bytes read in one call.
const BUFFER: usize = 256 << 10;

pub(crate) fn command(program: &str) -> Command {
    let parse_folder = |folder: OsString| location::path(&folder, "copy the output to this machine").map(PathBuf::from);
    let folder = Arg::new("folder").value_name("DIR").required(true);
    let folder = folder.value_parser(OsStringValueParser::new().try_map(parse_folder));
    let no_verify = Arg::new("no-verify").long("no-verify").action(ArgAction::SetTrue);
    Command::new("cat")
        .about("Print the parts of an output, in order and decompressed")
        .long_about(
            "Print the parts of an output, in order and decompressed\n\n\
             Parts of CSV are printed with one header, and with empty cells for columns that a table has gained later. \
             Parts of Parquet are printed as JSON Lines. Checks every part against its length and checksum in _SUCCESS. \
             If they differ, cat fails at the end of that part: do not trust what it has printed.",
        )
        .arg(folder.value_hint(ValueHint::DirPath).help("Folder or bucket of the output, as given to run -o"))
        .arg(no_verify.help("Do not check the lengths and checksums of the parts"))
        .after_help(format!("Example:\n  {program} cat out/ | sort -k2 -nr | head"))
}

pub(crate) fn cat(matches: &ArgMatches) -> Result<(), Failure> {
    let Some(folder) = matches.get_one::<PathBuf>("folder") else { return Ok(()) };
    let manifest = manifest(folder)?;
    if manifest.segments {
        let text = "segments, the output of --phase map; reduce them first with submit APP --phase reduce";
        return Err(Failure::Output(format!("{} holds {text}", folder.display())));
    }

    let remote = remote_parts(folder)?;
    let format = manifest.parts.first().and_then(|part| OutputFormat::of_part(&part.name));
    let mut out = Printer::new(stdout::open()?, format);
    if format == Some(OutputFormat::Csv) && manifest.parts.len() > 1 {
        out = out.with_header(widest_header(folder, &manifest, &remote)?);
    }

    let mut buffer = vec![0; BUFFER];
    for part in &manifest.parts {
        let mut copied = Copied { bytes: 0, crc32c: 0 };
        let object = remote.get(&folder.join(&part.name));
        copy(folder, part, object, &mut buffer, &mut |bytes| {
            copied.bytes += bytes.len() as u64;
            if !matches.get_flag("no-verify") {
                copied.crc32c = crc32c::crc32c_append(copied.crc32c, bytes);
            }
            Ok(out.push(bytes)?)
        })?;

        if !matches.get_flag("no-verify") {
            copied.check(folder, part)?;
        }
        out.end_part(&part.name)?;
    }
    Ok(())
}

/// The header of the part that was written last. New columns are added at the end, so it is the longest.
fn widest_header(folder: &Path, manifest: &Manifest, remote: &BTreeMap<PathBuf, Input>) -> Result<Vec<u8>, Failure> {
    let mut widest = Vec::new();
    for part in &manifest.parts {
        let path = folder.join(&part.name);
        let reader = open(folder, part, remote.get(&path))?;
        let header = read_header(io::BufReader::new(reader)).map_err(|e| unreadable(&path, e))?;
        if header.len() > widest.len() {
            widest = header;
        }
    }
    Ok(widest)
}

struct Copied {
    bytes: u64,
    crc32c: u32,
}

impl Copied {
    fn check(&self, folder: &Path, part: &PartEntry) -> Result<(), Failure> {
        let path = folder.join(&part.name);
        let expected = part.summary.bytes;
        if self.bytes != expected {
            let fault = format!("it has {}, but _SUCCESS records {}", counted(self.bytes, "byte"), grouped(expected));
            return Err(damaged(&path, &fault));
        }
        if self.crc32c != part.summary.crc32c {
            return Err(damaged(&path, "its checksum differs from the one in _SUCCESS"));
        }
        Ok(())
    }
}

fn damaged(path: &Path, fault: &str) -> Failure {
    Failure::Output(format!("{} is damaged: {fault}; run the job again", path.display()))
}

fn manifest(folder: &Path) -> Result<Manifest, Failure> {
    let shown = folder.display();
    let manifest = read_manifest(folder).map_err(|e| match e.kind() {
        io::ErrorKind::NotFound if !location::is_bucket(folder) && !folder.exists() => {
            let advice =
                if cfg!(feature = "cluster") { "; for an output on a cluster, use job result JOB" } else { "" };
            Failure::Output(format!("{shown}: no such folder{advice}"))
        }
        io::ErrorKind::NotFound => Failure::Output(format!(
            "{shown} has no {SUCCESS}: its job is still running or was killed, or the folder is not the output of a job"
        )),
        io::ErrorKind::NotADirectory => Failure::Output(format!("{shown} is a file, not the output of a job")),
        io::ErrorKind::InvalidData => Failure::Output(format!("{}: {e}", folder.join(SUCCESS).display())),
        _ => Failure::File { action: "read", path: folder.join(SUCCESS), source: e },
    })?;

    // The manifest may be forged: the paths of its parts must not lead out of the folder.
    for part in &manifest.parts {
        let is_plain = Path::new(&part.name).components().all(|name| matches!(name, Component::Normal(_)));
        if part.name.is_empty() || !is_plain {
            let fault = format!("it lists '{}', which is not a valid part name", part.name);
            return Err(damaged(&folder.join(SUCCESS), &fault));
        }
    }
    Ok(manifest)
}

fn read_manifest(folder: &Path) -> io::Result<Manifest> {
    #[cfg(feature = "objects")]
    if location::is_bucket(folder) {
        return Manifest::from_bytes(&crate::cli::buckets::manifest(folder)?);
    }
    Manifest::read(folder)
}

/// The files of an output in a bucket, by URL. Empty for a folder on this machine.
fn remote_parts(folder: &Path) -> Result<BTreeMap<PathBuf, Input>, Failure> {
    #[cfg(feature = "objects")]
    if location::is_bucket(folder) {
        let failed = |e| Failure::File { action: "read", path: folder.into(), source: e };
        return crate::cli::buckets::parts(folder).map_err(failed);
    }
    let _ = folder;
    Ok(BTreeMap::new())
}

fn copy(
    folder: &Path,
    part: &PartEntry,
    remote: Option<&Input>,
    buffer: &mut [u8],
    put: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut reader = open(folder, part, remote)?;
    loop {
        match reader.read(buffer) {
            Ok(0) => return Ok(()),
            Ok(n) => put(&buffer[..n])?,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(unreadable(&folder.join(&part.name), e)),
        }
    }
}

fn open(folder: &Path, part: &PartEntry, remote: Option<&Input>) -> Result<Box<dyn Read + Send>, Failure> {
    let path = folder.join(&part.name);
    let opened = match remote {
        Some(input) => input.reader().and_then(|bytes| decompressed(&path, bytes)),
        None => open_part(folder, part),
    };
    opened.map_err(|e| unreadable(&path, e))
}

fn unreadable(path: &Path, error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is missing"),
        // A codec's error already names the file and the problem.
        _ if error.get_ref().is_some() => Failure::Output(error.to_string()),
        _ => Failure::File { action: "read", path: path.into(), source: error },
    }
}
