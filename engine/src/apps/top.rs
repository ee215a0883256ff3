//! The app `top`: the most frequent words or records. It counts like `wordcount`; the engine keeps only the `k` records
//! with the highest counts.

use super::Words;
use crate::app::{App, Chunk, Emit, Output, Shuffle, Values};
use crate::job::{AppJob, Job};

/// Find the K most frequent words
///
/// Prints word, TAB, count, the most frequent first; equally frequent words are sorted by their bytes.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TopWords {
    /// Number of words to print
    #[arg(long, short, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub k: u32,
    /// Count whole records instead of words
    #[arg(long)]
    pub records: bool,
    /// What a word is
    #[command(flatten)]
    pub words: Words,
}

impl TopWords {
    pub(super) fn job(self) -> Result<Box<dyn Job>, String> {
        let has_word_flags = self.words.ignore_case || self.words.unicode;
        if self.records && has_word_flags {
            return Err("--records counts whole records: --ignore-case and --unicode apply only to words".into());
        }
        Ok(Box::new(AppJob(self)))
    }
}

impl App for TopWords {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    #[inline]
    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        if self.records {
            for record in chunk.records() {
                out.emit(record, 1);
            }
        } else {
            self.words.emit(chunk, 1, out);
        }
    }

    #[inline]
    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn has_few_keys(&self) -> bool {
        !self.records
    }

    fn columns(&self) -> &'static [&'static str] {
        if self.records { &["record", "count"] } else { &["word", "count"] }
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let total = values.iter().sum();
        out.rank(total);
        out.pair(key, total);
    }

    fn top(&self) -> Option<usize> {
        Some(self.k as usize)
    }
}
