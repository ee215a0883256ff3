//! Settings and layouts that divide the input of a job of user code into map tasks.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use super::shares::Shares;
use crate::error::Error;
use crate::graph::Pass;
use crate::input::load::{Sources, Split};
use crate::sort::compact;
use crate::task::plan::MAX_RANGES;

/// Maximum bytes per map task if the job sets the number of tasks: the size of Hadoop's blocks.
const BLOCK: u64 = 128 << 20;
/// Maximum bytes up to which a task grows to fill a batch of files. A worker fetches them all before it maps one.
const MAX_BATCH_BYTES: u64 = 256 << 20;

/// Settings for the division of the input into map tasks. Without any, the engine chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Division {
    /// Number of map tasks to aim at.
    pub tasks: Option<u64>,
    /// Minimum bytes per map task. An input that is smaller than this still gets a task.
    pub least: Option<u64>,
    /// Maximum bytes per map task.
    pub most: Option<u64>,
    /// Whether a map task may have several inputs.
    pub combines: bool,
    /// Lines per map task, instead of bytes.
    pub lines: Option<u64>,
}

impl Division {
    /// Bytes per map task, for `total` bytes of input. `default` is the size to aim at if `tasks` is not set.
    pub(super) fn bytes(&self, total: u64, default: u64) -> u64 {
        let target = match self.tasks {
            Some(tasks) => total.div_ceil(tasks.max(1)).min(BLOCK),
            None => default,
        };
        let max_bytes = self.most.unwrap_or(u64::MAX);
        let min_bytes = self.least.unwrap_or(1).max(1);
        target.min(max_bytes).max(min_bytes)
    }

    /// Divides local inputs into map tasks of up to `bytes` bytes. Returns the ranges of each task.
    pub(super) fn divide(
        &self,
        sources: &mut Sources,
        bytes: u64,
        stop: &AtomicBool,
    ) -> Result<Vec<Vec<Split>>, Error> {
        let splits = match self.lines {
            Some(lines) => sources.splits_of_lines(lines, stop)?,
            None => sources.splits(bytes),
        };
        let mut tasks: Vec<Vec<Split>> = Vec::with_capacity(splits.len());

        // Bytes that still fit into the last task.
        let mut room = 0;
        for split in splits {
            let len = split.end - split.start;
            match tasks.last_mut() {
                Some(task) if self.combines && len <= room => task.push(split),
                _ => {
                    tasks.push(vec![split]);
                    room = bytes;
                }
            }
            room = room.saturating_sub(len);
        }
        Ok(tasks)
    }
}

/// How inputs become map tasks, in the same way on one machine and on a cluster.
#[derive(Clone, Debug, Default)]
pub enum Layout {
    /// As the job's [`Division`] says.
    #[default]
    Divided,
    /// Like `Divided`, but neighbouring small files share a task. Its [`Session`](super::Session) is notified when the
    /// next file begins.
    JoinsFiles,
    /// Like `JoinsFiles`, for files that are one record each. A task has a multiple of this many, so that its last
    /// batch is full.
    FillsBatches(usize),
    /// Concatenates the datasets of a pass, and cuts them into tasks of even size. The number of tasks is either given,
    /// or derived from the total size.
    Even(Pass, Option<u32>),
    /// Like `Even`, but each task also reads the records around its [share](Shares), and learns their
    /// [position](super::Session::set_position).
    Overlapping(Pass, u32),
}

/// The name of an input, and its length unless it is a pipe.
pub(super) type Listed<'l> = (&'l str, Option<u64>);

