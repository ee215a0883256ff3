//! Divides a listing of objects into map tasks, and chooses the number of parts. Planning is deterministic and does no
//! I/O, so every master computes the same plan. The part boundaries of a sorting job are chosen later, by `survey`.

use std::path::Path;

use crate::app::{Format, Shuffle};
use crate::codec::Compression;
use crate::error::Error;
use crate::format::records;
use crate::input::decode::ReadOptions;
use crate::input::load::{Split, splits_of_contents};
use crate::knob;
use crate::options::{MAX_PARTS, Options};
use crate::pipeline::{self, AnyApp};

/// Default bytes of input per map task.
pub const TASK_BYTES: u64 = 64 << 20;
/// Maximum number of map tasks of a job. If the input would need more tasks, each task gets more input instead.
pub const MAX_TASKS: u64 = 20_000;
/// Maximum number of ranges of one task. Bounds the size of the message from master to worker.
pub(crate) const MAX_RANGES: usize = 4096;
/// When small files are grouped into shared tasks, at least this many map tasks are kept, so that slow code still runs
/// on many slots.
const MIN_SHARED_TASKS: usize = 256;

fn max_tasks() -> u64 {
    knob!(MAX_TASKS, 6, 12)
}

/// An input of a job: its name in the store and in results, and its length when it was listed.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Object {
    /// The name.
    pub name: String,
    /// Length in bytes, before decompression.
    pub len: u64,
    /// Whether the object must be read from its start, because it is compressed or must be converted to UTF-8. `None`
    /// if unknown: the file extension then decides. Tasks detect this again; the plan needs it so that it does not
    /// split such an object.
    #[serde(default)]
    pub stream: Option<bool>,
}

impl Object {
    /// Creates an object whose first bytes have not been examined.
    pub fn new(name: impl Into<String>, len: u64) -> Self {
        Self { name: name.into(), len, stream: None }
    }

    /// Decides by the first [`HEAD`](crate::codec::HEAD) bytes whether the object must be read from its start.
    pub fn detect_stream(&mut self, head: &[u8], options: &Options) {
        let reading = ReadOptions::new(options.format.unwrap_or_default(), options);
        // Ignore binary data here: the task reports it, unless its app reads whole files or raw bytes.
        self.stream = reading.is_stream(&self.name, head).ok();
    }

    /// Whether the object must be read from its start to its end.
    pub fn is_stream(&self) -> bool {
        self.stream.unwrap_or_else(|| self.compression().is_some())
    }

    /// The codec that the file extension implies.
    pub fn compression(&self) -> Option<Compression> {
        Compression::of(Path::new(&self.name))
    }
}

/// A byte range of an object. A task maps the records that begin in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Range {
    /// The object's number in the listing.
    pub object: u32,
    /// Offset of the first byte.
    pub start: u64,
    /// Offset after the last byte.
    pub end: u64,
}

impl From<Range> for Split {
    fn from(Range { object, start, end }: Range) -> Self {
        Self { input: object, start, end }
    }
}

impl From<Split> for Range {
    fn from(Split { input, start, end }: Split) -> Self {
        Self { object: input, start, end }
    }
}

/// The map tasks and the number of parts of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskPlan {
    /// Format of the inputs' records.
    pub format: Format,
    /// Number of parts, and so of reduce tasks; 0 if each map task writes a part.
    pub parts: u32,
    /// The ranges of each map task. Together, in order, they are the whole input.
    pub tasks: Vec<Vec<Range>>,
    /// Bytes of input, before decompression.
    pub bytes: u64,
    /// Whether parts are ranges of keys that a survey must find before the first map task runs.
    pub survey: bool,
    /// Whether each task is one whole object, so that [`TaskPlan::share_tasks`] may merge tasks.
    pub(crate) shareable: bool,
}

