//! Parses a fuzzer's input from its start, so that a target can read several values from it. Missing bytes read as zero
//! or nothing, so that every input is valid.

/// The rest of an input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bytes<'d>(pub(crate) &'d [u8]);

impl<'d> Bytes<'d> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or(0)
    }

    /// Reads a little-endian number of two bytes.
    pub(crate) fn number(&mut self) -> usize {
        let low = self.byte();
        let high = self.byte();
        usize::from(u16::from_le_bytes([low, high]))
    }

    /// The next `n` bytes; fewer at the end.
    pub(crate) fn take(&mut self, n: usize) -> &'d [u8] {
        let (taken, rest) = self.0.split_at(n.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// The next `n` bytes, or `None` if there are fewer.
    pub(crate) fn exactly(&mut self, n: usize) -> Option<&'d [u8]> {
        if n > self.0.len() {
            return None;
        }
        Some(self.take(n))
    }

    /// The bytes before the next `separator`, which is removed too.
    pub(crate) fn until(&mut self, separator: u8) -> &'d [u8] {
        let n = self.0.iter().position(|b| *b == separator).unwrap_or(self.0.len());
        let taken = self.take(n);
        self.take(1);
        taken
    }
}
