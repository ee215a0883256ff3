//! Jobs with `--output-format` and `--columns`.
//!
//! A job with an output format runs as a job with steps, whose last step is a
//! [conversion](crate::steps::Graph::conversion). The job itself writes typed rows, or uses `encoder` to write batches
//! and Parquet files. `stored` defines the format of these records. `columns` is the pass that determines their schema.
//! `parts` is the pass that converts each part, and uses `table` to write each file. `folders` splits a part for
//! `--partition-by`, and `bounds` splits it at the file size limits. `trail` releases what was read of a part.
//! `gather` joins small parts before that, and `origins` notes which input gave which rows.
//! `renames` compares the columns with those of a table that the job appends to. `merge` writes the parts of a table
//! that is compacted.

#![warn(missing_docs)]

mod bounds;
mod columns;
mod encoder;
mod folders;
mod gather;
mod glimpse;
mod merge;
mod origins;
mod parts;
mod print;
mod renames;
mod stored;
mod table;
mod text;
mod trail;

use std::sync::Arc;

use crate::codec::Compression;
use crate::error::{Advice, Error, Message};
use crate::graph::{Graph, Pass, Writes};
use crate::input::Input;
use crate::job::{AppJob, Context, Job, Options, Plan, Report, Steps, Target};
use crate::output::table::Schema;
use crate::row::{OutputFormat, Rows, parquet};
use crate::sizes::Size;
use crate::steps::local::LocalJob;
use bounds::Bounds;

pub use encoder::Encoder;
pub use glimpse::Glimpse;
pub(crate) use merge::{CareFlags, CareJob};
pub(crate) use origins::Trailer;
pub use print::{Printer, read_header};

// Not a doc comment: clap would use that as the app's help.
#[derive(Clone, Debug, clap::Args)]
#[expect(missing_docs, reason = "clap would print it")]
pub struct RowFlags {
    /// Read only these columns of Parquet files
    #[arg(id = "rows.columns", long = "columns", value_name = "NAMES", value_delimiter = ',', help_heading = "Input")]
    columns: Vec<String>,
    #[command(flatten)]
    table: TableFlags,
    /// Name of a column that the output has if it has no rows; replaces the app's names
    #[arg(id = "rows.empty-column", long = "empty-column", hide = true)]
    empty_columns: Vec<String>,
}

// The flags of an output table. As a documentation comment, this would replace the help of the app.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TableFlags {
    /// Write the result as a table for other tools, with the same columns in all parts
    #[arg(id = "rows.format", long = "output-format", value_name = "FORMAT", help_heading = "Output")]
    pub(crate) format: Option<OutputFormat>,
    /// Write the table into folders such as year=2026, by the values of this column; may be given several times
    #[arg(
        id = "rows.partition-by",
        long = "partition-by",
        value_name = "NAME",
        requires = "rows.format",
        help_heading = "Output"
    )]
    pub(crate) partition_by: Vec<String>,
    /// In CSV, put ' before text that a spreadsheet would take for a formula; on unless it is set to false
    #[arg(id = "rows.escape-formulas", long = "escape-formulas", requires = "rows.format", help_heading = "Output")]
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) escape_formulas: Option<bool>,
    /// Begin another file after N rows
    #[arg(id = "rows.max-file-rows", long = "max-file-rows", value_name = "N", requires = "rows.format")]
    #[arg(help_heading = "Output", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max_file_rows: Option<u64>,
    /// Begin another file at about this size, such as 128MiB; for CSV and JSON it counts before compression
    #[arg(id = "rows.max-file-size", long = "max-file-size", value_name = "SIZE", requires = "rows.format")]
    #[arg(help_heading = "Output")]
    pub(crate) max_file_size: Option<Size>,
    /// Take the column NAME, or any column, for a new one even if the rows lack another column of the table; by default
    /// the job fails, since that one may have been renamed
    #[arg(id = "rows.new-columns", long = "new-columns", value_name = "NAME", requires = "rows.format")]
    #[arg(help_heading = "Output", num_args = 0..=1, require_equals = true, default_missing_value = renames::ANY_COLUMN)]
    pub(crate) new_columns: Vec<String>,
    /// Write neighbouring parts together, because their rows are not sorted by folder
    #[arg(id = "rows.gather-parts", long = "gather-parts", requires = "rows.partition-by", hide = true)]
    pub(crate) gathers_parts: bool,
    // The schema of the existing table, if a local job appends to one. No flag sets it.
    #[arg(skip)]
    pub(crate) schema: Schema,
}

impl TableFlags {
    fn bounds(&self) -> Bounds {
        Bounds { rows: self.max_file_rows, bytes: self.max_file_size.map(|size| size.0) }
    }
}

/// Builds the underlying job with the given row settings, or the job of one of its passes. Also returns the job's
/// column names, if they are fixed.
pub type Build =
    Arc<dyn Fn(Rows, Option<Pass>) -> Result<(Box<dyn Job>, &'static [&'static str]), String> + Send + Sync>;

impl RowFlags {
    /// Flags with the given output settings, and defaults for all others.
    pub(crate) fn writing(table: TableFlags) -> Self {
        Self { columns: Vec::new(), table, empty_columns: Vec::new() }
    }

    /// Whether the job has an output format.
    pub fn converts(&self) -> bool {
        self.table.format.is_some()
    }

    /// The encoder for a task of a job with an output format. `compress` is the output's codec, if known.
    pub fn encoder(&self, compress: Option<Compression>) -> Option<Encoder> {
        let format = self.table.format?;
        let mut encoder = Encoder::new(format, compress, self.table.partition_by.clone(), self.table.bounds());
        encoder.gathers = self.table.gathers_parts;
        Some(encoder)
    }