impl Layout {
    /// Rearranges `divided`, the result of dividing `inputs` into tasks of `bytes` bytes, according to this layout.
    pub(super) fn apply(&self, divided: Vec<Vec<Split>>, inputs: &[Listed<'_>], bytes: u64) -> Vec<Vec<Split>> {
        match self {
            Self::Divided => divided,
            Self::JoinsFiles => joined(divided, inputs, bytes),
            Self::FillsBatches(_) if inputs.iter().any(|(_, len)| len.is_none()) => joined(divided, inputs, bytes),
            Self::FillsBatches(files) => in_batches(divided, *files, bytes),
            Self::Even(pass, tasks) => even(&in_order(pass, inputs), *tasks, bytes),
            Self::Overlapping(pass, tasks) => {
                let inputs = in_order(pass, inputs);
                let shares = Shares { total: total_len(&inputs), tasks: (*tasks).into() };
                cut(&inputs, (0..shares.tasks).map(|task| shares.read_by(task)))
            }
        }
    }
}

/// The number and the length of each input, in the order of the datasets of a pass.
fn in_order(pass: &Pass, inputs: &[Listed<'_>]) -> Vec<(u32, u64)> {
    let mut order = Vec::new();
    for (number, &(name, len)) in (0..).zip(inputs) {
        order.push((pass.dataset_of(name), number, len));
    }
    compact::sort_by(&mut order, |a, b| a.cmp(b));
    order.iter().map(|(_, number, len)| (*number, len.unwrap_or(0))).collect()
}

fn total_len(inputs: &[(u32, u64)]) -> u64 {
    inputs.iter().map(|(_, len)| len).sum()
}

/// The bytes before an input in the concatenated datasets of a pass, and the bytes of all.
pub(super) fn position_of(input: u32, pass: &Pass, inputs: &[Listed<'_>]) -> (u64, u64) {
    let inputs = in_order(pass, inputs);
    let earlier = inputs.iter().take_while(|(number, _)| *number != input);
    (earlier.map(|(_, len)| len).sum(), total_len(&inputs))
}

/// Joins neighbouring files of at most a quarter of `bytes` into tasks of up to `bytes`.
fn joined(divided: Vec<Vec<Split>>, inputs: &[Listed<'_>], bytes: u64) -> Vec<Vec<Split>> {
    let mut tasks = Vec::<Vec<Split>>::new();

    // The bytes that still fit into the last task, if it has small files.
    let mut room = None;
    for split in divided.into_iter().flatten() {
        let (_, input_len) = inputs[split.input as usize];
        let small_len = input_len.filter(|len| *len <= bytes / 4);
        let room_after = match (room, small_len) {
            (Some(room), Some(len)) => u64::checked_sub(room, len),
            _ => None,
        };
        match tasks.last_mut() {
            Some(task) if room_after.is_some() && task.len() < MAX_RANGES => {
                task.push(split);
                room = room_after;
            }
            _ => {
                tasks.push(vec![split]);
                room = small_len.map(|len| bytes - len);
            }
        }
    }
    tasks
}

/// Joins whole files. A task ends with the first batch of `batch_files` files that brings it to `bytes`.
fn in_batches(divided: Vec<Vec<Split>>, batch_files: usize, bytes: u64) -> Vec<Vec<Split>> {
    let batch_files = batch_files.clamp(1, MAX_RANGES);
    let mut tasks = Vec::new();
    let mut task: Vec<Split> = Vec::new();
    let mut task_bytes = 0;
    for split in divided.into_iter().flatten() {
        let len = split.end - split.start;
        let is_large = task_bytes >= bytes || task.len() + batch_files > MAX_RANGES;
        let is_complete = is_large && task.len().is_multiple_of(batch_files);
        if !task.is_empty() && (is_complete || task_bytes + len > MAX_BATCH_BYTES) {
            tasks.push(std::mem::take(&mut task));
            task_bytes = 0;
        }

        task.push(split);
        task_bytes += len;
    }

    if !task.is_empty() {
        tasks.push(task);
    }
    tasks
}

/// Concatenates the inputs, and cuts them into tasks of `bytes` bytes, as a single input would be cut.
pub(super) fn concatenated(inputs: &[Listed<'_>], bytes: u64) -> Vec<Vec<Split>> {
    let lengths: Vec<_> = (0..).zip(inputs).map(|(number, (_, len))| (number, len.unwrap_or(0))).collect();
    let total = total_len(&lengths);
    let count = total.div_ceil(bytes).max(1);
    let border = |task: u64| total.min(task.saturating_mul(bytes));
    cut(&lengths, (0..count).map(|task| border(task)..border(task + 1)))
}

/// Concatenates the inputs, each given as its number and length, and cuts them into tasks of equal size.
fn even(inputs: &[(u32, u64)], tasks: Option<u32>, bytes: u64) -> Vec<Vec<Split>> {
    let total = total_len(inputs);
    let shares = Shares { total, tasks: tasks.map_or(total.div_ceil(bytes), u64::from).max(1) };
    cut(inputs, (0..shares.tasks).map(|task| shares.share(task)))
}

/// Gives each task its bytes of the concatenated inputs. Every task gets at least one range, even if it is empty.
fn cut(inputs: &[(u32, u64)], tasks: impl Iterator<Item = Range<u64>>) -> Vec<Vec<Split>> {
    let mut placed = Vec::new();
    let mut offset = 0;
    for (input, len) in inputs.iter().filter(|(_, len)| *len > 0) {
        placed.push((*input, offset..offset + len));
        offset += len;
    }

    let splits_of = |wanted: Range<u64>| {
        let first = placed.partition_point(|(_, bytes)| bytes.end <= wanted.start);
        let mut splits = Vec::new();
        for (input, bytes) in placed[first..].iter().take_while(|(_, bytes)| bytes.start.max(wanted.start) < wanted.end)
        {
            let start = wanted.start.saturating_sub(bytes.start);
            let end = wanted.end.min(bytes.end) - bytes.start;
            splits.push(Split { input: *input, start, end });
        }

        if splits.is_empty()
            && let Some((input, _)) = inputs.first()
        {
            splits.push(Split { input: *input, start: 0, end: 0 });
        }
        splits
    };
    tasks.map(splits_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(tasks: Vec<Vec<Split>>) -> String {
        let range = |Split { input, start, end }: &Split| format!("{input}:{start}-{end}");
        Vec::from_iter(tasks.iter().map(|task| Vec::from_iter(task.iter().map(range)).join(" "))).join(" | ")
    }

    #[test]
    fn small_files_share_tasks_but_large_ones_and_pipes_do_not() {
        let inputs = [Some(2), Some(0), Some(2), Some(2), Some(2), Some(1), Some(3), Some(1), None, Some(1)]
            .map(|len| ("", len));
        let each = (0..).zip(inputs).map(|(input, (_, len))| vec![Split { input, start: 0, end: len.unwrap_or(0) }]);
        let expected = "0:0-2 1:0-0 2:0-2 3:0-2 4:0-2 | 5:0-1 | 6:0-3 | 7:0-1 | 8:0-0 | 9:0-1";
        assert_eq!(shown(joined(each.collect(), &inputs, 8)), expected);
    }

    #[test]
    fn tasks_end_with_a_batch_of_files_unless_they_get_too_large() {
        let files_of_tasks = |count: u32, len: u64, batch_files: usize, bytes: u64| {
            let each = (0..count).map(|input| vec![Split { input, start: 0, end: len }]);
            Vec::from_iter(in_batches(each.collect(), batch_files, bytes).iter().map(Vec::len))
        };
        assert_eq!(files_of_tasks(10, 5, 4, 8), [4, 4, 2]);
        assert_eq!(files_of_tasks(10, 5, 4, 21), [8, 2]);
        assert_eq!(files_of_tasks(5000, 0, 1000, 8), [4000, 1000]);
        assert_eq!(files_of_tasks(5, MAX_BATCH_BYTES / 2, 4, 8), [2, 2, 1]);
        assert_eq!(files_of_tasks(2, MAX_BATCH_BYTES * 2, 4, 8), [1, 1]);
    }

    #[test]
    fn even_tasks_cover_their_inputs_in_order() {
        let inputs = [(2, 5), (0, 0), (1, 4)];
        assert_eq!(shown(even(&inputs, Some(3), 1)), "2:0-3 | 2:3-5 1:0-1 | 1:1-4");
        assert_eq!(shown(even(&inputs, None, 9)), "2:0-5 1:0-4");
        assert_eq!(shown(even(&[(7, 1)], Some(2), 1)), "7:0-0 | 7:0-1");
    }

    #[test]
    fn concatenated_inputs_are_cut_as_one_input_is() {
        let inputs = [5, 0, 4].map(|len| ("", Some(len)));
        assert_eq!(shown(concatenated(&inputs, 4)), "0:0-4 | 0:4-5 2:0-3 | 2:3-4");
        assert_eq!(shown(concatenated(&[("", Some(0))], 4)), "0:0-0");
    }

    #[test]
    fn sizes_of_tasks_follow_the_settings() {
        let none = Division::default();
        assert_eq!(none.bytes(1000, 64), 64);
        assert_eq!(Division { tasks: Some(3), ..none }.bytes(1000, 64), 334);
        assert_eq!(Division { tasks: Some(1), ..none }.bytes(1 << 40, 64), BLOCK);
        assert_eq!(Division { tasks: Some(0), ..none }.bytes(0, 64), 1);
        assert_eq!(Division { most: Some(10), ..none }.bytes(1000, 64), 10);
        assert_eq!(Division { least: Some(100), ..none }.bytes(1000, 64), 100);
        assert_eq!(Division { least: Some(100), most: Some(10), ..none }.bytes(1000, 64), 100, "as in Hadoop");
    }
}
