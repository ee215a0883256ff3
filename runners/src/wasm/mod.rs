//! `run wasm`: runs an app that is a WebAssembly component. The app can only compute: it has no files, network or
//! clock.
//!
//! `app.wit` defines what an app exports and may import. `component` loads a component, or builds one from a plain
//! module. `session` runs a task in an instance of its own, on the calling thread. The host limits the memory that it
//! grants, and a clock thread limits the time of calls. Source of the format: the component model's `Explainer.md` and
//! `CanonicalABI.md`.

mod component;
mod pages;
mod session;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use gristmill_engine::error::Error;
use gristmill_engine::job::{Context, Job};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{Attempt, AttemptError, Counters, Failed, Input, Reduces, Runner, Session, Stage};

use component::App;
use gristmill_engine::mem::limit;
use gristmill_engine::sizes::Size;
use session::Task;

/// The app's name.
pub const NAME: &str = "wasm";

/// Maximum memory that an app gets by default, in bytes.
const MAX_DEFAULT_MEMORY: u64 = 1 << 30;
/// Largest app that a worker compiles, in bytes. Compiling needs several times the app's size in memory.
const MAX_APP: u64 = 64 << 20;
/// Maximum `--timeout` on a worker, in seconds. Nothing else can interrupt a call, so cancelling a job or draining a
/// worker may take this long.
const MAX_TIME: u64 = 240;
/// Bytes that a module can address.
const MAX_MEMORY: u64 = 4 << 30;
const MIN_SPLIT_BYTES: u64 = 4 << 20;
const MAX_SPLIT_BYTES: u64 = 256 << 20;

/// Run an app that is a WebAssembly component
///
/// The component exports functions that map and reduce batches of records (see docs/guides/wasm.md). It has no access to
/// files, the network or a clock. A plain module with these functions works too.
#[derive(clap::Args)]
struct Flags {
    /// File of the component or module
    #[arg(id = "wasm.app", value_name = "APP.wasm")]
    app: PathBuf,
    /// Skip the shuffle: the output of map is the result
    #[arg(long)]
    map_only: bool,
    /// Maximum memory of a task; by default an equal share of the machine's for each thread, up to 1 GiB
    #[arg(long, value_name = "SIZE")]
    task_memory: Option<Size>,
    /// Maximum seconds for one call of a function
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,
    /// Maximum number of attempts of a task
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    attempts: u32,
}

/// The app's entry for the registry. `memory` is the worker's memory for the code of a task, in bytes; `None` outside
/// of workers.
pub fn entry(memory: Option<u64>) -> Entry {
    let build = move |flags: Flags, files: Files<'_>| job(flags, files, memory);
    let needed_files = |flags: &Flags| Ok(vec![flags.app.to_string_lossy().into_owned()]);
    Entry::with_code::<Flags>(NAME, build, needed_files).with_example("app.wasm books/ -o out/")
}

fn job(flags: Flags, files: Files<'_>, worker_memory: Option<u64>) -> Result<Box<dyn Job>, String> {
    let name = flags.app.to_string_lossy();
    let path = match files {
        Files::Here => Some(&flags.app),
        Files::Elsewhere => None,
        Files::Copies(copies) => {
            Some(copies.get(&*name).ok_or_else(|| format!("the job was submitted without {name}"))?)
        }
    };
    if worker_memory.is_some()
        && let Some(path) = path
        && std::fs::metadata(path).is_ok_and(|file| file.len() > MAX_APP)
    {
        return Err(format!("{name} is larger than {}, the limit for apps on a worker", Size(MAX_APP)));
    }

    let bytes = match path {
        Some(path) => std::fs::read(path).map_err(|e| format!("cannot read {name}: {e}"))?,
        None => Vec::new(),
    };
    if let Some(limit) = worker_memory {
        crate::within("--task-memory", flags.task_memory, Size(limit))?;
        if flags.timeout > MAX_TIME {
            // A call cannot be interrupted from outside: cancelling a job or draining a worker waits for it.
            return Err(format!("--timeout {} exceeds {MAX_TIME} s, the limit of a call on a cluster", flags.timeout));
        }
    }

    let reduces = if flags.map_only { Reduces::None } else { Reduces::Code };
    let component = Component { bytes, flags, memory: worker_memory, app: OnceLock::new() };
    Ok(Box::new(crate::packed_job(Box::new(component), reduces)))
}

/// A component that runs a job.
struct Component {
    bytes: Vec<u8>,
    flags: Flags,
    /// The worker's memory for the code of a task, in bytes; `None` outside of workers.
    memory: Option<u64>,
    app: OnceLock<App>,
}

impl Runner for Component {
    fn prepare(&self, _: &std::path::Path, context: &Context<'_>) -> Result<(), Error> {
        let equal_share = || limit::total_bytes() / context.exec.threads().max(1) as u64;
        let default_memory = || self.memory.unwrap_or_else(equal_share).min(MAX_DEFAULT_MEMORY);
        let memory = self.flags.task_memory.map_or_else(default_memory, |size| size.0);
        let limits =
            component::Limits { memory: memory.min(MAX_MEMORY), time: Duration::from_secs(self.flags.timeout) };

        // Report a status, because compiling a large app can take a minute.
        let status = format!("compiling {}", self.flags.app.display());
        context.observer.so_far("setup", &Counters::new(), Some(&status));
        let app = App::load(&self.bytes, limits)
            .map_err(|e| Error::Usage(format!("{} is not an app: {e}", self.flags.app.display())))?;
        self.app.set(app).map_err(|_| Error::Usage("a job runs once".into()))
    }

    fn has(&self, stage: Stage) -> bool {
        // The map stage combines its own output.
        stage != Stage::Combine
    }

    fn attempts(&self, _: Stage) -> u32 {
        self.flags.attempts
    }

    /// Chooses few, large tasks. The more input an instance reads, the less memory it needs and the less output it
    /// writes per input byte.
    fn split_bytes(&self, total: u64, threads: u64) -> u64 {
        total.div_ceil(threads).clamp(MIN_SPLIT_BYTES, MAX_SPLIT_BYTES)
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let failed = |what: String| Failed { what: what.into(), words: Vec::new() };
        let app = self.app.get().ok_or_else(|| failed("its component is not loaded".into()))?;
        Ok(Box::new(Task::begin(app, attempt)?))
    }

    /// Saves nothing: an app sees only its input, so running the same command again reproduces the failure.
    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

/// Loads bytes as an app, and maps a few lines with it.
#[cfg(feature = "fuzz")]
pub fn fuzz(bytes: &[u8]) {
    let limits = component::Limits { memory: 4 << 20, time: Duration::from_millis(500) };
    let Ok(app) = App::load(bytes, limits) else { return };
    let format = gristmill_engine::app::Format::Lines;
    let attempt = Attempt {
        skip_bad_records: 0,
        job: "",
        stage: Stage::Map,
        task: 0,
        number: 0,
        id: 0,
        split: None,
        format,
        maps: 1,
        reduces: 2,
        observer: &(),
    };

    let Ok(mut task) = Task::begin(&app, &attempt) else { return };
    let mut out = Vec::new();
    let mapped = task.exchange(b"one\ntwo\nthree\n", &mut out).and_then(|_| task.finish(&mut out));
    if mapped.is_ok() {
        assert!(
            gristmill_engine::runner::packed::each(&out, |_, _| ()).is_empty(),
            "the output is not a list of pairs"
        );
    }
}
