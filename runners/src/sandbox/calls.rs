//! The sandbox's seccomp filter. It refuses system calls that change the machine, inspect other processes, create
//! namespaces, or reach other machines.
//!
//! The filter is a denylist and not an allowlist, since interpreters use a very wide range of calls. Landlock restricts
//! access to files.

use std::collections::BTreeMap;

use seccompiler::{
    SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};

use super::Sandbox;

/// Refused with any arguments.
const REFUSED: &[i64] = &[
    // Other processes.
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_process_madvise,
    libc::SYS_pidfd_getfd,
    libc::SYS_kcmp,
    libc::SYS_perf_event_open,
    // Mounts and roots.
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_move_mount,
    libc::SYS_open_tree,
    libc::SYS_fsopen,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_fspick,
    libc::SYS_mount_setattr,
    libc::SYS_swapon,
    libc::SYS_swapoff,
    libc::SYS_quotactl,
    // Namespaces; see also `clone`.
    libc::SYS_unshare,
    libc::SYS_setns,
    // Memory that belongs to no process: our limits do not cover it, and it can outlive the task.
    libc::SYS_memfd_create,
    libc::SYS_memfd_secret,
    libc::SYS_shmget,
    libc::SYS_semget,
    libc::SYS_msgget,
    libc::SYS_mq_open,
    // Keyrings.
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    // The kernel and the clock.
    libc::SYS_bpf,
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_kexec_load,
    libc::SYS_reboot,
    libc::SYS_syslog,
    libc::SYS_acct,
    libc::SYS_settimeofday,
    libc::SYS_clock_settime,
    libc::SYS_clock_adjtime,
    libc::SYS_adjtimex,
    libc::SYS_sethostname,
    libc::SYS_setdomainname,
    libc::SYS_vhangup,
    // Calls that bypass the other rules: opening files by handle, user-space page faults, and io_uring, whose
    // operations seccomp cannot see.
    libc::SYS_open_by_handle_at,
    libc::SYS_name_to_handle_at,
    libc::SYS_fanotify_init,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_iopl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ioperm,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_modify_ldt,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_kexec_file_load,
];

/// Flags of `clone` that create a namespace.
const NAMESPACES: [i32; 7] = [
    libc::CLONE_NEWNS,
    libc::CLONE_NEWCGROUP,
    libc::CLONE_NEWUTS,
    libc::CLONE_NEWIPC,
    libc::CLONE_NEWUSER,
    libc::CLONE_NEWPID,
    libc::CLONE_NEWNET,
];

/// Socket families for jobs with network access: the internet, and netlink, which resolvers use.
const FAMILIES: [i32; 3] = [libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];

/// Socket types that are refused although their family is allowed. Linux treats a raw Unix socket as a datagram socket.
const REFUSED_SOCKETS: [(i32, i32); 4] = [
    (libc::AF_INET, libc::SOCK_RAW),
    (libc::AF_INET6, libc::SOCK_RAW),
    (libc::AF_UNIX, libc::SOCK_RAW),
    (libc::AF_UNIX, libc::SOCK_DGRAM),
];

/// On x86-64, each call can also be made through the x32 ABI, by a number that has this bit set.
#[cfg(target_arch = "x86_64")]
const X32_SYSCALL_BIT: i64 = 0x4000_0000;

fn condition(argument: u8, op: SeccompCmpOp, value: u64) -> Result<SeccompCondition, seccompiler::BackendError> {
    SeccompCondition::new(argument, SeccompCmpArgLen::Dword, op, value)
}

/// Calls whose first argument is a process id. Unfiltered, they could affect any process of the same user.
const CALLS_WITH_PID: [i64; 5] = [
    libc::SYS_prlimit64,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setscheduler,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setattr,
];
/// Calls whose first argument is the kind of the target, and whose second argument is the target.
const CALLS_WITH_TARGET_KIND: [i64; 1] = [libc::SYS_setpriority];

/// The process id by which a process names itself.
const CALLING_PROCESS: u64 = 0;
/// The kind of target that means a process in `setpriority`.
const PRIO_PROCESS: u64 = 0;
/// The kind of target that means a process in `ioprio_set`.
const IOPRIO_WHO_PROCESS: u64 = 1;
/// The bits of a socket's type, without flags such as `SOCK_CLOEXEC`.
const SOCKET_TYPE_MASK: u64 = 0xf;

/// The rules that refuse each call. A call with an empty list is always refused.
type Rules = BTreeMap<i64, Vec<SeccompRule>>;

