//! Tests that every codec decodes the output of its encoder, and reports truncated files, flipped bytes, trailing
//! garbage and unsupported features as errors.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use proptest::prelude::*;

use super::{Compression, Decoder, Encoder, Error, detect};

/// Codecs whose files have a checksum, and a magic number or a header.
const CHECKED: [Compression; 6] =
    [Compression::Gzip, Compression::Zstd, Compression::Bzip2, Compression::Lz4, Compression::Deflate, Compression::Xz];
/// All codecs, with LZ4 in both of its forms.
const ALL: [Compression; 9] = [
    Compression::Gzip,
    Compression::Zstd,
    Compression::Bzip2,
    Compression::Lz4,
    Compression::Deflate,
    Compression::Snappy,
    Compression::Lz4Blocks,
    Compression::Lzw,
    Compression::Xz,
];

/// A zstd or lz4 skippable frame of five bytes.
const SKIPPABLE: &[u8] = b"\x53\x2a\x4d\x18\x05\0\0\0skip!";

/// Compresses `content` with the encoder that jobs use for their output.
fn output(kind: Compression, content: &[u8]) -> Vec<u8> {
    let mut encoder = Encoder::new(kind, Vec::new()).unwrap();
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn encode(kind: Compression, content: &[u8]) -> Vec<u8> {
    match kind {
        Compression::Gzip | Compression::Zstd | Compression::Deflate => output(kind, content),
        // Small blocks need less memory: some tests decode thousands of files.
        Compression::Bzip2 => {
            let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
            encoder.write_all(content).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Lz4 => encode_lz4(FrameInfo::new().content_checksum(true), content),
        Compression::Snappy => encode_blocks(content, |piece| snap::raw::Encoder::new().compress_vec(piece).unwrap()),
        Compression::Lz4Blocks => encode_blocks(content, lz4_flex::block::compress),
        Compression::Lzw => encode_lzw(content, 16),
        Compression::Xz => liblzma::encode_all(content, 0).unwrap(),
    }
}

/// Writes Hadoop's block format, with blocks of 100,000 bytes in pieces of 30,000.
fn encode_blocks(content: &[u8], compress: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let mut file = Vec::new();
    for block in content.chunks(100_000) {
        file.extend((block.len() as u32).to_be_bytes());
        for piece in block.chunks(30_000).map(&compress) {
            file.extend((piece.len() as u32).to_be_bytes());
            file.extend(piece);
        }
    }
    file
}

/// Compresses like compress(1): clears a full table, and packs codes of one size in groups of eight.
fn encode_lzw(content: &[u8], most: u32) -> Vec<u8> {
    let mut file = vec![0x1f, 0x9d, 0x80 | most as u8];
    let mut codes: Vec<(u32, u32)> = Vec::new();
    let (mut table, mut bits) = (std::collections::HashMap::new(), 9);
    let mut before: Option<u32> = None;
    for byte in content {
        let Some(code) = before else {
            before = Some(u32::from(*byte));
            continue;
        };
        if let Some(longer) = table.get(&(code, *byte)) {
            before = Some(*longer);
            continue;
        }
        codes.push((code, bits));
        before = Some(u32::from(*byte));
        let next = 257 + table.len() as u32;
        if next < 1 << most {
            table.insert((code, *byte), next);
            // The decoder defines this code one step later, so widen the codes only once it does not fit.
            if next == 1 << bits && bits < most {
                bits += 1;
            }
        } else {
            codes.push((256, bits));
            (table, bits) = (std::collections::HashMap::new(), 9);
        }
    }
    codes.extend(before.map(|code| (code, bits)));
    let mut last = 0;
    // A change of code size or a clear code ends a group, which is then padded to eight codes.
    for codes in codes.chunk_by(|a, b| a.1 == b.1 && a.0 != 256) {
        let bits = codes[0].1 as usize;
        let mut packed = vec![0u8; codes.len().div_ceil(8) * bits];
        for (at, (code, _)) in codes.iter().enumerate() {
            for at in (0..bits).filter(|bit| code >> bit & 1 == 1).map(|bit| at * bits + bit) {
                packed[at / 8] |= 1 << (at % 8);
            }
        }
        last = packed.len() - (codes.len() * bits).div_ceil(8);
        file.extend(packed);
    }
    file.truncate(file.len() - last);
    file
}

fn encode_lz4(info: FrameInfo, content: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn open(kind: Compression, inner: impl Read + Send + 'static) -> Decoder<'static> {
    Decoder::new(kind, Box::new(inner), Arc::from("logs/a")).unwrap()
}

fn decode(kind: Compression, file: &[u8]) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    let mut decoder = open(kind, io::Cursor::new(file.to_vec()));
    match decoder.read_to_end(&mut content) {
        Ok(_) => Ok(content),
        Err(error) => Err(flaw(&error)),
    }
}

fn flaw(error: &io::Error) -> Error {
    let inner = error.get_ref().and_then(|e| e.downcast_ref::<Error>());
    inner.expect("every error carries a flaw").clone()
}

/// Text that compresses moderately.
fn text(len: usize) -> Vec<u8> {
    let word = |i: usize| format!("{} ", i.wrapping_mul(2_654_435_761) % 977);
    (0..).flat_map(|i| word(i).into_bytes()).take(len).collect()
}

/// Returns one byte per read, and an `Interrupted` error before each.
struct Trickle(io::Cursor<Vec<u8>>, bool);

impl Read for Trickle {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.1 = !self.1;
        if self.1 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let len = out.len().min(1);
        self.0.read(&mut out[..len])
    }
}

#[test]
fn codecs_are_found_by_extension_and_by_name() {
    let table = [
        ("a.gz", Some(Compression::Gzip)),
        ("a.gzip", Some(Compression::Gzip)),
        ("b/a.txt.ZST", Some(Compression::Zstd)),
        ("a.zstd", Some(Compression::Zstd)),
        ("a.Bz2", Some(Compression::Bzip2)),
        ("a.lz4", Some(Compression::Lz4)),
        ("part-00000.deflate", Some(Compression::Deflate)),
        ("a.snappy", Some(Compression::Snappy)),
        ("a.Z", Some(Compression::Lzw)),
        ("a.xz", Some(Compression::Xz)),
        ("a.txt", None),
        ("a.gz.txt", None),
        ("gz", None),
        (".gz", None),
        ("a.gz/part", None),
    ];
    for (path, expected) in table {
        assert_eq!(Compression::of(Path::new(path)), expected, "{path}");
    }
    for kind in Compression::ALL {
        assert_eq!(kind.to_string().parse(), Ok(kind));
        assert_eq!(Compression::of(Path::new("a").with_extension(kind.extension()).as_path()), Some(kind));
    }
    let error = "gz".parse::<Compression>().unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"unknown compression "gz"; choose gzip, zstd, bzip2, lz4, deflate, snappy, compress or xz"#
    );
}

#[test]
fn codecs_are_detected_by_magic_number_or_else_by_extension() {
    let head = |kind, len| encode(kind, &text(5000))[..len].to_vec();
    let detect = |name: &str, head: &[u8]| detect(Path::new(name), head);
    for kind in CHECKED.into_iter().chain([Compression::Lzw]) {
        for name in ["a", "a.txt", "a.gz", "a.snappy", "a.xz"] {
            assert_eq!(detect(name, &head(kind, 500)), Some(kind), "{name} {kind}");
        }
        assert_eq!(detect("a", &encode(kind, b"")), Some(kind), "nothing in {kind}");
    }
    for (kind, name) in [(Compression::Snappy, "a.snappy"), (Compression::Lz4Blocks, "a.lz4")] {
        assert_eq!((detect(name, &head(kind, 500)), detect("a", &head(kind, 500))), (Some(kind), None));
    }
    // Text is never detected as compressed, whatever its extension is.
    let texts: [&[u8]; 8] = [
        b"plain\n",
        b"BZh9 is a mark\n",
        b"x^2 + 1",
        b"PKG",
        b"caf\xe9\n",
        b"\xff\xfea\0",
        b"PAR1 SEQ Obj 7z",
        b"\x1b[1mred",
    ];
    for content in texts {
        for name in ["a", "a.gz", "a.zst", "a.deflate", "a.snappy", "a.lz4", "a.Z", "a.xz", "a.br"] {
            assert_eq!(detect(name, content), None, "{name} {}", content.escape_ascii());
        }
    }
    // For a damaged or empty file, the extension picks the codec, whose decoder then reports the damage.
    assert_eq!(detect("a.gz", &[0; 100]), Some(Compression::Gzip));
    assert_eq!(detect("a.gz", b""), Some(Compression::Gzip));
    // These formats have the extension of a codec, but are not its data.
    assert_eq!(detect("a.parquet.gzip", b"PAR1\x15\x04"), None);
    assert_eq!(detect("a.snappy", b"\xff\x06\0\0sNaPpY"), None);
}

#[test]
fn full_lzw_tables_are_cleared() {
    let content = text(1_000_000);
    for most in [9, 10, 12, 16] {
        let decoded = decode(Compression::Lzw, &encode_lzw(&content, most)).unwrap();
        assert!(decoded == content, "codes of up to {most} bits");
    }
    // Made by compress(1) of "abababab\n".
    let made = b"\x1f\x9d\x90\x61\xc4\x04\x1c\x28\x46\x01";
    assert_eq!(decode(Compression::Lzw, made).unwrap(), b"abababab\n");
}

#[test]
fn damaged_blocks_are_errors() {
    for kind in [Compression::Snappy, Compression::Lz4Blocks] {
        let file = encode(kind, &text(200_000));
        for cut in [1, 5, 9, 3000, file.len() - 1] {
            let error = decode(kind, &file[..cut]).unwrap_err();
            assert!(matches!(error, Error::Truncated { .. }), "{kind} {cut}: {error}");
        }
        // Two cases: a piece is longer than the limit, and a piece decompresses to more than its block's length.
        for lengths in [[0, 0, 9, 9, 0x7f, 0, 0, 0], [0, 0, 0, 3, 0, 0, 0, 9]] {
            let error = decode(kind, &[&lengths[..], &file[8..]].concat()).unwrap_err();
            assert!(matches!(error, Error::Corrupt { .. }), "{kind}: {error}");
        }
        // Hadoop writes either of these for a part without records.
        assert_eq!(decode(kind, b"").unwrap(), decode(kind, &[0; 4]).unwrap());
    }
}

#[test]
fn content_round_trips() {
    for kind in ALL {
        for len in [0, 1, 1000, 70_000, 1_000_000] {
            let content = text(len);
            let file = encode(kind, &content);
            assert!(decode(kind, &file).unwrap() == content, "{kind} {len}");
        }
    }
}

#[test]
fn short_and_interrupted_reads_give_the_same_content() {
    for kind in ALL {
        let content = text(3000);
        // LZW files have no end mark, so another file cannot be appended.
        let frames = if kind == Compression::Lzw { 1 } else { 2 };
        let file = encode(kind, &content).repeat(frames);
        let mut decoder = open(kind, Trickle(io::Cursor::new(file), false));
        let mut got = Vec::new();
        decoder.read_to_end(&mut got).unwrap();
        assert!(got == content.repeat(frames), "{kind}");
    }
}

#[test]
fn lz4_frames_with_all_options_are_read() {
    let content = text(300_000);
    for mode in [BlockMode::Linked, BlockMode::Independent] {
        for (blocks, whole, size) in [(true, true, true), (true, false, false), (false, false, true)] {
            let info = FrameInfo::new()
                .block_mode(mode)
                .block_checksums(blocks)
                .content_checksum(whole)
                .content_size(size.then_some(content.len() as u64));
            let file = encode_lz4(info, &content);
            assert!(decode(Compression::Lz4, &file).unwrap() == content);
            let cuts = (0..60).chain(file.len() - 60..file.len());
            for cut in cuts {
                let error = decode(Compression::Lz4, &file[..cut]).unwrap_err();
                assert!(matches!(error, Error::Truncated { .. }), "{cut}: {error}");
            }
        }
    }
}

#[test]
fn empty_lz4_blocks_do_not_end_a_frame() {
    let mut file = encode(Compression::Lz4, b"content");
    // Insert an empty uncompressed block after the header, which has 15 bytes with the size of the content.
    file.splice(15..15, [0, 0, 0, 0x80]);
    assert_eq!(decode(Compression::Lz4, &file).unwrap(), b"content");
    let error = decode(Compression::Lz4, &file[..19]).unwrap_err();
    assert!(matches!(error, Error::Truncated { offset: 19, .. }), "{error}");
}

#[test]
fn every_truncation_is_an_error() {
    for kind in CHECKED {
        let one = encode(kind, &text(500));
        let file = [one.clone(), one.clone()].concat();
        for cut in (0..file.len()).filter(|&cut| cut != one.len()) {
            let error = decode(kind, &file[..cut]).unwrap_err();
            let Error::Truncated { offset, .. } = error else {
                panic!("{kind} cut at {cut}: {error}");
            };
            assert_eq!(offset, cut as u64, "{kind}");
        }
    }
}

#[test]
fn flipped_bytes_never_give_wrong_content() {
    // Not zlib: its Adler-32 checksum misses some changes to short content.
    for kind in [Compression::Gzip, Compression::Zstd, Compression::Bzip2, Compression::Lz4] {
        let content = text(60);
        let sound = encode(kind, &content);
        for at in 0..sound.len() {
            let mut file = sound.clone();
            for flip in 1..=255 {
                file[at] = sound[at] ^ flip;
                if let Ok(got) = decode(kind, &file) {
                    assert!(got == content, "{kind} byte {at} flipped by {flip}");
                }
            }
        }
    }
}

#[test]
fn checksums_are_verified() {
    // These flips leave the structure valid, so that only the checksums can detect them.
    let flips = [
        (Compression::Gzip, 8),
        (Compression::Gzip, 4),
        (Compression::Zstd, 4),
        (Compression::Lz4, 4),
        (Compression::Bzip2, 4),
    ];
    for (kind, from_end) in flips {
        let mut file = encode(kind, &text(500));
        let at = file.len() - from_end;
        file[at] ^= 0x40;
        let error = decode(kind, &file).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{kind}: {error}");
    }
}

#[test]
fn all_frames_of_a_file_are_read() {
    for kind in CHECKED {
        let parts = [text(100), Vec::new(), text(200_000), text(7)];
        let file = parts.each_ref().map(|part| encode(kind, part)).concat();
        assert!(decode(kind, &file).unwrap() == parts.concat(), "{kind}");
    }
}

#[test]
fn skippable_frames_are_skipped() {
    for kind in [Compression::Zstd, Compression::Lz4] {
        let frame = encode(kind, b"content");
        for order in [[SKIPPABLE, &frame], [&frame, SKIPPABLE]] {
            let file = order.concat();
            assert_eq!(decode(kind, &file).unwrap(), b"content", "{kind}");
            for cut in (1..file.len()).filter(|&cut| cut != order[0].len()) {
                let error = decode(kind, &file[..cut]).unwrap_err();
                assert!(matches!(error, Error::Truncated { .. }), "{kind} {cut}: {error}");
            }
        }
    }
}

#[test]
fn trailing_garbage_is_an_error_but_gzip_padding_is_allowed() {
    for kind in CHECKED.into_iter().filter(|kind| *kind != Compression::Xz) {
        let frame = encode(kind, b"content");
        for garbage in [&b"?"[..], b"\0\0\0x", b"garbage that is long enough"] {
            let error = decode(kind, &[&frame, garbage].concat()).unwrap_err();
            assert!(matches!(error, Error::TrailingGarbage { .. }), "{kind}: {error}");
        }
        let padded = decode(kind, &[&frame, &[0; 700][..]].concat());
        assert_eq!(padded.is_ok(), kind == Compression::Gzip, "{kind}");
        let zeros = decode(kind, &[0; 700]).unwrap_err();
        assert!(matches!(zeros, Error::Corrupt { .. }), "{kind}: {zeros}");
    }
}

#[test]
fn xz_streams_may_be_padded_but_not_damaged() {
    let stream = encode(Compression::Xz, b"content");
    let padded = [&stream[..], &[0; 8], &stream, &[0; 4]].concat();
    assert_eq!(decode(Compression::Xz, &padded).unwrap(), b"contentcontent");

    let mut flipped = stream.clone();
    flipped[stream.len() / 2] ^= 1;
    for file in [flipped, [&stream[..], b"garbage that is long enough"].concat()] {
        let error = decode(Compression::Xz, &file).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}

#[test]
fn all_fields_of_a_gzip_header_are_skipped() {
    const HAS_HEADER_CRC: u8 = 2;
    let header = flate2::GzBuilder::new().extra(*b"BC\x02\0\0\0").filename("name").comment("");
    let mut encoder = header.write(Vec::new(), flate2::Compression::default());
    encoder.write_all(b"content").unwrap();
    let mut file = encoder.finish().unwrap();

    let header_len = 10 + 2 + 6 + 5 + 1;
    file[3] |= HAS_HEADER_CRC;
    let mut crc = flate2::Crc::new();
    crc.update(&file[..header_len]);
    file.splice(header_len..header_len, (crc.sum() as u16).to_le_bytes());
    assert_eq!(decode(Compression::Gzip, &file).unwrap(), b"content");

    for cut in 0..file.len() {
        let error = decode(Compression::Gzip, &file[..cut]).unwrap_err();
        assert!(matches!(error, Error::Truncated { .. }), "{cut}: {error}");
    }
    file[header_len - 3] ^= 1;
    let error = decode(Compression::Gzip, &file).unwrap_err();
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
}

#[test]
fn a_gzip_match_cannot_reach_into_the_member_before() {
    let first = encode(Compression::Gzip, b"a");
    // The second member has one final block with fixed codes: a match of three bytes at distance 1, then the
    // end-of-block code.
    let file = [&first[..], &first[..10], &[0x03, 0x02, 0x00], &[0; 8]].concat();
    let error = decode(Compression::Gzip, &file).unwrap_err();
    assert!(error.to_string().contains("too far back"), "{error}");
}

#[test]
fn damage_in_a_later_gzip_member_has_its_offset() {
    let first = encode(Compression::Gzip, &text(500_000));
    // A block of type 3, which the format does not define.
    let file = [&first[..], &first[..10], &[0x07], &first[11..]].concat();
    let error = decode(Compression::Gzip, &file).unwrap_err();
    let Error::Corrupt { offset, .. } = error else { panic!("{error}") };
    assert_eq!(offset, first.len() as u64 + 11);
}

#[test]
fn errors_name_unsupported_features() {
    let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(28).unwrap();
    encoder.write_all(&text(1000)).unwrap();
    let error = decode(Compression::Zstd, &encoder.finish().unwrap()).unwrap_err();
    assert!(matches!(error, Error::Unsupported { .. }), "{error}");

    // The legacy format of `lz4 -l`: this magic number, then blocks up to the end of the file.
    let old = b"\x02\x21\x4c\x18\x02\0\0\0\x10x";
    let error = decode(Compression::Lz4, old).unwrap_err();
    assert!(matches!(error, Error::Unsupported { .. }), "{error}");

    // RFC 8878: a frame of five bytes in one raw block, compressed with dictionary 7.
    let foreign = b"\x28\xb5\x2f\xfd\x21\x07\x05\x29\0\0hello";
    let error = decode(Compression::Zstd, foreign).unwrap_err();
    assert!(error.to_string().contains("needs a dictionary"), "{error}");
}

#[test]
fn errors_name_the_file_the_offset_and_the_remedy() {
    let mut file = encode(Compression::Gzip, b"content");
    let crc = file.len() - 8;
    file[crc] ^= 1;
    let crc_end = crc + 4;
    assert_eq!(
        decode(Compression::Gzip, &file).unwrap_err().to_string(),
        format!(
            "logs/a: corrupt gzip data near byte {crc_end} of the compressed file: incorrect data check; \
             check the file with 'gzip -t'"
        )
    );
    assert_eq!(
        decode(Compression::Zstd, b"").unwrap_err().to_string(),
        "logs/a: truncated zstd data: the compressed file ends at byte 0, before its content \
         does; write or copy the file again"
    );
}

#[test]
fn errors_are_returned_again_by_later_reads() {
    for kind in CHECKED {
        let file = encode(kind, &text(500));
        let mut decoder = open(kind, io::Cursor::new(file[..file.len() - 1].to_vec()));
        let first = io::copy(&mut decoder, &mut io::sink()).unwrap_err();
        let again = decoder.read(&mut [0; 10]).unwrap_err();
        assert_eq!(first.kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(first.to_string(), again.to_string(), "{kind}");
    }
}

#[test]
fn failed_reads_are_not_mistaken_for_truncation_or_corruption() {
    struct Failing;
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::new(io::ErrorKind::UnexpectedEof, "disk on fire"))
        }
    }
    for kind in ALL {
        let file = encode(kind, &text(500));
        for cut in 0..=file.len() {
            let mut decoder = open(kind, io::Cursor::new(file[..cut].to_vec()).chain(Failing));
            let error = flaw(&io::copy(&mut decoder, &mut io::sink()).unwrap_err());
            assert!(matches!(error, Error::Read { .. }), "{kind} {cut}: {error}");
            let cause = std::error::Error::source(&error).unwrap().to_string();
            assert_eq!(cause, "disk on fire");
        }
    }
}

