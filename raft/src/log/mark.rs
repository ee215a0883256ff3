//! The high-water mark: a copy of the head outside of the database, durable before anything is acknowledged.
//!
//! If the database silently loses its last writes, its head is rolled back with them, so only an outside copy can
//! reveal the loss. The file has two slots that are written alternately, each with a sequence number and a CRC, so that
//! a torn write leaves the previous mark intact.

use prost::Message;

use super::Error;
use super::head::Head;
use crate::disk::Files;

/// Name of the file.
pub(crate) const FILE: &str = "mark";

/// Distance between the two slots, in bytes. It puts them on separate disk pages.
const SLOT_BYTES: u64 = 4096;

/// Bytes of a slot before its content: the length and the CRC.
const HEADER_BYTES: usize = 8;

/// Maximum size of a slot's content, in bytes. An encoded head takes less than 200.
const MAX_CONTENT_BYTES: usize = 1024;

/// Reads and writes the mark.
#[derive(Debug)]
pub(crate) struct Mark<F> {
    files: F,
    count: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Slot {
    #[prost(uint64, tag = "1")]
    count: u64,
    #[prost(bytes = "vec", tag = "2")]
    head: Vec<u8>,
}

impl<F: Files> Mark<F> {
    /// Reads the mark. Returns `None` if the file does not exist or no write to it was ever completed.
    pub(crate) fn open(files: F) -> Result<(Self, Option<Head>), Error> {
        let mut newest: Option<(u64, Head)> = None;
        let mut problems = Vec::new();
        for slot in 0..2 {
            match read_slot(&files, slot)? {
                Ok(Some((count, head))) => {
                    let is_newer = newest.as_ref().is_none_or(|(newest_count, _)| *newest_count < count);
                    if is_newer {
                        newest = Some((count, head));
                    }
                }
                Ok(None) => {}
                Err(problem) => problems.push(format!("slot {slot}: {problem}")),
            }
        }

        // A crash damages only the slot that is being written: see `Mark::settle`. Two bad slots mean that data was
        // lost.
        if newest.is_none() && problems.len() == 2 {
            return Err(Error::loss("a mark with a valid slot", problems.join(", ")));
        }

        let count = newest.as_ref().map_or(0, |(count, _)| *count);
        Ok((Self { files, count }, newest.map(|(_, head)| head)))
    }

    /// Rewrites and syncs the current mark, whose content is `head`, because the previous process may have been killed
    /// before syncing it. This must happen before the other slot is written. Otherwise neither slot would be durable,
    /// and a power loss could tear both.
    pub(crate) async fn settle(&mut self, head: &Head) -> Result<(), Error> {
        // Write the same bytes to the same place, so that a torn write cannot change them.
        self.count = self.count.saturating_sub(1);
        self.write(head).await
    }

    /// Makes `head` the mark, durably.
    pub(crate) async fn write(&mut self, head: &Head) -> Result<(), Error> {
        self.count += 1;
        let content = Slot { count: self.count, head: head.encode() }.encode_to_vec();
        let length = u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes();
        let crc = crc32c::crc32c(&content).to_be_bytes();
        let bytes = [&length, &crc, &content[..]].concat();
        let slot = self.count % 2;
        Ok(self.files.overwrite(FILE, slot * SLOT_BYTES, bytes).await?)
    }
}

/// Reads a slot: its count and head, `None` if it is empty, or a description of the damage.
fn read_slot<F: Files>(files: &F, slot: u64) -> Result<Result<Option<(u64, Head)>, String>, Error> {
    let bytes = files.read(FILE, slot * SLOT_BYTES, HEADER_BYTES + MAX_CONTENT_BYTES)?.unwrap_or_default();
    // Either the file ends before this slot, or only the second slot was written and left a hole here.
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(Ok(None));
    }
    Ok(parse_slot(&bytes).map(Some))
}

fn parse_slot(bytes: &[u8]) -> Result<(u64, Head), String> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Err(format!("only {} bytes", bytes.len()));
    };
    let length = u32::from_be_bytes([header[0], header[1], header[2], header[3]]);
    let crc = u32::from_be_bytes([header[4], header[5], header[6], header[7]]);

    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let content = rest.get(..length).ok_or_else(|| format!("invalid length {length}"))?;
    if crc32c::crc32c(content) != crc {
        return Err("checksum mismatch".to_string());
    }

    let slot = Slot::decode(content).map_err(|e| e.to_string())?;
    Ok((slot.count, Head::decode(&slot.head)?))
}
