//! The sandbox's command-line flags, and the default limits of a task. On a worker, the administrator's policy
//! restricts what jobs may request with these flags.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use gristmill_engine::registry::Files;

use super::hidden::{self, Hidden};
use super::{Limits, Sandbox, calls, paths};
use gristmill_engine::mem::limit;
use gristmill_engine::sizes::Size;

const HEADING: &str = "Sandbox";

/// Default limit for the processes and threads of a task. On a cluster, it is also the maximum.
const PROCESSES: u64 = 512;
/// Default limit for the bytes that a task may write.
const SCRATCH: u64 = 10 << 30;
/// Lower bound for a task's default memory limit, in bytes.
const MIN_MEMORY: u64 = 512 << 20;

// A documentation comment here would replace the help of the app.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SandboxFlags {
    /// Whether code runs in a sandbox; auto: as complete as the system supports; required: fail unless it is complete
    #[arg(long, value_name = "WHEN", default_value = "auto", help_heading = HEADING)]
    pub(crate) sandbox: SandboxMode,
    /// Let code use the network
    #[arg(long, help_heading = HEADING)]
    pub(crate) network: bool,
    /// File or folder that code may read, besides its own and the system's; may be given several times
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    pub(crate) sandbox_read: Vec<PathBuf>,
    /// File or folder that code may also write; may be given several times
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    pub(crate) sandbox_write: Vec<PathBuf>,
    /// Maximum memory of a task; by default an equal share of the machine's for each thread
    #[arg(long, value_name = "SIZE", help_heading = HEADING)]
    pub(crate) task_memory: Option<Size>,
    /// Maximum bytes that a task may write to its folder [default: 10GiB]
    #[arg(long, value_name = "SIZE", help_heading = HEADING)]
    pub(crate) task_scratch: Option<Size>,
    /// Maximum number of processes and threads of a task at the same time
    #[arg(long, value_name = "N", default_value_t = PROCESSES, help_heading = HEADING)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) task_processes: u64,
    /// Maximum seconds of CPU time for each process of a task; by default no limit
    #[arg(long, value_name = "SECONDS", help_heading = HEADING)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) task_cpu: Option<u64>,
    /// The job comes from another machine, so paths that its command and variables name do not become readable.
    #[arg(skip)]
    pub(crate) foreign: bool,
    /// The code belongs to the program that has started the job, and has only that program's limits.
    #[arg(skip)]
    pub(crate) inherits_limits: bool,
    /// See [`Policy::shared_scratch`].
    #[arg(skip)]
    pub(crate) shared_scratch: Option<u64>,
    /// The paths that the worker keeps from the code.
    #[arg(skip)]
    pub(crate) hidden: Option<Hidden>,
    /// See [`Policy::gpus`].
    #[arg(skip)]
    pub(crate) gpus: Vec<String>,
}

/// A worker's policy: the permissions and limits of the user code in cluster jobs.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Whether code may only run if the sandbox is complete.
    pub required: bool,
    /// Whether code may use the network if its job asks for it.
    pub network: bool,
    /// Files and folders that code may read in addition to its own and the system's.
    pub readable: Vec<PathBuf>,
    /// Absolute paths that code must never read: the node's folder, the store, keys and secrets.
    pub private: Vec<PathBuf>,
    /// Devices that code may use, such as those of a GPU.
    pub devices: Vec<PathBuf>,
    /// The worker's GPUs, as `CUDA_VISIBLE_DEVICES` names them.
    pub gpus: Vec<String>,
    /// Bytes of memory for a task's code: both the default and the maximum that a job can request.
    pub memory: u64,
    /// Maximum bytes that a task may write to its folder.
    pub scratch: u64,
    /// Maximum bytes in the folders of all tasks together. Beyond this, the task with the largest folder is killed.
    pub shared_scratch: Option<u64>,
}

impl Policy {
    /// The readable folder that contains the absolute path `private`, if the sandbox cannot hide the path in it.
    /// Programs list the folders that the administrator gives to them, so these cannot have gaps.
    pub fn folder_that_exposes(&self, private: &Path) -> Option<PathBuf> {
        let real_paths = hidden::real_paths(&[private.into()]);
        self.shared().into_iter().find(|shared| real_paths.iter().any(|path| path.starts_with(shared)))
    }

    /// The real paths that the administrator has given to all jobs.
    fn shared(&self) -> Vec<PathBuf> {
        let mut shared = paths::inherited_libraries();
        shared.extend(self.readable.iter().filter_map(|path| path.canonicalize().ok()));
        if !self.devices.is_empty() {
            shared.extend(Path::new(paths::SHARED_MEMORY).canonicalize());
        }
        shared
    }

    fn hidden(&self) -> Hidden {
        let mut private = self.private.clone();
        // The compiled WebAssembly apps of all users.
        private.extend(crate::cache::folder("wasm").filter(|cache| cache.exists()));
        Hidden { private, shared: self.shared() }
    }
}

/// The kernel's feature without which a sandbox cannot keep one user's job from the data of others, if it is missing.
pub fn missing_isolation() -> Option<&'static str> {
    if !super::restricts_files() {
        return Some("Landlock");
    }
    if calls::supported() { None } else { Some("seccomp") }
}