    /// Whether the user has given none of the flags.
    pub(crate) fn are_unset(&self) -> bool {
        self.columns.is_empty() && self.table.format.is_none()
    }

    /// Builds the job of `pass`, or the whole job if `pass` is `None`.
    ///
    /// # Errors
    /// Fails if `build` fails, or if the flags need something that this binary or this job does not support.
    pub fn job(&self, pass: Option<Pass>, build: &Build) -> Result<Box<dyn Job>, String> {
        let rows = Rows { columns: self.columns.clone(), writes: self.converts() };
        if let Some(name) = first_repeated(&rows.columns) {
            return Err(format!("the list of columns names {name} twice"));
        }

        let partition_by = &self.table.partition_by;
        if partition_by.iter().any(String::is_empty) || first_repeated(partition_by).is_some() {
            return Err("the partition columns need names that are neither empty nor repeated".into());
        }
        for column in partition_by {
            folders::check_column(column)?;
        }

        let Some(format) = self.table.format else {
            let (job, _) = build(rows, pass)?;
            return Ok(job);
        };
        if self.table.escape_formulas.is_some() && format != OutputFormat::Csv {
            return Err("--escape-formulas needs --output-format csv".into());
        }

        match pass {
            Some(pass) if pass.converts() && pass.writes == Writes::Dataset => {
                let app = columns::FindColumns { has_types: format == OutputFormat::Parquet };
                Ok(Box::new(AppJob(app)))
            }
            Some(pass) if pass.converts() => {
                let names = if self.empty_columns.is_empty() {
                    let (_, names) = build(rows, None)?;
                    names.iter().map(ToString::to_string).collect()
                } else {
                    self.empty_columns.clone()
                };
                Ok(Box::new(parts::Parts { format, names, flags: self.table.clone(), pass }))
            }
            Some(pass) => {
                let pass = if pass.is_whole_job() { None } else { Some(pass) };
                let (job, _) = build(rows, pass)?;
                Ok(job)
            }
            None => {
                let (inner, _) = build(rows, None)?;
                let writes_extra_files = inner.tasks().is_some_and(|tasks| !tasks.extra_files(&[]).is_empty());
                if writes_extra_files {
                    return Err(
                        "with these flags the app writes additional files, which --output-format cannot hold".into()
                    );
                }

                if format == OutputFormat::Parquet {
                    parquet::check_feature()?;
                }
                Ok(Box::new(Converted {
                    inner,
                    format,
                    flags: self.clone(),
                    build: build.clone(),
                    traces_inputs: false,
                }))
            }
        }
    }
}

fn first_repeated(names: &[String]) -> Option<&String> {
    for (index, name) in names.iter().enumerate() {
        if names[..index].contains(name) {
            return Some(name);
        }
    }
    None
}

/// Checks that `format` supports `codec`.
///
/// # Errors
/// Fails if it does not. The error lists the supported codecs.
pub fn check_codec(format: OutputFormat, codec: Option<Compression>) -> Result<(), Error> {
    match (format, codec) {
        (OutputFormat::Parquet, Some(codec)) if !matches!(codec, Compression::Gzip | Compression::Zstd) => {
            Err(Error::Setting(Message::advised(format!("Parquet output does not support {codec}"), Advice::UseSnappy)))
        }
        _ => Ok(()),
    }
}

/// A whole job with an output format.
struct Converted {
    inner: Box<dyn Job>,
    format: OutputFormat,
    flags: RowFlags,
    build: Build,
    traces_inputs: bool,
}

impl Converted {
    fn all_steps(&self, options: &Options, context: &Context<'_>) -> Result<Steps, Error> {
        check_codec(self.format, options.compress)?;
        let (graph, inner_flags) = match self.inner.steps(options, context)? {
            Some(steps) => (steps.graph, steps.flags),
            None => (Graph::of_whole_job(), Vec::new()),
        };
        let flags = self.flags.clone();
        let build = self.build.clone();
        let job = Box::new(move |pass: &Pass| flags.job(Some(pass.clone()), &build));
        let steps = Steps { graph: graph.with_conversion(self.format), job, flags: inner_flags };
        Ok(if self.traces_inputs { steps.tracing_inputs() } else { steps })
    }
}

impl Job for Converted {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        self.inner.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let steps = &self.all_steps(options, context)?;
        let inputs = steps.graph.assign(Default::default(), inputs).map_err(Error::Usage)?;
        LocalJob { app, steps, inputs, options, keep: None }.run(target, context)
    }

    fn steps(&self, options: &Options, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        let steps = self.all_steps(options, context)?;
        // Return `None` for a job without steps of its own, so that the caller treats it as an ordinary job. On a
        // cluster, the masters add the conversion step themselves.
        if *steps.graph.without_conversion() == Graph::of_whole_job() {
            return Ok(None);
        }
        Ok(Some(steps))
    }

    fn keep_schema(&mut self, schema: &Schema) {
        self.flags.table.schema = schema.clone();
    }

    fn trace_inputs(&mut self) {
        self.traces_inputs = true;
    }

    fn attempts(&self) -> Option<u32> {
        self.inner.attempts()
    }

    fn notes(&self) -> Vec<String> {
        self.inner.notes()
    }

    fn remote_requires(&self) -> Vec<Vec<String>> {
        self.inner.remote_requires()
    }

    fn output_format(&self) -> Option<OutputFormat> {
        Some(self.format)
    }
}
