//! Installs a job's Python file, interpreter, packages and shipped files. This module defines the flags that name them,
//! copies them into the job's folder, and builds the commands that run the interpreter in the sandbox. Both
//! `run python` and `run mrjob` use it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::error::{Error, Message};
use gristmill_engine::job::Context;
use gristmill_engine::registry::Files;
use gristmill_engine::runner::{AttemptError, Failed};

use super::environment::{self, PACKED, Python, Request, Source};
use super::withheld::withheld_from;
use super::{bytecode, wheels};
use crate::process::folder::{self, Shipped, TMP};
use crate::process::session::Process;
use crate::process::{self, Command, Place, archive, python_path};
use crate::sandbox::flags::SandboxFlags;

/// The folder for packages from wheels, within the job's files.
const WHEELS: &str = ".wheels";
/// The folder for our own Python files. It is separate from the job's files, because Python searches a program's folder
/// first, so the job's files could shadow installed modules that we import.
const HARNESS_FOLDER: &str = ".harness";
/// Maximum bytes that an interpreter may print when it is asked for its version.
const PROBE_BYTES: usize = 8 << 10;
/// Environment variables of every interpreter. The fixed hash seed gives sets the same order on every machine, so that
/// a job's result is reproducible.
const VARIABLES: [(&str, &str); 3] = [("PYTHONHASHSEED", "0"), ("PYTHONDONTWRITEBYTECODE", "1"), ("PYTHONUTF8", "1")];
/// The variable that sets the thread count of numerical libraries. We default it to 1, because there is already one
/// interpreter per core.
pub(crate) const THREADS: &str = "OMP_NUM_THREADS";
/// Default environment variables of every interpreter. A value in this process's environment overrides them. The
/// tunable makes glibc 2.35 and later use huge pages for `malloc`, which avoids most page faults in decoders and
/// models.
const DEFAULTS: [(&str, &str); 2] = [(THREADS, "1"), ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")];

// A documentation comment here would replace the help of the app.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ScriptFlags {
    /// Python file of the job
    #[arg(id = "python.script", value_name = "SCRIPT.py")]
    pub(crate) script: PathBuf,
    /// Python interpreter, version 3.8 or newer; submit ships its virtual environment, by default the active one
    #[arg(long, value_name = "COMMAND", default_value = "python3")]
    pub(crate) python: String,
    /// Folder with wheels of the packages that the file imports; nothing is downloaded
    #[arg(long, value_name = "DIR")]
    requirements: Option<PathBuf>,
    /// File to ship, which the code can import or read from its folder; may be given several times
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Files to ship, separated by commas; FILE#NAME renames a file
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pub(crate) files: Vec<String>,
    /// Archives (zip, tar, tar.gz) to unpack beside the file, separated by commas; each becomes a folder with the
    /// archive's name, or NAME with FILE#NAME. --python may name an interpreter in one
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pub(crate) archives: Vec<String>,
    /// Environment variable of the code; may be given several times
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) cmdenv: Vec<String>,
}

