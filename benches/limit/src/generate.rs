//! Writes TeraSort-like records of 100 bytes: a random key of 10 printable bytes, the record's number and filler.
//!
//! The seed is fixed, so every machine sorts the same file. This program is not timed.

use std::fs::File;
use std::io::{BufWriter, Write};

use crate::or_exit;
use crate::sort::{KEY_BYTES, RECORD_BYTES};

pub fn run(output: &str, records: u64) {
    let mut writer = BufWriter::with_capacity(1 << 20, or_exit(File::create(output), output));
    let mut state = 0x1234_5678_9abc_def1;
    for number in 0..records {
        let mut record = [b' '; RECORD_BYTES];
        record[..KEY_BYTES].fill_with(|| b' ' + ((xorshift_star(&mut state) >> 33) % 95) as u8);
        record[12..44].copy_from_slice(format!("{number:032X}").as_bytes());
        let filler = xorshift_star(&mut state);
        for (digit, bytes) in record[46..98].chunks_mut(4).enumerate() {
            bytes.fill(b"0123456789ABCDEF"[(filler >> (4 * digit)) as usize & 15]);
        }
        record[99] = b'\n';
        or_exit(writer.write_all(&record), output);
    }
    or_exit(writer.flush(), output);
}

fn xorshift_star(state: &mut u64) -> u64 {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    state.wrapping_mul(0x2545_f491_4f6c_dd1d)
}
