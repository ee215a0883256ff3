//! A pack: an immutable file with calls of one table, sorted by [`Key`]. Finding an argument takes one small read.
//!
//! The file holds, in this order:
//!
//! - a [`Slot`] for each call;
//! - the values that do not fit into their slots;
//! - the directory, which has the number of the first slot (32 bits) for each prefix of an argument's digest;
//! - the table's description;
//! - a tail of four numbers (64 bits each), a digest of directory, description and these numbers, and [`MAGIC`].
//!
//! Slots and values have checksums of their own, so that damage loses only the calls that it hits.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use gristmill_engine::mem::digest::Digest;
use tempfile::NamedTempFile;

use super::log::{Key, short_digest};
use super::shelf::temporary_in;

const MAGIC: &[u8; 8] = b"gmcalls1";
const NUMBERS_LEN: usize = 4 * 8;
const TAIL_LEN: usize = NUMBERS_LEN + 16 + MAGIC.len();
/// A prefix of the directory has about this many slots at most, unless arguments repeat.
const SLOTS_PER_PREFIX: u64 = 8;
/// Maximum bytes of a directory and a description together.
const MAX_FOOTER: u64 = 256 << 20;
/// A pack of at most this many bytes is kept in memory, so that a search in it needs no system call.
const MAX_CACHED: u64 = 8 << 20;
const BUFFER: usize = 256 << 10;

pub(super) const SLOT_LEN: usize = 64;
// The parts of a slot. `VALUE` has the value itself if it fits, and otherwise its offset and its digest.
const KEY: Range<usize> = 0..40;
const VALUE_LEN: Range<usize> = 40..44;
const VALUE: Range<usize> = 44..60;
const CHECKSUM: Range<usize> = 60..64;

#[derive(Clone, Copy)]
pub(super) struct Slot(pub(super) [u8; SLOT_LEN]);

impl Slot {
    fn number<const N: usize>(&self, start: usize) -> [u8; N] {
        std::array::from_fn(|index| self.0[start + index])
    }

    pub(super) fn key(&self) -> Key {
        Key::of(&self.number(KEY.start))
    }

    fn checksum(&self) -> [u8; 4] {
        (short_digest(&self.0[..CHECKSUM.start]) as u32).to_le_bytes()
    }

    pub(super) fn is_intact(&self) -> bool {
        self.0[CHECKSUM] == self.checksum()
    }
}

impl Key {
    pub(super) const LEN: usize = KEY.end;

    pub(super) fn of(bytes: &[u8; Self::LEN]) -> Self {
        let number = |start: usize| u64::from_le_bytes(std::array::from_fn(|index| bytes[start + index]));
        let argument = u128::from(number(0)) | (u128::from(number(8)) << 64);
        Self { argument, task: number(16), run: number(24), order: number(32) }
    }

    pub(super) fn bytes(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..16].copy_from_slice(&self.argument.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.task.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.run.to_le_bytes());
        bytes[32..].copy_from_slice(&self.order.to_le_bytes());
        bytes
    }
}

fn prefix_of(argument: u128, prefixes: usize) -> usize {
    let high_bits = argument >> 64;
    ((high_bits * prefixes as u128) >> 64) as usize
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged, or comes from a later release")
}

pub(super) struct Pack {
    file: File,
    /// The whole file, if it is small.
    cached: Option<Vec<u8>>,
    /// Has one more item than there are prefixes.
    directory: Vec<u32>,
    /// The table's description.
    pub(super) table: Vec<u8>,
    pub(super) calls: u32,
    pub(super) bytes: u64,
    /// The latest job that has made one of its calls.
    pub(super) last_run: u64,
}