impl TaskPlan {
    /// Merges the tasks of small files into tasks of up to `target` bytes, if this is a job of user code that allows
    /// it. The code still maps each file separately, so the output is the same.
    pub fn share_tasks(&mut self, target: u64) {
        if !self.shareable {
            return;
        }
        self.shareable = false;

        let max_ranges = (self.tasks.len() / knob!(MIN_SHARED_TASKS, 1, 3)).min(MAX_RANGES);
        // Bytes that still fit into the last task.
        let mut room = 0;
        let unmerged = std::mem::take(&mut self.tasks);
        for range in unmerged.into_iter().flatten() {
            let len = range.end - range.start;
            match self.tasks.last_mut() {
                Some(task) if task.len() < max_ranges && len <= room => task.push(range),
                _ => {
                    self.tasks.push(vec![range]);
                    room = target;
                }
            }
            room = room.saturating_sub(len);
        }
    }

    /// Gives each task `lines` lines of one object. `objects` are the names and contents of all objects of the plan.
    ///
    /// # Errors
    /// Fails if an object is compressed or not UTF-8, or if there would be too many tasks.
    pub fn divide_by_lines(
        &mut self,
        objects: &[(String, Vec<u8>)],
        lines: u64,
        options: &Options,
    ) -> Result<(), Error> {
        let reading = ReadOptions::for_code(self.format, options);
        let splits = splits_of_contents(objects, lines, &reading)?;
        if self.parts == 0 {
            check_parts_of_maps(splits.len())?;
        }
        if !splits.is_empty() {
            self.tasks = splits.into_iter().map(|split| vec![split.into()]).collect();
        }
        Ok(())
    }
}

/// Checks that a map-only job, which writes one part per task, does not exceed the limit on parts.
pub(crate) fn check_parts_of_maps(tasks: usize) -> Result<(), Error> {
    if tasks > MAX_PARTS as usize {
        return Err(Error::Usage(format!(
            "a job without reducers writes one part for each of its {tasks} splits; at most {MAX_PARTS} are allowed"
        )));
    }
    Ok(())
}

/// Plans a job over these objects, which must be sorted by the bytes of their names.
pub(crate) fn plan(app: &dyn AnyApp, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
    pipeline::check(app, options)?;
    let format = options.format.unwrap_or(app.format());
    check(objects, format)?;
    let bytes = total_len(objects);
    let parts = pipeline::parts(app, options, bytes);
    let tasks = divide(objects, format, options.chunk as u64, target);
    let survey = app.shuffle() == Shuffle::Sort && parts > 1;
    Ok(TaskPlan { format, parts, tasks, bytes, survey, shareable: false })
}

fn total_len(objects: &[Object]) -> u64 {
    objects.iter().map(|object| object.len).fold(0, u64::saturating_add)
}

fn check(objects: &[Object], format: Format) -> Result<(), Error> {
    if u32::try_from(objects.len()).is_err() {
        return Err(Error::Usage(format!("{} inputs are too many for one job; name fewer", objects.len())));
    }

    for object in objects {
        if let Format::Fixed(size) = format
            && !object.is_stream()
            && object.len % size as u64 != 0
        {
            return Err(Error::Ragged { name: object.name.clone(), len: object.len, size });
        }
    }
    Ok(())
}

/// Like [`plan`], but each task gets one range of one input, and an empty input gets a task too. With `combines`, a
/// task may have several inputs.
pub(crate) fn plan_splits(
    objects: &[Object],
    format: Format,
    parts: u32,
    combines: bool,
    options: &Options,
    target: u64,
) -> Result<TaskPlan, Error> {
    check(objects, format)?;
    let bytes = total_len(objects);

    // A job that only maps writes a part for each task, so the limit of parts bounds the tasks.
    let target = if parts == 0 { target.max(bytes / u64::from(MAX_PARTS / 2)) } else { target };
    let target = target.max(bytes.div_ceil(max_tasks()));
    let chunk = options.chunk as u64;
    let together = if combines { divide(objects, format, chunk, target) } else { Vec::new() };

    // `divide` skips empty inputs, so `together` is also empty if all inputs are. The fallback then gives each input a
    // task.
    let tasks = if together.is_empty() { divide_each(objects, format, chunk, target) } else { together };
    Ok(TaskPlan { format, parts, tasks, bytes, survey: false, shareable: false })
}

