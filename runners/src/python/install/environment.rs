//! Chooses the interpreter of a job: either one that is installed on this machine, or one from an environment that was
//! shipped with the job.
//!
//! A virtual environment (PEP 405) contains packages, but only links to the interpreter that created it. To use a
//! shipped environment, we therefore create a new one, which links to the shipped packages and to a local interpreter
//! of the same version. The shipped files are untrusted: we never write into their folders, and we probe interpreters
//! only in the sandbox.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::error::Error;
use gristmill_engine::job::Observer;
use gristmill_engine::sync::lock;

use super::warm::Cache;
use crate::process::archive::{self, UnpackBudget};
use crate::process::folder::{Files, Shipped};

/// Name of the shipped file that holds the packed virtual environment of `--python`.
pub const PACKED: &str = ".python-environment.tar.zst";
/// A worker's cache of unpacked environments. They are kept longer than the cached interpreters that use them.
static WARM: Cache<Unpacked> = Cache::new(Duration::from_secs(30 * 60), |_, _| true);
/// The file that makes a folder a virtual environment.
pub(super) const CONFIGURATION: &str = "pyvenv.cfg";
/// Maximum bytes that are read from `pyvenv.cfg`.
const CONFIGURATION_BYTES: u64 = 64 << 10;
/// The folders of a virtual environment that hold packages and their data.
pub(super) const FOLDERS: [&str; 3] = ["lib", "lib64", "share"];
/// Paths within the job's files: `UNPACKED` has the content of [`PACKED`], and `LINKED` is the new environment that
/// links to it.
const UNPACKED: &str = ".harness/unpacked-environment";
const LINKED: &str = ".harness/linked-environment";

/// A Python script that prints the interpreter's version, whether it runs in a virtual environment, and its real path.
pub(super) const PROBE: &str = "import os, sys; print('%d.%d' % sys.version_info[:2], sys.prefix != sys.base_prefix, \
    os.path.realpath(getattr(sys, '_base_executable', sys.executable)))";

/// Runs [`PROBE`] with an interpreter. Returns its output, or an empty string if it fails.
pub(super) type Probe<'p> = dyn Fn(&str) -> Result<String, Error> + 'p;

/// Where the interpreter of `--python` is.
#[derive(Debug)]
pub(super) enum Source {
    /// On this machine.
    Machine,
    /// In an archive, at this path within the job's files.
    Archive(PathBuf),
    /// In a virtual environment that `pack` has archived: the first piece of the archive, and the remaining pieces.
    Packed(PathBuf, Vec<PathBuf>),
}

/// The interpreter that runs a job.
pub(super) struct Python {
    pub(super) program: String,
    /// The command whose files the sandbox must allow: `program`, or the interpreter that it links to.
    pub(super) base: String,
    /// The folder with the packages, if it is outside the job's files, and a handle that keeps the folder alive.
    pub(super) packages: Option<(PathBuf, Arc<Unpacked>)>,
}

/// The files of a packed environment, once they are unpacked.
#[derive(Default)]
pub(super) struct Unpacked(Mutex<Option<Files>>);

impl Unpacked {
    /// The folder with the files. The first call unpacks them, below `parent`.
    fn folder(
        &self,
        first: &Path,
        further_pieces: &[PathBuf],
        parent: &Path,
        budget: &mut UnpackBudget<'_>,
    ) -> Result<PathBuf, Error> {
        let mut unpacked = lock(&self.0);
        if let Some(files) = &*unpacked {
            return Ok(files.shipped());
        }

        let is_sandboxed = true;
        let files = Files::new(parent, &[], budget, is_sandboxed)?;
        let folder = files.shipped();
        archive::unpack_pieces(PACKED, first, further_pieces, &folder, budget)?;
        *unpacked = Some(files);
        Ok(folder)
    }
}

/// Resolves a command to its file. The command is an absolute path, or a name in this process's `PATH`.
pub(super) fn find_program(command: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).map(|folder| folder.join(command)).find(|path| path.is_file())
}

