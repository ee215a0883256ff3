//! User code on a cluster. A worker's flags determine whether it runs users' programs, and what those programs may do.
//! The sandbox itself is in `gristmill_runners`, and `isolation` lists what it must hide. `make_portable` makes a submission
//! independent of files that exist only on the user's machine.

use clap::{ArgMatches, Command};
use gristmill_engine::registry::Entry;
use gristmill_proto::v1 as api;
#[cfg(feature = "scripts")]
use gristmill_runners::{python, streaming, streaming::mrjob};

#[cfg(feature = "scripts")]
use super::isolation::{self, Isolation};
use crate::cli::client::ClusterArgs;
use crate::cli::output::Failure;
use gristmill_engine::mem::limit;
use gristmill_engine::sizes::Size;
#[cfg(feature = "scripts")]
use gristmill_runners::sandbox::flags::Policy;
use gristmill_server::boot::WorkerPart;

/// Minimum memory for a task's code in bytes, unless the administrator sets another value.
const MIN_MEMORY: u64 = 256 << 20;

const HEADING: &str = "User code";
/// The capability that functions with `num_gpus` require.
#[cfg(feature = "scripts")]
const GPU: &str = "gpu";

// Not a doc comment, because clap would use it as the help text of the command.
#[derive(clap::Args)]
struct CodeFlags {
    /// Whether this worker runs programs of jobs (streaming, python) in a sandbox: never, isolated (without network) or
    /// network (if the job asks for it); WebAssembly apps always run
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "WHICH", default_value = "never", help_heading = HEADING)]
    processes: Processes,
    /// What the kernel must support for programs of jobs; auto: Landlock and seccomp; required: the complete sandbox;
    /// optional: nothing, although without Landlock every job can read and change the store and this node's keys
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "WHEN", default_value = "auto", help_heading = HEADING)]
    sandbox: Isolation,
    /// File or folder that programs of jobs may read, besides their own and the system's; may be given several times
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    sandbox_read: Vec<std::path::PathBuf>,
    /// Device that programs of jobs may use, such as /dev/nvidia0, or with a * at its end all whose names begin so; may be given
    /// several times
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    sandbox_device: Vec<std::path::PathBuf>,
    /// GPUs for functions with num_gpus, as CUDA_VISIBLE_DEVICES names them, such as 0,1; adds the capability gpu
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = super::nodes::capability, help_heading = HEADING)]
    gpus: Vec<String>,
    /// Maximum bytes that a task's program may write to its folder
    #[cfg(feature = "scripts")]
    #[arg(long, value_name = "SIZE", default_value = "10GiB", help_heading = HEADING)]
    code_scratch: Size,
    /// Memory for the code of one task, in addition to --memory; by default an equal share of the remaining memory for
    /// each slot
    #[arg(long, value_name = "SIZE", help_heading = HEADING)]
    code_memory: Option<Size>,
}

/// Which programs of jobs run on a worker.
#[cfg(feature = "scripts")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Processes {
    /// Run no programs of jobs
    Never,
    /// Run programs of jobs, but without network access
    Isolated,
    /// Run all programs of jobs, with network access for jobs that ask for it
    Network,
}

/// Adds the flags that control user code on a worker.
pub(super) fn flags(command: Command) -> Command {
    <CodeFlags as clap::Args>::augment_args(command)
}

/// The apps that a worker runs: the built-in ones, and the kinds of user code that its administrator allows. By
/// default, the memory that remains after `--memory` is divided equally among the slots, for user code. A worker in a
/// pod also advertises its Python versions as capabilities.
pub(super) fn worker_apps(
    entries: &[Entry],
    matches: &ArgMatches,
    part: &mut WorkerPart,
) -> Result<Vec<Entry>, Failure> {
    let flags = <CodeFlags as clap::FromArgMatches>::from_arg_matches(matches)?;
    let memory = match flags.code_memory {
        Some(Size(bytes)) => bytes,
        None => {
            let spare_memory = limit::total_bytes().saturating_sub(part.memory);
            let per_slot = spare_memory / u64::from(part.slots.max(1));
            per_slot.max(MIN_MEMORY)
        }
    };

    // User code may use three quarters of the scratch space. The rest is reserved for the engine's segments and spills.
    #[cfg(feature = "scripts")]
    let shared_scratch = part.scratch.map(|total| total / 4 * 3);
    #[cfg(feature = "scripts")]
    let policy = Policy {
        required: flags.sandbox == Isolation::Required,
        network: flags.processes == Processes::Network,
        readable: flags.sandbox_read.clone(),
        private: isolation::private_paths(matches).into_iter().map(|private| private.path).collect(),
        memory,
        devices: all_devices(&flags.sandbox_device)?,
        gpus: flags.gpus.clone(),
        scratch: flags.code_scratch.0.min(shared_scratch.unwrap_or(u64::MAX)),
        shared_scratch,
    };

    #[cfg(feature = "scripts")]
    if !flags.gpus.is_empty() && !part.capabilities.iter().any(|word| word == GPU) {
        part.capabilities.push(GPU.into());
    }

    #[cfg(feature = "scripts")]
    let is_pod = !part.uid.is_empty();
    #[cfg(feature = "scripts")]
    if flags.processes != Processes::Never && is_pod {
        let new: Vec<_> = pythons().into_iter().filter(|word| !part.capabilities.contains(word)).collect();
        if part.capabilities.len() + new.len() <= gristmill_cluster::control::limits::CAPABILITIES {
            part.capabilities.extend(new);
        }
    }

    #[cfg(feature = "scripts")]
    if flags.processes != Processes::Never {
        isolation::check(flags.sandbox, &policy, matches)?;
    }

    #[cfg_attr(not(feature = "scripts"), expect(clippy::unnecessary_filter_map, reason = "only scripts are left out"))]
    let chosen = entries.iter().filter_map(|entry| match entry.name() {
        #[cfg(feature = "scripts")]
        streaming::NAME | python::NAME | mrjob::NAME if flags.processes == Processes::Never => None,
        #[cfg(feature = "scripts")]
        streaming::NAME => Some(streaming::entry(Some(policy.clone()))),
        #[cfg(feature = "scripts")]
        python::NAME => Some(python::entry(Some(policy.clone()))),
        #[cfg(feature = "scripts")]
        mrjob::NAME => Some(mrjob::entry(Some(policy.clone()))),
        #[cfg(feature = "wasm")]
        gristmill_runners::wasm::NAME => Some(gristmill_runners::wasm::entry(Some(memory))),
        _ => Some(entry.clone()),
    });

    let chosen = chosen.collect();
    // Avoid an unused-variable warning in builds without support for user code.
    let _ = memory;
    Ok(chosen)
}

