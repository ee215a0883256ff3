//! The sandbox of user code: which files, system calls and capabilities it may use, and how much of each resource.
//!
//! `Sandbox` lists these rights. `Sandbox::enter` applies them irreversibly to the calling thread, and to all threads
//! and processes that it starts. `paths` lists the files that interpreters need to read, `hidden` takes a worker's
//! private files out of them, `calls` lists the refused system calls, and `flags` has the user's settings.
//! `process::supervisor` starts, watches and kills the code. It also enforces the limits that the kernel cannot: the
//! total memory of a process and its children, and the size of a folder.
//!
//! The sandbox needs no privileges. If this program runs as root, the code runs under a separate user id, which owns
//! only its folder and can read only the files that Landlock permits. If the kernel lacks one of the mechanisms, the
//! others still apply, and `missing` reports the gap. A worker does not start without Landlock and seccomp.
//!
//! Sources: the kernel's `Documentation/userspace-api/landlock.rst` and `seccomp_filter.rst`; capabilities(7).

mod calls;
pub mod flags;
mod hidden;
mod paths;

use std::collections::BTreeSet;
use std::fs::{Metadata, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, LandlockStatus, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreatedAttr, Scope,
};
use rustix::process::{DumpableBehavior, Gid, Resource, Rlimit, Uid};
use rustix::thread::{CapabilitiesSecureBits, CapabilitySet, CapabilitySets};
use serde::{Deserialize, Serialize};

use hidden::Hidden;
pub(crate) use paths::{SYSTEM, needed};

/// The newest Landlock ABI that we use. On kernels with an older ABI, the sandbox restricts less.
const LANDLOCK: ABI = ABI::V6;
/// Base of the user ids that code runs under if this program is root. A process id is added to it. These ids are above
/// the ranges for people, services and containers (systemd's `UIDS-GIDS.md`).
const FIRST_UID: u32 = 1_900_000_000;
/// The group of all those users. It may enter the folders of jobs, which other accounts may not.
const CODE_GID: u32 = FIRST_UID;
/// Maximum number of files that a process may have open.
const OPEN_FILES: u64 = 1024;
/// Headroom of the kernel's limit on processes and threads above the task's own limit.
const SPARE_PROCESSES: u64 = 8;

/// The rights of user code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sandbox {
    /// Files and folders that the code may read and execute.
    pub(crate) readable: Vec<PathBuf>,
    /// Folders to which the code has full access. Their owner is changed to the code's user.
    #[serde(rename = "own")]
    pub(crate) owned_folders: Vec<PathBuf>,
    /// Other files and folders to which the code has full access, subject to their file permissions.
    pub(crate) writable: Vec<PathBuf>,
    /// Whether the code may use the network.
    pub(crate) network: bool,
    /// Whether a worker grants the code devices. The code then also gets the access that GPU drivers need.
    pub(crate) has_devices: bool,
    /// Whether the user who runs this program has also brought the code. Never set on a worker.
    #[serde(default)]
    pub(crate) is_local: bool,
    /// The paths that a worker keeps from the code, even in readable folders. `None` outside of workers.
    pub(crate) hidden: Option<Hidden>,
}

/// A path, and the access that Landlock grants to everything below it.
type Grant = (PathBuf, BitFlags<AccessFs>);

/// Limits of the resources that user code may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// Bytes of memory of a process and all its descendants.
    pub(crate) memory: u64,
    /// Bytes in the task's folder.
    pub(crate) scratch: u64,
    /// Bytes in the folders of all tasks of a worker.
    pub(crate) shared_scratch: Option<u64>,
    /// Processes and threads at a time.
    pub(crate) processes: u64,
    /// Seconds of CPU time that one process may use.
    pub(crate) cpu: Option<u64>,
}

impl Limits {
    /// Adds no limits to those that this process already has.
    pub(crate) const INHERITED: Self =
        Self { memory: u64::MAX, scratch: u64::MAX, shared_scratch: None, processes: u64::MAX, cpu: None };