fn rules(sandbox: &Sandbox, same_user: bool) -> Result<Rules, seccompiler::BackendError> {
    let mut rules: Rules = REFUSED.iter().map(|call| (*call, Vec::new())).collect();
    rules.insert(libc::SYS_clone, clone_rules()?);

    // CUDA does not start without `memfd_create` (NVIDIA/OpenShell, issue 1696), nor without a local socket of the type
    // SOCK_SEQPACKET (snapd's interface `cuda-support`).
    if sandbox.has_devices {
        rules.remove(&libc::SYS_memfd_create);
    }

    // Landlock does not cover watches, which report the names of the files in any folder.
    if sandbox.hidden.is_some() {
        rules.insert(libc::SYS_inotify_add_watch, Vec::new());
    }

    rules.insert(libc::SYS_socket, socket_rules(sandbox)?);

    // Allow `socketpair` only for Unix sockets that stay connected to each other. A datagram socket could send to any
    // path.
    let mut pair_rules = socket_type_rules()?;
    pair_rules.push(refuse_unless(0, libc::AF_UNIX as u64)?);
    rules.insert(libc::SYS_socketpair, pair_rules);

    if same_user {
        for call in CALLS_WITH_PID {
            rules.insert(call, vec![refuse_unless(0, CALLING_PROCESS)?]);
        }

        for call in CALLS_WITH_TARGET_KIND {
            rules.insert(call, other_target_rules(PRIO_PROCESS)?);
        }

        rules.insert(libc::SYS_ioprio_set, other_target_rules(IOPRIO_WHO_PROCESS)?);
    }
    Ok(rules)
}

/// Refuses a call unless the argument at this index has `value`.
fn refuse_unless(argument: u8, value: u64) -> Result<SeccompRule, seccompiler::BackendError> {
    let differs = condition(argument, SeccompCmpOp::Ne, value)?;
    SeccompRule::new(vec![differs])
}

/// Refuses every target but the calling process. `process_kind` is the call's number for targets that are processes.
fn other_target_rules(process_kind: u64) -> Result<Vec<SeccompRule>, seccompiler::BackendError> {
    let other_kind = refuse_unless(0, process_kind)?;
    let other_process = refuse_unless(1, CALLING_PROCESS)?;
    Ok(vec![other_kind, other_process])
}

/// Refuses each flag of `NAMESPACES`.
fn clone_rules() -> Result<Vec<SeccompRule>, seccompiler::BackendError> {
    let mut rules = Vec::new();
    for flag in NAMESPACES {
        let bit = u64::from(flag as u32);
        let has_flag = condition(0, SeccompCmpOp::MaskedEq(bit), bit)?;
        rules.push(SeccompRule::new(vec![has_flag])?);
    }
    Ok(rules)
}

/// Refuses `REFUSED_SOCKETS`, and all families that the sandbox does not grant.
fn socket_rules(sandbox: &Sandbox) -> Result<Vec<SeccompRule>, seccompiler::BackendError> {
    let mut allowed_families = Vec::new();
    if sandbox.network {
        allowed_families.extend(FAMILIES);
    }
    if sandbox.has_devices {
        allowed_families.push(libc::AF_UNIX);
    }
    if allowed_families.is_empty() {
        // An empty list refuses every socket.
        return Ok(Vec::new());
    }

    let mut is_other_family = Vec::new();
    for family in allowed_families {
        is_other_family.push(condition(0, SeccompCmpOp::Ne, family as u64)?);
    }

    let mut rules = socket_type_rules()?;
    rules.push(SeccompRule::new(is_other_family)?);
    Ok(rules)
}

/// Refuses each entry of `REFUSED_SOCKETS`.
fn socket_type_rules() -> Result<Vec<SeccompRule>, seccompiler::BackendError> {
    let mut rules = Vec::new();
    for (family, socket_type) in REFUSED_SOCKETS {
        let has_family = condition(0, SeccompCmpOp::Eq, family as u64)?;
        let has_type = condition(1, SeccompCmpOp::MaskedEq(SOCKET_TYPE_MASK), socket_type as u64)?;
        rules.push(SeccompRule::new(vec![has_family, has_type])?);
    }
    Ok(rules)
}

/// Refuses the calls that truncate a file without opening it for writing.
fn truncation_rules() -> Result<Rules, seccompiler::BackendError> {
    let calls_with_flags = [
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_open, 1),
        (libc::SYS_openat, 2),
    ];
    let mask = (libc::O_TRUNC | libc::O_ACCMODE) as u64;

    let mut rules = Rules::from([(libc::SYS_truncate, Vec::new())]);
    for (call, argument) in calls_with_flags {
        // The mode with both bits set opens a file for neither reading nor writing.
        for mode in [libc::O_RDONLY, libc::O_ACCMODE] {
            let truncates = condition(argument, SeccompCmpOp::MaskedEq(mask), (libc::O_TRUNC | mode) as u64)?;
            rules.entry(call).or_default().push(SeccompRule::new(vec![truncates])?);
        }
    }
    Ok(rules)
}

/// Whether calls can be filtered on this machine.
pub(crate) fn supported() -> bool {
    TargetArch::try_from(std::env::consts::ARCH).is_ok() && rustix::thread::secure_computing_mode().is_ok()
}

/// Filters the system calls of this thread and of all threads and processes that it starts. `same_user` says whether
/// the code runs as the user who started it.
pub(crate) fn restrict(sandbox: &Sandbox, same_user: bool) -> Result<(), String> {
    apply(rules(sandbox, same_user).map_err(failed)?, libc::EPERM)?;

    // A filter cannot inspect the flags of `clone3`, because they are behind a pointer. Make the call fail with ENOSYS,
    // so that programs fall back to `clone`.
    apply(Rules::from([(libc::SYS_clone3, Vec::new())]), libc::ENOSYS)
}

