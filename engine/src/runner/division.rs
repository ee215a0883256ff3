//! How a job of user code divides its input into map tasks, if its settings say so.

use std::sync::atomic::AtomicBool;

use crate::error::Error;
use crate::input::load::{Sources, Split};

/// Maximum bytes per map task if the job sets the number of tasks: the size of Hadoop's blocks.
const BLOCK: u64 = 128 << 20;

/// Settings for the division of the input into map tasks. Without any, the engine chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Division {
    /// Number of map tasks to aim at.
    pub tasks: Option<u64>,
    /// Minimum bytes per map task. An input with fewer bytes is a smaller task.
    pub least: Option<u64>,
    /// Maximum bytes per map task.
    pub most: Option<u64>,
    /// Whether a map task may have several inputs.
    pub combines: bool,
    /// Lines per map task, instead of bytes.
    pub lines: Option<u64>,
}

impl Division {
    /// Bytes per map task, for `all` bytes of input and this default.
    pub(super) fn bytes(&self, all: u64, default: u64) -> u64 {
        let aim = self.tasks.map_or(default, |tasks| all.div_ceil(tasks.max(1)).min(BLOCK));
        aim.min(self.most.unwrap_or(u64::MAX)).max(self.least.unwrap_or(1)).max(1)
    }

    /// Divides inputs of this machine into the ranges of map tasks, of up to `bytes` bytes each.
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
            match tasks.last_mut().filter(|_| self.combines && len <= room) {
                Some(task) => task.push(split),
                None => {
                    tasks.push(vec![split]);
                    room = bytes;
                }
            }
            room = room.saturating_sub(len);
        }
        Ok(tasks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
