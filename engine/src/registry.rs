//! Apps by name, with their flags. Turns a command line, or a job's spec, into a [`Job`]. An [`Entry`] holds the flags
//! and the help of an app, and builds its job.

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
type Named = Arc<dyn Fn(&ArgMatches) -> Result<Vec<String>, clap::Error> + Send + Sync>;

/// Location of the files that an app's flags name.
#[derive(Clone, Copy, Debug)]
pub enum Files<'f> {
    /// On this machine, under the names in the flags.
    Here,
    /// Not on this machine: the job is only inspected, not run.
    Elsewhere,
    /// In copies on this machine. Maps each name in the flags to the path of its copy. A folder has an entry
    /// `FOLDER/FILE` for each of its files instead.
    Copies(&'f BTreeMap<String, PathBuf>),
}

/// An app that can be run by name.
#[derive(Clone)]
pub struct Entry {
    command: Command,
    example: String,
    build: Build,
    /// Lists the files that tasks need, for an app whose code is shipped with the job.
    named: Option<Named>,
    paths: Vec<PathBuf>,
}

impl Entry {
    /// An app whose fields are its flags. Its documentation comment is the help.
    pub fn new<A: App + Args>(name: &'static str) -> Self {
        Self::with::<A>(name, |app| Ok(Box::new(AppJob(app))))
    }

    /// An app whose flags choose among several jobs or need a check. An error of `build` is reported as wrong usage.
    pub fn with<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
    ) -> Self {
        Self::made::<F>(name, move |flags, _| build(flags), None)
    }

    /// An app of several steps, which `build` adds to a [`Chain`]. `F` provides the flags and the help, as for
    /// [`Entry::new`].
    pub fn chain<F: Args + 'static>(name: &'static str, build: impl Fn(F, &mut Chain) + Send + Sync + 'static) -> Self {
        Self::with(name, move |flags: ChainFlags<F>| {
            let mut chain = Chain::default();
            build(flags.own, &mut chain);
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
        Self::with(name, move |flags: DatasetFlags<F>| build(flags.own).job(flags.table, flags.pass))
    }

    /// An app whose flags name its code, which is shipped with the job. `named` lists all files that tasks need.
    pub fn with_code<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F, Files<'_>) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
        named: impl Fn(&F) -> Result<Vec<String>, String> + Send + Sync + 'static,
    ) -> Self {
        let named: Named = Arc::new(move |matches| named(&F::from_arg_matches(matches)?).map_err(of_usage));
        Self::made::<F>(name, build, Some(named))
    }

    fn made<F: Args + 'static>(
        name: &'static str,
        build: impl Fn(F, Files<'_>) -> Result<Box<dyn Job>, String> + Send + Sync + 'static,
        named: Option<Named>,
    ) -> Self {
        let build: Build =
            Arc::new(move |matches, files| build(F::from_arg_matches(matches)?, files).map_err(of_usage));
        let (command, example) = (F::augment_args(Command::new(name)), "INPUT -o out/".into());
        Self { command, example, build, named, paths: Vec::new() }
    }

    /// Adds `--columns` and `--output-format` to a built-in app.
    pub(crate) fn with_rows(self) -> Self {
        let own = self.build;
        let build: Build = Arc::new(move |matches, files| {
            let (flags, pass) = (RowFlags::from_arg_matches(matches)?, matches.get_one::<Pass>("pass").cloned());
            let job = own(matches, files)?;
            if flags.are_unset() {
                return Ok(job);
            }
            let (own, matches) = (own.clone(), matches.clone());
            let build: convert::Build = Arc::new(move |rows, _| {
                let job = own(&matches, Files::Elsewhere).map_err(|e| e.to_string())?;
                job.with_rows(rows).ok_or_else(|| "this app has no rows".into())
            });
            flags.job(pass, &build).map_err(of_usage)
        });
        let pass = Arg::new("pass").long("pass").hide(true).value_parser(value_parser!(Pass));
        Self { command: RowFlags::augment_args(self.command).arg(pass), build, ..self }
    }

    /// Sets the example for the help: flags and inputs. The program that contains the app puts its own command before
    /// them.
    pub fn with_example(mut self, arguments: &str) -> Self {
        self.example = arguments.into();
        self
    }

    /// Flags and inputs of the example.
    pub fn example(&self) -> &str {
        &self.example
    }

    /// The app's name.
    pub fn name(&self) -> &str {
        self.command.get_name()
    }

    /// What the app does, in a line.
    pub fn about(&self) -> String {
        self.command.get_about().map(ToString::to_string).unwrap_or_default()
    }

    /// The app's flags as a command, to which the caller adds its own.
    pub fn command(&self) -> Command {
        self.command.clone()
    }

    /// The job for parsed flags.
    ///
    /// # Errors
    /// Fails if flags contradict each other, or name files that do not exist.
    pub fn job(&self, matches: &ArgMatches, files: Files<'_>) -> Result<Box<dyn Job>, clap::Error> {
        (self.build)(matches, files)
    }

    /// The files and folders that parsed flags name and that tasks need.
    ///
    /// # Errors
    /// Fails if flags contradict each other.
    pub fn files(&self, matches: &ArgMatches) -> Result<Vec<String>, clap::Error> {
        self.named.as_ref().map_or(Ok(Vec::new()), |named| named(matches))
    }

    /// The paths that the [`Dataset`] reads, if the app was converted from one.
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Whether the app's code is shipped with the job.
    pub fn brings_code(&self) -> bool {
        self.named.is_some()
    }
}

/// Creates an app named `dataset` that has no flags of its own.
impl<T: Item + ?Sized> From<Dataset<T>> for Entry {
    fn from(dataset: Dataset<T>) -> Self {
        Self { paths: dataset.paths(), ..Self::dataset("dataset", move |()| dataset.clone()) }
    }
}

fn of_usage(e: String) -> clap::Error {
    clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("{e}\n"))
}
