//! Reports which inputs have given which rows, if a job that only maps adds to a table that records its inputs.

use std::collections::BTreeMap;

use super::code::UserCodeRun;
use super::splits::Splits;
use super::{FileEnd, Stage};
use crate::convert::Trailer;
use crate::error::Error;
use crate::output::PartSummary;
use crate::output::commit::part_name;
use crate::output::table::{Origins, Ranges};
use crate::pipeline::Store;
use crate::scratch::Spool;

/// Groups the inputs of split `n`. A group ends wherever the mapper has reported the end of a file.
pub(super) fn trailer_of(input: &dyn Splits, n: u32, file_ends: &[FileEnd]) -> Trailer {
    let ends: BTreeMap<u32, u64> = file_ends.iter().map(|end| (end.files, end.output_len)).collect();
    let mut trailer = Trailer::default();
    for (earlier_files, range) in (0..).zip(input.ranges(n)) {
        let name = input.names()[range.input as usize].clone();
        match (trailer.groups.last_mut(), ends.get(&earlier_files)) {
            (Some(group), None) => group.push(name),
            (Some(_), Some(end)) => {
                trailer.ends.push(*end);
                trailer.groups.push(vec![name]);
            }
            (None, _) => trailer.groups.push(vec![name]),
        }
    }
    trailer
}

impl UserCodeRun<'_> {
    /// Writes the output of a mapper as a part, together with its origins.
    pub(super) fn write_traced(
        &self,
        mut written: Spool,
        trailer: Trailer,
        store: &dyn Store,
        part: usize,
    ) -> Result<PartSummary, Error> {
        // The conversion tells by the size of its input whether there are rows, so an empty part gets no trailer.
        if written.len() == 0 {
            return self.write(&written, Some(Stage::Map), store, part);
        }
        if self.job.writes_records && !self.splits_by_key() {
            written.write(&trailer.to_record())?;
            return self.write(&written, Some(Stage::Map), store, part);
        }

        let task = self.task_info.number + part as u32;
        let mut parts = BTreeMap::new();
        if self.splits_by_key() {
            parts = self.write_by_key(&written, &trailer, task)?;
            written.clear();
        }

        let summary = self.write(&written, Some(Stage::Map), store, part)?;
        parts.insert(part_name(task as usize, self.options.compress), trailer.ranges().cursor().take(summary.bytes));
        Origins { groups: trailer.groups, parts }.write(task as usize, self.files)?;
        Ok(summary)
    }

    /// Writes the lines of each key to a file of their own, and returns the ranges of these files.
    fn write_by_key(&self, written: &Spool, trailer: &Trailer, task: u32) -> Result<BTreeMap<String, Ranges>, Error> {
        let mut by_key = self.by_key();
        let mut ranges = trailer.ranges().cursor();
        self.output_lines(written, Some(Stage::Map), |mut lines| {
            for (group, len) in ranges.take(lines.len() as u64).iter() {
                let (of_group, rest) = lines.split_at(len as usize);
                by_key.push(of_group, group)?;
                lines = rest;
            }
            Ok(())
        })?;

        by_key.write(task, self.options.compress, self.files)?;
        Ok(by_key.ranges(task, self.options.compress))
    }
}
