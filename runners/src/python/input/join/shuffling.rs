//! The map task of a join of two large sides: sends the rows and the schemas of one side to the shuffle.

use gristmill_engine::format::records;
use gristmill_engine::join::Shuffle;
use gristmill_engine::runner::{Attempt, Counters, Failed, Session};

use super::side::{Rows, Templates};
use crate::python::codec::pairs::DAMAGED;
use crate::python::plan::ByName;

pub(crate) struct Shuffling {
    names: Vec<String>,
    reader: records::Reader,
    rows: Rows,
    templates: Templates,
    shuffle: Shuffle,
}

fn failed(what: String) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}

impl Shuffling {
    pub(crate) fn new(join: &ByName, side: usize, attempt: &Attempt<'_>) -> Self {
        Self {
            names: join.keys[side].clone(),
            reader: records::Reader::default(),
            rows: Rows::default(),
            templates: Templates::default(),
            shuffle: Shuffle::new(join.how, side, attempt.task, attempt.reduces),
        }
    }

    fn add(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        self.rows.read(record, &self.names, &mut self.templates)?;
        if let Some(template) = &self.rows.new_template {
            self.shuffle.push_schema(template, out);
        }

        let Rows { keys, batch, value, .. } = &self.rows;
        match batch {
            _ if keys.len() == 0 => Ok(()),
            Some(batch) => self.shuffle.push_batch(batch, keys, out),
            None => self.shuffle.push_record(keys.get(0), value, out),
        }
    }
}

impl Session for Shuffling {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut reader = std::mem::take(&mut self.reader);
        let mut what = DAMAGED.to_string();
        let read = reader.push(input, |record| {
            let added = self.add(record, out);
            added.map_err(|reason| what = reason).ok()
        });

        self.reader = reader;
        read.map(|()| input.len()).ok_or_else(|| failed(what))
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.reader.is_complete() {
            return Err(failed(DAMAGED.into()));
        }

        self.shuffle.finish(out).map_err(failed)?;
        Ok(Some(Counters::new()))
    }
}
