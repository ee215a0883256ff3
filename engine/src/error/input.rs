//! Errors of listing the inputs that the user named.

use std::io;
use std::path::PathBuf;

/// Why the inputs could not be listed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages explain the fields")]
pub enum Error {
    #[error("{}: no such file or folder; check the path", path.display())]
    Missing { path: PathBuf },

    #[error("an input has an empty name; name a file or folder, or - for standard input")]
    Nameless,

    #[error("{}: symbolic links form a loop; remove or repair them", link.display())]
    LinkCycle { link: PathBuf },

    #[error("{}: no file matches; check the pattern, and quote it if the shell should not expand it", glob.display())]
    NoMatch { glob: PathBuf },

    #[error("{}: the folder holds no input; markers such as _SUCCESS and names that begin with '.' are skipped", path.display())]
    EmptyFolder { path: PathBuf },

    #[error("{}: cannot list the folder; check its permissions", path.display())]
    Folder {
        path: PathBuf,
        #[source]
        source: io::Error,
    },

    #[error("{}: cannot access the file; check its permissions and those of its folder", path.display())]
    Metadata {
        path: PathBuf,
        #[source]
        source: io::Error,
    },

    #[error("{}: broken symbolic link to {}; remove or repair it", link.display(), target.display())]
    BrokenLink { link: PathBuf, target: PathBuf },

    #[error("{}: {kind} in an input folder; remove it, or name it as an input of its own", path.display())]
    NotAFile { path: PathBuf, kind: &'static str },

    #[error(
        "{} is the output of a job, among other input; to leave it out, move it or begin its name with '_'; to read it \
         too, name it and the other files as separate inputs",
        output.display()
    )]
    NestedOutput { output: PathBuf },

    #[error("{}: a socket cannot be read as input; use a pipe", path.display())]
    Socket { path: PathBuf },

    #[error("{}: invalid pattern; correct it, or escape special characters with '\\'", glob.display())]
    Pattern {
        glob: PathBuf,
        #[source]
        source: globset::Error,
    },

    #[error("{}: the pattern is not UTF-8; name the folder before it or use '?' for such bytes", glob.display())]
    PatternNotUtf8 { glob: PathBuf },

    #[error("'-': standard input is named twice; it can be read only once")]
    StdinTwice,

    #[error(
        "{url}: no objects to read; check the name (markers such as _SUCCESS and names that begin with '.' are skipped)"
    )]
    NoObjects { url: String },

    #[error("{url}: cannot read the bucket")]
    Remote {
        url: String,
        #[source]
        source: io::Error,
    },
}
