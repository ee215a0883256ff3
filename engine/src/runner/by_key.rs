//! `--split-by-key`: divides the lines of one part among folders that are named after their keys, like Hadoop's
//! `MultipleOutputs`. Keys may come in any order, so their lines are collected first: in memory, then in one temporary
//! file.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;

use super::keys::find;
use crate::codec::{Compression, Encoder};
use crate::error::{Error, excerpt};
use crate::output::PartSummary;
use crate::output::commit::part_name;
use crate::output::side_files::SideFiles;
use crate::output::table::Ranges;
use crate::scratch::ReadAt as _;
use crate::scratch::{self, Scratch, Temporary};

/// Maximum number of different keys in a part.
const MAX_KEYS: usize = 10_000;
/// Maximum length of a key's folder name, in bytes: the limit of most file systems.
const MAX_NAME: usize = 255;
/// Bytes that are read back at a time.
const BLOCK: u64 = 256 << 10;

/// The lines of one part, by key.
pub(super) struct ByKey<'k> {
    separator: &'k [u8],
    scratch: &'k dyn Scratch,
    keys: BTreeMap<Vec<u8>, Values>,
    /// Bytes of values in memory.
    held_bytes: u64,
    max_held_bytes: u64,
    /// The temporary file, and its length.
    spilled: Option<(Box<dyn Temporary>, u64)>,
}

/// The lines of one key, without the key.
#[derive(Default)]
struct Values {
    /// The earlier lines, as ranges of the temporary file.
    spilled: Vec<Range<u64>>,
    held: Vec<u8>,
    records: u64,
    /// How many of their bytes have come from each group of inputs.
    groups: Ranges,
}

impl<'k> ByKey<'k> {
    /// A key ends at the first `separator`. At most `memory` bytes of lines are held.
    pub(super) fn new(separator: &'k [u8], scratch: &'k dyn Scratch, memory: u64) -> Self {
        Self { separator, scratch, keys: BTreeMap::new(), held_bytes: 0, max_held_bytes: memory, spilled: None }
    }

    /// Adds whole lines, which have come from this group of inputs.
    pub(super) fn push(&mut self, lines: &[u8], group: u64) -> Result<(), Error> {
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            let (key, value) = match find(line, self.separator) {
                Some(key_len) => (&line[..key_len], &line[key_len + self.separator.len()..]),
                None => (line, &b""[..]),
            };

            let values = match self.keys.get_mut(key) {
                Some(values) => values,
                None => self.add_key(key)?,
            };

            values.held.extend_from_slice(value);
            values.held.push(b'\n');
            values.records += 1;
            values.groups.push(group, value.len() as u64 + 1);
            self.held_bytes += value.len() as u64 + 1;
        }

        if self.held_bytes > self.max_held_bytes {
            self.spill()?;
        }
        Ok(())
    }

    fn add_key(&mut self, key: &[u8]) -> Result<&mut Values, Error> {
        let refused = |reason: String| {
            Err(Error::Usage(format!("--split-by-key cannot make a folder for the key {}: {reason}", excerpt(key))))
        };
        if folder_of(key).len() > MAX_NAME {
            return refused(format!("its name would be longer than {MAX_NAME} bytes"));
        }
        if self.keys.len() == MAX_KEYS {
            return refused(format!("a task may write at most {MAX_KEYS} different keys"));
        }
        Ok(self.keys.entry(key.into()).or_default())
    }

    fn spill(&mut self) -> Result<(), Error> {
        let (file, len) = match &mut self.spilled {
            Some(spilled) => spilled,
            None => {
                let file = self.scratch.temporary()?;
                self.spilled.insert((file, 0))
            }
        };

        for values in self.keys.values_mut().filter(|values| !values.held.is_empty()) {
            let held = std::mem::take(&mut values.held);
            file.write_all(&held).map_err(scratch::Error::at("buffer output in", self.scratch.place("")))?;
            let start = *len;
            *len += held.len() as u64;
            values.spilled.push(start..*len);
        }

        self.held_bytes = 0;
        Ok(())
    }

    /// Writes each key's lines to a file in that key's folder. All of these files are named after `part`.
    pub(super) fn write(&self, part: u32, compress: Option<Compression>, files: &dyn SideFiles) -> Result<(), Error> {
        for (key, values) in &self.keys {
            files.add(&file_of(key, part, compress), &mut |file| {
                let Some(kind) = compress else { return self.copy(values, file).map(Some) };
                let mut encoder = Encoder::new(kind, file)?;
                let summary = self.copy(values, &mut encoder)?;
                encoder.finish()?;
                Ok(Some(summary))
            })?;
        }
        Ok(())
    }

    /// The ranges of each file that [`ByKey::write`] writes, by its name.
    pub(super) fn ranges(&self, part: u32, compress: Option<Compression>) -> BTreeMap<String, Ranges> {
        self.keys.iter().map(|(key, values)| (file_of(key, part, compress), values.groups.clone())).collect()
    }

    fn copy(&self, values: &Values, out: &mut dyn Write) -> io::Result<PartSummary> {
        let mut summary = PartSummary { records: values.records, ..PartSummary::default() };
        let mut write = |bytes: &[u8]| {
            summary.bytes += bytes.len() as u64;
            summary.crc32c = crc32c::crc32c_append(summary.crc32c, bytes);
            out.write_all(bytes)
        };
        if let Some((file, _)) = &self.spilled {
            let mut block = Vec::new();
            for range in &values.spilled {
                for offset in range.clone().step_by(BLOCK as usize) {
                    let block_len = (range.end - offset).min(BLOCK);
                    block.resize(block_len as usize, 0);
                    file.read_exact_at(&mut block, offset)?;
                    write(&block)?;
                }
            }
        }

        write(&values.held)?;
        Ok(summary)
    }
}

