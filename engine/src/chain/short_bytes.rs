//! Byte strings as the values of a shuffle, for steps that group their mapped pairs.

use std::hint::select_unpredictable;

use crate::app::{Bytes, Value};
use crate::mem::arena::Arena;
use crate::mem::hash::pack;
use crate::mem::prefetch::prefetch;
use crate::value::Stable;

/// Maximum length in bytes of a value that is stored inline.
const INLINE: usize = 15;
/// Marks a value that is not inline, when it is the last byte of `Stored`.
const ELSEWHERE: u64 = 0xff;
/// Position of the last byte of `Stored` in its high word, in bits.
const LAST_BYTE_SHIFT: u32 = 56;

/// Like [`Bytes`], but short values are stored inline, so that reducers avoid a cache miss for each value.
pub(super) enum ShortBytes {}

/// Two little-endian words. For an inline value, the last byte is its length, and the bytes before hold its content. If
/// the last byte is [`ELSEWHERE`], the words are the value's address and length. This is not an enum, because an enum
/// would be copied with several small stores, which stall the loads that follow.
#[derive(Clone, Copy)]
pub(super) struct Stored([u64; 2]);

impl Stored {
    #[inline(always)]
    fn new([low, high]: [u64; 2], last_byte: u64) -> Self {
        let tagged_high = high | (last_byte << LAST_BYTE_SHIFT);
        Self([low.to_le(), tagged_high.to_le()])
    }

    /// The address and length of the value.
    #[inline(always)]
    fn place(&self) -> (*const u8, usize) {
        let [low, high] = self.0.map(u64::from_le);
        let elsewhere = (std::ptr::with_exposed_provenance(low as usize), high as u32 as usize);
        let last_byte = high >> LAST_BYTE_SHIFT;
        let inline = (self.0.as_ptr().cast(), last_byte as usize);
        select_unpredictable(last_byte == ELSEWHERE, elsewhere, inline)
    }
}

impl Value for ShortBytes {
    type Ref<'a> = &'a [u8];
    type Stored = Stored;
    const REFERS: bool = true;

    #[inline(always)]
    fn store(value: &[u8], stable: Stable, arena: &mut Arena) -> Stored {
        if value.len() <= INLINE {
            return Stored::new(pack(value), value.len() as u64);
        }
        // SAFETY: the bytes are `value`, or were just copied to the arena.
        let stored = unsafe { Bytes::store(value, stable, arena).bytes() };
        let address = stored.as_ptr().expose_provenance();
        Stored::new([address as u64, stored.len() as u64], ELSEWHERE)
    }

    #[inline(always)]
    unsafe fn load<'a>(stored: &Stored) -> Self::Ref<'a> {
        let (start, len) = stored.place();
        // SAFETY: the caller keeps `stored` and what it refers to alive.
        unsafe { std::slice::from_raw_parts(start, len) }
    }

    #[inline(always)]
    fn prefetch(stored: &Stored) {
        let (start, _) = stored.place();
        prefetch(start.addr());
    }

    fn encode(value: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(value);
    }

    fn decode(bytes: &[u8]) -> Option<&[u8]> {
        Some(bytes)
    }

    fn decode_stored(_: &[u8]) -> Option<Stored> {
        None
    }
}