/// Whether there is a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum SandboxMode {
    /// As complete as the system supports.
    Auto,
    /// Complete, or the job fails.
    Required,
    /// None: code has all rights of the user who runs it.
    Off,
}

impl SandboxFlags {
    /// Restricts these flags to what a worker allows.
    ///
    /// # Errors
    /// Fails if the job asks for more.
    pub(crate) fn under(mut self, files: Files<'_>, policy: Option<&Policy>) -> Result<Self, String> {
        if let Files::Here = files {
            return Ok(self);
        }
        if self.sandbox == SandboxMode::Off {
            return Err("--sandbox=off works only with run; on a cluster, code always runs in the sandbox".into());
        }
        if !self.sandbox_read.is_empty() {
            return Err("--sandbox-read works only with run; on a cluster, the same flag of the worker applies".into());
        }
        if !self.sandbox_write.is_empty() {
            return Err("--sandbox-write works only with run".into());
        }

        self.foreign = true;
        // There is no policy if the job is only being inspected, or if its user is rerunning a task by hand.
        let Some(policy) = policy else { return Ok(self) };
        if self.network && !policy.network {
            return Err(
                "the job asks for the network, but this worker does not allow network access (see its --processes)"
                    .into(),
            );
        }
        if policy.required {
            self.sandbox = SandboxMode::Required;
        }

        self.task_memory = Some(crate::within("--task-memory", self.task_memory, Size(policy.memory))?);
        self.task_scratch = Some(crate::within("--task-scratch", self.task_scratch, Size(policy.scratch))?);
        if self.task_processes > PROCESSES {
            let asked = self.task_processes;
            return Err(format!("--task-processes {asked} exceeds {PROCESSES}, the limit on a cluster"));
        }

        self.shared_scratch = policy.shared_scratch;
        self.hidden = Some(policy.hidden());
        self.sandbox_read.clone_from(&policy.readable);
        self.sandbox_write.clone_from(&policy.devices);
        self.gpus.clone_from(&policy.gpus);
        Ok(self)
    }

    /// The limits of a task, if `threads` tasks run at a time.
    pub(crate) fn limits(&self, threads: usize) -> Limits {
        if self.inherits_limits {
            return Limits::INHERITED;
        }

        let equal_share = || {
            let per_thread = limit::total_bytes() / threads.max(1) as u64;
            per_thread.max(MIN_MEMORY)
        };
        Limits {
            memory: self.task_memory.map_or_else(equal_share, |size| size.0),
            scratch: self.task_scratch.map_or(SCRATCH, |size| size.0),
            shared_scratch: self.shared_scratch,
            processes: self.task_processes,
            cpu: self.task_cpu,
        }
    }

    /// Builds the sandbox of a command that runs in `folder`. The command may also read `extra_readable`, and the paths
    /// that appear in its arguments and environment. `None` if the sandbox is off.
    pub(crate) fn sandbox(
        &self,
        words: &[String],
        environment: &[(OsString, OsString)],
        folder: &Path,
        extra_readable: impl IntoIterator<Item = PathBuf>,
    ) -> Option<Sandbox> {
        let variable = |name: &str| {
            // A job from another machine must not choose which files of this machine its code can read.
            if self.foreign {
                return std::env::var(name).ok();
            }
            let (_, value) = environment.iter().find(|(other, _)| other == name)?;
            Some(value.to_string_lossy().into_owned())
        };

        let mut words = words.to_vec();
        if self.foreign {
            words.retain(|word| !word.starts_with('/'));
        }

        let mut readable = super::needed(&words, variable);
        readable.extend(extra_readable);
        readable.extend(self.sandbox_read.iter().cloned());

        if self.sandbox == SandboxMode::Off {
            return None;
        }
        Some(Sandbox {
            readable,
            owned_folders: vec![folder.into()],
            writable: self.sandbox_write.clone(),
            network: self.network,
            // On a worker, `sandbox_write` holds only the devices of the policy.
            has_devices: self.foreign && !self.sandbox_write.is_empty(),
            is_local: !self.foreign,
            hidden: self.hidden.clone(),
        })
    }

    /// Checks the sandbox before code is started. Returns a note if it is incomplete.
    ///
    /// # Errors
    /// Fails if the sandbox is required but incomplete, or a path to read is missing.
    pub(crate) fn check(&self) -> Result<Option<String>, String> {
        if self.sandbox == SandboxMode::Off {
            return Ok(None);
        }
        for (flag, paths) in [("read", &self.sandbox_read), ("write", &self.sandbox_write)] {
            for path in paths {
                std::fs::metadata(path).map_err(|e| format!("--sandbox-{flag} {}: {e}", path.display()))?;
            }
        }
        check(self.sandbox)
    }
}

/// Checks whether this machine can provide a complete sandbox. If not, and `when` permits it, returns a note about what
/// is missing.
///
/// # Errors
/// Fails if it is required but incomplete.
pub fn check(when: SandboxMode) -> Result<Option<String>, String> {
    let missing = super::missing();
    if missing.is_empty() {
        return Ok(None);
    }

    match when {
        SandboxMode::Required => Err(format!("the sandbox is incomplete on this machine: {}", missing.join("; "))),
        _ => Ok(Some(format!("the sandbox is incomplete: {}", missing.join("; ")))),
    }
}