/// The path of the interpreter that a command links to, if the command belongs to a virtual environment.
pub(super) fn base_of(command: &str) -> Option<String> {
    let program = find_program(command)?;
    let root = program.parent()?.parent()?;
    if !root.join(CONFIGURATION).is_file() {
        return None;
    }

    let base = program.canonicalize().ok()?;
    base.into_os_string().into_string().ok()
}

/// If the path `python` starts with the name of a shipped file or folder, returns that entry, and the path relative to
/// the job's files.
pub(super) fn shipped_with<'s>(python: &str, shipped: &'s [Shipped]) -> Option<(&'s Shipped, PathBuf)> {
    let path: PathBuf = Path::new(python).components().filter(|part| *part != Component::CurDir).collect();
    let is_plain = python.contains('/') && path.components().all(|part| matches!(part, Component::Normal(_)));
    if !is_plain {
        return None;
    }

    let file = shipped.iter().find(|file| path.starts_with(&file.name))?;
    Some((file, path))
}

/// The interpreter that a job asks for, and the folders in which to set it up.
pub(super) struct Request<'r> {
    /// The value of `--python`.
    pub(super) python: &'r str,
    /// A worker caches a packed environment for the next job of this user.
    pub(super) user: &'r str,
    /// The folder of the job's files.
    pub(super) files: &'r Path,
    /// The folder below which a packed environment is unpacked.
    pub(super) parent: &'r Path,
}

/// Whether the interpreter `python` runs in a virtual environment.
fn is_in_environment(python: &str, probe: &Probe<'_>) -> Result<bool, Error> {
    let output = probe(python)?;
    let after_version = output.split(' ').nth(1);
    Ok(after_version == Some("True"))
}

impl Source {
    /// Sets up the interpreter within the job's files.
    pub(super) fn prepare(
        &self,
        Request { python, user, files, parent }: Request<'_>,
        budget: &mut UnpackBudget<'_>,
        probe: &Probe<'_>,
        observer: &dyn Observer,
    ) -> Result<Python, Error> {
        let plain = |program: String| Ok(Python { base: program.clone(), program, packages: None });
        let mut packages = None;
        let folder = match self {
            Self::Machine => return plain(python.into()),
            // If `python` is an absolute path and the worker has a virtual environment there, prefer it to the shipped
            // one.
            Self::Packed(..) if python.starts_with('/') && is_in_environment(python, probe)? => {
                return plain(python.into());
            }
            Self::Packed(first, further_pieces) => {
                let unpacked = if user.is_empty() { Arc::default() } else { WARM.get(user, self, Unpacked::default) };
                let real = unpacked.folder(first, further_pieces, parent, budget)?;
                let path = files.join(UNPACKED);
                symlink(&real, &path).map_err(|source| Error::Write { action: "create", path, source })?;
                packages = Some((real, unpacked));
                Path::new(UNPACKED)
            }
            Self::Archive(path) => match path.ancestors().nth(2) {
                Some(folder) if files.join(folder).join(CONFIGURATION).is_file() => folder,
                _ if files.join(path).is_file() => return plain(files.join(path).to_string_lossy().into_owned()),
                _ => return Err(Error::Usage(format!("--python {python}: the archive has no such program"))),
            },
        };

        let unusable = |e: String| Error::Usage(format!("cannot use the environment of {python}: {e}"));
        // The archive may link to system files. We read `pyvenv.cfg` outside of the sandbox, so make sure that it is
        // not such a link.
        let real = files.join(folder).join(CONFIGURATION).canonicalize();
        let root = match &packages {
            Some((unpacked_folder, _)) => unpacked_folder.canonicalize(),
            None => files.canonicalize(),
        };
        let is_inside = matches!((real, root), (Ok(real), Ok(root)) if real.starts_with(&root));
        if !is_inside {
            return Err(unusable(format!("it has no {CONFIGURATION} of its own")));
        }

        let configuration = Configuration::read(&files.join(folder)).map_err(unusable)?;
        let (base, real) = match configuration.interpreter(probe)? {
            // The environment was shipped only because it was active, not because `--python` named it. The job may not
            // need it, so fall back to the worker's interpreter.
            Err(e) if !python.contains('/') => {
                observer.note(&format!("a worker runs its own {python} instead of your virtual environment: {e}"));
                return plain(python.into());
            }
            found => found.map_err(unusable)?,
        };

        let path = files.join(LINKED);
        match configuration.link(&path, folder, &real) {
            Ok(program) => Ok(Python { program: program.to_string_lossy().into_owned(), base, packages }),
            Err(source) => Err(Error::Write { action: "create", path, source }),
        }
    }
}