/// Codecs of outputs.
const WRITTEN: [Compression; 4] = [Compression::Gzip, Compression::Zstd, Compression::Bzip2, Compression::Deflate];

#[test]
fn outputs_are_deterministic_in_each_supported_codec() {
    for kind in ALL {
        if WRITTEN.contains(&kind) {
            let content = text(5000);
            assert_eq!(output(kind, &content), output(kind, &content));
            assert_eq!(decode(kind, &output(kind, &content)).unwrap(), content);
            assert_eq!(detect(Path::new("renamed"), &output(kind, b"short")), Some(kind));
        } else {
            let error = Encoder::new(kind, Vec::new()).err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        }
    }
    // RFC 1952, section 2.3: no flags, no time, and an unknown operating system.
    let gzip = encode(Compression::Gzip, b"content");
    assert_eq!(gzip[..8], [0x1f, 0x8b, 8, 0, 0, 0, 0, 0]);
    assert_eq!(gzip[9], 255);
}

#[test]
fn the_size_of_writes_does_not_change_an_output() {
    let content = text(400_000);
    for kind in WRITTEN {
        for size in [1_000, 70_000] {
            let mut encoder = Encoder::new(kind, Vec::new()).unwrap();
            content.chunks(size).for_each(|piece| encoder.write_all(piece).unwrap());
            assert!(encoder.finish().unwrap() == output(kind, &content), "{kind}, {size}");
        }
    }
}

