//! Byte strings as the values of a shuffle, for steps that group what they map.

use crate::app::{Bytes, Value};
use crate::data::arena::{Arena, Span};
use crate::data::hash::pack;
use crate::value::Stable;

/// Most bytes of a value that is stored in place.
const INLINE: usize = 14;

/// Like [`Bytes`], but short values are stored in place, so that reducers do not miss the cache for each of them.
pub(super) enum ShortBytes {}

#[derive(Clone, Copy)]
pub(super) enum Stored {
    Inline { len: u8, bytes: [u8; INLINE] },
    Elsewhere(Span),
}

const _: () = assert!(size_of::<Stored>() == 16);

impl Value for ShortBytes {
    type Ref<'a> = &'a [u8];
    type Stored = Stored;
    const REFERS: bool = true;

    #[inline(always)]
    fn store(value: &[u8], stable: Stable, arena: &mut Arena) -> Stored {
        if value.len() > INLINE {
            return Stored::Elsewhere(Bytes::store(value, stable, arena));
        }
        let [low, high] = pack(value);
        let [bytes @ .., _, _] = (u128::from(low) | u128::from(high) << 64).to_le_bytes();
        Stored::Inline { len: value.len() as u8, bytes }
    }

    #[inline(always)]
    unsafe fn load<'a>(stored: &Stored) -> Self::Ref<'a> {
        let span = match stored {
            Stored::Inline { len, bytes } => Span::of(&bytes[..usize::from(*len)]),
            Stored::Elsewhere(span) => *span,
        };
        // SAFETY: the caller keeps `stored` and what it refers to alive.
        unsafe { span.bytes() }
    }

    #[inline(always)]
    fn prefetch(stored: &Stored) {
        if let Stored::Elsewhere(span) = stored {
            span.prefetch();
        }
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