impl Pack {
    /// Fails with `InvalidData` if the file is no intact pack.
    pub(super) fn open(file: File) -> io::Result<Self> {
        let bytes = file.metadata()?.len();
        let tail_start = bytes.checked_sub(TAIL_LEN as u64).ok_or_else(damaged)?;
        let mut tail = [0; TAIL_LEN];
        file.read_exact_at(&mut tail, tail_start)?;

        let (numbers, _) = tail.as_chunks();
        let [calls, last_run, footer_start, prefixes] = std::array::from_fn(|index| u64::from_le_bytes(numbers[index]));
        let footer_len = tail_start.checked_sub(footer_start).ok_or_else(damaged)?;
        if !tail.ends_with(MAGIC) || footer_len > MAX_FOOTER {
            return Err(damaged());
        }

        let mut footer = vec![0; footer_len as usize + NUMBERS_LEN];
        file.read_exact_at(&mut footer, footer_start)?;
        let is_intact = tail[NUMBERS_LEN..].starts_with(&Digest::of(&footer).0);
        let has_directory = prefixes > 0 && prefixes < footer_len / 4;
        let has_slots = calls <= footer_start / SLOT_LEN as u64;
        if !(is_intact && has_directory && has_slots) {
            return Err(damaged());
        }

        let (directory, table) = footer[..footer_len as usize].split_at(4 * (prefixes as usize + 1));
        let directory: Vec<_> = directory.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        let calls = u32::try_from(calls).map_err(|_| damaged())?;
        if !directory.is_sorted() || directory.last() != Some(&calls) {
            return Err(damaged());
        }
        Ok(Self { file, cached: None, directory, table: table.into(), calls, bytes, last_run })
    }

    /// Prepares the pack for many searches.
    pub(super) fn cache_if_small(&mut self) -> io::Result<()> {
        if self.bytes <= MAX_CACHED {
            let mut content = vec![0; self.bytes as usize];
            self.file.read_exact_at(&mut content, 0)?;
            self.cached = Some(content);
        }
        Ok(())
    }

    /// The slots that have all calls of this argument, and a few others.
    pub(super) fn slots_near(&self, argument: u128) -> Range<u32> {
        let prefix = prefix_of(argument, self.directory.len() - 1);
        self.directory[prefix]..self.directory[prefix + 1]
    }

    /// Appends bytes that lie within the file.
    fn read(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        if let Some(content) = &self.cached {
            out.extend_from_slice(&content[offset as usize..][..len]);
            return Ok(());
        }

        let start = out.len();
        out.resize(start + len, 0);
        self.file.read_exact_at(&mut out[start..], offset)
    }

    /// Appends a slot's value. Returns `false`, and appends nothing, if it is damaged.
    pub(super) fn value(&self, slot: &Slot, out: &mut Vec<u8>) -> io::Result<bool> {
        if !slot.is_intact() {
            return Ok(false);
        }

        let len = u32::from_le_bytes(slot.number(VALUE_LEN.start)) as usize;
        if len <= VALUE.len() {
            out.extend_from_slice(&slot.0[VALUE][..len]);
            return Ok(true);
        }

        let offset = u64::from_le_bytes(slot.number(VALUE.start));
        let digest = u64::from_le_bytes(slot.number(VALUE.start + 8));
        if offset.saturating_add(len as u64) > self.bytes {
            return Ok(false);
        }

        let start = out.len();
        self.read(offset, len, out)?;
        let is_intact = short_digest(&out[start..]) == digest;
        if !is_intact {
            out.truncate(start);
        }
        Ok(is_intact)
    }
}

/// The slots of a pack that were read last.
#[derive(Default)]
pub(super) struct Block {
    first: u32,
    bytes: Vec<u8>,
}

impl Block {
    pub(super) fn load(&mut self, pack: &Pack, slots: Range<u32>) -> io::Result<()> {
        self.first = slots.start;
        self.bytes.clear();
        pack.read(u64::from(slots.start) * SLOT_LEN as u64, slots.len() * SLOT_LEN, &mut self.bytes)
    }

    /// Returns a slot. If the block lacks it, it is loaded together with the next ones, up to `read_ahead` in all.
    pub(super) fn slot(&mut self, pack: &Pack, number: u32, read_ahead: u32) -> io::Result<Slot> {
        let is_loaded = number >= self.first && ((number - self.first) as usize) < self.bytes.len() / SLOT_LEN;
        if !is_loaded {
            self.load(pack, number..pack.calls.min(number.saturating_add(read_ahead)))?;
        }

        let (slots, _) = self.bytes.as_chunks();
        Ok(Slot(slots[(number - self.first) as usize]))
    }
}

