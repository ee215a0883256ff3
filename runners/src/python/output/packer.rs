//! Makes the packed records of a shuffle. [`Unmapped`] does so for the pairs of a step, without an interpreter.

use gristmill_engine::format::records;
use gristmill_engine::runner::packed::{self, pack};
use gristmill_engine::runner::{Counters, Failed, Session};

use crate::python::codec::key;
use crate::python::codec::marshal::mark;
use crate::python::codec::pairs::{DAMAGED, TOO_LARGE, each, split};
use crate::python::codec::values::Values;

/// Turns keys with their values into the packed records of a mapper.
#[derive(Default)]
pub(crate) struct Packer {
    sorted: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Maximum bytes of a key and its values in one record.
const MAX_RECORD: usize = 1 << 30;

impl Packer {
    /// Appends a record for part `part`, or for the part that the key hashes to if `part` is `None`. `parts` is the
    /// number of parts. Returns `None` if the key or the record is too large.
    pub(crate) fn pack(
        &mut self,
        part: Option<u32>,
        parts: u32,
        key: &[u8],
        values: Values<'_>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        self.sorted.clear();
        self.key.clear();
        self.value.clear();

        let is_restorable = key::encode(key, &mut self.sorted)?;
        let part = part.unwrap_or_else(|| packed::part_of(&self.sorted, parts));
        packed::number(part, parts, &mut self.key);
        self.key.extend_from_slice(&self.sorted);

        let original = if is_restorable { None } else { Some(key) };
        Values { key: original, ..values }.write(&mut self.value);
        if self.key.len() + self.value.len() > MAX_RECORD {
            return None;
        }

        pack(&self.key, &self.value, out);
        Some(())
    }

    /// Appends the record of one pair. `side` is the number of its source in a join.
    pub(crate) fn pack_pair(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        side: usize,
        parts: u32,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let pickled = bytes.starts_with(&[mark::BYTES]);
        let values = Values { key: None, side, pickled, n: 1, bytes };
        self.pack(None, parts, key, values, out)
    }

    /// Appends the records of a list of pairs.
    pub(crate) fn pack_list(&mut self, list: &[u8], parts: u32, out: &mut Vec<u8>) -> Option<()> {
        each(list, |pair, key_len| self.pack_contiguous(pair, key_len, parts, out))
    }

    /// Like [`Packer::pack_pair`], for a key that is followed by its value, in a pass with only one source.
    #[inline]
    pub(crate) fn pack_contiguous(&mut self, pair: &[u8], key_len: usize, parts: u32, out: &mut Vec<u8>) -> Option<()> {
        let (key, value) = pair.split_at(key_len);
        let side = 0;
        self.pack_pair(key, value, side, parts, out)
    }
}

/// The map task of a pass without a map function.
pub(crate) struct Unmapped {
    /// The index of the task's input among the datasets that the pass reads.
    side: usize,
    parts: u32,
    reader: records::Reader,
    packer: Packer,
}

impl Unmapped {
    pub(crate) fn new(side: usize, parts: u32) -> Self {
        Self { side, parts, reader: records::Reader::default(), packer: Packer::default() }
    }
}

impl Session for Unmapped {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut what = DAMAGED;
        let read = self.reader.push(input, |record| {
            let (key, value) = split(record)?;
            let packed = self.packer.pack_pair(key, value, self.side, self.parts, out);
            if packed.is_none() {
                what = TOO_LARGE;
            }
            packed
        });
        match read {
            Some(()) => Ok(input.len()),
            None => Err(Failed { what: what.into(), words: Vec::new() }),
        }
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.reader.is_complete() {
            return Err(Failed { what: DAMAGED.into(), words: Vec::new() });
        }
        Ok(Some(Counters::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::python::codec::pairs::write;

    /// As `marshal.dumps(["a", 245, None, b"x"], 2)` writes it.
    const LIST: &[u8] = b"[\x04\0\0\0u\x01\0\0\0ai\xf5\0\0\0Ns\x01\0\0\0x";

    #[test]
    fn pairs_reach_the_shuffle_with_their_side() {
        let (mut dataset, mut out, mut got) = (Vec::new(), Vec::new(), Vec::new());
        write(LIST, |_| true, &mut dataset).unwrap();
        let mut task = Unmapped::new(3, 1);
        for byte in dataset.chunks(1) {
            assert_eq!(task.exchange(byte, &mut out), Ok(1));
        }
        assert!(task.finish(&mut out).is_ok());
        packed::each(&out, |key, value| {
            let values = Values::read(value).unwrap();
            got.push((key::written(key), values.side, values.pickled, values.bytes));
        });
        let want = [(b"a".to_vec(), 3, false, &b"i\xf5\0\0\0"[..]), (b"None".to_vec(), 3, true, b"s\x01\0\0\0x")];
        assert_eq!(got, want);
    }

    #[test]
    fn damaged_pairs_fail_the_task() {
        assert!((0..LIST.len()).all(|n| write(&LIST[..n], |_| true, &mut Vec::new()).is_none()));
        for dataset in [&b"N\xf5"[..], b"NNN\xf5", b"NN"] {
            let mut task = Unmapped::new(0, 1);
            let done = task.exchange(dataset, &mut Vec::new()).and_then(|_| task.finish(&mut Vec::new()));
            assert_eq!(done.unwrap_err().what, DAMAGED);
        }
    }
}