/// The content of a `pyvenv.cfg`.
pub(super) struct Configuration {
    /// Major and minor version of Python, such as `3.11`.
    version: String,
    /// Folder of the interpreter that made the environment.
    home: PathBuf,
    /// Whether that interpreter's packages can be imported too.
    system_packages: bool,
}

impl Configuration {
    pub(super) fn read(folder: &Path) -> Result<Self, String> {
        let mut text = String::new();
        let file = fs::File::open(folder.join(CONFIGURATION));
        let read = file.and_then(|file| file.take(CONFIGURATION_BYTES).read_to_string(&mut text));
        read.map_err(|e| format!("cannot read its {CONFIGURATION}: {e}"))?;

        let pairs = || text.lines().filter_map(|line| line.split_once('='));
        let get = |name: &str| {
            let (_, value) = pairs().find(|(key, _)| key.trim() == name)?;
            Some(value.trim())
        };

        // virtualenv and uv write `version_info`.
        let version = get("version").or(get("version_info")).unwrap_or_default();
        let mut numbers = version.split('.').map(|number| number.parse::<u8>().ok());
        let major = numbers.next().flatten();
        let minor = numbers.next().flatten();
        let (Some(major), Some(minor)) = (major, minor) else {
            return Err(format!("its {CONFIGURATION} names no version of Python"));
        };
        Ok(Self {
            version: format!("{major}.{minor}"),
            home: get("home").unwrap_or_default().into(),
            system_packages: get("include-system-site-packages").is_some_and(|text| text.eq_ignore_ascii_case("true")),
        })
    }

    /// Finds a local interpreter of the same version. Returns its command and real path, or an error message if there
    /// is none.
    fn interpreter(&self, probe: &Probe<'_>) -> Result<Result<(String, PathBuf), String>, Error> {
        let name = format!("python{}", self.version);
        let mut available = "none".to_string();
        for command in [&self.home.join(&name).to_string_lossy(), name.as_str(), "python3"] {
            let output = probe(command)?;
            let fields: Vec<_> = output.trim_end().splitn(3, ' ').collect();
            match fields[..] {
                [version, _, real] if version == self.version => return Ok(Ok((command.into(), real.into()))),
                [version, _, _] => available = format!("only {version}"),
                _ => {}
            }
        }

        Ok(Err(format!(
            "it needs Python {}, and this machine has {available}; put {name} into PATH there, or ship an environment that \
             contains its interpreter with --archives",
            self.version
        )))
    }

    /// Creates an environment in `to`, with the packages of `folder` within the job's files. Returns its interpreter.
    fn link(&self, destination: &Path, folder: &Path, interpreter: &Path) -> io::Result<PathBuf> {
        let program = destination.join("bin/python");
        fs::create_dir_all(destination.join("bin"))?;
        symlink(interpreter, &program)?;
        for name in FOLDERS {
            // Use a relative link, so that it still works in the saved copy of a failed attempt's files.
            symlink(Path::new("../..").join(folder).join(name), destination.join(name))?;
        }

        let home = interpreter.parent().unwrap_or(interpreter).display();
        let text = format!("home = {home}\ninclude-system-site-packages = {}\n", self.system_packages);
        fs::write(destination.join(CONFIGURATION), text)?;
        Ok(program)
    }
}