/// Writes a pack to a temporary file.
pub(super) struct Writer {
    file: NamedTempFile,
    slots: BufWriter<File>,
    values: BufWriter<File>,
    values_end: u64,
    prefixes: usize,
    directory: Vec<u32>,
    calls: u32,
    last_run: u64,
    last_key: Option<Key>,
}

impl Writer {
    pub(super) fn new(folder: &Path, max_calls: u64) -> io::Result<Self> {
        let file = temporary_in(folder)?;
        let values_end = max_calls * SLOT_LEN as u64;
        let mut values = file.reopen()?;
        values.seek(SeekFrom::Start(values_end))?;

        Ok(Self {
            slots: BufWriter::with_capacity(BUFFER, file.reopen()?),
            values: BufWriter::with_capacity(BUFFER, values),
            file,
            values_end,
            prefixes: (max_calls / SLOTS_PER_PREFIX) as usize + 1,
            directory: Vec::new(),
            calls: 0,
            last_run: 0,
            last_key: None,
        })
    }

    /// Adds calls in the order of their keys. The second copy of a call is dropped.
    pub(super) fn add(&mut self, key: Key, value: &[u8]) -> io::Result<()> {
        if self.last_key >= Some(key) {
            return Ok(());
        }

        let mut slot = Slot([0; SLOT_LEN]);
        slot.0[KEY].copy_from_slice(&key.bytes());
        slot.0[VALUE_LEN].copy_from_slice(&(value.len() as u32).to_le_bytes());
        if value.len() <= VALUE.len() {
            slot.0[VALUE][..value.len()].copy_from_slice(value);
        } else {
            let reference = [self.values_end, short_digest(value)].map(u64::to_le_bytes);
            slot.0[VALUE].copy_from_slice(reference.as_flattened());
            self.values.write_all(value)?;
            self.values_end += value.len() as u64;
        }

        let checksum = slot.checksum();
        slot.0[CHECKSUM].copy_from_slice(&checksum);
        self.slots.write_all(&slot.0)?;

        self.directory.resize(prefix_of(key.argument, self.prefixes) + 1, self.calls);
        self.calls += 1;
        self.last_run = self.last_run.max(key.run);
        self.last_key = Some(key);
        Ok(())
    }

    pub(super) fn finish(mut self, table: &[u8]) -> io::Result<Draft> {
        self.directory.resize(self.prefixes + 1, self.calls);
        let mut footer: Vec<u8> = self.directory.iter().flat_map(|first| first.to_le_bytes()).collect();
        footer.extend_from_slice(table);
        let numbers = [self.calls.into(), self.last_run, self.values_end, self.prefixes as u64];
        footer.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());

        self.values.write_all(&footer)?;
        self.values.write_all(&Digest::of(&footer).0)?;
        self.values.write_all(MAGIC)?;
        self.values.flush()?;
        self.slots.flush()?;

        let pack = Pack::open(self.file.reopen()?)?;
        Ok(Draft { file: self.file, pack })
    }
}

/// A pack that is not on a shelf yet.
pub(super) struct Draft {
    pub(super) file: NamedTempFile,
    pub(super) pack: Pack,
}

/// Reads any bytes as a pack and as a log.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    let read = || -> io::Result<()> {
        if let Some(mut batch) = super::log::Batch::parse(bytes) {
            while batch.next_call().is_some() {}
        }

        let mut file = tempfile::tempfile()?;
        file.write_all(bytes)?;
        let mut pack = Pack::open(file)?;
        pack.cache_if_small()?;

        let mut block = Block::default();
        for number in 0..pack.calls {
            let slot = block.slot(&pack, number, 1)?;
            block.load(&pack, pack.slots_near(slot.key().argument))?;
            pack.value(&slot, &mut Vec::new())?;
        }
        Ok(())
    };
    drop(read());
}