fn file_of(key: &[u8], part: u32, compress: Option<Compression>) -> String {
    format!("{}/{}", folder_of(key), part_name(part as usize, compress))
}

/// The path of a key's folder. Different keys get different paths. Every path stays inside the output, is valid in
/// every store, and is not skipped as hidden by jobs that read the output.
fn folder_of(key: &[u8]) -> String {
    let names: Vec<String> = key.split(|byte| *byte == b'/').map(escaped).collect();
    names.join("/")
}

/// Escapes one folder name: forbidden bytes are written as `%XX`, and the empty name as `%`.
fn escaped(name: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            text.push_str(percent_encoding::percent_encode_byte(*byte));
        }
    };
    let is_reserved = name.starts_with(b".") || name.starts_with(b"_") || name.starts_with(b"part-");
    let mut rest = name;
    if is_reserved {
        escape(&mut text, &name[..1]);
        rest = &name[1..];
    }

    for chunk in rest.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || c == '%' || c == '\\' {
                escape(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(c);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    if text.is_empty() { "%".into() } else { text }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::output::side_files::OnScratch;
    use crate::scratch::Memory;

    #[test]
    fn folders_stay_inside_the_output_and_visible() {
        for (key, folder) in [
            (&b"2026/caf\xc3\xa9 au lait"[..], "2026/caf\u{e9} au lait"),
            (b"../up", "%2E./up"),
            (b"/etc", "%/etc"),
            (b"", "%"),
            (b"_SUCCESS", "%5FSUCCESS"),
            (b"a/part-00000", "a/%70art-00000"),
            (b"5%\\\r\xff", "5%25%5C%0D%FF"),
        ] {
            assert_eq!(folder_of(key), folder);
        }
    }

    proptest! {
        #[test]
        fn different_keys_have_different_folders(a in "[/%._25F]{0,4}", b in "[/%._25F]{0,4}") {
            prop_assert_eq!(folder_of(a.as_bytes()) == folder_of(b.as_bytes()), a == b);
        }
    }

    #[test]
    fn lines_of_a_key_keep_their_order_whatever_the_memory() {
        let scratch: Arc<dyn Scratch> = Arc::new(Memory::default());
        let want = |key: u32| (0..3000).filter(|n| n % 3 == key).map(|n| format!("{n}::x\n")).collect::<String>();
        for memory in [0, 1000, u64::MAX] {
            let mut by_key = ByKey::new(b"::", &*scratch, memory);
            (0..3000).for_each(|n| by_key.push(format!("k{}::{n}::x\n", n % 3).as_bytes(), 0).unwrap());
            let ((), files) = OnScratch::during(&scratch, "task", |files| by_key.write(7, None, files)).unwrap();
            assert_eq!(files.len(), 3);
            for (key, side) in (0..).zip(files) {
                let want = want(key);
                assert_eq!(side.name, format!("k{key}/part-00007"));
                assert!(scratch.map(&side.file).unwrap().bytes() == want.as_bytes(), "{memory} bytes of memory");
                let (bytes, crc32c) = (want.len() as u64, crc32c::crc32c(want.as_bytes()));
                assert_eq!(side.part, Some(PartSummary { records: 1000, bytes, crc32c }));
            }
        }
    }

    #[test]
    fn too_many_keys_and_long_keys_are_refused() {
        let scratch = Memory::default();
        let refused = |lines: String| ByKey::new(b"\t", &scratch, 1 << 20).push(lines.as_bytes(), 0).unwrap_err();
        let many = refused((0..=MAX_KEYS).map(|n| format!("{n}\n")).collect()).to_string();
        assert!(many.contains("at most 10000 different keys"), "{many}");
        assert!(refused("k".repeat(256)).to_string().contains("longer than 255 bytes"));
    }
}