#[test]
fn unfinished_outputs_are_truncated() {
    for kind in WRITTEN {
        let mut file = Vec::new();
        let mut encoder = Encoder::new(kind, &mut file).unwrap();
        encoder.write_all(&text(1_000_000)).unwrap();
        encoder.flush().unwrap();
        drop(encoder);
        assert!(file.len() > 100, "{kind}");
        let error = decode(kind, &file).unwrap_err();
        assert!(matches!(error, Error::Truncated { .. }), "{kind}: {error}");
    }
}

/// Reads at most 4 MiB of the decoded content of `file`, and ignores errors.
fn drain(kind: Compression, file: Vec<u8>) {
    let decoder = open(kind, io::Cursor::new(file));
    // Success and failure are both fine; only a panic is not.
    let _ = io::copy(&mut decoder.take(4 << 20), &mut io::sink());
}

fn any_kind() -> impl Strategy<Value = Compression> {
    prop::sample::select(ALL.to_vec())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn arbitrary_bytes_never_panic(kind in any_kind(), bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let mut opened = encode(kind, b"a")[..3].to_vec();
        opened.extend(&bytes);
        drain(kind, bytes);
        drain(kind, opened);
    }

    #[test]
    fn damaged_files_never_panic(
        kind in any_kind(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let mut file = encode(kind, &text(2000));
        for (at, byte) in damage {
            let at = at.index(file.len());
            file[at] = byte;
        }
        drain(kind, file);
    }

    #[test]
    fn any_content_round_trips(kind in any_kind(), content in prop::collection::vec(any::<u8>(), 0..5000)) {
        prop_assert_eq!(decode(kind, &encode(kind, &content)).unwrap(), content);
    }
}
