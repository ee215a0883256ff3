//! Finds records when only a window of an input is in memory, for inputs that are read piece by piece. The results are
//! the same as from [`Format::cut`] on the whole input.

use std::ops::Range;

use super::chunk::Format;

/// A contiguous byte range of an input.
pub(crate) struct Window<'w> {
    pub(crate) bytes: &'w [u8],
    /// Offset of the window's first byte in the input.
    pub(crate) from: u64,
    /// Length of the whole input in bytes.
    pub(crate) len: u64,
}

impl Window<'_> {
    /// The records whose first byte lies in `range` of the input, as a range of the window's bytes. `None` if the
    /// window is too small to find them.
    pub(crate) fn cut(&self, format: Format, range: Range<u64>) -> Option<Range<usize>> {
        if let Format::Fixed(size) = format {
            return self.cut_fixed(size as u64, range);
        }

        let start = (range.start - self.from) as usize;
        let end = (range.end.min(self.len) - self.from) as usize;
        let is_clear = match format {
            // The whole input is one record, which belongs to the range that starts at 0.
            Format::Whole if range.start > 0 => return Some(0..0),
            Format::Delimited(delimiter) => delimiter.is_clear(self.bytes, start),
            _ => start > 0,
        };

        if !is_clear && self.from > 0 {
            return None;
        }

        let records = format.cut(self.bytes, start, end);
        let is_whole = records.end < self.bytes.len() || self.reaches_end();
        if is_whole { Some(records) } else { None }
    }

    /// Whether the window includes the end of the input.
    fn reaches_end(&self) -> bool {
        self.from + self.bytes.len() as u64 == self.len
    }

    /// Offset of the first record that begins at `offset` or later, or the length of the input if there is none. `None`
    /// if the window is too small to find it. `format` must be the [detected](Format::detected_from) format of the
    /// input, and not `Format::Fixed`.
    pub(crate) fn record_from(&self, format: Format, offset: u64) -> Option<u64> {
        let bytes = self.bytes;
        let start = (offset - self.from) as usize;
        let is_clear = || match format {
            Format::Delimited(delimiter) => delimiter.is_clear(bytes, start),
            Format::Csv(csv) => csv.is_clear(bytes, start),
            Format::Marked(marks) => marks.is_clear(bytes, start),
            _ => start > 0,
        };
        if self.from > 0 && !is_clear() {
            return None;
        }

        let records = format.cut_known(None, bytes, start, bytes.len());
        if records.is_empty() {
            return if self.reaches_end() { Some(self.len) } else { None };
        }

        // A tag that the window cuts off may begin a record, or may be any other markup.
        if let Format::Marked(marks) = format
            && marks.is_sequential()
            && !self.reaches_end()
            && marks.first(&bytes[records.start..]) == 0
        {
            return None;
        }
        Some(self.from + records.start as u64)
    }

    fn cut_fixed(&self, size: u64, range: Range<u64>) -> Option<Range<usize>> {
        let border = |offset: u64| (offset.div_ceil(size) * size).min(self.len);
        let start = border(range.start);
        let end = border(range.end);
        if start == end {
            return Some(0..0);
        }
        let is_whole = start >= self.from && end <= self.from + self.bytes.len() as u64;
        if !is_whole {
            return None;
        }
        Some((start - self.from) as usize..(end - self.from) as usize)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::delimiter::Delimiter;

    #[test]
    fn a_tag_that_the_window_cuts_off_is_no_record() {
        let bytes = b"x</p><p/>";
        let format: Format = "xml:p".parse().unwrap();
        let find = |to: usize| Window { bytes: &bytes[..to], from: 0, len: 9 }.record_from(format, 1);
        assert_eq!(find(2), None);
        assert_eq!(find(9), Some(5));
    }

    proptest! {
        #[test]
        fn a_window_has_the_records_of_the_whole_input(
            bytes in prop::collection::vec(prop_oneof![4 => Just(b'x'), 1 => Just(b'\n'), 1 => Just(0)], 1..200),
            (start, size) in (0usize..200, 1usize..50),
            (before, after) in (prop_oneof![Just(0), 0usize..200], 0usize..200),
            format in prop_oneof![
                Just(Format::Lines),
                Just(Format::Nul),
                Just(Format::Whole),
                (1usize..9).prop_map(Format::Fixed),
                "[x\n]{1,4}".prop_map(|text| Format::Delimited(Delimiter::new(text.as_bytes()).unwrap())),
            ],
        ) {
            let start = start % bytes.len();
            let end = bytes.len().min(start + size);
            let whole = format.cut(&bytes, start, end);
            let cut = |from: usize, to: usize| {
                let window = Window { bytes: &bytes[from..to], from: from as u64, len: bytes.len() as u64 };
                let records = window.cut(format, start as u64..end as u64);
                records.map(|records| bytes[from..to][records.clone()].as_ptr_range())
            };
            let want = &bytes[whole.clone()];
            // The position of an empty range is irrelevant.
            let is_right = |found: std::ops::Range<*const u8>| match want {
                [] => found.is_empty(),
                _ => found == want.as_ptr_range(),
            };
            prop_assert!(cut(0, bytes.len()).is_some_and(is_right));
            let found = cut(start.saturating_sub(before), bytes.len().min(end + after));
            prop_assert!(found.is_none_or(is_right));
        }

        #[test]
        fn a_window_finds_the_next_record_of_the_whole_input(
            pieces in prop::collection::vec(
                prop::sample::select(&["x", "\n", "\r", "\0", "\"", ",", "\",\"", "<p>", "</p>", "<p/>", "<p ", ">"][..]), 1..80,
            ),
            (at, before, after) in (0usize..300, 0usize..100, 0usize..100),
            format in prop::sample::select(&["lines", "nul", "delimiter:xx", "csv:,", "xml:p"][..]),
        ) {
            let (bytes, format) = (pieces.concat().into_bytes(), format.parse::<Format>().unwrap());
            let at = at % bytes.len();
            let find = |from: usize, to: usize| {
                Window { bytes: &bytes[from..to], from: from as u64, len: bytes.len() as u64 }.record_from(format, at as u64)
            };
            let records = format.cut_known(None, &bytes, at, bytes.len());
            let want = if records.is_empty() { bytes.len() } else { records.start } as u64;
            prop_assert_eq!(find(0, bytes.len()), Some(want));
            let found = find(at.saturating_sub(before), bytes.len().min(at + after));
            prop_assert!(found.is_none_or(|found| found == want), "{:?}, not {}", found, want);
        }

        #[test]
        fn a_small_margin_is_enough_for_short_records(start in 60u64..400, len in 1u64..100) {
            let bytes = b"0123456\n".repeat(100);
            for format in [Format::Lines, Format::Fixed(8), Format::Delimited(Delimiter::new(b"6\n").unwrap())] {
                let (from, to) = (start as usize - 20, (start + len) as usize + 20);
                let window = Window { bytes: &bytes[from..to], from: from as u64, len: bytes.len() as u64 };
                prop_assert!(window.cut(format, start..start + len).is_some(), "{}", format);
            }
        }
    }
}