    /// The rlimits of a single process. `other_processes` is the number of the user's processes and threads outside of
    /// this task, which count towards `RLIMIT_NPROC` too.
    pub(crate) fn rlimits(&self, other_processes: u64) -> Vec<(Resource, Rlimit)> {
        if *self == Self::INHERITED {
            return Vec::new();
        }

        let limits = [
            (Resource::Nofile, Some(OPEN_FILES)),
            // Allow 1 MiB more than the task's limit, so that the supervisor detects the excess first. Its error
            // message is clearer than the kernel's signal.
            (Resource::Fsize, Some(self.scratch.saturating_add(1 << 20))),
            (Resource::Nproc, Some(self.processes + other_processes + SPARE_PROCESSES)),
            (Resource::Core, Some(0)),
            (Resource::Cpu, self.cpu),
        ];

        let mut rlimits = Vec::new();
        for (resource, soft) in limits {
            let Some(soft) = soft else { continue };
            // At the hard CPU limit the kernel sends SIGKILL, which does not reveal the cause. Set the hard limit 5 s
            // above the soft limit, so that SIGXCPU comes first.
            let ceiling = if resource == Resource::Cpu { soft + 5 } else { soft };
            // A lower hard limit of the system stays in force.
            let hard = rustix::process::getrlimit(resource).maximum.unwrap_or(u64::MAX);
            let rlimit = Rlimit { current: Some(soft.min(hard)), maximum: Some(ceiling.min(hard)) };
            rlimits.push((resource, rlimit));
        }
        rlimits
    }
}

/// The user that code runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// The user that this program runs as.
    Same,
    /// A separate user with this id.
    Own(u32),
}

impl Identity {
    /// Chooses a separate user if this process is root, may change its user id, and Landlock is available to restrict
    /// that user's reads. Pass the id of a running process as `process` to get a unique user, or 0 to get the user that
    /// tasks share.
    pub(crate) fn choose(process: u32) -> Self {
        let id = FIRST_UID + process;
        let needed = CapabilitySet::CHOWN | CapabilitySet::SETUID | CapabilitySet::SETGID | CapabilitySet::SETPCAP;
        let has_capabilities = rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(needed));
        let is_mapped = ["uid_map", "gid_map"].iter().all(|map| {
            let text = std::fs::read_to_string(format!("/proc/self/{map}")).unwrap_or_default();
            text.lines().any(|line| map_contains(line, id))
        });
        let is_root = rustix::process::geteuid().is_root();
        let may_switch_user = is_root && has_capabilities && is_mapped;
        if may_switch_user && restricts_files() { Self::Own(id) } else { Self::Same }
    }

    /// Makes the user the owner of the pipes that become the code's standard streams.
    pub(crate) fn chown_streams(self, pipes: &[OwnedFd]) {
        let Self::Own(id) = self else { return };
        for pipe in pipes {
            // If this fails, the code can still use the stream, but not open it again.
            let _ = rustix::fs::fchown(pipe, Some(Uid::from_raw(id)), Some(Gid::from_raw(id)));
        }
    }

    /// Makes the user the owner of a folder and of the files in it.
    pub(crate) fn chown_folder(self, folder: &Path) -> io::Result<()> {
        let Self::Own(id) = self else { return Ok(()) };
        std::os::unix::fs::chown(folder, Some(id), Some(id))?;
        for entry in std::fs::read_dir(folder)? {
            std::os::unix::fs::lchown(entry?.path(), Some(id), Some(id))?;
        }
        Ok(())
    }
}

/// Lets code enter a private folder, but not list it, if this program is root and the code runs as a separate user.
pub(crate) fn let_code_enter(folder: &Path) -> io::Result<()> {
    // If root cannot give the folder away, it cannot run code as a separate user either.
    if !rustix::process::geteuid().is_root() || std::os::unix::fs::chown(folder, None, Some(CODE_GID)).is_err() {
        return Ok(());
    }
    std::fs::set_permissions(folder, Permissions::from_mode(0o710))
}

