//! A list of byte strings in one allocation.

/// Byte strings, one after the other.
#[derive(Default)]
pub(super) struct Strings {
    /// The finished strings, and then the beginning of the next one.
    pub(super) bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Strings {
    /// Finishes the string whose bytes were appended.
    #[inline(always)]
    pub(super) fn end(&mut self) {
        self.ends.push(self.bytes.len());
    }

    #[inline(always)]
    pub(super) fn get(&self, n: usize) -> &[u8] {
        let start = if n == 0 { 0 } else { self.ends[n - 1] };
        &self.bytes[start..self.ends[n]]
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.ends[..])
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}
