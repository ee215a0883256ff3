//! The registry of named apps and their flags. Turns a command line, or a job's spec, into a [`Job`]. An [`Entry`]
//! holds the flags and the help of an app, and builds its job.

#![warn(missing_docs)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches as _, value_parser};

use crate::app::App;
use crate::chain::{Chain, ChainFlags};
use crate::convert::{self, RowFlags};
use crate::dataset::{Dataset, DatasetFlags, Item};
use crate::graph::Pass;
use crate::job::{AppJob, Job};

type Build = Arc<dyn Fn(&ArgMatches, Files<'_>) -> Result<Box<dyn Job>, clap::Error> + Send + Sync>;
type ListFiles = Arc<dyn Fn(&ArgMatches) -> Result<Vec<String>, clap::Error> + Send + Sync>;

/// Where to find the files that an app's flags refer to.
#[derive(Clone, Copy, Debug)]
pub enum Files<'f> {
    /// The files are on this machine, at the paths given in the flags.
    Here,
    /// The files are not on this machine. The job is only inspected, not run.
    Elsewhere,
    /// The files were copied to this machine. Maps each name in the flags to the path of its copy. A folder has no
    /// entry itself, but an entry `FOLDER/FILE` for each of its files.
    Copies(&'f BTreeMap<String, PathBuf>),
}

/// An app that can be run by name.
#[derive(Clone)]
pub struct Entry {
    command: Command,
    example: String,
    build: Build,
    /// Lists the files that tasks need, for an app whose code is shipped with the job.
    list_files: Option<ListFiles>,
    paths: Vec<PathBuf>,
}

impl Entry {
    /// Registers an app whose struct fields are its command-line flags. The struct's doc comment becomes the help text.
    pub fn new<A: App + Args>(name: &'static str) -> Self {
        Self::with::<A>(name, |app| Ok(Box::new(AppJob(app))))
    }

    /// Registers an app whose job is built from its flags by `build`, which can validate the flags or choose among
    /// several jobs. An error from `build` is reported as a usage error.
    #[doc(hidden)]
    pub fn with<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
    ) -> Self {
        Self::from_builder::<F>(name, move |flags, _| build(flags), None)
    }

    /// An app of several steps, which `build` adds to a [`Chain`]. `F` provides the flags and the help, as for
    /// [`Entry::new`].
    pub fn chain<F: Args + 'static>(name: &'static str, build: impl Fn(F, &mut Chain) + Send + Sync + 'static) -> Self {
        Self::with(name, move |flags: ChainFlags<F>| {
            let mut chain = Chain::default();
            build(flags.app_flags, &mut chain);
            Arc::new(chain).into_job(flags.passes.pass)
        })
    }

    /// An app whose result is the [`Dataset`] that `build` returns. `F` provides the flags and the help, as for
    /// [`Entry::new`], or is `()`. The paths that the dataset reads are treated as input names. Users supply their
    /// files with `--input NAME=INPUT`.
    pub fn dataset<F: Args + 'static, T: Item + ?Sized>(
        name: &'static str,
        build: impl Fn(F) -> Dataset<T> + Send + Sync + 'static,
    ) -> Self {
        Self::with(name, move |flags: DatasetFlags<F>| {
            let dataset = build(flags.app_flags);
            dataset.job(flags.table, flags.pass)
        })
    }

    /// Registers an app that runs user code from files given in its flags. These files are shipped with the job.
    /// `list_files` lists all files that tasks need.
    #[doc(hidden)]
    pub fn with_code<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F, Files<'_>) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
        list_files: impl Fn(&F) -> Result<Vec<String>, String> + Send + Sync + 'static,
    ) -> Self {
        let list_files: ListFiles = Arc::new(move |matches| {
            let flags = F::from_arg_matches(matches)?;
            list_files(&flags).map_err(usage_error)
        });
        Self::from_builder::<F>(name, build, Some(list_files))
    }

    fn from_builder<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F, Files<'_>) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
        list_files: Option<ListFiles>,
    ) -> Self {
        let build: Build = Arc::new(move |matches, files| {
            let flags = F::from_arg_matches(matches)?;
            build(flags, files).map_err(usage_error)
        });
        let command = F::augment_args(Command::new(name));
        let example = "INPUT -o out/".into();
        Self { command, example, build, list_files, paths: Vec::new() }
    }

    /// Adds `--columns` and `--output-format` to a built-in app.
    pub(crate) fn with_rows(self) -> Self {
        let build_app = self.build;
        let build: Build = Arc::new(move |matches, files| {
            let flags = RowFlags::from_arg_matches(matches)?;
            let pass = matches.get_one::<Pass>("pass").cloned();
            let job = build_app(matches, files)?;
            if flags.are_unset() {
                return Ok(job);
            }

            let build_app = build_app.clone();
            let matches = matches.clone();
            let build: convert::Build = Arc::new(move |rows, _| {
                let job = build_app(&matches, Files::Elsewhere).map_err(|e| e.to_string())?;
                job.with_rows(rows).ok_or_else(|| "this app has no rows".into())
            });
            flags.job(pass, &build).map_err(usage_error)
        });

        let pass = Arg::new("pass").long("pass").hide(true).value_parser(value_parser!(Pass));
        Self { command: RowFlags::augment_args(self.command).arg(pass), build, ..self }
    }

    /// Sets the flags and inputs of the example in the help text. The help prefixes them with the command that runs the
    /// app.
    pub fn with_example(mut self, arguments: &str) -> Self {
        self.example = arguments.into();
        self
    }

    /// Flags and inputs of the example.
    #[doc(hidden)]
    pub fn example(&self) -> &str {
        &self.example
    }

    /// The app's name.
    pub fn name(&self) -> &str {
        self.command.get_name()
    }

    /// A one-line description of the app.
    #[doc(hidden)]
    pub fn about(&self) -> String {
        self.command.get_about().map(ToString::to_string).unwrap_or_default()
    }

    /// A clap command with the app's flags. The caller adds its own flags to it.
    #[doc(hidden)]
    pub fn command(&self) -> Command {
        self.command.clone()
    }

    /// Builds the job from the parsed flags.
    ///
    /// # Errors
    /// Fails if flags contradict each other, or name files that do not exist.
    #[doc(hidden)]
    pub fn job(&self, matches: &ArgMatches, files: Files<'_>) -> Result<Box<dyn Job>, clap::Error> {
        (self.build)(matches, files)
    }

    /// Lists the files and folders that must be shipped to tasks, as given in the parsed flags.
    ///
    /// # Errors
    /// Fails if flags contradict each other.
    #[doc(hidden)]
    pub fn files(&self, matches: &ArgMatches) -> Result<Vec<String>, clap::Error> {
        match &self.list_files {
            Some(list_files) => list_files(matches),
            None => Ok(Vec::new()),
        }
    }

    /// The paths that the [`Dataset`] reads, if the app was converted from one.
    #[doc(hidden)]
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Whether the app's code is shipped with the job.
    #[doc(hidden)]
    pub fn brings_code(&self) -> bool {
        self.list_files.is_some()
    }
}

/// Name of the app that compacts tables and drops their partitions. Every node has it, and no list of apps shows it.
pub const CARE_APP: &str = "_table";

impl Entry {
    /// The app [`CARE_APP`]. Its job has the table as its input, and appends to it.
    #[doc(hidden)]
    pub fn care() -> Self {
        Self::with(CARE_APP, |flags: convert::CareFlags| Ok(Box::new(convert::CareJob::new(flags))))
    }
}

/// Creates an app named `dataset` that has no flags of its own.
impl<T: Item + ?Sized> From<Dataset<T>> for Entry {
    fn from(dataset: Dataset<T>) -> Self {
        Self { paths: dataset.paths(), ..Self::dataset("dataset", move |()| dataset.clone()) }
    }
}

fn usage_error(e: String) -> clap::Error {
    clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("{e}\n"))
}
