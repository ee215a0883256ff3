//! Reads the form's field "Flags".

use gristmill_engine::runner::normalise_flags::{self, STREAMING};
use gristmill_engine::sizes::Size;

use super::mistake::Mistake;
use crate::ui::submit::Field;

/// The one flag of `gristmill submit` that is accepted besides those of the app.
pub(super) const TASK_SIZE: &str = "--map-task-size";

/// Flags of `gristmill submit` for which the form has a field.
const WITH_FIELDS: [(&str, Field); 10] = [
    ("--input", Field::Inputs),
    ("--output", Field::Output),
    ("-o", Field::Output),
    ("--overwrite", Field::Overwrite),
    ("--reducers", Field::Parts),
    ("--input-format", Field::Format),
    ("--encoding", Field::Encoding),
    ("--skip-bad-records", Field::BadRecords),
    ("--compress", Field::Compress),
    ("--allow-empty", Field::AllowEmpty),
];

#[derive(Debug)]
pub(super) struct Flags {
    /// The flags and values for the app.
    pub(super) words: Vec<String>,
    /// The value of [`TASK_SIZE`].
    pub(super) task_bytes: Option<u64>,
}

impl Flags {
    /// Splits the field's text as a shell does. `app` is the app that runs the job.
    pub(super) fn parse(text: &str, app: &str) -> Result<Self, Mistake> {
        let mut words = shlex::split(text).ok_or(Mistake::OpenQuote)?;
        if app == STREAMING {
            let normalised = normalise_flags::flags(words.into_iter().map(Into::into).collect());
            words = normalised.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        }

        let mut flags = Self { words, task_bytes: None };
        flags.task_bytes = flags.take_task_size()?;
        Ok(flags)
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.position(flag).is_some()
    }

    /// Refuses the flags that belong into a field.
    pub(super) fn check_for_fields(&self) -> Result<(), Mistake> {
        match WITH_FIELDS.into_iter().find(|(flag, _)| self.has(flag)) {
            Some((flag, field)) => Err(Mistake::FlagHasField { flag, field }),
            None => Ok(()),
        }
    }

    fn position(&self, flag: &str) -> Option<usize> {
        let mut flags = self.words.iter().take_while(|word| *word != "--");
        flags.position(|word| word.split('=').next() == Some(flag))
    }

    fn take_task_size(&mut self) -> Result<Option<u64>, Mistake> {
        let Some(position) = self.position(TASK_SIZE) else { return Ok(None) };
        let word = self.words.remove(position);
        let value = match word.split_once('=') {
            Some((_, value)) => value.to_string(),
            None if position < self.words.len() => self.words.remove(position),
            None => String::new(),
        };

        let invalid = |problem| Mistake::Value { field: Field::Flags, problem };
        if self.has(TASK_SIZE) {
            return Err(invalid(format!("{TASK_SIZE} is given twice")));
        }
        let Size(bytes) = value.parse().map_err(invalid)?;
        Ok(Some(bytes))
    }
}
