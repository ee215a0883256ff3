//! File systems that lack something: a job makes up for it, or is refused before it reads its input.

use std::collections::BTreeMap;
use std::thread;

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

use crate::program::{Folder, ended};

/// Something that a filter of system calls takes away.
#[derive(Clone, Copy)]
pub(super) enum Lack {
    /// As on NFS, CephFS and Lustre.
    RenameFlags,
    /// As on Mountpoint for S3.
    Renames,
    /// As on exFAT and s3fs.
    HardLinks,
    /// As on Lustre with `noflock`.
    Locks,
}

impl Lack {
    /// Runs `test` in a thread that lacks this, as do all processes that it starts.
    pub(super) fn during(self, test: impl FnOnce() + Send) {
        let filtered = || {
            seccompiler::apply_filter(&self.filter()).unwrap();
            test();
        };
        thread::scope(|scope| scope.spawn(filtered).join().expect("the test passes"));
    }

    fn filter(self) -> BpfProgram {
        let (calls, errno) = match self {
            Self::RenameFlags => (vec![libc::SYS_renameat2], libc::EINVAL),
            Self::Renames => ([&[libc::SYS_renameat2], OLDER_RENAMES].concat(), libc::EPERM),
            Self::HardLinks => (vec![libc::SYS_linkat], libc::EPERM),
            Self::Locks => (vec![libc::SYS_flock], libc::ENOSYS),
        };

        let mut rules = Vec::new();
        if matches!(self, Self::RenameFlags) {
            let has_flags = SeccompCondition::new(4, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, 0).unwrap();
            rules.push(SeccompRule::new(vec![has_flags]).unwrap());
        }

        let refused: BTreeMap<_, _> = calls.into_iter().map(|call| (call, rules.clone())).collect();
        let processor = std::env::consts::ARCH.try_into().unwrap();
        let filter = SeccompFilter::new(refused, SeccompAction::Allow, SeccompAction::Errno(errno as u32), processor);
        filter.unwrap().try_into().unwrap()
    }
}

#[cfg(target_arch = "x86_64")]
const OLDER_RENAMES: &[i64] = &[libc::SYS_rename, libc::SYS_renameat];
/// `renameat`, for which `libc` has no constant here.
#[cfg(not(target_arch = "x86_64"))]
const OLDER_RENAMES: &[i64] = &[38];

/// Asserts that a job fails with this message while its standard input is still open, and leaves nothing.
fn assert_refused_at_once(arguments: &str, message: &str) {
    let folder = Folder::new();
    let refused = folder.start(arguments).wait_unfed();
    assert!(refused.code == Some(1) && refused.err.contains(message), "{refused:?}");
    assert_eq!(folder.names("."), [""; 0]);
}

#[test]
fn an_output_is_refused_where_folders_cannot_be_renamed() {
    Lack::Renames.during(|| assert_refused_at_once("run sort - -o out", "cannot rename folders"));
}

#[test]
fn without_locks_an_output_is_written_and_an_append_is_refused() {
    Lack::Locks.during(|| {
        assert_refused_at_once("run sort - -o table --append", "cannot lock files");

        let folder = Folder::new();
        folder.file("in", "rye\n");
        folder.out("run sort in -o out -q");
        folder.out("run sort in -o out --overwrite -q");
        assert_eq!(folder.out("cat out"), "rye\n");
    });
}

#[test]
fn without_hard_links_a_table_grows_and_a_store_is_refused() {
    Lack::HardLinks.during(|| {
        let folder = Folder::new();
        folder.file("in", "rye\n");
        folder.out("run sort in -o table --append -q");
        folder.out("run sort in -o table --append -q");
        assert_eq!(folder.out("cat table"), "rye\nrye\n");

        let refused = folder.start("serve --no-login --data node --store store --listen 127.0.0.1:0").wait();
        assert!(refused.code == Some(1) && refused.err.contains("cannot make hard links"), "{refused:?}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_table_can_be_a_volume_of_its_own() {
    let folder = Folder::new();
    folder.file("in", "rye\n");
    let script = r#"
        mkdir volume && mount -t tmpfs none volume && mkdir volume/lost+found
        "$0" run sort in -o volume --append -q && "$0" run sort in -o volume --append -q
        "$0" cat volume && "$0" run sort in -o volume --overwrite -q"#;

    let mut command = folder.command("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(crate::program::program());
    let ended = ended(command.output().unwrap());
    assert_eq!(ended.out, "rye\nrye\n", "{ended:?}");
    assert!(ended.err.contains("volume is a mount point"), "{ended:?}");
}