/// Whether a line of an id map (user_namespaces(7)) contains an id.
fn map_contains(line: &str, id: u32) -> bool {
    let mut numbers = line.split_ascii_whitespace().filter_map(|number| number.parse::<u64>().ok());
    let Some(first) = numbers.next() else { return false };
    let Some(_first_outside) = numbers.next() else { return false };
    let Some(count) = numbers.next() else { return false };

    let mapped_ids = first..first.saturating_add(count);
    mapped_ids.contains(&u64::from(id))
}

impl Sandbox {
    /// Puts the calling thread into the sandbox, with all threads and processes that it starts from then on.
    pub(crate) fn enter(&self, identity: Identity) -> Result<(), String> {
        // List the grants first: a separate user may be unable to see which paths are hidden.
        let grants = self.grants(identity);
        if self.has_devices {
            // The code may write in `/proc`, but must not reach this process's memory through the calling thread.
            rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
                .map_err(|e| format!("cannot protect the supervisor's memory: {e}"))?;
        }

        if let Identity::Own(id) = identity {
            // The new user keeps root's access to files. Landlock restricts that access below.
            become_user(id, self.access_to_files()).map_err(|e| format!("cannot drop the rights of root: {e}"))?;
        } else {
            // Most users have no capabilities to lose, so errors are ignored.
            let _ = rustix::thread::clear_ambient_capability_set();
            drop_capabilities(CapabilitySet::empty()).map_err(|e| format!("cannot drop capabilities: {e}"))?;
        }

        rustix::thread::set_no_new_privs(true).map_err(|e| format!("no_new_privs: {e}"))?;
        let abi = self.restrict_files(&grants).map_err(|e| format!("Landlock: {e}"))?;
        let same_user = identity == Identity::Same;
        let may_truncate_others = same_user && abi < ABI::V3;
        calls::restrict(self, same_user)?;
        if may_truncate_others && self.hidden.is_some() {
            calls::restrict_truncation()?;
        }
        Ok(())
    }

    /// The capability with which a separate user reaches the readable paths.
    ///
    /// Docker's default capabilities include only the one that also overrides the permission to write. Local code gets
    /// it if it could not run otherwise. That is still less than the code of an ordinary user has over that user's files.
    fn access_to_files(&self) -> CapabilitySet {
        let permitted = rustix::thread::capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.permitted);
        let lacks_reading = !permitted.contains(CapabilitySet::DAC_READ_SEARCH);
        if lacks_reading && self.is_local && self.readable.iter().any(|path| is_private(path)) {
            return CapabilitySet::DAC_OVERRIDE;
        }
        CapabilitySet::DAC_READ_SEARCH
    }

    /// Whether the code of a local job may read `path`, which must be canonical.
    pub(crate) fn can_read(&self, path: &Path) -> bool {
        let mut allowed_paths = to_paths(paths::SYSTEM);
        allowed_paths.extend(paths::readable_in_etc());
        allowed_paths.extend_from_slice(&self.readable);

        let mut real_paths = allowed_paths.iter().filter_map(|allowed| allowed.canonicalize().ok());
        real_paths.any(|allowed| path.starts_with(allowed))
    }

    /// The paths that the code may use, without the hidden ones.
    fn grants(&self, identity: Identity) -> Vec<Grant> {
        let read = AccessFs::from_read(LANDLOCK);
        let write = AccessFs::from_all(LANDLOCK) & !(AccessFs::MakeChar | AccessFs::MakeBlock);
        let device = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::IoctlDev;

        let mut roots = vec![
            (to_paths(paths::SYSTEM), read),
            (to_paths(paths::DEVICES), device),
            (paths::readable_in_etc(), read),
            (self.readable.clone(), read),
            (self.owned_folders.clone(), write),
            (self.writable.clone(), write),
        ];

        // Do not make /proc writable for code that runs as root. Root owns the kernel's settings there, and could
        // change them even without capabilities.
        let runs_as_root = identity == Identity::Same && rustix::process::geteuid().is_root();
        if self.has_devices {
            roots.push((to_paths(paths::DRIVER_PATHS), read));
            roots.push((vec![paths::SHARED_MEMORY.into()], write));
            if !runs_as_root {
                // CUDA writes /proc/self/task/N/comm. That file does not exist yet, so the rule must cover all of
                // /proc.
                roots.push((vec!["/proc".into()], AccessFs::WriteFile | AccessFs::Truncate));
            }
        }

        let hidden = self.hidden.as_ref().map_or_else(BTreeSet::new, |hidden| hidden.find(&self.readable));
        let mut grants = Vec::new();
        for (paths, access) in roots {
            for real_path in paths.iter().filter_map(|path| path.canonicalize().ok()) {
                let parts = hidden::around(real_path, &hidden);
                grants.extend(parts.whole.into_iter().map(|path| (path, access)));
                grants.extend(parts.listable.into_iter().map(|folder| (folder, AccessFs::ReadDir.into())));
            }
        }
        grants
    }

    /// Restricts the calling thread to `grants`. Returns the kernel's Landlock ABI.
    fn restrict_files(&self, grants: &[Grant]) -> Result<ABI, landlock::RulesetError> {
        let mut rules = Ruleset::default().handle_access(AccessFs::from_all(LANDLOCK))?;
        rules = rules.scope(Scope::from_all(LANDLOCK))?;
        if !self.network {
            rules = rules.handle_access(AccessNet::from_all(LANDLOCK))?;
        }

        let path_rules = grants.iter().filter_map(|(path, access)| beneath(path, *access));
        let status = rules.create()?.add_rules(path_rules)?.restrict_self()?;
        Ok(abi_of(status.landlock))
    }
}

