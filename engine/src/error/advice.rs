//! The advice that messages give about a job's settings. Each front end has its own words for a setting: the command
//! line's are here, Python's in `python/gristmill/_client/advice.py`, and those of Rust's Datasets in
//! `dataset/messages.rs`, and those of the pages in `server/src/ui/advice.rs`.
//!
//! The API and the Python package know a piece of advice by its name: do not rename one. Masters put
//! `CorrectOrSkip` and `RetryJob` into their replicated state, so other words for these two need a feature level.

use std::fmt;

use serde::de::IntoDeserializer as _;
use serde::{Deserialize, Serialize};

macro_rules! advice {
    ($($name:ident => $text:literal,)*) => {
        /// What the user can do about an error or a note. It is displayed in the words of the command line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Advice {
            $(#[doc = $text] $name,)*
        }

        impl Advice {
            /// Every piece of advice.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Its sentence on the command line.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

advice! {
    // Reading.
    SkipBadRecords => "--skip-bad-records N skips up to N",
    CorrectOrSkip => "correct the record or the app, or skip bad records with --skip-bad-records",
    NameEncoding => "if all inputs have another encoding, name it with --encoding",
    NameUtf16 => "if it is UTF-16, add --encoding utf-16le or utf-16be",
    NameEncodingOrUseBytes => "name the encoding of the input with --encoding, or use bytes",
    NameHeaderRow => "name its row, as in --input-format csv,header=1",
    SayIfRowIsHeader => "if that row is data, use --input-format csv,header=none, otherwise csv,header=1",
    ChooseQuoting =>
        "use --input-format csv,quote=none if quotes are ordinary characters, or csv,escape=backslash if a \
         backslash escapes them",
    ReadArrayWhole => "for one record, use --input-format whole",
    ReadMediaWhole => "leave it out, or use --input-format whole",
    CheckFormat => "check --input-format",
    NameNoFormat => "and not with --input-format other than parquet",
    LeaveColumnOut => "leave it out with --columns",
    LeaveItsColumnOut => "leave its column out with --columns",

    // Keys.
    ConvertKeys => "convert the keys of one side, as in int(key)",
    StoreCategories =>
        "to follow their order, install pyarrow and call cache() before this operation, or else cast the column to str",

    // Outputs.
    ChooseHowToWrite =>
        "choose another name or pass --overwrite to replace all of it, --append to add to it, or \
         --replace-partitions to replace only the partitions that the job writes",
    RenameOrOverwrite => "choose another name or pass --overwrite",
    OverwriteSpares => "--overwrite leaves it alone",
    ReplacePartition => "to replace a partition, write to its table with --partition-by and --replace-partitions",
    ResubmitOrOverwrite => "submit the job again with another output, or with --overwrite",
    WaitOrOverwrite => "wait for that job, or run it again with --overwrite",
    AllowEmpty => "if that is meant, add --allow-empty",
    AllowFailures => "if that is meant, pass max_failures=1 with the function",
    UseSnappy => "use zstd or gzip, or leave --compress out for Snappy",

    // Tables.
    Rebuild => "rebuild it with --overwrite and --only-new",
    RecordInputs => "add --only-new to rebuild it, or delete it first",
    KeepInputs => "use --replace-partitions, compact it, or rebuild it from its inputs",
    AcceptChange => "add --changed accept to keep its earlier rows",
    RedoChange => "add --changed redo to replace them",
    RedoByAppend => "correct it with --append and --changed redo",
    SettlePartlyRead =>
        "add --changed accept if the table has all of its rows, or else write them with --replace-partitions and \
         --only-new",
    FollowRemoval => "add --changed redo to follow that, or --changed accept to keep the earlier rows",
    SettleLostParts =>
        "add --changed redo if it now has their rows in other parts, or --changed accept if all of its other \
         parts are new",
    SayIfMoved => "add --moved yes if these inputs were moved or copied, or --moved no to add them again",
    SayIfAdded =>
        "rebuild it with --overwrite and --only-new, or add --already-added yes if it has the rows of all these files, \
         or --already-added no if it has none",
    RestoreOrDropDeleted => "bring back what is gone, or add --deleted drop",
    RebuildOrPerRun =>
        "use --overwrite to compute the table from all files, or add --per-run if that is meant for the new files of \
         each run alone",
    StartMirror => "to replace them all, add --overwrite once",
    CompareFiles => "add --moved yes to compare the files",
    RenameOrNameNew => "if it was renamed, give it its earlier name; otherwise name what is new with --new-columns=NAME",
    SkipOrRestore => "add --dropped skip to leave it out, or --dropped restore",
    DropOrRestore => "drop it again, or use --dropped restore",
    ReadOrDrop => "read them too, or if they are gone, drop that partition and add --dropped restore",

    // Resources.
    RaiseMemoryForWindows =>
        "the windows of all files that are read at once may take half of --memory (on a cluster, of a task's \
         memory); raise it, or lower --threads",
    RaiseMemoryOrJoin => "raise --memory, or join it instead",
    UseFewerThreads => "fewer --threads need less",
    RaiseTaskMemory => "--task-memory, up to the worker's --code-memory",
    AllowNetwork => "the sandbox denies the network: add --network",

    // Commands for a cluster.
    UploadFiles => "upload the files with `gristmill data put`, or correct the name",
    RetryJob => "retry the job",
    StartWorker => "start a worker that has the app",
    SeeJobs => "see `gristmill jobs`",
    SeeLogs => "see `gristmill job logs JOB`",
    SeeAppHelp => "see `gristmill run APP --help`",
    SeeApps => "see `gristmill apps`, or run masters of a build that has it",
    SeeWorkers => "see `gristmill workers`",
    SeePools => "see `gristmill worker pool ls`",
    DrainWorker => "drain it with `gristmill worker drain`",
    SeeUsers => "see `gristmill user ls`",
    SeeRoles => "see `gristmill role ls`",
    LogIn => "log in with `gristmill login`",
    ChangePassword => "change it with `gristmill passwd`",
}

impl Advice {
    /// Its name in the API, such as `skip_bad_records`.
    pub fn name(self) -> String {
        let name = serde_json::to_value(self).unwrap_or_default();
        name.as_str().unwrap_or_default().into()
    }

    /// The reverse of [`Advice::name`]. `None` for the advice of a later release.
    pub fn named(name: &str) -> Option<Self> {
        let advice: Result<Self, serde::de::value::Error> = Self::deserialize(name.into_deserializer());
        advice.ok()
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
