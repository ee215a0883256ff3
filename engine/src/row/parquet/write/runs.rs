//! Parquet's hybrid of run-length encoding and bit-packing, for levels and for the indices of a dictionary.
//!
//! Source: "Encodings.md" of the Parquet format.

use crate::row::stored::write_number;

/// Bit-packed values come in groups of this many.
const GROUP: usize = 8;
/// Fewer equal values than this are not worth a run of their own. It is a multiple of [`GROUP`].
const MIN_RUN: usize = 32;
/// Maximum values of a bit-packed run. Its header then fits one byte, which some readers expect.
const MAX_PACKED: usize = 15 * MIN_RUN;

/// The number of bits that the numbers up to `max` need.
pub(super) fn bit_width(max: u32) -> u32 {
    u32::BITS - max.leading_zeros()
}

/// Appends numbers of `width` bits.
pub(super) fn write<T: Copy + Eq + Into<u32>>(mut numbers: &[T], width: u32, out: &mut Vec<u8>) {
    while let Some(&first) = numbers.first() {
        let run_len = leading_equals(numbers, first);
        if run_len >= MIN_RUN || run_len == numbers.len() {
            write_number(2 * run_len as u128, out);
            out.extend_from_slice(&first.into().to_le_bytes()[..width.div_ceil(8) as usize]);
            numbers = &numbers[run_len..];
            continue;
        }

        let stretches = numbers[..numbers.len().min(MAX_PACKED)].chunks(MIN_RUN);
        let packed_len = stretches.take_while(|stretch| !are_all(stretch, stretch[0])).map(<[T]>::len).sum();
        let (packed, rest) = numbers.split_at(packed_len);
        write_number(2 * packed_len.div_ceil(GROUP) as u128 + 1, out);
        pack(packed, width, out);
        numbers = rest;
    }
}

/// It has no early exit, so that it compiles to vector instructions.
#[inline]
fn are_all<T: Copy + Eq>(numbers: &[T], value: T) -> bool {
    numbers.iter().fold(true, |all, number| all & (*number == value))
}

fn leading_equals<T: Copy + Eq>(numbers: &[T], value: T) -> usize {
    let (stretches, _) = numbers.as_chunks::<MIN_RUN>();
    let whole = MIN_RUN * stretches.iter().take_while(|stretch| are_all(*stretch, value)).count();
    whole + numbers[whole..].iter().take_while(|number| **number == value).count()
}

/// Appends the bits of each number, and pads the last group with zeros.
fn pack<T: Copy + Into<u32>>(numbers: &[T], width: u32, out: &mut Vec<u8>) {
    let end = out.len() + numbers.len().div_ceil(GROUP) * width as usize;
    let mut pending = 0u64;
    let mut bits = 0;
    for number in numbers {
        pending |= u64::from((*number).into()) << bits;
        bits += width;
        if bits >= u32::BITS {
            out.extend_from_slice(&(pending as u32).to_le_bytes());
            pending >>= u32::BITS;
            bits -= u32::BITS;
        }
    }

    out.extend_from_slice(&pending.to_le_bytes());
    out.resize(end, 0);
}
