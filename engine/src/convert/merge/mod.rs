//! The job that takes [`Care`] of a table. Its caller chooses the parts to merge, and commits the result. This job puts
//! them into groups, and `files` writes each group as one part. A job that drops rows gets no inputs.

mod files;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use super::table::{Stored, add_columns};
use crate::error::Error;
use crate::exec::in_order;
use crate::format::records;
use crate::input::Input;
use crate::input::parquet::read_mapping;
use crate::job::local::Output;
use crate::job::map_only::MapJob;
use crate::job::tasks::Tasks;
use crate::job::{Context, Job, Options, Phase, Plan, Report, Target};
use crate::output::side_files::{OnScratch, SideFiles};
use crate::output::table::{Care, Schema, kind_of};
use crate::pipeline::Finished;
use crate::row::OutputFormat;
use crate::row::columns::Columns;
use crate::scratch::{Folder, Scratch};
use crate::sizes::Size;
use crate::sync::lock;
use crate::task::{self, MapTask, Object, Objects, PartOutput, Range, TaskPlan};
use files::{Group, Part};

/// Memory budget for merging one group, in bytes.
const GROUP_MEMORY: u64 = 160 << 20;

/// Merge the small parts of a table, or drop some of its partitions or inputs
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CareFlags {
    /// The table, as it is named in the job's input
    #[arg(long, value_name = "DIR")]
    table: String,
    /// Merge parts into files of about this size
    #[arg(long, value_name = "SIZE", default_value = "128MiB")]
    max_file_size: Size,
    /// Drop this partition instead
    #[arg(long, value_name = "FOLDER")]
    drop: Vec<String>,
    /// Drop the rows of this input instead
    #[arg(long, value_name = "FILE", conflicts_with = "drop")]
    drop_input: Vec<String>,
}

pub(crate) struct CareJob {
    flags: CareFlags,
    /// The table's schema, in a local job. On a cluster, each task gets it as an object that is not a part of the table.
    schema: Schema,
}

impl CareJob {
    pub(crate) fn new(flags: CareFlags) -> Self {
        Self { flags, schema: Schema::default() }
    }

    /// The path of a part in the table. A cluster leaves the beginning of its own bucket's URL out of names.
    fn path_of<'n>(&self, name: &'n str) -> Option<&'n str> {
        let table = self.flags.table.trim_end_matches('/');
        let mut endings = std::iter::once(table).chain(table.match_indices('/').map(|(slash, _)| &table[slash + 1..]));
        let path = endings.find_map(|ending| name.strip_prefix(ending)?.strip_prefix('/'))?;
        Some(path.trim_start_matches('/'))
    }

    /// Puts files, given by their names and sizes, into the groups that are merged. Returns their positions.
    fn groups<'n>(&self, files: impl Iterator<Item = (&'n str, u64)>) -> Vec<Vec<usize>> {
        let mut kinds: BTreeMap<_, Vec<(usize, u64)>> = BTreeMap::new();
        for (position, (name, len)) in files.enumerate() {
            if let Some(path) = self.path_of(name) {
                kinds.entry(kind_of(path)).or_default().push((position, len));
            }
        }

        let mut groups = Vec::new();
        for parts in kinds.into_values() {
            let mut group = Vec::new();
            let mut bytes = 0;
            for (position, len) in parts {
                if !group.is_empty() && bytes + len > self.flags.max_file_size.0 {
                    groups.push(std::mem::take(&mut group));
                    bytes = 0;
                }
                group.push(position);
                bytes += len;
            }
            groups.push(group);
        }
        groups
    }

    /// Merges the parts of the group with this number. `columns` are those of the table.
    fn merge(
        &self,
        number: usize,
        parts: &[Part<'_>],
        columns: &Columns,
        output: &dyn SideFiles,
        context: &Context<'_>,
    ) -> Result<(), Error> {
        let Some(path) = parts.first().and_then(|part| self.path_of(&part.name)) else { return Ok(()) };
        let (folder, ending) = kind_of(path);
        let slash = if folder.is_empty() { "" } else { "/" };
        let name = |n: usize| format!("{folder}{slash}part-{number:05}-{n:05}{ending}");

        let group = Group { parts, name: &name, output, context };
        match OutputFormat::of_part(path) {
            Some(OutputFormat::Parquet) => group.write_parquet(columns),
            _ => group.write_text(),
        }
    }
}