/// Whether a path lies in a folder that other users may not enter.
fn is_private(path: &Path) -> bool {
    const SEARCH_BY_OTHERS: u32 = 0o001;
    let mut folders = path.ancestors().filter_map(|folder| folder.metadata().ok()).filter(Metadata::is_dir);
    folders.any(|folder| folder.mode() & SEARCH_BY_OTHERS == 0)
}

fn to_paths(names: &[&str]) -> Vec<PathBuf> {
    names.iter().map(PathBuf::from).collect()
}

/// The rule for a path; `None` if the path does not exist.
fn beneath(path: &Path, access: BitFlags<AccessFs>) -> Option<Result<PathBeneath<PathFd>, landlock::RulesetError>> {
    let fd = PathFd::new(path).ok()?;
    // Rights that apply to folders are invalid for a file.
    let access = if path.is_dir() { access } else { access & AccessFs::from_file(LANDLOCK) };
    Some(Ok(PathBeneath::new(fd, access)))
}

/// Switches the calling thread to a user that owns no files. It keeps one of root's capabilities: `kept`.
fn become_user(id: u32, kept: CapabilitySet) -> rustix::io::Result<()> {
    use rustix::thread;
    let bits = CapabilitiesSecureBits::NO_ROOT | CapabilitiesSecureBits::NO_SETUID_FIXUP;
    thread::set_capabilities_secure_bits(bits)?;
    thread::set_thread_groups(&[Gid::from_raw(CODE_GID)])?;
    let gid = Gid::from_raw(id);
    thread::set_thread_res_gid(gid, gid, gid)?;
    let uid = Uid::from_raw(id);
    thread::set_thread_res_uid(uid, uid, uid)?;
    drop_capabilities(kept)?;

    // Root in a container may lack this capability. The code can then only read files that all users can read.
    let has_capability = thread::capabilities(None)?.permitted.contains(kept);
    if has_capability { thread::configure_capability_in_ambient_set(kept, true) } else { Ok(()) }
}