impl ScriptFlags {
    /// The name of the job's file, without its folder.
    pub(crate) fn name(&self) -> String {
        self.script.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// The job's file, and the files that are shipped with it.
    pub(crate) fn shipped(&self) -> Result<Vec<Shipped>, String> {
        let mut shipped = folder::shipped(&self.file, &self.files, &self.archives)?;
        if !shipped.iter().any(|file| file.name == self.name()) {
            shipped.push(Shipped::new(self.name(), self.script.clone()));
        }
        Ok(shipped)
    }

    /// The user's own values of `--cmdenv`. Secrets are left out, so that a changed secret does not invalidate a checkpoint.
    pub(crate) fn variables_without_secrets(&self) -> &[String] {
        const SECRETS: &str = "GRISTMILL_SECRETS=";
        // A worker prepends the secrets to `--cmdenv`, ending with this variable. The user's own values follow it.
        let last_secret = self.cmdenv.iter().position(|variable| variable.starts_with(SECRETS));
        match last_secret {
            Some(last) => &self.cmdenv[last + 1..],
            None => &self.cmdenv,
        }
    }

    /// The paths of all files and folders that tasks need.
    pub(crate) fn paths(&self) -> Result<Vec<String>, String> {
        let shipped = self.shipped()?;
        let paths = shipped.iter().map(|file| &file.path).chain(&self.requirements);
        Ok(paths.map(|path| path.to_string_lossy().into_owned()).collect())
    }
}

/// Our own Python files, as (name, source). The first is the main program of an interpreter.
pub(crate) type Programs = &'static [(&'static str, &'static str)];

/// The locations of a job's Python file, packages and interpreter, before they are installed.
pub(crate) struct Installation {
    /// Name of the job's file.
    pub(crate) name: String,
    programs: Programs,
    shipped: Vec<Shipped>,
    /// The files that belong only to this job. Non-empty only if the job shares its interpreters with other jobs.
    pub(crate) job_files: Vec<Shipped>,
    /// The job's user on a worker, if that is known.
    pub(crate) user: String,
    /// Wheels with packages that the job imports.
    wheels: Vec<PathBuf>,
    /// The value of `--python`, and where that interpreter is.
    python: String,
    source: Source,
    /// Variables that replace the inherited ones.
    pub(crate) variables: Vec<(String, String)>,
    /// The variables of this process that the job's file reads, but does not get.
    pub(crate) withheld: Vec<String>,
}

impl Installation {
    /// Finds the files that the flags name.
    pub(crate) fn new(flags: &ScriptFlags, programs: Programs, files: Files<'_>) -> Result<Self, String> {
        let mut shipped = flags.shipped()?;
        let mut python = flags.python.clone();
        let source = match (environment::shipped_with(&python, &shipped), files) {
            (Some((file, path)), _) if file.unpack => Source::Archive(path),
            (_, Files::Copies(copies)) => {
                let packed_copies = folder::copies_of(PACKED.as_ref(), copies).unwrap_or_default();
                let mut pieces = packed_copies.into_iter().map(|(_, copy)| copy);
                match pieces.next() {
                    Some(first) => Source::Packed(first, pieces.collect()),
                    None => Source::Machine,
                }
            }
            _ => Source::Machine,
        };

        shipped.retain(|file| file.name != PACKED);
        if let Files::Here = files {
            // Interpreters work in other folders, so the path must be absolute.
            if matches!(source, Source::Machine)
                && python.contains('/')
                && let Ok(whole) = std::path::absolute(&python)
            {
                python = whole.to_string_lossy().into_owned();
            }

            let script = flags.script.display();
            let metadata = std::fs::metadata(&flags.script).map_err(|e| format!("cannot read {script}: {e}"))?;
            if !metadata.is_file() {
                return Err(format!("{script} is not a Python file"));
            }
        }

        folder::find(&mut shipped, files)?;
        let wheels = match (&flags.requirements, files) {
            (None, _) | (_, Files::Elsewhere) => Vec::new(),
            (Some(folder), Files::Here) => wheels::below(folder)?,
            (Some(folder), Files::Copies(copies)) => wheels::among(folder, folder::copies_of(folder, copies)?)?,
        };

        let mut variables: Vec<(String, String)> = Vec::new();
        for (name, value) in VARIABLES {
            variables.push((name.into(), value.into()));
        }
        for (name, default) in DEFAULTS {
            let value = std::env::var(name).unwrap_or_else(|_| default.into());
            variables.push((name.into(), value));
        }
        variables.extend(process::variables(&flags.cmdenv)?);

        let mut withheld = Vec::new();
        if let Files::Here = files {
            let code = std::fs::read_to_string(&flags.script).unwrap_or_default();
            withheld = withheld_from(&code, &environment(Path::new(""), &variables));
        }

        Ok(Self {
            name: flags.name(),
            programs,
            shipped,
            job_files: Vec::new(),
            user: String::new(),
            wheels,
            python,
            source,
            variables,
            withheld,
        })
    }

    /// Says how to pass each withheld variable.
    pub(crate) fn notes(&self) -> Vec<String> {
        let script = &self.name;
        let note =
            |name| format!("{script} does not get {name} from your environment; add --cmdenv {name}=\"${name}\"");
        self.withheld.iter().map(note).collect()
    }

    /// Moves all shipped files except the user's modules to `job_files`, so that the interpreters can be shared with
    /// other jobs. Returns a cache key that covers everything the interpreters still depend on.
    pub(crate) fn separate_job_files(&mut self) -> String {
        self.job_files = self.shipped.extract_if(.., |file| file.name != python_path::MODULES).collect();
        format!("{:?}", (&self.shipped, &self.wheels, &self.python, &self.source, &self.variables))
    }

    /// The environment of an interpreter that works in `folder`.
    pub(crate) fn environment(&self, folder: &Path) -> Vec<(OsString, OsString)> {
        environment(folder, &self.variables)
    }