impl Job for CareJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        let reading =
            MapJob { format: records::FORMAT, map: Box::new(|_, _| ()), is_hidden: false, takes_batches: false };
        reading.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let input_bytes = inputs.iter().map(|input| input.len).sum();
        context.observer.phase(Phase::Map, input_bytes);
        let names: Vec<_> = inputs.iter().map(Input::name).collect();
        let groups = self.groups(names.iter().zip(&inputs).map(|(name, input)| (&**name, input.len)));
        let part = |position: &usize| {
            let input = &inputs[*position];
            Part { name: input.name().into(), len: input.len, open: Box::new(|| input.read_exactly()) }
        };

        let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
        let output = Output::begin(target, options, &scratch, 0)?;
        let columns = self.schema.to_columns();
        let threads = (options.memory / GROUP_MEMORY).clamp(1, context.exec.threads() as u64) as usize;

        let waiting = Mutex::new(0..groups.len());
        let next_group = || lock(&waiting).next();
        let failure = Mutex::new(None);
        in_order(context.exec, threads, &|_| {
            while let Some(number) = next_group() {
                let parts: Vec<_> = groups[number].iter().map(part).collect();
                if let Err(e) = self.merge(number, &parts, &columns, &output, context) {
                    *lock(&waiting) = 0..0;
                    lock(&failure).get_or_insert(e);
                }
            }
        });

        let failure = lock(&failure).take();
        if let Some(e) = failure {
            return Err(e);
        }

        context.observer.phase(Phase::Commit, 1);
        let report = Report { input_bytes, ..Report::default() };
        output.publish(app, Vec::new(), Finished { report, bad: Vec::new() }, context)
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }

    fn keep_schema(&mut self, schema: &Schema) {
        self.schema = schema.clone();
    }

    fn care(&self) -> Option<Care> {
        if !self.flags.drop_input.is_empty() {
            return Some(Care::DropInputs(self.flags.drop_input.clone()));
        }
        if self.flags.drop.is_empty() {
            return Some(Care::Compact(self.flags.max_file_size.0));
        }
        Some(Care::Drop(self.flags.drop.clone()))
    }
}

impl Tasks for CareJob {
    /// Each task gets one group, and the table's columns.
    fn divide(&self, objects: &[Object], _: &Options, _: u64) -> Result<TaskPlan, Error> {
        let whole = |position: usize| Range { object: position as u32, start: 0, end: objects[position].len };
        let columns = objects.iter().position(|object| self.path_of(&object.name).is_none());
        let groups = self.groups(objects.iter().map(|object| (object.name.as_str(), object.len)));

        let tasks = groups.into_iter().map(|group| columns.into_iter().chain(group).map(whole).collect()).collect();
        let bytes = objects.iter().map(|object| object.len).sum();
        Ok(TaskPlan { format: records::FORMAT, parts: 0, tasks, bytes, survey: false, shareable: false })
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let input_bytes = task.ranges.iter().map(|range| range.end - range.start).sum();
        context.observer.phase(Phase::Map, input_bytes);

        let mut parts = Vec::new();
        let mut columns = Columns::default();
        for range in task.ranges {
            let number = range.object;
            let Some(Object { name, len, .. }) = task.inputs.get(number as usize) else { continue };
            if self.path_of(name).is_some() {
                let open = move || -> io::Result<_> { Ok(read_mapping(objects.map(number)?)) };
                parts.push(Part { name: name.clone(), len: *len, open: Box::new(open) });
            } else {
                let stored: Stored<'_> = (name.clone(), Box::new(move || objects.map(number)));
                add_columns(&mut columns, &[stored], context)?;
            }
        }

        let (output, side_files) = OnScratch::during(scratch, task.file, |files| {
            self.merge(task.which.number as usize, &parts, &columns, files, context)?;
            task::empty_part((task.which.number, task.file), scratch, options)
        })?;
        Ok(PartOutput { side_files, input_bytes, ..output })
    }
}