#[cfg(feature = "scripts")]
fn all_devices(patterns: &[std::path::PathBuf]) -> Result<Vec<std::path::PathBuf>, Failure> {
    let mut found = Vec::new();
    for pattern in patterns {
        found.extend(devices(pattern)?);
    }
    Ok(found)
}

/// Lists the paths in a folder, skipping whatever cannot be read.
#[cfg(feature = "scripts")]
fn paths_in(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).collect()
}

/// The devices that a value of `--sandbox-device` names.
#[cfg(feature = "scripts")]
fn devices(path: &std::path::Path) -> Result<Vec<std::path::PathBuf>, Failure> {
    let text = path.to_string_lossy();
    let siblings = path.parent().map(paths_in).unwrap_or_default();
    let is_named = |other: &std::path::PathBuf| match text.strip_suffix('*') {
        Some(start) => other.to_string_lossy().starts_with(start),
        None => other == path,
    };
    let is_device =
        |path: &std::path::PathBuf| path.canonicalize().is_ok_and(|real| real.starts_with("/dev") && !real.is_file());

    let found: Vec<_> = siblings.into_iter().filter(is_named).filter(is_device).collect();
    if found.is_empty() {
        return Err(Failure::Usage(format!("--sandbox-device {text}: there is no such device")));
    }
    Ok(found)
}

/// The versions of Python in `PATH`, as in "python3.13".
#[cfg(feature = "scripts")]
fn pythons() -> std::collections::BTreeSet<String> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let folders: Vec<_> = std::env::split_paths(&search_path).collect();
    let programs = folders.iter().flat_map(|folder| paths_in(folder));
    let linked = folders.iter().filter_map(|folder| folder.join("python3").canonicalize().ok());
    let names = programs.chain(linked).filter_map(|path| Some(path.file_name()?.to_str()?.to_string()));
    let is_versioned_python =
        |name: &String| name.strip_prefix("python3.").is_some_and(|minor| minor.parse::<u8>().is_ok());
    names.filter(is_versioned_python).collect()
}

/// Adds the local dependencies of a submission to its `arguments`: the settings of `-conf` files, or Python's virtual
/// environment and modules. Returns the files that it uploaded, and passes notes for the user to `on_note`.
#[cfg(feature = "scripts")]
pub(super) fn make_portable(
    cluster: &ClusterArgs,
    requires: &[String],
    entry: &Entry,
    matches: &ArgMatches,
    arguments: &mut Vec<String>,
    on_note: &mut dyn FnMut(&str),
) -> Result<Vec<api::AppFile>, Failure> {
    match entry.name() {
        streaming::NAME if entry.brings_code() => {
            let note = streaming::inline_settings(matches, arguments).map_err(Failure::Usage)?;
            if let Some(note) = &note {
                on_note(note);
            }
        }
        python::NAME | mrjob::NAME if entry.brings_code() => {
            super::environments::check_processor(|| cluster.clone().channel(), entry.name(), matches, requires)?;
            let environment = super::environments::ship(|| cluster.clone().channel(), matches)?;
            let mut files = environment.files();
            let notes = environment.notes;
            if !files.is_empty() {
                arguments.insert(0, format!("--file={}", python::PACKED));
            }

            let max_bytes = gristmill_cluster::control::limits::FILE_BYTES;
            let modules = match matches.try_get_one::<std::path::PathBuf>("job.modules") {
                Ok(Some(folder)) => {
                    let mut modules = python::pack::modules_in(vec![folder.clone()], max_bytes);
                    // Drop the first note, because it names a Dataset's temporary folder.
                    if modules.archive.is_some() {
                        modules.notes.remove(0);
                    }
                    modules
                }
                _ => python::pack::modules(max_bytes),
            };

            for note in notes.iter().chain(&modules.notes) {
                on_note(note);
            }

            if let Some(archive) = modules.archive {
                arguments.insert(0, format!("--archives={}", python::MODULES));
                let sources = [(python::MODULES.into(), archive.path().into())];
                let uploaded = super::app::send(cluster.clone().channel()?, &sources)?;
                files.extend(uploaded);
            }
            return Ok(files);
        }
        _ => {}
    }
    Ok(Vec::new())
}

#[cfg(not(feature = "scripts"))]
pub(super) fn make_portable(
    _: &ClusterArgs,
    _: &[String],
    _: &Entry,
    _: &ArgMatches,
    _: &mut Vec<String>,
    _: &mut dyn FnMut(&str),
) -> Result<Vec<api::AppFile>, Failure> {
    Ok(Vec::new())
}
