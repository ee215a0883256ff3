//! The value of a shuffle record. It consists of a flags byte, the original key (only if decoding the record's key
//! would not restore it), the number of values, and the values.

use super::marshal::Reader;

const HAS_KEY: u8 = 1;
const PICKLED: u8 = 2;
/// Bit offset of `Values::side` in the flags byte.
const SIDE_SHIFT: u8 = 2;

/// Values of one key that were mapped together.
pub(crate) struct Values<'v> {
    /// The original key, if decoding the record's key would not restore it.
    pub(crate) key: Option<&'v [u8]>,
    /// The number of the join source that the values come from; below 64.
    pub(crate) side: usize,
    /// Whether the values are one pickled list.
    pub(crate) pickled: bool,
    /// Number of values.
    pub(crate) n: usize,
    /// The values in marshal's format.
    pub(crate) bytes: &'v [u8],
}

impl<'v> Values<'v> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let key_flag = if self.key.is_some() { HAS_KEY } else { 0 };
        let pickled_flag = if self.pickled { PICKLED } else { 0 };
        let side_bits = (self.side as u8) << SIDE_SHIFT;
        out.push(key_flag | side_bits | pickled_flag);

        if let Some(key) = self.key {
            out.extend_from_slice(&(key.len() as u32).to_le_bytes());
            out.extend_from_slice(key);
        }
        out.extend_from_slice(&(self.n as u32).to_le_bytes());
        out.extend_from_slice(self.bytes);
    }

    pub(crate) fn read(bytes: &'v [u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let flags = reader.byte()?;
        let key = if flags & HAS_KEY == 0 { None } else { Some(reader.sized()?) };

        Some(Self {
            key,
            side: usize::from(flags >> SIDE_SHIFT),
            pickled: flags & PICKLED != 0,
            n: reader.len()?,
            bytes: reader.0,
        })
    }
}
