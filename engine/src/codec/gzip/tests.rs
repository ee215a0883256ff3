//! Compares the decoder of gzip with zlib-rs, on any valid encoder output and on damaged files.

use std::io::{self, Read, Write};

use flate2::{Compression as Level, Crc, GzBuilder};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::HAS_CRC;
use crate::codec::{Compression, Decoder};

/// Returns at most this many bytes per read, as a pipe does.
struct Trickle<'b>(&'b [u8], usize);

impl Read for Trickle<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let n = out.len().min(self.1);
        self.0.read(&mut out[..n])
    }
}

fn decode(file: &[u8], step: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    Decoder::new(Compression::Gzip, Box::new(Trickle(file, step)), "a".into())?.read_to_end(&mut content)?;
    Ok(content)
}

/// Encodes a gzip member, and flushes after each piece. Each flush writes an empty stored block.
fn encode(header: GzBuilder, level: u32, pieces: &[Vec<u8>]) -> Vec<u8> {
    let mut encoder = header.write(Vec::new(), Level::new(level));
    pieces.iter().for_each(|piece| encoder.write_all(piece).and_then(|()| encoder.flush()).unwrap());
    encoder.finish().unwrap()
}

/// Generates bytes that repeat with a random period. With a high `skew`, some byte values are rare and get long Huffman
/// codes.
fn piece(longest: usize) -> impl Strategy<Value = Vec<u8>> {
    let period = prop_oneof![1..40usize, 1..40_000usize, Just(usize::MAX)];
    (0..longest, period, 0..3u32, any::<u64>()).prop_map(|(len, period, skew, mut state)| {
        let mut byte = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let rare = (state >> 16).trailing_zeros() as u8;
            [(state >> 56) as u8, rare, rare << 3 | (state >> 61) as u8][skew as usize]
        };
        let once: Vec<u8> = (0..period.min(len)).map(|_| byte()).collect();
        once.into_iter().cycle().take(len).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1951), ..ProptestConfig::default() })]

    #[test]
    fn all_levels_are_decoded_however_the_file_arrives(
        pieces in prop::collection::vec(prop_oneof![piece(100), piece(200_000)], 0..4),
        level in 0..10u32,
        step in prop_oneof![1..2000usize, Just(usize::MAX)],
    ) {
        prop_assert!(decode(&encode(GzBuilder::new(), level, &pieces), step)? == pieces.concat());
    }

    #[test]
    fn damaged_files_are_judged_as_by_zlib(
        piece in piece(3000),
        level in 0..10u32,
        flips in prop::collection::vec((any::<Index>(), 0..8u8), 40),
    ) {
        let sound = encode(GzBuilder::new(), level, &[piece]);
        for (at, bit) in flips {
            let mut file = sound.clone();
            // Aim half of the flips at the first 60 bytes, which describe the Huffman codes.
            file[at.index(if bit % 2 == 0 { sound.len() } else { sound.len().min(60) })] ^= 1 << bit;
            let mut content = Vec::new();
            let theirs = flate2::read::MultiGzDecoder::new(&file[..]).read_to_end(&mut content).map(|_| content);
            prop_assert!(decode(&file, usize::MAX).ok() == theirs.ok(), "{}", file.escape_ascii());
        }
    }
}

#[test]
fn all_fields_of_a_header_are_skipped() {
    let header = GzBuilder::new().extra(*b"BC\x02\0\0\0").filename("name").comment("");
    let mut file = encode(header, 6, &[b"content".to_vec()]);
    let len = 10 + 2 + 6 + 5 + 1;
    file[3] |= HAS_CRC;
    let mut crc = Crc::new();
    crc.update(&file[..len]);
    file.splice(len..len, (crc.sum() as u16).to_le_bytes());
    assert_eq!(decode(&file, 1).unwrap(), b"content");
    for cut in 0..file.len() {
        assert_eq!(decode(&file[..cut], 1).unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "{cut}");
    }
    file[len - 3] ^= 1;
    assert!(decode(&file, 1).unwrap_err().to_string().contains("the header does not match its checksum"));
}

#[test]
fn a_match_cannot_reach_into_the_member_before() {
    let first = encode(GzBuilder::new(), 6, &[b"a".to_vec()]);
    // The second member has one final block with fixed codes: a match of three bytes at distance 1, then the
    // end-of-block code.
    let file = [&first[..], &first[..10], &[0x03, 0x02, 0x00], &[0; 8]].concat();
    assert!(decode(&file, 1).unwrap_err().to_string().contains("a match begins before the data"));
}
