//! A list of byte strings in one buffer.
//!
//! ```text
//! items: their number u32 | the end of each u32 | their bytes
//! ```

use crate::mem::prefixed;

/// Byte strings, such as the keys of rows.
#[derive(Debug, Default)]
pub struct Items {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Items {
    /// An empty list with room for this many short items.
    pub fn with_capacity(len: usize) -> Self {
        const SHORT_BYTES: usize = 16;

        Self { bytes: Vec::with_capacity(len * SHORT_BYTES), ends: Vec::with_capacity(len) }
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    /// Adds an item.
    #[inline]
    pub fn push(&mut self, item: &[u8]) {
        self.push_with(|bytes| prefixed::append(item, bytes));
    }

    /// Adds the bytes that `append` appends, as one item.
    #[inline]
    pub fn push_with<T>(&mut self, append: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = append(&mut self.bytes);
        self.ends.push(self.bytes.len());
        result
    }

    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The bytes of all items.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub fn get(&self, n: usize) -> &[u8] {
        let start = if n == 0 { 0 } else { self.ends[n - 1] };
        &self.bytes[start..self.ends[n]]
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|n| self.get(n))
    }

    /// Appends the list in its stored form. Its offsets have 32 bits, so the caller must refuse 4 GiB or more.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        write_len(self.len(), out);
        out.extend(self.ends.iter().flat_map(|end| (*end as u32).to_le_bytes()));
        out.extend_from_slice(&self.bytes);
    }

    /// Takes the items from the start of `rest`. `None` if they are damaged.
    pub(super) fn read(rest: &mut &[u8]) -> Option<Self> {
        let ends = read_numbers(rest)?.iter().map(|end| u32::from_le_bytes(*end) as usize);
        let ends: Vec<_> = ends.collect();
        let size = ends.last().copied().unwrap_or(0);
        let bytes = rest.split_off(..size)?;
        ends.is_sorted().then(|| Self { bytes: bytes.into(), ends })
    }
}

pub(super) fn write_len(len: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(len as u32).to_le_bytes());
}

/// Takes a count from the start of `rest`, and then that many numbers of `N` bytes.
pub(super) fn read_numbers<'r, const N: usize>(rest: &mut &'r [u8]) -> Option<&'r [[u8; N]]> {
    let (count, after_count) = rest.split_first_chunk()?;
    *rest = after_count;
    let size = (u32::from_le_bytes(*count) as usize).checked_mul(N)?;
    let (numbers, _) = rest.split_off(..size)?.as_chunks();
    Some(numbers)
}
