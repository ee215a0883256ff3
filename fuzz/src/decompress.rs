//! Fuzzes decompression, with arbitrary bytes and with compressed content that was then damaged. If the decoder accepts
//! an input, the codec's own crate must decode it to the same content. For LZ4, whose crate stops in the middle of some
//! frames, the reference is `lz4`.
//!
//! Input: codec and whether the payload is already compressed, read size, corruptions, payload.

use std::io::{self, Cursor, Read, Write};

use gristmill_engine::codec::{Compression, Decoder};

use crate::bytes::Bytes;
use crate::lz4;
use crate::memory::largest_while;

/// Maximum bytes to decode, as content can be a thousand times as large as its file.
const MAX_CONTENT: u64 = 1 << 20;
/// Largest allocation of a decoder in addition to its output, in bytes. The windows of zstd and xz are not allocated
/// by Rust, and the codec limits them.
const MAX_ALLOCATION: usize = 16 << 20;

// Meanings of the input's first byte.
const MODE_PLAIN_INPUT: u8 = 4;
const MODE_TWO_FRAMES: u8 = 8;
const MODE_UNCHECKED: u8 = 0xc0;
const MODE_XZ: u8 = 0xfc;

/// Codecs without a reference decoder.
const UNCHECKED: [Compression; 4] =
    [Compression::Deflate, Compression::Snappy, Compression::Lz4Blocks, Compression::Lzw];

/// Decodes the input, and compares the result with the reference.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    let mode = data.byte();
    let step = usize::from(data.byte()) * 7 + 1;
    let change_count = data.byte() % 4;
    let codec_index = usize::from(mode % 4);
    if mode >= MODE_XZ {
        return unchecked(Compression::Xz, data.0, step);
    }
    if mode >= MODE_UNCHECKED {
        return unchecked(UNCHECKED[codec_index], data.0, step);
    }

    let kind = Compression::ALL[codec_index];
    let changes: Vec<_> = (0..change_count).map(|_| (data.number(), data.byte())).collect();
    let is_compressed = mode & MODE_PLAIN_INPUT == 0;
    if is_compressed {
        // Any outcome is fine, as long as both decoders agree.
        let _ = compare(kind, data.0.to_vec(), step);
        return;
    }

    let content = data.0;
    let frames = if mode & MODE_TWO_FRAMES != 0 { 2 } else { 1 };
    let mut file = compressed(kind, content).repeat(frames);
    for (offset, mask) in &changes {
        let offset = offset % file.len();
        file[offset] ^= mask;
    }

    let is_intact = changes.iter().all(|(_, mask)| *mask == 0);
    let expected = content.repeat(frames);
    match compare(kind, file, step) {
        Ok(decoded) => assert!(decoded == expected, "{kind}: damaged data was decoded without an error"),
        Err(e) => assert!(!is_intact, "{kind}: {e}"),
    }
}

/// Decodes `file` and checks only the allocation limit. Decoding may succeed or fail.
fn unchecked(kind: Compression, file: &[u8], step: usize) {
    let largest = largest_while(|| drop(decode(kind, file.to_vec(), step)));
    assert!(largest <= MAX_ALLOCATION, "{kind}: one allocation of {largest} bytes");
}

/// Decodes `file` by reads of `step` bytes. If it succeeds, the reference must return the same content.
fn compare(kind: Compression, file: Vec<u8>, step: usize) -> io::Result<Vec<u8>> {
    let mut decoded = Ok(Vec::new());
    let largest = largest_while(|| decoded = decode(kind, file.clone(), step));
    assert!(largest <= MAX_ALLOCATION, "{kind}: one allocation of {largest} bytes");

    // zstd's checks depend on whether the whole content fits into the buffer, so decode with three buffer sizes.
    let references = [step, 64, MAX_CONTENT as usize].map(|step| reference(kind, &file, step));
    match &decoded {
        Ok(decoded) => {
            let agrees = references.iter().flatten().any(|expected| expected == decoded);
            let is_truncated = decoded.len() as u64 == MAX_CONTENT;
            let may_differ = is_truncated || is_padded(kind, &file);
            assert!(agrees || may_differ, "{kind}: accepted {}", file.escape_ascii());
        }
        Err(e) => {
            let refused = references.iter().any(io::Result::is_err);
            assert!(refused || is_stricter(kind, e), "{kind}: refused {}: {e}", file.escape_ascii());
        }
    }
    decoded
}

