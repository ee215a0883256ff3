//! Puts the form's app, files, commands and flags together, and checks that the app uses all of them.

use std::path::Path;

use gristmill_engine::error::flags_problem;
use gristmill_engine::job::Job;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::normalise_flags::STREAMING;
use gristmill_proto::v1 as api;

use super::files::parse_app_files;
use super::flags::Flags;
use super::mistake::Mistake;
use crate::ui::submit::{Field, Form};

const PYTHON: &str = "python";
const WASM: &str = "wasm";

/// The app that the form has chosen.
pub(super) struct Chosen {
    /// The app that runs the job.
    pub(super) entry: Entry,
    /// The stored flags and files, if the app was pushed.
    pub(super) pushed: Option<api::App>,
}

impl Chosen {
    /// The app as a job's spec has it.
    pub(super) fn app(&self, form: &Form, flags: &Flags) -> Result<api::App, Mistake> {
        self.check_flags(flags)?;
        let files = parse_app_files(&form.files)?;
        let has_own_code = self.pushed.is_none() && self.entry.brings_code();
        if !has_own_code && let Some(file) = files.first() {
            return Err(Mistake::UnusedFile { app: form.app.clone(), file: file.path.clone() });
        }

        let mut arguments = script_flags(form, flags)?;
        arguments.extend_from_slice(&flags.words);
        if let Some(pushed) = &self.pushed {
            return Ok(with_flags(pushed, &form.app, arguments));
        }

        if has_own_code {
            let names: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
            arguments = self.with_files(arguments, &names)?;
        }
        Ok(api::App { name: form.app.clone(), arguments, files, ..Default::default() })
    }

    /// Builds the job, to look at its settings. No code of the user runs.
    pub(super) fn job(&self, arguments: &[String]) -> Result<Box<dyn Job>, Mistake> {
        let command = self.entry.command().no_binary_name(true).disable_help_flag(true);
        let matches = command.try_get_matches_from(arguments);
        let job = matches.and_then(|matches| self.entry.job(&matches, Files::Elsewhere));
        job.map_err(|e| self.wrong_flags(&e.to_string()))
    }

    /// The files that these arguments name.
    fn named_files(&self, arguments: &[String]) -> Result<Vec<String>, Mistake> {
        let command = self.entry.command().no_binary_name(true).disable_help_flag(true);
        let matches = command.try_get_matches_from(arguments);
        let files = matches.and_then(|matches| self.entry.files(&matches));
        files.map_err(|e| self.wrong_flags(&e.to_string()))
    }

    fn wrong_flags(&self, error: &str) -> Mistake {
        Mistake::AppFlags { app: self.entry.name().into(), problem: flags_problem(error) }
    }

    /// Refuses the flags that the app parses, but that only the command line acts on. Their ids begin with `job.`.
    fn check_flags(&self, flags: &Flags) -> Result<(), Mistake> {
        // `streaming` takes plain inputs with `--input`, which belong into a field. Other apps take named ones.
        if self.entry.name() == STREAMING {
            flags.check_for_fields()?;
        }

        let command = self.entry.command();
        let job_flags = command.get_arguments().filter(|flag| flag.get_id().as_str().starts_with("job."));
        for flag in job_flags.filter_map(|flag| flag.get_long()) {
            let flag = format!("--{flag}");
            if flags.has(&flag) {
                return Err(Mistake::CommandLineFlag(flag));
            }
        }
        flags.check_for_fields()
    }

    /// Adds the uploaded files that the arguments do not name yet.
    fn with_files(&self, mut arguments: Vec<String>, files: &[&str]) -> Result<Vec<String>, Mistake> {
        let app = self.entry.name();
        let takes_main_file = app == PYTHON || app == WASM;
        if takes_main_file && self.named_files(&arguments).is_err() {
            let main = main_file(app, files).ok_or_else(|| Mistake::NoCode { app: app.into() })?;
            if !arguments.iter().any(|word| word == "--") {
                arguments.push("--".into());
            }
            arguments.push(main.into());
        }

        let named = self.named_files(&arguments)?;
        if let Some(missing) = named.iter().find(|name| !files.contains(&name.as_str())) {
            return Err(Mistake::MissingFile(missing.clone()));
        }

        let mut shipped = Vec::new();
        for &file in files {
            if named.iter().any(|name| name == file) {
                continue;
            }
            if app != PYTHON && app != STREAMING {
                return Err(Mistake::UnusedFile { app: app.into(), file: file.into() });
            }
            shipped.push(format!("--file={file}"));
        }
        Ok([shipped, arguments].concat())
    }
}

/// The file that is the app itself: the first with the app's extension, or else the first.
fn main_file<'f>(app: &str, files: &[&'f str]) -> Option<&'f str> {
    let wanted = if app == PYTHON { "py" } else { "wasm" };
    let has_extension = |file: &&&str| Path::new(file).extension().is_some_and(|extension| extension == wanted);
    files.iter().find(has_extension).or(files.first()).copied()
}

/// The fields for the commands of `streaming`, as its flags.
fn script_flags(form: &Form, flags: &Flags) -> Result<Vec<String>, Mistake> {
    let is_streaming = form.app == STREAMING;
    let fields = [(Field::Mapper, "--mapper", form.mapper.trim()), (Field::Reducer, "--reducer", form.reducer.trim())];
    let mut arguments = Vec::new();
    for (field, flag, command) in fields {
        if command.is_empty() {
            continue;
        }
        if !is_streaming {
            return Err(Mistake::NotStreaming { field, app: form.app.clone() });
        }
        if flags.has(flag) {
            return Err(Mistake::Contradiction { field, flag });
        }
        arguments.push(format!("{flag}={command}"));
    }

    if is_streaming && form.mapper.trim().is_empty() && !flags.has("--mapper") {
        return Err(Mistake::NoMapper);
    }
    Ok(arguments)
}

/// A pushed app with more flags. They follow the app's own flags, and precede `--` and its positional values.
fn with_flags(pushed: &api::App, full_name: &str, flags: Vec<String>) -> api::App {
    let mut arguments = pushed.arguments.clone();
    let end_of_flags = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
    arguments.splice(end_of_flags..end_of_flags, flags.iter().cloned());
    api::App { arguments, pushed: full_name.into(), flags, ..pushed.clone() }
}
