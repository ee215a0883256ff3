//! Packs the virtual environment of `--python` for a cluster: its packages and its `pyvenv.cfg`, but not its programs,
//! which work only on this machine. The same files give the same bytes, so a cluster stores them once. `environment`
//! unpacks them on a worker.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use clap::{ArgMatches, FromArgMatches as _};
use gristmill_engine::codec::{Compression, Encoder};
use gristmill_engine::sizes::Size;
use tempfile::NamedTempFile;

use super::environment::{self, CONFIGURATION, FOLDERS};
use super::installation::ScriptFlags;
use crate::process::folder::Bounded;

/// Maximum depth of folders. Links can form a cycle.
const DEPTH: usize = 32;

/// The virtual environment of a job, ready to be uploaded.
#[derive(Default)]
pub struct Packed {
    /// The archive, to be shipped as [`super::PACKED`]; `None` if the workers' own interpreter runs the job.
    pub archive: Option<NamedTempFile>,
    /// Notes for the user about packages that are left behind.
    pub notes: Vec<String>,
}

/// Packs the virtual environment that the flags of `python` or `mrjob` name, into at most `most_bytes`.
///
/// # Errors
/// Fails if the interpreter has a relative path, which no worker can have, and cannot be shipped.
pub fn pack(of: &ArgMatches, most_bytes: u64) -> Result<Packed, String> {
    let flags = ScriptFlags::from_arg_matches(of).map_err(|e| e.to_string())?;
    let (python, path) = (&flags.python, Path::new(&flags.python));
    if !python.contains('/') || environment::shipped_with(python, &flags.shipped()?).is_some() {
        return Ok(Packed::default());
    }
    let whole = std::path::absolute(path).map_err(|e| format!("--python {python}: {e}"))?;
    let Some(root) = whole.ancestors().nth(2).filter(|root| root.join(CONFIGURATION).is_file()) else {
        let advice = "name one that the workers have, or ship a packed environment with --archives";
        return match path.is_absolute() {
            true => Ok(Packed::default()),
            false => Err(format!("--python {python} is not in a virtual environment; {advice}")),
        };
    };
    packed(root, most_bytes).or_else(|e| {
        let why = match e.kind() {
            io::ErrorKind::FileTooLarge => format!("it exceeds {} when compressed", Size(most_bytes)),
            _ => e.to_string(),
        };
        let what = format!("cannot ship the environment of {python}: {why}");
        match path.is_absolute() {
            true => Ok(Packed { archive: None, notes: vec![format!("{what}; the workers must have it")] }),
            false => Err(format!("{what}; install it on the workers, and name its absolute path")),
        }
    })
}

fn packed(root: &Path, most_bytes: u64) -> io::Result<Packed> {
    let root = root.canonicalize()?;
    environment::Configuration::read(&root).map_err(io::Error::other)?;
    let archive = NamedTempFile::new()?;
    let to = Encoder::new(Compression::Zstd, Bounded { file: archive.reopen()?, left: most_bytes })?;
    let mut packer = Packer { root: &root, tar: tar::Builder::new(to), notes: Vec::new() };
    for name in FOLDERS.into_iter().chain([CONFIGURATION]) {
        packer.add(Path::new(name))?;
    }
    packer.tar.into_inner()?.finish()?;
    Ok(Packed { archive: Some(archive), notes: packer.notes })
}

struct Packer<'p> {
    /// The environment's folder, without links.
    root: &'p Path,
    tar: tar::Builder<Encoder<Bounded>>,
    notes: Vec<String>,
}

impl Packer<'_> {
    /// Adds a file or folder of the environment, if it exists. Relative links within it stay links, and others are
    /// followed.
    fn add(&mut self, name: &Path) -> io::Result<()> {
        let path = self.root.join(name);
        let failed = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
        let meta = match fs::metadata(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            meta => meta.map_err(failed)?,
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        header.set_mode(if meta.permissions().mode() & 0o111 == 0 { 0o644 } else { 0o755 });
        let is_inside =
            || path.canonicalize().is_ok_and(|real| FOLDERS.iter().any(|f| real.starts_with(self.root.join(f))));
        if let Some(target) = fs::read_link(&path).ok().filter(|target| target.is_relative() && is_inside()) {
            header.set_entry_type(tar::EntryType::Symlink);
            return self.tar.append_link(&mut header, name, target);
        }
        if meta.is_file() {
            self.notes.extend(note_if_editable(&path));
            header.set_size(meta.len());
            return self.tar.append_data(&mut header, name, File::open(&path).map_err(failed)?.take(meta.len()));
        }
        // Compiled modules are only valid with the modification times of their sources, which are not kept.
        if !meta.is_dir() || name.ends_with("__pycache__") {
            return Ok(());
        }
        if name.components().count() > DEPTH {
            return Err(failed(io::Error::other(format!("it is more than {DEPTH} folders deep"))));
        }
        header.set_entry_type(tar::EntryType::Directory);
        self.tar.append_data(&mut header, name, io::empty())?;
        let names = fs::read_dir(&path).map_err(failed)?.map(|entry| entry.map(|entry| entry.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>().map_err(failed)?;
        names.sort();
        names.iter().try_for_each(|below| self.add(&name.join(below)))
    }
}

/// A note if this file makes Python import from a folder outside of the environment, as `pip install -e` does.
fn note_if_editable(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str().filter(|name| name.ends_with(".pth"))?;
    let names_folder = || fs::read_to_string(path).is_ok_and(|text| text.lines().any(|line| line.starts_with('/')));
    (name.starts_with("__editable__") || names_folder())
        .then(|| format!("{name} names code outside of the environment, which is not shipped; install it without -e"))
}
