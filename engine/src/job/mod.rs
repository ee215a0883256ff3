//! The interface for running jobs: the trait [`Job`], which erases the type of the app. [`tasks`] has the interface
//! that a cluster needs. `local` runs an app on this machine, and `map_only` is the job of native code without a
//! shuffle. `audit` finds mistakes in the functions of an app, and `results` compares two outputs. [`parts`] refuses a
//! number of parts that the app would override.

pub(crate) mod audit;
pub(crate) mod local;
pub(crate) mod map_only;
pub(crate) mod memory_dataset;
pub mod parts;
pub mod results;
pub mod sharing;
pub mod tasks;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::app::{App, Shuffle};
use crate::codec::Compression;
use crate::error::Error;
use crate::graph::{Graph, Pass};
use crate::input::Input;
pub use crate::options::*;
use crate::pipeline;
pub use crate::report::*;
use crate::row::{NO_ROWS, OutputFormat, Rows};
use crate::scratch::Scratch;
use crate::task::{self, MapOutput, MapTask, Object, Objects, PartOutput, ReduceTask, TaskPlan};
pub use audit::Mistake;
use memory_dataset::MemoryDataset;
use tasks::Tasks;

/// Destination of the result.
pub enum Target {
    /// A folder of parts.
    Folder {
        /// Path of the folder.
        path: PathBuf,
        /// Whether to replace an existing output at this path.
        overwrite: bool,
    },
    /// A stream that receives all parts, concatenated in order.
    Writer(Box<dyn Write + Send>),
    /// Parts for a later pass, in memory. Only for jobs that [write only parts](crate::job::Job::writes_only_parts).
    Memory(Arc<MemoryDataset>),
}

/// Builds the job that runs a pass, or returns an error message if the pass is invalid.
pub type PassJob = Box<dyn Fn(&Pass) -> Result<Box<dyn Job>, String> + Sync>;

/// The steps of a job, and the jobs of their passes.
pub struct Steps {
    /// The steps, checked by [`Graph::check`].
    pub graph: Graph,
    /// Builds the job of a pass on this machine.
    pub job: PassJob,
    /// Extra flags that a cluster passes to the app, so that it builds the same job there. They are added to the app's
    /// own flags and [`Pass::flag`].
    pub flags: Vec<String>,
}

impl Steps {
    /// These steps, with [`Job::trace_inputs`] called on a pass that maps the input straight to the output.
    #[must_use]
    pub fn tracing_inputs(self) -> Self {
        let job_of = self.job;
        let job: PassJob = Box::new(move |pass: &Pass| {
            let mut job = job_of(pass)?;
            if pass.is_only() {
                job.trace_inputs();
            }
            Ok(job)
        });
        Self { graph: self.graph, job, flags: self.flags }
    }
}

/// A job over an app of any type.
pub trait Job: Send + Sync {
    /// Describes what [`Job::run`] would do with these inputs.
    ///
    /// # Errors
    /// Returns the errors that [`Job::run`] reports before it does any work.
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error>;

    /// Runs the job to completion. `app` is the app's name for the manifest.
    ///
    /// # Errors
    /// Returns the first error. A target folder is then unchanged: no output of the job is visible in it.
    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error>;

    /// Looks for functions in Rust that break the rules of [`App`], and so make the job's result nondeterministic.
    /// Stops at the first mistake that is certain. `inputs` has the files of each input of the job. All pairs are held
    /// in memory, and mapped several times.
    ///
    /// # Errors
    /// Fails if an input cannot be read, or a step fails.
    fn audit(&self, _inputs: &[Vec<Input>], _: &Options, _: &Context<'_>) -> Result<Vec<Mistake>, Error> {
        Ok(Vec::new())
    }

    /// How the job runs on a cluster. `None` for a job with steps, because only its passes have tasks.
    fn tasks(&self) -> Option<&dyn Tasks> {
        None
    }

    /// [`Job::tasks`], for a caller that has already divided a job with steps into its passes.
    ///
    /// # Errors
    /// Fails if the job has no tasks of its own.
    fn require_tasks(&self) -> Result<&dyn Tasks, Error> {
        self.tasks().ok_or_else(|| Error::Usage("this job has steps, and no tasks of its own".into()))
    }

    /// The job's steps, if it has some. The caller then runs their passes instead of this job. May run user code.
    ///
    /// # Errors
    /// Fails if the code cannot be loaded, or its steps have a mistake.
    fn steps(&self, _: &Options, _: &Context<'_>) -> Result<Option<Steps>, Error> {
        Ok(None)
    }

    /// If the job's code creates this input file itself when it is loaded, returns the path of the created file, to be
    /// read instead. The file exists until the job is dropped. May run user code.
    ///
    /// # Errors
    /// Fails if the code cannot be loaded.
    fn own_input(&self, _: &Path, _: &Options, _: &Context<'_>) -> Result<Option<PathBuf>, Error> {
        Ok(None)
    }

