//! Chooses the rows of a sample, as `random.Random(f"{seed} {task}")` of Python does.
//!
//! A seed must give the same rows in every release, and whether or not an interpreter draws them. Source: `seed` in
//! `Lib/random.py`, and `Modules/_randommodule.c` of CPython.

use rand_mt::Mt;
use sha2::{Digest as _, Sha512};

pub(super) struct Sample(Box<Mt>);

impl Sample {
    pub(super) fn new(seed: &str, task: u32) -> Self {
        // The key is the text and its digest as one big-endian number, in words from the lowest on.
        let text = format!("{seed} {task}");
        let number = [text.as_bytes(), &Sha512::digest(&text)].concat();
        let word_of = |bytes: &[u8]| bytes.iter().fold(0, |word, byte| word << 8 | u32::from(*byte));
        Self(Box::new(Mt::new_with_key(number.rchunks(4).map(word_of))))
    }

    /// The chosen rows among the next `len`.
    pub(super) fn draw(&mut self, len: usize, fraction: f64) -> Vec<u32> {
        (0..len as u32).filter(|_| self.random() < fraction).collect()
    }

    /// A number from 0 to below 1, with 53 random bits.
    #[inline]
    fn random(&mut self) -> f64 {
        let high = u64::from(self.0.next_u32() >> 5);
        let low = u64::from(self.0.next_u32() >> 6);
        (high << 26 | low) as f64 / (1u64 << 53) as f64
    }
}
