//! Types of values that apps emit, and how each is stored in tables and encoded in runs.
//!
//! Implement [`Fixed`] for a plain type of your own; it then implements [`Value`] automatically. [`Bytes`] is for
//! values of any length.

#![warn(missing_docs)]

use crate::mem::arena::{Arena, Span};
use crate::mem::prefixed;

/// A type of values that can be emitted. Implemented for every [`Fixed`] type, for [`Bytes`], and for pairs
/// of a value and [`Bytes`].
pub trait Value: Send + Sync + 'static {
    /// The type that an app passes to `emit` and receives in `reduce`.
    type Ref<'a>: Copy;
    /// The form in which the engine's tables store a value.
    type Stored: Copy + Send + Sync + 'static;

    /// Converts a value to its stored form. Bytes within the address range `stable` outlive the stored value, so they
    /// are only referenced. Other bytes are copied into `arena`.
    #[doc(hidden)]
    fn store(value: Self::Ref<'_>, stable: Stable, arena: &mut Arena) -> Self::Stored;

    /// # Safety
    /// `stored`, and the memory that it refers to (the stable range, the arena), must stay unchanged for `'a`.
    #[doc(hidden)]
    unsafe fn load<'a>(stored: &Self::Stored) -> Self::Ref<'a>;

    /// Prefetches the memory that a stored value refers to.
    #[doc(hidden)]
    #[inline(always)]
    fn prefetch(_stored: &Self::Stored) {}

    /// Appends the value's bytes.
    fn encode(value: Self::Ref<'_>, out: &mut Vec<u8>);

    /// Calls `f` with the value's bytes. May use `buffer` as scratch space to encode them.
    #[doc(hidden)]
    #[inline(always)]
    fn with_encoded(value: Self::Ref<'_>, buffer: &mut Vec<u8>, f: impl FnOnce(&[u8])) {
        let bytes = Self::place(value).unwrap_or_else(|| {
            buffer.clear();
            Self::encode(value, buffer);
            buffer
        });
        f(bytes);
    }

    /// Reads a value back from exactly the bytes that [`Value::encode`] wrote; `None` if the bytes are invalid.
    fn decode(bytes: &[u8]) -> Option<Self::Ref<'_>>;

    /// Decodes a value into its stored form, so that it can be combined. Returns `None` for types that are never
    /// combined.
    #[doc(hidden)]
    fn decode_stored(bytes: &[u8]) -> Option<Self::Stored>;

    /// Whether a stored value may refer to bytes in the arena.
    #[doc(hidden)]
    const REFERS: bool;

    /// The value's bytes if its type is a byte string, else `None`.
    #[doc(hidden)]
    #[inline(always)]
    fn place<'a>(_value: Self::Ref<'a>) -> Option<&'a [u8]> {
        None
    }
}

/// An address range whose bytes outlive the map task, and so can be referenced without a copy. May be empty.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Stable {
    start: usize,
    len: usize,
}

impl Stable {
    pub(crate) const NONE: Self = Self { start: 0, len: 0 };

    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { start: bytes.as_ptr() as usize, len: bytes.len() }
    }

    /// Whether `bytes` lies entirely within this range. An empty slice must point at a byte of the range.
    #[inline(always)]
    pub(crate) fn holds(self, bytes: &[u8]) -> bool {
        let offset = (bytes.as_ptr() as usize).wrapping_sub(self.start);
        offset < self.len && bytes.len() <= self.len - offset
    }
}

/// Plain data of a fixed encoded size.
pub trait Fixed: Copy + Send + Sync + 'static {
    /// Encoded size in bytes.
    const SIZE: usize;

    /// Writes the value into exactly `SIZE` bytes.
    fn write(self, out: &mut [u8]);

    /// Reads the value from exactly `SIZE` bytes.
    fn read(bytes: &[u8]) -> Self;
}

impl<T: Fixed> Value for T {
    type Ref<'a> = T;
    type Stored = T;
    const REFERS: bool = false;

    #[inline(always)]
    fn store(value: T, _: Stable, _: &mut Arena) -> T {
        value
    }

    #[inline(always)]
    unsafe fn load<'a>(stored: &T) -> Self::Ref<'a> {
        *stored
    }

    #[inline]
    fn encode(value: T, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + T::SIZE, 0);
        value.write(&mut out[start..]);
    }

    #[inline(always)]
    fn with_encoded(value: T, buffer: &mut Vec<u8>, f: impl FnOnce(&[u8])) {
        let mut on_stack = [0; 32];
        let bytes = on_stack.get_mut(..T::SIZE).unwrap_or_else(|| {
            buffer.resize(T::SIZE, 0);
            buffer
        });
        value.write(bytes);
        f(bytes);
    }

    #[inline]
    fn decode(bytes: &[u8]) -> Option<T> {
        if bytes.len() == T::SIZE { Some(T::read(bytes)) } else { None }
    }

    fn decode_stored(bytes: &[u8]) -> Option<T> {
        Self::decode(bytes)
    }
}