    /// The graph of [`Job::steps`], if it is known without running user code.
    fn graph(&self) -> Option<Graph> {
        None
    }

    /// The capabilities that each of its [remote functions](sharing::Remote) requires.
    fn remote_requires(&self) -> Vec<Vec<String>> {
        let remotes = self.tasks().and_then(Tasks::sharing).map(sharing::Sharing::remotes);
        remotes.unwrap_or_default().iter().map(|remote| remote.requires.clone()).collect()
    }

    /// Whether the job writes no files besides its parts. Only such a job can write to [`Target::Memory`].
    fn writes_only_parts(&self) -> bool {
        false
    }

    /// Makes [`Job::run`] and [`Job::steps`] keep the columns of an existing table, to which the output is appended.
    fn keep_schema(&mut self, _: &crate::output::table::Schema) {}

    /// Asks the job to report which input has given which rows, for a table that records its inputs. A job that cannot
    /// tell reports nothing.
    fn trace_inputs(&mut self) {}

    /// What the job does to its table, if it merges parts or drops rows instead of adding rows.
    fn care(&self) -> Option<crate::output::table::Care> {
        None
    }

    /// Maximum number of attempts per task, if the job sets it.
    fn attempts(&self) -> Option<u32> {
        None
    }

    /// Whether the job has an effect only once the program that submitted it commits the output. A cluster refuses to
    /// retry such a job, because nobody would commit.
    fn needs_submitter(&self) -> bool {
        false
    }

    /// Codec of the parts, if the job sets it. [`Options::compress`] overrides it.
    fn compression(&self) -> Option<Compression> {
        None
    }

    /// Notes for the user about the job's flags, before it runs.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// The format that the job's last step converts its output to, if it has one.
    fn output_format(&self) -> Option<OutputFormat> {
        None
    }

    /// Applies these row settings to the job of an app. Returns the new job and the names of the app's columns, or
    /// `None` for other kinds of jobs.
    fn with_rows(self: Box<Self>, _: Rows) -> Option<(Box<dyn Job>, &'static [&'static str])> {
        None
    }

    /// How the values of a key are grouped.
    fn shuffle(&self) -> Shuffle {
        Shuffle::Group
    }
}

/// The [`Job`] of an app.
pub struct AppJob<A>(pub A);

/// The job of an app, with settings for reading and writing rows.
struct RowsJob<A>(A, Rows);

/// A job that runs an app.
trait OfApp: Send + Sync + 'static {
    type App: App;

    fn app(&self) -> &Self::App;

    fn rows(&self) -> &Rows;

    fn into_app(self) -> Self::App;
}

impl<A: App> OfApp for AppJob<A> {
    type App = A;

    fn app(&self) -> &A {
        &self.0
    }

    fn rows(&self) -> &Rows {
        &NO_ROWS
    }

    fn into_app(self) -> A {
        self.0
    }
}

impl<A: App> OfApp for RowsJob<A> {
    type App = A;

    fn app(&self) -> &A {
        &self.0
    }

    fn rows(&self) -> &Rows {
        &self.1
    }

    fn into_app(self) -> A {
        self.0
    }
}

impl<J: OfApp> Job for J {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        local::plan(self.app(), inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        local::run(self.app(), self.rows(), app, inputs, options, target, context)
    }

    fn audit(&self, inputs: &[Vec<Input>], options: &Options, context: &Context<'_>) -> Result<Vec<Mistake>, Error> {
        let name = std::any::type_name::<J::App>();
        audit::audit_app(self.app(), self.app().format(), name, inputs, options, context)
    }

    fn writes_only_parts(&self) -> bool {
        self.app().extra_files(&[]).is_empty()
    }

    fn with_rows(self: Box<Self>, rows: Rows) -> Option<(Box<dyn Job>, &'static [&'static str])> {
        let columns = self.app().columns();
        Some((Box::new(RowsJob(self.into_app(), rows)), columns))
    }

    fn shuffle(&self) -> Shuffle {
        J::App::SHUFFLE
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl<J: OfApp> Tasks for J {
    fn folds_to_few_keys(&self) -> bool {
        pipeline::AnyApp::folds_to_few_keys(self.app())
    }

    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        task::plan::plan(self.app(), objects, options, target)
    }

    fn survey(
        &self,
        inputs: &[Object],
        parts: u32,
        objects: &dyn Objects,
        options: &Options,
    ) -> Result<Vec<Vec<u8>>, Error> {
        task::survey(self.app(), self.rows(), inputs, parts, objects, options)
    }

    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        task::map(self.app(), self.rows(), task, objects, scratch, options, context)
    }

    fn reads_merged_segments(&self) -> bool {
        true
    }

    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        task::reduce(self.app(), self.rows(), task, scratch, options, context)
    }

    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        self.app().extra_files(inputs)
    }
}
