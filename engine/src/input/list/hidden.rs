//! Decides by its name whether a file or folder holds data. Folders and wildcards leave out those that do not, on one
//! machine and in stores alike. `outputs` has the rules that depend on the neighbours of a file.

/// The names that tools give to their logs, metadata and temporary files, without the `_` at their start.
const RESERVED: [&str; 23] = [
    // Gristmill
    "bad",
    "calls",
    "commits",
    "documents",
    "lists",
    "segments",
    "tasks",
    // Hadoop, Hive and Impala
    "$folder$",
    "impala_insert_staging",
    "logs",
    "metadata_acid",
    "orc_acid_version",
    "temporary",
    "tmp",
    // Spark and Parquet
    "common_metadata",
    "metadata",
    "spark_metadata",
    // Delta Lake
    "change_data",
    "delta_index",
    "delta_log",
    "symlink_format_manifest",
    // Caches of Python, and attributes of files in the archives of macOS
    "_pycache__",
    "_MACOSX",
];
/// How the names begin that the committers of Databricks, Hive and S3A make up, without the `_` at their start.
const RESERVED_PREFIXES: [&str; 5] = ["committed_", "started_", "tmp.", "task_tmp.", "_magic"];

/// The rule for which names are hidden. Hidden names are skipped when a folder is listed, and wildcards do not match
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hidden {
    /// Names that begin with `.`, markers such as `_SUCCESS`, and the logs and temporary folders of Hadoop, Spark,
    /// Delta Lake and Gristmill, such as `_temporary`.
    #[default]
    Hadoop,
    /// Names that begin with `.`, as in a shell.
    Shell,
}

impl Hidden {
    /// The rule for the job input called `name`. A Dataset's `read_files` gives its inputs the prefix `raw-files-`.
    pub fn of_input(name: &str) -> Self {
        if name.starts_with("raw-files-") { Self::Shell } else { Self::Hadoop }
    }

    /// Whether this rule hides a file or folder called `name`.
    pub fn hides(self, name: &[u8]) -> bool {
        match name {
            [b'.', ..] => true,
            [b'_', rest @ ..] => self == Self::Hadoop && (is_marker(rest) || is_reserved(rest)),
            _ => false,
        }
    }

    /// Refuses a file that a table would record, if it may still be written under a temporary name, so that the
    /// table would get only some of its rows. `specs` are the inputs that the user has named.
    ///
    /// # Errors
    /// [`UnsettledFile`] if a `_` begins a component of `path` that no spec contains.
    pub fn check_settled(self, path: &str, specs: &[impl AsRef<str>]) -> Result<(), UnsettledFile> {
        let is_named = |name: &str| specs.iter().any(|spec| spec.as_ref().contains(name));
        let is_unsettled = |name: &str| has_underscore(name) && !is_named(name);
        if self == Self::Hadoop && path.split('/').any(is_unsettled) {
            return Err(UnsettledFile { path: path.into() });
        }
        Ok(())
    }
}

/// See [`Hidden::check_settled`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} may still be written, because a name in its path begins with '_', and a table would then add only half \
     of it; begin the names of unfinished files with '.' instead, or rename this file if it is complete"
)]
pub struct UnsettledFile {
    path: String,
}

/// Whether a name begins with `_`, and is no partition such as `_batch=7`.
pub(super) fn has_underscore(name: &str) -> bool {
    name.starts_with('_') && !name.contains('=')
}

/// Whether a name is a word in capitals, as in `_SUCCESS` and `_DONE`.
fn is_marker(name: &[u8]) -> bool {
    name.first().is_some_and(u8::is_ascii_uppercase) && name.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'_'))
}

fn is_reserved(name: &[u8]) -> bool {
    let has_prefix = RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    let is_partition = name.contains(&b'=');
    RESERVED.iter().any(|reserved| reserved.as_bytes() == name) || (has_prefix && !is_partition)
}