    /// Copies the shipped files, our Python code and the wheels into a new folder below `folder`, and chooses the
    /// interpreter.
    pub(crate) fn prepare(
        &self,
        sandbox: &SandboxFlags,
        folder: &Path,
        context: &Context<'_>,
    ) -> Result<(Place, Launcher), Error> {
        let (place, mut room) = Place::new(sandbox, &self.shipped, folder, context)?;
        let files = place.files.shipped();
        python_path::write(&files.join(HARNESS_FOLDER), self.programs)?;
        for wheel in &self.wheels {
            archive::unpack("wheel.whl", wheel, &files.join(WHEELS), &mut room)?;
        }

        let probe = |python: &str| {
            let folder = place.files.attempt()?;
            let words = [python, "-I", "-c", environment::PROBE].map(String::from).into();
            let command = place.command(sandbox, words, self.environment(folder.path()), folder.path());
            match output(&command, PROBE_BYTES, context.stop) {
                Err(AttemptError::Job(error)) => Err(error),
                out => Ok(String::from_utf8_lossy(&out.unwrap_or_default()).into_owned()),
            }
        };

        let request = Request { python: &self.python, user: &self.user, files: &files, parent: folder };
        let python = self.source.prepare(request, &mut room, &probe, context.observer)?;

        // Skip an interpreter that was shipped with the job: its path is temporary, so the cache would never match.
        let is_shipped = Path::new(&python.base).starts_with(&files);
        let has_package = self.programs.iter().any(|(name, _)| name.starts_with("gristmill/"));
        if has_package && !is_shipped {
            // All virtual environments of an interpreter share its bytecode. `uv run` makes a new one for each run.
            let compiler = environment::base_of(&python.base).unwrap_or_else(|| python.base.clone());
            let compile = || self.compile(&compiler, sandbox, folder, context.stop);
            bytecode::install(self.programs, &files.join(HARNESS_FOLDER), &compiler, compile);
        }

        let main_name = self.programs.first().map_or("", |(name, _)| name);
        let program = files.join(HARNESS_FOLDER).join(main_name);
        Ok((place, Launcher { python, program, script: files.join(&self.name) }))
    }

    /// Runs [`bytecode::COMPILE`] without access to the job's files and variables, because other jobs will use the
    /// result.
    fn compile(&self, python: &str, sandbox: &SandboxFlags, folder: &Path, stop: &AtomicBool) -> Option<Vec<u8>> {
        let threads = 1;
        let (place, _) = Place::with_files(sandbox, sandbox.limits(threads), &[], folder, stop).ok()?;
        let harness = place.files.shipped().join(HARNESS_FOLDER);
        let attempt = place.files.attempt().ok()?;
        python_path::write(&harness, self.programs).ok()?;
        let words = [python, "-I", "-S", "-c", bytecode::COMPILE, harness.to_str()?].map(String::from).into();
        let command = place.command(sandbox, words, environment(attempt.path(), &[]), attempt.path());
        output(&command, bytecode::MAX_BYTES, stop).ok()
    }
}

/// Builds the commands that run our Python program with the job's interpreter.
pub(crate) struct Launcher {
    python: Python,
    program: PathBuf,
    /// The copy of the job's file.
    script: PathBuf,
}

impl Launcher {
    /// Builds the command that runs our Python program. `build` turns the command line into a `Command`. The program's
    /// arguments are the job's file, then `arguments`.
    pub(crate) fn command(&self, arguments: &[String], build: impl FnOnce(Vec<String>) -> Command) -> Command {
        let program = self.program.display().to_string();
        let script = self.script.display().to_string();
        let mut words = vec![self.python.base.clone(), program, script];
        words.extend_from_slice(arguments);

        let mut command = build(words);
        command.words[0].clone_from(&self.python.program);

        if let Some(sandbox) = &mut command.sandbox
            && let Some((folder, _)) = &self.python.packages
        {
            sandbox.readable.push(folder.clone());
        }
        command
    }
}

/// The environment of an interpreter that works in `folder`, with these variables.
fn environment(folder: &Path, variables: &[(String, String)]) -> Vec<(OsString, OsString)> {
    let mut merged: BTreeMap<OsString, OsString> = process::inherited();
    merged.insert("TMPDIR".into(), folder.join(TMP).into());
    merged.extend(variables.iter().map(|(name, value)| (name.into(), value.into())));
    process::with_path(folder, merged)
}

/// Runs a command to completion without input, and returns its output. Fails if the output exceeds `max_bytes` bytes.
pub(crate) fn output(command: &Command, max_bytes: usize, stop: &AtomicBool) -> Result<Vec<u8>, AttemptError> {
    let mut process = Process::begin(command)?;
    let mut out = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let has_ended = process.finish(&mut out)?.is_some();
        if out.len() > max_bytes {
            return Err(
                Failed { what: format!("it printed more than {max_bytes} bytes").into(), words: Vec::new() }.into()
            );
        }
        if has_ended {
            return Ok(out);
        }
    }
    Err(Error::Interrupted.into())
}

/// The error for a job's file that cannot be loaded. Logs the last lines that its interpreter printed.
pub(crate) fn unloaded(name: &str, error: AttemptError, context: &Context<'_>) -> Error {
    match error {
        _ if context.stop.load(Ordering::Relaxed) => Error::Interrupted,
        AttemptError::Job(error) => error,
        AttemptError::Code(Failed { what, words }) => {
            for line in &words {
                context.observer.log(name, line);
            }
            Error::Setting(Message::from(format!("{name} cannot be loaded: ")) + what)
        }
    }
}
