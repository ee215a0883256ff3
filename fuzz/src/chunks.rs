//! Fuzzes the chunk splitter with any text, chunk size and format. The chunks together must equal the input, their
//! records must equal the records that a byte-by-byte splitter finds, and each instruction set must find the same
//! words.
//!
//! Input: format, record length, chunk size (two bytes), text.

use gristmill_engine::app::{ByteSet, Delimiter, Format};
use gristmill_engine::fuzz;
use gristmill_engine::mem::isa::Isa;

use crate::bytes::Bytes;

/// Cuts the input in each way and compares the records.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    let kind = data.byte();
    let size = usize::from(data.byte()) + 1;
    let format = match kind {
        // The low bits of the size select a short delimiter of two letters. Such delimiters often overlap in the text.
        0xc0.. => Format::Delimited(delimiter(size)),
        _ => match kind % 4 {
            0 => Format::Lines,
            1 => Format::Nul,
            2 => Format::Whole,
            _ => Format::Fixed(size),
        },
    };

    let size = data.number().max(1);
    let text = match format {
        Format::Fixed(record_len) => {
            let whole_records = data.0.len() / record_len;
            &data.0[..whole_records * record_len]
        }
        _ => data.0,
    };

    let expected = records(format, text);
    assert_eq!(cut(format, text, size), expected, "{format}, chunks of {size}");
    if format != Format::Whole {
        assert_eq!(streamed(format, text, size), expected, "{format}, read by {size}");
    }
    check_words(&expected, format, text, data.0.len() as u8);
}

fn delimiter(bits: usize) -> Delimiter {
    let len = 1 + bits % 4;
    let mut text = Vec::new();
    for index in 0..len {
        let bit = (bits >> (2 + index)) & 1;
        text.push(if bit == 0 { b'\n' } else { b'a' });
    }
    Delimiter::new(&text).expect("it has 1 to 4 bytes")
}

pub(crate) type Records<'t> = Vec<&'t [u8]>;

/// The records of chunks, cut as a job cuts a mapped file.
pub(crate) fn cut(format: Format, text: &[u8], size: usize) -> Records<'_> {
    let mut records = Vec::new();
    let mut end = 0;
    for start in (0..text.len()).step_by(size) {
        let range = fuzz::cut(format, text, start, start + size);
        if !range.is_empty() {
            assert_eq!(range.start, end, "there is a gap between two chunks");
            end = range.end;
            records.extend(fuzz::chunk(&text[range], format, Isa::best()).records());
        }
    }

    assert_eq!(end, text.len(), "the chunks do not cover the input");
    records
}

/// The records of chunks, cut as a job cuts a stream that returns `size` bytes at a time.
pub(crate) fn streamed(format: Format, text: &[u8], size: usize) -> Records<'_> {
    let mut records = Vec::new();
    let mut from = 0;
    for start in (0..text.len()).step_by(size) {
        let end = (start + size).min(text.len());
        let complete_len = fuzz::complete(format, &text[from..end]);
        let complete = &text[from..from + complete_len];
        records.extend(fuzz::chunk(complete, format, Isa::best()).records());
        from += complete_len;
    }
    records.extend(fuzz::chunk(&text[from..], format, Isa::best()).records());
    records
}

/// The expected records, found byte by byte.
fn records(format: Format, text: &[u8]) -> Records<'_> {
    let mut records = Vec::new();
    let mut start = 0;
    for offset in 0..text.len() {
        let next = offset + 1;
        let end = match format {
            Format::Lines if text[offset] == b'\n' => offset,
            Format::Nul if text[offset] == 0 => offset,
            Format::Fixed(record_len) if next - start == record_len => next,
            Format::Delimited(delimiter) if text[start..next].ends_with(delimiter.as_bytes()) => {
                next - delimiter.as_bytes().len()
            }
            _ if next == text.len() => next,
            _ => continue,
        };

        let record = &text[start..end];
        let is_crlf = format == Format::Lines && text[start..next].ends_with(b"\r\n");
        records.push(if is_crlf { &record[..record.len() - 1] } else { record });
        start = next;
    }
    records
}

/// Compares the words and tokens that each instruction set finds with those found byte by byte. A word
/// beyond ASCII must be the same for all of them.
fn check_words(records: &[&[u8]], format: Format, text: &[u8], class: u8) {
    let set = ByteSet::new(|byte| byte % 8 == class % 8);
    let alphanumeric: Records<'_> = records.iter().flat_map(|r| runs(r, |byte| byte.is_ascii_alphanumeric())).collect();
    let mut expected = alphanumeric;
    if !text.is_ascii() {
        expected.clear();
        for &record in records {
            // A record of a fixed length is searched character by character.
            let one_record = Format::Fixed(record.len().max(1));
            fuzz::chunk(record, one_record, Isa::best()).words(|word| expected.push(word));
        }
    }

    for isa in Isa::available() {
        let mut words = Vec::new();
        let mut tokens = Vec::new();
        fuzz::chunk(text, format, isa).words(|word| words.push(word));
        fuzz::chunk(text, Format::Whole, isa).tokens(&set, |token| tokens.push(token));
        assert_eq!(words, expected, "words, {isa:?}");
        assert_eq!(tokens, runs(text, |byte| set.contains(byte)), "tokens, {isa:?}");
    }
}

fn runs(text: &[u8], member: impl Fn(u8) -> bool) -> Records<'_> {
    text.split(|byte| !member(*byte)).filter(|run| !run.is_empty()).collect()
}