fn decode(kind: Compression, file: Vec<u8>, step: usize) -> io::Result<Vec<u8>> {
    let mut decoder = Decoder::new(kind, Box::new(Cursor::new(file)), "fuzz".into())?;
    let mut content = Vec::new();
    let mut buffer = vec![0; step];
    while content.len() < MAX_CONTENT as usize {
        let room = step.min(MAX_CONTENT as usize - content.len());
        match decoder.read(&mut buffer[..room]) {
            Ok(0) => {
                assert_eq!(decoder.read(&mut buffer)?, 0, "a decoder returns no bytes after the end");
                break;
            }
            Ok(n) => content.extend_from_slice(&buffer[..n]),
            Err(e) => {
                assert!(decoder.read(&mut buffer).is_err(), "a decoder keeps failing after an error");
                return Err(e);
            }
        }
    }
    Ok(content)
}

/// The content of all frames as the codec's own crate decodes it, by reads of `step` bytes.
fn reference(kind: Compression, file: &[u8], step: usize) -> io::Result<Vec<u8>> {
    let mut decoder: Box<dyn Read + '_> = match kind {
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(file)),
        Compression::Zstd => Box::new(zstd::Decoder::new(file)?),
        Compression::Bzip2 => Box::new(bzip2::read::MultiBzDecoder::new(file)),
        Compression::Lz4 => return lz4::content(file, MAX_CONTENT as usize).ok_or(io::ErrorKind::InvalidData.into()),
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    let mut content = Vec::new();
    let mut buffer = vec![0; step];

    while content.len() < MAX_CONTENT as usize {
        let room = step.min(MAX_CONTENT as usize - content.len());
        match decoder.read(&mut buffer[..room])? {
            0 => break,
            n => content.extend_from_slice(&buffer[..n]),
        }
    }
    Ok(content)
}

/// Whether the file may be gzip members followed by zeros. The decoder skips these as padding, like GNU gzip. The crate
/// reports a bad member.
fn is_padded(kind: Compression, file: &[u8]) -> bool {
    kind == Compression::Gzip && file.ends_with(&[0])
}

/// Whether the error comes from a check that the reference decoder lacks. The crates accept empty files and files that
/// end inside a frame; the LZ4 reference verifies no checksums.
fn is_stricter(kind: Compression, error: &io::Error) -> bool {
    let is_incomplete = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::Unsupported);
    let has_garbage = error.to_string().contains("trailing garbage");
    kind == Compression::Lz4 || is_incomplete || has_garbage
}

fn compressed(kind: Compression, content: &[u8]) -> Vec<u8> {
    try_compress(kind, content).expect("writing to a vector cannot fail")
}

fn try_compress(kind: Compression, content: &[u8]) -> io::Result<Vec<u8>> {
    match kind {
        Compression::Gzip => {
            let mut writer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            writer.write_all(content)?;
            writer.finish()
        }
        Compression::Zstd => {
            let mut writer = zstd::Encoder::new(Vec::new(), 1)?;
            writer.include_checksum(true)?;
            writer.write_all(content)?;
            writer.finish()
        }
        Compression::Bzip2 => {
            let mut writer = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
            writer.write_all(content)?;
            writer.finish()
        }
        Compression::Lz4 => {
            let info = lz4_flex::frame::FrameInfo::new().content_checksum(true);
            let mut writer = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
            writer.write_all(content)?;
            Ok(writer.finish()?)
        }
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}
