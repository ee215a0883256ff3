//! A plain reference decoder for LZ4 frames. It ignores checksums.
//!
//! Fields are named as in the LZ4 frame format 1.6.

use lz4_flex::block::decompress_with_dict;

use crate::bytes::Bytes;

/// Maximum distance between a match and the bytes that it repeats, in bytes.
const WINDOW: usize = 64 << 10;

// The flags of a frame.
const DICTIONARY_ID: u8 = 1;
const CONTENT_CHECKSUM: u8 = 4;
const CONTENT_SIZE: u8 = 8;
const BLOCK_CHECKSUM: u8 = 16;
const BLOCK_INDEPENDENCE: u8 = 32;

/// The flag in a block's size.
const UNCOMPRESSED: u32 = 1 << 31;

const FRAME_MAGIC: u32 = 0x184d_2204;
const FIRST_SKIPPABLE_MAGIC: u32 = 0x184d_2a50;
const LAST_SKIPPABLE_MAGIC: u32 = 0x184d_2a5f;

/// The content of all frames of a file, cut at `limit` bytes; `None` if they are malformed.
pub(crate) fn content(file: &[u8], limit: usize) -> Option<Vec<u8>> {
    let mut file = Bytes(file);
    let mut content = Vec::new();
    while !file.is_empty() && content.len() < limit {
        match number(&mut file)? {
            FRAME_MAGIC => frame(&mut file, &mut content, limit)?,
            FIRST_SKIPPABLE_MAGIC..=LAST_SKIPPABLE_MAGIC => {
                let len = number(&mut file)? as usize;
                file.exactly(len)?;
            }
            _ => return None,
        }
    }

    content.truncate(limit);
    Some(content)
}

fn number(file: &mut Bytes<'_>) -> Option<u32> {
    let bytes = file.exactly(4)?.first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

fn frame(file: &mut Bytes<'_>, content: &mut Vec<u8>, limit: usize) -> Option<()> {
    let [flags, block_descriptor] = *file.exactly(2)?.first_chunk()?;
    let size_id = (block_descriptor >> 4) & 7;
    let max_block_size = 1 << (8 + 2 * size_id);

    // Skip the content size, the dictionary and the header's checksum.
    if flags & CONTENT_SIZE != 0 {
        file.exactly(8)?;
    }
    if flags & DICTIONARY_ID != 0 {
        file.exactly(4)?;
    }
    file.exactly(1)?;

    let start = content.len();
    loop {
        let size = number(file)?;
        if size == 0 {
            if flags & CONTENT_CHECKSUM != 0 {
                file.exactly(4)?;
            }
            return Some(());
        }

        let block = file.exactly((size & !UNCOMPRESSED) as usize)?;
        if flags & BLOCK_CHECKSUM != 0 {
            file.exactly(4)?;
        }

        let is_uncompressed = size & UNCOMPRESSED != 0;
        if is_uncompressed {
            content.extend_from_slice(block);
        } else {
            let window_start = if flags & BLOCK_INDEPENDENCE == 0 {
                start.max(content.len().saturating_sub(WINDOW))
            } else {
                content.len()
            };
            let raw = decompress_with_dict(block, max_block_size, &content[window_start..]).ok()?;
            content.extend_from_slice(&raw);
        }

        if content.len() >= limit {
            // The decoder under test does not read the rest either.
            file.take(usize::MAX);
            return Some(());
        }
    }
}
