//! Tries out what a file system can do, so that work which it could not keep is refused before it begins.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::io::Errno;

/// Something that not all file systems can do. Mounted buckets, such as those of gcsfuse, can do the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    RenameFolders,
    LockFiles,
    LinkFiles,
}

impl Ability {
    /// Tries this out in a temporary folder of the caller, and leaves nothing there.
    ///
    /// # Errors
    /// Says what the file system cannot do. Other failures, such as a full disk, are left for the real work to report.
    pub fn probe(self, folder: &Path) -> io::Result<()> {
        let first = folder.join(".probe");
        let second = folder.join(".probed");
        // Some file systems rename only empty folders, so this one has a file.
        let file = first.join("file");
        let created = fs::create_dir(&first).and_then(|()| File::create_new(&file));

        let tried = created.map(|created| match self {
            Self::RenameFolders => {
                drop(created);
                fs::rename(&first, &second)
            }
            Self::LockFiles => created.lock(),
            Self::LinkFiles => fs::hard_link(&file, first.join("link")),
        });
        for leftover in [first, second] {
            let _ = fs::remove_dir_all(leftover);
        }

        match tried {
            Ok(Err(e)) if is_refusal(&e) => Err(io::Error::new(io::ErrorKind::Unsupported, self.lack(&e))),
            _ => Ok(()),
        }
    }

    fn lack(self, cause: &io::Error) -> String {
        const NAME_BUCKET: &str = "choose another one, or name a mounted bucket by its URL";
        let (action, advice) = match self {
            Self::RenameFolders => ("rename folders", NAME_BUCKET),
            Self::LockFiles => ("lock files", "mount it with locks, or choose another one"),
            Self::LinkFiles => ("make hard links", NAME_BUCKET),
        };
        format!("its file system cannot {action} ({cause}); {advice}")
    }
}

/// Whether an error says that the file system lacks an operation. gcsfuse answers `EMFILE` for a folder with more files
/// than it may rename, and mergerfs and overlayfs answer `EXDEV`.
fn is_refusal(e: &io::Error) -> bool {
    let refusals = [Errno::PERM, Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOLCK, Errno::MFILE, Errno::XDEV, Errno::MLINK];
    Errno::from_io_error(e).is_some_and(|errno| refusals.contains(&errno))
}