/// Lets code truncate only the files that it may open for writing. Landlock does so itself from ABI 3 on.
pub(super) fn restrict_truncation() -> Result<(), String> {
    apply(truncation_rules().map_err(failed)?, libc::EPERM)?;

    // The flags of `openat2` are behind a pointer too.
    apply(Rules::from([(libc::SYS_openat2, Vec::new())]), libc::ENOSYS)
}

/// Makes the calls that match `rules` fail with `errno`, if calls can be filtered on this machine.
fn apply(rules: Rules, errno: i32) -> Result<(), String> {
    if !supported() {
        return Ok(());
    }

    #[cfg(target_arch = "x86_64")]
    let rules = with_x32_calls(rules);
    let arch = TargetArch::try_from(std::env::consts::ARCH).map_err(failed)?;
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(errno as u32), arch);
    let program: seccompiler::BpfProgram = filter.and_then(TryInto::try_into).map_err(failed)?;
    seccompiler::apply_filter(&program).map_err(failed)
}

#[cfg(target_arch = "x86_64")]
fn with_x32_calls(mut rules: Rules) -> Rules {
    let x32_rules: Vec<_> = rules.iter().map(|(call, rules)| (call | X32_SYSCALL_BIT, rules.clone())).collect();
    rules.extend(x32_rules);
    rules
}

fn failed(error: impl std::fmt::Display) -> String {
    format!("seccomp: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socket, socketpair};

    /// Runs `then` in a thread with the filter.
    fn filtered<T: Send + 'static>(network: bool, then: impl FnOnce() -> T + Send + 'static) -> T {
        std::thread::spawn(move || {
            rustix::thread::set_no_new_privs(true).unwrap();
            restrict(&Sandbox { network, ..Sandbox::default() }, true).unwrap();
            then()
        })
        .join()
        .unwrap()
    }

    fn family(of: i32) -> AddressFamily {
        AddressFamily::from_raw(of as u16)
    }

    #[test]
    fn only_stream_socketpairs_are_allowed_without_network() {
        for kind in [SocketType::STREAM, SocketType::DGRAM] {
            for of in [libc::AF_INET, libc::AF_INET6, libc::AF_UNIX, libc::AF_NETLINK, libc::AF_PACKET] {
                let made = filtered(false, move || socket(family(of), kind, None).map(drop));
                assert_eq!(made, Err(rustix::io::Errno::PERM), "family {of}");
            }
        }
        let pair =
            |of, kind| filtered(false, move || socketpair(family(of), kind, SocketFlags::CLOEXEC, None).map(drop));
        assert_eq!(pair(libc::AF_UNIX, SocketType::STREAM), Ok(()));
        for (of, kind) in
            [(libc::AF_UNIX, SocketType::DGRAM), (libc::AF_UNIX, SocketType::RAW), (libc::AF_TIPC, SocketType::STREAM)]
        {
            assert_eq!(pair(of, kind), Err(rustix::io::Errno::PERM), "family {of}, {kind:?}");
        }
    }

    #[test]
    fn with_the_network_only_internet_sockets_are_allowed() {
        let made = |of: i32, kind| filtered(true, move || socket(family(of), kind, None).map(drop));
        for of in [libc::AF_INET, libc::AF_NETLINK] {
            assert_eq!(made(of, SocketType::DGRAM), Ok(()), "family {of}");
        }
        assert_eq!(made(libc::AF_INET, SocketType::STREAM), Ok(()));
        for of in [libc::AF_UNIX, libc::AF_PACKET] {
            assert_eq!(made(of, SocketType::STREAM), Err(rustix::io::Errno::PERM), "family {of}");
        }
        assert_eq!(made(libc::AF_INET, SocketType::RAW), Err(rustix::io::Errno::PERM));
    }

    #[test]
    fn limits_and_priorities_of_other_processes_cannot_be_changed() {
        use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
        let most = getrlimit(Resource::Nofile).maximum;
        let limit = move |pid| prlimit(pid, Resource::Nofile, Rlimit { current: most, maximum: most }).map(drop);
        let parent = rustix::process::getppid();
        let me = rustix::process::getpid();
        assert_eq!(filtered(false, move || limit(None)), Ok(()));
        assert_eq!(filtered(false, move || limit(Some(me))), Err(rustix::io::Errno::PERM));
        assert!(filtered(false, move || limit(parent)).is_err());
        let nice = |pid| rustix::process::setpriority_process(pid, 19);
        assert!(filtered(false, move || nice(parent)).is_err());
    }

    #[test]
    fn namespaces_are_refused_and_threads_are_allowed() {
        let refused = filtered(false, || {
            std::thread::spawn(|| {}).join().unwrap();
            assert!(std::process::Command::new("true").status().unwrap().success());
            rustix::thread::set_no_new_privs(true).unwrap();
            std::process::Command::new("unshare").args(["-U", "true"]).status().map(|status| status.success())
        });
        assert!(!refused.unwrap_or(false));
    }
}
