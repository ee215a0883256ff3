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
const OTHER_NUMBERS: i64 = 0x4000_0000;

fn condition(argument: u8, op: SeccompCmpOp, value: u64) -> Result<SeccompCondition, seccompiler::BackendError> {
    SeccompCondition::new(argument, SeccompCmpArgLen::Dword, op, value)
}

/// Calls whose first argument is a process id. Unfiltered, they could affect any process of the same user.
const OF_PROCESS: [i64; 5] = [
    libc::SYS_prlimit64,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setscheduler,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setattr,
];
/// Calls whose first argument is the kind of the target (0 is a process), and whose second argument is the target.
const OF_KIND: [i64; 1] = [libc::SYS_setpriority];

fn rules(sandbox: &Sandbox, same_user: bool) -> Result<BTreeMap<i64, Vec<SeccompRule>>, seccompiler::BackendError> {
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> = REFUSED.iter().map(|call| (*call, Vec::new())).collect();
    let namespace = |bit: &i32| {
        let bit = u64::from(*bit as u32);
        SeccompRule::new(vec![condition(0, SeccompCmpOp::MaskedEq(bit), bit)?])
    };
    rules.insert(libc::SYS_clone, NAMESPACES.iter().map(namespace).collect::<Result<_, _>>()?);

    // CUDA does not start without `memfd_create` (NVIDIA/OpenShell, issue 1696), nor without a local socket of the type
    // SOCK_SEQPACKET (snapd's interface `cuda-support`).
    if sandbox.has_devices {
        rules.remove(&libc::SYS_memfd_create);
    }

    let families = FAMILIES.iter().filter(|_| sandbox.network).chain(sandbox.has_devices.then_some(&libc::AF_UNIX));
    let other: Vec<_> =
        families.map(|family| condition(0, SeccompCmpOp::Ne, *family as u64)).collect::<Result<_, _>>()?;
    let of_kind = |(family, kind): (i32, i32)| {
        SeccompRule::new(vec![
            condition(0, SeccompCmpOp::Eq, family as u64)?,
            condition(1, SeccompCmpOp::MaskedEq(0xf), kind as u64)?,
        ])
    };

    let sockets = match other.is_empty() {
        true => Vec::new(),
        false => REFUSED_SOCKETS.map(of_kind).into_iter().chain([SeccompRule::new(other)]).collect::<Result<_, _>>()?,
    };
    rules.insert(libc::SYS_socket, sockets);

    // Allow `socketpair` only for Unix sockets that stay connected to each other. A datagram socket could send to any
    // path.
    let foreign = SeccompRule::new(vec![condition(0, SeccompCmpOp::Ne, libc::AF_UNIX as u64)?]);
    let pairs = REFUSED_SOCKETS.map(of_kind).into_iter().chain([foreign]);
    rules.insert(libc::SYS_socketpair, pairs.collect::<Result<_, _>>()?);
    if same_user {
        for call in OF_PROCESS {
            rules.insert(call, vec![SeccompRule::new(vec![condition(0, SeccompCmpOp::Ne, 0)?])?]);
        }

        for call in OF_KIND {
            let other = |argument| SeccompRule::new(vec![condition(argument, SeccompCmpOp::Ne, 0)?]);
            rules.insert(call, vec![other(0)?, other(1)?]);
        }

        // `ioprio_set` is like the calls in `OF_KIND`, except that the kind 1 means a process.
        let other = |argument, this| SeccompRule::new(vec![condition(argument, SeccompCmpOp::Ne, this)?]);
        rules.insert(libc::SYS_ioprio_set, vec![other(0, 1)?, other(1, 0)?]);
    }

    #[cfg(target_arch = "x86_64")]
    {
        let others: Vec<_> = rules.iter().map(|(call, rules)| (call | OTHER_NUMBERS, rules.clone())).collect();
        rules.extend(others);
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
    if !supported() {
        return Ok(());
    }

    let failed = |e: &dyn std::fmt::Display| format!("seccomp: {e}");
    let arch = TargetArch::try_from(std::env::consts::ARCH).map_err(|e| failed(&e))?;
    let refused = rules(sandbox, same_user).map_err(|e| failed(&e))?;

    // A filter cannot inspect the flags of `clone3`, because they are behind a pointer. Make the call fail with ENOSYS,
    // so that programs fall back to `clone`.
    let unknown = BTreeMap::from([(libc::SYS_clone3, Vec::new())]);
    for (rules, errno) in [(refused, libc::EPERM), (unknown, libc::ENOSYS)] {
        let filter = SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(errno as u32), arch);
        let program: seccompiler::BpfProgram = filter.and_then(TryInto::try_into).map_err(|e| failed(&e))?;
        seccompiler::apply_filter(&program).map_err(|e| failed(&e))?;
    }
    Ok(())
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
