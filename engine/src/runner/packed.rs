//! Packed records, for code that does not use text: a key and a value, prefixed with their lengths.
//!
//! A record is two lengths (32 bits each, little-endian), then the key and the value, which may hold any bytes. A
//! mapper's key starts with the number of its part ([`number`]). Keys are sorted by their raw bytes; only the code that
//! writes and reads them knows their meaning.

use super::keys;
use crate::error::Error;
use crate::scratch::Spool;

/// Size of the two lengths before a record, in bytes.
pub const HEAD: usize = 8;
/// Longest record of a mapper's input, in bytes.
pub const MAX_INPUT_RECORD: usize = 256 << 20;

/// How to display the keys of packed records and count their values, for the report of the heaviest keys.
#[derive(Clone, Copy, Debug)]
pub struct Meaning {
    /// Turns a key into the form that the output shows.
    pub key: fn(&[u8]) -> Vec<u8>,
    /// Returns how many of the user's values are packed into a record's value.
    pub values: fn(&[u8]) -> u64,
}

impl Meaning {
    /// For a shuffle whose keys only number its records. None of them is reported as heavy.
    pub const OF_BLOCKS: Self = Self { key: <[u8]>::to_vec, values: |_| 0 };
}

impl Default for Meaning {
    /// Reports keys unchanged, and counts one value per record.
    fn default() -> Self {
        Self { key: <[u8]>::to_vec, values: |_| 1 }
    }
}

/// The part of a key, by a hash of its bytes. The same on every machine.
pub fn part_of(key: &[u8], parts: u32) -> u32 {
    // Scale the 32-bit hash to `0..parts`.
    let hash = u64::from(crc32c::crc32c(key));
    let scaled = hash * u64::from(parts);
    (scaled >> 32) as u32
}

/// Appends the number of a part in the form that precedes a mapper's key.
pub fn number(part: u32, parts: u32, out: &mut Vec<u8>) {
    let bytes = part.to_be_bytes();
    let unused = bytes.len() - keys::width(parts);
    out.extend_from_slice(&bytes[unused..]);
}

/// Appends a record.
pub fn pack(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.reserve(HEAD + key.len() + value.len());
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// Key, value and total length of the first record; `None` if it is incomplete.
fn first(bytes: &[u8]) -> Option<(&[u8], &[u8], usize)> {
    let ([a, b, c, d, e, f, g, h], rest) = bytes.split_first_chunk::<HEAD>()?;
    let key_len = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    let value_len = u32::from_le_bytes([*e, *f, *g, *h]) as usize;

    let end = key_len.checked_add(value_len)?;
    let (key, value) = rest.get(..end)?.split_at(key_len);
    Some((key, value, HEAD + end))
}

/// Calls `f` with each whole record. Returns the incomplete rest.
pub fn each<'b>(mut bytes: &'b [u8], mut f: impl FnMut(&'b [u8], &'b [u8])) -> &'b [u8] {
    while let Some((key, value, len)) = first(bytes) {
        f(key, value);
        bytes = &bytes[len..];
    }
    bytes
}

/// Reassembles records from blocks, which may end in the middle of a record.
#[derive(Debug, Default)]
pub struct Records {
    /// The last record so far, if its end has not arrived yet.
    rest: Vec<u8>,
}

impl Records {
    /// Calls `f` with whole records, one or more at a time.
    ///
    /// # Errors
    /// Returns the errors of `f`.
    pub fn push<E>(&mut self, mut block: &[u8], mut f: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        while !self.rest.is_empty() && !block.is_empty() {
            let wanted_len = match self.rest.first_chunk::<HEAD>() {
                None => HEAD,
                Some(_) => HEAD + lengths(&self.rest),
            };
            let copied = (wanted_len - self.rest.len()).min(block.len());
            self.rest.extend_from_slice(&block[..copied]);
            block = &block[copied..];
            let is_complete = self.rest.len() >= HEAD && self.rest.len() == HEAD + lengths(&self.rest);
            if is_complete {
                f(&self.rest)?;
                self.rest.clear();
            }
        }

        let mut whole = 0;
        while let Some((.., len)) = first(&block[whole..]) {
            whole += len;
        }

        if whole > 0 {
            f(&block[..whole])?;
        }

        self.rest.extend_from_slice(&block[whole..]);
        Ok(())
    }

    /// Like `push`, but calls `f` with the key and the value of each record.
    ///
    /// # Errors
    /// Returns the errors of `f`.
    pub fn push_each<E>(&mut self, block: &[u8], mut f: impl FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        self.push(block, |whole| {
            let mut done = Ok(());
            each(whole, |key, value| {
                if done.is_ok() {
                    done = f(key, value);
                }
            });
            done
        })
    }
}

/// Calls `f` with the content of a spool, in blocks of whole records.
pub(crate) fn whole_records(spool: &Spool, mut f: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
    let mut records = Records::default();
    spool.blocks(|block| records.push(block, &mut f))
}

/// Length of key and value together, from the head of a record.
pub(super) fn lengths(head: &[u8]) -> usize {
    let key_len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
    let value_len = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
    key_len as usize + value_len as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_any_cut_into_blocks() {
        let pairs: Vec<(Vec<u8>, Vec<u8>)> = (0..9).map(|n| (vec![b'k'; n], vec![n as u8; (n * 37) % 50])).collect();
        let mut all = Vec::new();
        pairs.iter().for_each(|(key, value)| pack(key, value, &mut all));
        for size in 1..=all.len() {
            let (mut records, mut got) = (Records::default(), Vec::new());
            for block in all.chunks(size) {
                let push = |key: &[u8], value: &[u8]| {
                    got.push((key.to_vec(), value.to_vec()));
                    Ok::<_, ()>(())
                };
                records.push_each(block, push).unwrap();
            }
            assert_eq!(got, pairs, "blocks of {size}");
        }
    }
}
