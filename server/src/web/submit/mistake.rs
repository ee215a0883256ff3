//! Why the form for new jobs is refused before the cluster sees its job. The messages name the form's controls.

use gristmill_cluster::control::limits::INPUTS;
use tonic::Status;

use crate::ui::submit::Field::{self, App, Files, Flags, Inputs, Mapper, Maps, Parts, Uploads};

#[derive(Debug, thiserror::Error)]
pub(super) enum Mistake {
    #[error("{field} must be a whole number from {min} to {max}")]
    Number { field: Field, min: u64, max: u64 },
    #[error("{field}: {problem}")]
    Value { field: Field, problem: String },
    #[error("{field} contradicts {flag} in {Flags}; remove one of them")]
    Contradiction { field: Field, flag: &'static str },
    #[error("the list of {0} is damaged; reload the page, and choose the files again")]
    DamagedList(Field),
    #[error("the job has no inputs; name some in {Inputs}, or choose files with {Uploads}")]
    NoInputs,
    #[error("a job takes at most {INPUTS} inputs; upload their folder on the Data page, and name it in {Inputs}")]
    TooManyInputs,

    #[error("this master has no app '{0}'; choose another {App}")]
    UnknownApp(String),
    #[error("{app} needs its code; choose it with {Files}")]
    NoCode { app: String },
    #[error("streaming needs a command in {Mapper}, such as the name of a script")]
    NoMapper,
    #[error("{field} is only for streaming, but {App} is {app}; choose streaming, or empty the field")]
    NotStreaming { field: Field, app: String },
    #[error("{app} does not use {file}; choose the {App} that runs it, or remove it from {Files}")]
    UnusedFile { app: String, file: String },
    #[error("{Flags} names the file {0}, which is not among {Files}; add it there, and name it without a folder")]
    MissingFile(String),
    #[error("two of the {Files} are named {0}; remove one, or rename it and choose it again")]
    SameName(String),

    #[error("{Flags} has a quote that is not closed")]
    OpenQuote,
    #[error("{Flags} of {app}: {problem}")]
    AppFlags { app: String, problem: String },
    #[error("{Flags} has {flag}; use {field} instead")]
    FlagHasField { flag: &'static str, field: Field },
    #[error("{Flags} has {0}, which only the command line takes; remove it")]
    CommandLineFlag(String),

    #[error("{Parts} is {wanted}, but {app} with these {Flags} writes {fixed}; empty the field, or change the flags")]
    FixedParts { app: String, wanted: u32, fixed: u32 },
    #[error("{field} has no effect, because {app} with these {Flags} has no reducers; empty the field")]
    NoReducers { field: Field, app: String },
    #[error("{Flags} already says how the inputs are divided, so {0} has no effect; remove one of them")]
    FixedDivision(String),
    #[error("{Maps} is {wanted}, but these inputs make at least {fewest}; raise the number, or empty the field")]
    TooFewMaps { wanted: u64, fewest: u64 },
    #[error(
        "{Maps} is {wanted}, but these inputs make at most {most}, because small and compressed files are not cut; \
         lower the number, or empty the field"
    )]
    TooManyMaps { wanted: u64, most: u64 },
    #[error("the inputs have too many files to be measured for {Maps}; put --map-task-size SIZE into {Flags} instead")]
    TooManyFiles,
}

impl From<Mistake> for Status {
    fn from(mistake: Mistake) -> Self {
        Self::invalid_argument(mistake.to_string())
    }
}