macro_rules! fixed {
    ($($t:ty),*) => {$(
        impl Fixed for $t {
            const SIZE: usize = size_of::<$t>();
            #[inline]
            fn write(self, out: &mut [u8]) {
                out.copy_from_slice(&self.to_le_bytes());
            }
            #[inline]
            fn read(bytes: &[u8]) -> Self {
                let mut raw = [0; size_of::<$t>()];
                raw.copy_from_slice(bytes);
                <$t>::from_le_bytes(raw)
            }
        }
    )*};
}
fixed!(u8, u16, u32, u64, i32, i64, f64);

impl Fixed for () {
    const SIZE: usize = 0;
    fn write(self, _: &mut [u8]) {}
    fn read(_: &[u8]) {}
}

impl<A: Fixed, B: Fixed> Fixed for (A, B) {
    const SIZE: usize = A::SIZE + B::SIZE;
    fn write(self, out: &mut [u8]) {
        let (a, b) = out.split_at_mut(A::SIZE);
        self.0.write(a);
        self.1.write(b);
    }

    fn read(bytes: &[u8]) -> Self {
        let (a, b) = bytes.split_at(A::SIZE);
        (A::read(a), B::read(b))
    }
}

/// Values that are byte strings of any length up to 1 GiB. If a value is a slice of the chunk and the engine keeps the
/// input in memory, only a reference is stored. Otherwise the value is copied.
#[derive(Clone, Copy, Debug)]
pub enum Bytes {}

impl Value for Bytes {
    type Ref<'a> = &'a [u8];
    type Stored = Span;
    const REFERS: bool = true;

    #[inline(always)]
    fn store(value: &[u8], stable: Stable, arena: &mut Arena) -> Span {
        if stable.holds(value) { Span::of(value) } else { arena.put(value) }
    }

    #[inline(always)]
    unsafe fn load<'a>(stored: &Span) -> Self::Ref<'a> {
        // SAFETY: guaranteed by the caller.
        unsafe { stored.bytes() }
    }

    #[inline(always)]
    fn prefetch(stored: &Span) {
        stored.prefetch();
    }

    fn encode(value: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(value);
    }

    fn decode(bytes: &[u8]) -> Option<&[u8]> {
        Some(bytes)
    }

    fn decode_stored(_: &[u8]) -> Option<Span> {
        None
    }

    #[inline(always)]
    fn place<'a>(value: Self::Ref<'a>) -> Option<&'a [u8]> {
        Some(value)
    }
}

/// A value and a byte string, as in `(f64, Bytes)` or `(Bytes, Bytes)`. Such values are never combined.
impl<A: Value> Value for (A, Bytes) {
    type Ref<'a> = (A::Ref<'a>, &'a [u8]);
    type Stored = (A::Stored, Span);
    const REFERS: bool = true;

    #[inline(always)]
    fn store((a, bytes): Self::Ref<'_>, stable: Stable, arena: &mut Arena) -> Self::Stored {
        (A::store(a, stable, arena), Bytes::store(bytes, stable, arena))
    }

    #[inline(always)]
    unsafe fn load<'a>((a, bytes): &Self::Stored) -> Self::Ref<'a> {
        // SAFETY: guaranteed by the caller.
        unsafe { (A::load(a), Bytes::load(bytes)) }
    }

    #[inline]
    fn encode((a, bytes): Self::Ref<'_>, out: &mut Vec<u8>) {
        prefixed::put_with(out, |out| A::encode(a, out));
        out.extend_from_slice(bytes);
    }

    #[inline]
    fn decode(bytes: &[u8]) -> Option<Self::Ref<'_>> {
        let (a, bytes) = prefixed::split(bytes)?;
        Some((A::decode(a)?, bytes))
    }

    fn decode_stored(_: &[u8]) -> Option<Self::Stored> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_values_round_trip() {
        let mut out = Vec::new();
        <(u32, f64) as Value>::encode((7, -0.5), &mut out);
        assert_eq!(out.len(), 12);
        assert_eq!(<(u32, f64) as Value>::decode(&out), Some((7, -0.5)));
        assert_eq!(<(u32, f64) as Value>::decode(&out[1..]), None);
        assert_eq!(<() as Value>::decode(&[]), Some(()));
    }

    #[test]
    fn stable_holds_only_slices_of_its_range() {
        let data = b"0123456789".to_vec();
        let stable = Stable::of(&data[2..8]);
        assert!(stable.holds(&data[2..8]));
        assert!(stable.holds(&data[7..8]));
        assert!(!stable.holds(&data[7..9]));
        assert!(!stable.holds(&data[1..3]));
        assert!(!Stable::NONE.holds(&data));
    }
}