/// Divides each object into tasks separately. An empty object gets a task too.
fn divide_each(objects: &[Object], format: Format, chunk: u64, target: u64) -> Vec<Vec<Range>> {
    let mut tasks = Vec::new();
    for (number, object) in (0..).zip(objects) {
        let object_tasks = divide(std::slice::from_ref(object), format, chunk, target);
        if object_tasks.is_empty() {
            tasks.push(vec![Range { object: number, start: 0, end: 0 }]);
        }
        for range in object_tasks.into_iter().flatten() {
            tasks.push(vec![Range { object: number, ..range }]);
        }
    }
    tasks
}

/// Fills tasks one after the other up to `target` bytes, and cuts objects at multiples of `chunk`.
pub fn divide(objects: &[Object], format: Format, chunk: u64, target: u64) -> Vec<Vec<Range>> {
    let chunk = chunk.max(1);
    let total = total_len(objects);
    let target = target.max(total.div_ceil(max_tasks())).max(1);
    let mut tasks: Vec<Vec<Range>> = Vec::new();

    // Bytes that still fit into the last task.
    let mut room = 0;
    for (number, object) in objects.iter().enumerate() {
        // A dataset's binary content can be misdetected as text in another encoding, which could not be split. So for
        // datasets, use only the file extension.
        let is_stream = if format == records::FORMAT { object.compression().is_some() } else { object.is_stream() };
        let is_splittable = format != Format::Whole && !is_stream;

        // Skip empty files. An empty compressed file is invalid, so it gets a task, which reports the error.
        if object.len == 0 && object.compression().is_none() {
            continue;
        }

        let mut start = 0u64;
        loop {
            let has_max_ranges = |task: &Vec<Range>| task.len() >= knob!(MAX_RANGES, 1, 4);
            let needs_new_task = room == 0 || tasks.last().is_none_or(has_max_ranges);
            if needs_new_task {
                tasks.push(Vec::new());
                room = target;
            }

            // Objects are cut only at multiples of `chunk`, so a task may exceed its target.
            let end = if is_splittable {
                let chunks = start.saturating_add(room).div_ceil(chunk);
                chunks.saturating_mul(chunk).min(object.len)
            } else {
                object.len
            };
            if let Some(task) = tasks.last_mut() {
                task.push(Range { object: number as u32, start, end });
            }

            room = room.saturating_sub(end - start);
            start = end;
            if start >= object.len {
                break;
            }
        }
    }

    // Give each range of a dataset its own task, unless the ranges are small or too many. A task with one part can run
    // on the worker that wrote and cached that part, whereas a task with two parts would have to fetch one of them.
    let ranges = tasks.iter().map(Vec::len).sum::<usize>() as u64;
    let is_dataset = format == records::FORMAT;
    let average_len = total / ranges.max(1);
    let are_few_and_large = ranges <= MAX_PARTS.into() && average_len >= target / 8;
    if is_dataset && are_few_and_large {
        return tasks.into_iter().flatten().map(|range| vec![range]).collect();
    }
    tasks
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn objects() -> impl Strategy<Value = Vec<Object>> {
        let len = prop_oneof![2 => 0u64..50, 2 => 0u64..5000, 1 => 0u64..3_000_000];
        prop::collection::vec((len, any::<bool>()), 0..40).prop_map(|all| {
            let name = |(n, (len, packed)): (usize, (u64, bool))| {
                Object::new(format!("{n:03}{}", if packed { ".gz" } else { "" }), len)
            };
            all.into_iter().enumerate().map(name).collect()
        })
    }

    #[test]
    fn a_task_reads_one_part_of_a_dataset_unless_they_are_small() {
        let parts = Vec::from_iter((0..3).map(|n| Object { stream: Some(true), ..Object::new(n.to_string(), 30) }));
        let ranges = |target| Vec::from_iter(divide(&parts, records::FORMAT, 10, target).iter().map(Vec::len));
        assert_eq!((ranges(40), ranges(400)), (vec![1; 5], vec![3]));
    }

    proptest! {
        #[test]
        fn tasks_cover_the_input_once_and_in_order(
            objects in objects(), chunk in 1u64..10_000, target in 1u64..1_000_000,
            format in prop_oneof![Just(Format::Lines), Just(Format::Whole)],
        ) {
            let tasks = divide(&objects, format, chunk, target);
            prop_assert_eq!(&tasks, &divide(&objects, format, chunk, target));
            let all: Vec<Range> = tasks.iter().flatten().copied().collect();
            let mut ranges = all.iter().peekable();
            for (n, object) in objects.iter().enumerate() {
                let mut at = 0;
                let mut seen = 0;
                while let Some(range) = ranges.next_if(|r| r.object == n as u32) {
                    prop_assert_eq!(range.start, at);
                    prop_assert!(range.end > at || object.compression().is_some());
                    prop_assert!(range.end % chunk == 0 || range.end == object.len);
                    (at, seen) = (range.end, seen + 1);
                }
                prop_assert_eq!(at, object.len);
                if object.compression().is_some() || (format == Format::Whole && object.len > 0) {
                    prop_assert_eq!(seen, 1);
                }
            }
            prop_assert!(ranges.next().is_none());
            for task in &tasks {
                prop_assert!(!task.is_empty() && task.len() <= MAX_RANGES);
                // Only the last range may exceed the target, and by less than a chunk if its object can be cut.
                let target = target.max(objects.iter().map(|o| o.len).sum::<u64>().div_ceil(MAX_TASKS));
                let before: u64 = task[..task.len() - 1].iter().map(|r| r.end - r.start).sum();
                prop_assert!(before < target);
                let last = task[task.len() - 1];
                let splits = format != Format::Whole && objects[last.object as usize].compression().is_none();
                prop_assert!(!splits || before + last.end - last.start < target + chunk);
            }
        }
    }

    #[test]
    fn small_files_of_user_code_share_tasks_but_leave_enough_of_them() {
        let tasks = |files: usize, target, shareable| {
            let objects: Vec<Object> = (0..files).map(|n| Object::new(n.to_string(), 10)).collect();
            let each = divide_each(&objects, Format::Lines, 1 << 20, TASK_BYTES);
            let mut plan =
                TaskPlan { format: Format::Lines, parts: 1, tasks: each.clone(), bytes: 0, survey: false, shareable };
            plan.share_tasks(target);
            assert_eq!(plan.tasks.concat(), each.concat());
            plan.tasks.len()
        };
        assert_eq!(tasks(511, TASK_BYTES, true), 511);
        assert_eq!(tasks(512, TASK_BYTES, true), 256);
        assert_eq!(tasks(10_000, TASK_BYTES, true), 257);
        assert_eq!(tasks(10_000, 25, true), 5000);
        assert_eq!(tasks(10_000, TASK_BYTES, false), 10_000);
    }

    #[test]
    fn small_objects_share_a_task_and_large_objects_are_split() {
        let object = |name: &str, len| Object::new(name, len);
        let tasks = |lens: &[u64]| {
            let objects: Vec<Object> = lens.iter().enumerate().map(|(n, len)| object(&n.to_string(), *len)).collect();
            divide(&objects, Format::Lines, 1 << 20, TASK_BYTES).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(tasks(&[]), [0; 0]);
        assert_eq!(tasks(&[0, 0]), [0; 0]);
        assert_eq!(tasks(&[1000; 5000]), [MAX_RANGES, 5000 - MAX_RANGES]);
        assert_eq!(tasks(&[TASK_BYTES * 2 + 1]), [1, 1, 1]);
        assert!(tasks(&[1 << 50]).len() as u64 <= MAX_TASKS);
    }
}