fn drop_capabilities(keep: CapabilitySet) -> rustix::io::Result<()> {
    let current = rustix::thread::capabilities(None)?;
    let keep = keep & current.permitted;
    for capability in CapabilitySet::all() {
        if keep.contains(capability) {
            continue;
        }
        // This needs a capability that ordinary users lack, but they have nothing to drop.
        let _ = rustix::thread::remove_capability_from_bounding_set(capability);
    }
    rustix::thread::set_capabilities(None, CapabilitySets { effective: keep, permitted: keep, inheritable: keep })
}

/// The kernel's Landlock ABI. The probe runs in a separate thread, because it irreversibly restricts its thread.
fn landlock_abi() -> ABI {
    let probe = || {
        let rules = Ruleset::default().handle_access(AccessFs::Execute)?.create()?;
        let execute_anywhere = beneath(Path::new("/"), AccessFs::Execute.into());
        rules.add_rules(execute_anywhere)?.restrict_self()
    };

    let outcome = std::thread::spawn(probe).join();
    let Ok(Ok(status)) = outcome else { return ABI::Unsupported };
    abi_of(status.landlock)
}

fn abi_of(status: LandlockStatus) -> ABI {
    match status {
        LandlockStatus::Available { effective_abi, .. } => effective_abi,
        _ => ABI::Unsupported,
    }
}

/// Whether the kernel can keep code from reading files.
fn restricts_files() -> bool {
    landlock_abi() != ABI::Unsupported
}

/// The features that this machine lacks for a complete sandbox, as messages for users; empty if it has all of them.
pub(crate) fn missing() -> Vec<&'static str> {
    let mut messages = Vec::new();
    match landlock_abi() {
        ABI::Unsupported => messages.push("files are not restricted (no Landlock)"),
        abi if abi < ABI::V3 => messages.push("other files can be truncated (Landlock before ABI 3)"),
        abi if abi < LANDLOCK => {
            messages.push("signals to processes of the same user are not restricted (Landlock before ABI 6)")
        }
        _ => {}
    }

    if !calls::supported() {
        messages.push("system calls and the network are not restricted (no seccomp)");
    }
    if rustix::process::geteuid().is_root() && Identity::choose(std::process::id()) == Identity::Same {
        messages.push("code runs as root without capabilities (this process may not change its user id)");
    }
    if !Path::new("/proc/thread-self/children").is_file() {
        messages.push("memory and the number of processes are not limited (no CONFIG_PROC_CHILDREN)");
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandboxed_thread_has_only_the_granted_rights() {
        assert!(landlock_abi() >= LANDLOCK, "this kernel's Landlock is {:?}", landlock_abi());
        let folder = tempfile::tempdir().unwrap();
        let [ours, theirs, read] = ["ours", "theirs", "read"].map(|name| {
            let path = folder.path().join(name);
            std::fs::create_dir(&path).unwrap();
            std::fs::write(path.join("file"), name).unwrap();
            path
        });
        let sandbox = Sandbox { readable: vec![read.clone()], owned_folders: vec![ours.clone()], ..Sandbox::default() };
        std::thread::spawn(move || {
            sandbox.enter(Identity::Same).unwrap();
            assert_eq!(std::fs::read(ours.join("file")).unwrap(), b"ours");
            std::fs::write(ours.join("new"), "x").unwrap();
            assert_eq!(std::fs::read(read.join("file")).unwrap(), b"read");
            assert!(std::fs::write(read.join("file"), "x").is_err());
            assert!(std::fs::read(theirs.join("file")).is_err());
            assert!(std::fs::read("/etc/shadow").is_err());
            assert!(std::fs::read("/usr/bin/env").is_ok());
            assert!(std::net::UdpSocket::bind("127.0.0.1:0").is_err());
            assert!(std::net::TcpListener::bind("127.0.0.1:0").is_err());
            assert!(std::os::unix::net::UnixStream::pair().is_ok());
        })
        .join()
        .unwrap();
        assert!(std::net::UdpSocket::bind("127.0.0.1:0").is_ok(), "the sandbox does not restrict other threads");
    }
}
