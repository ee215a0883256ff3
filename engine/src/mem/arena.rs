//! A bump arena for bytes that tables refer to: long keys, and values of type `Bytes`.
//!
//! Blocks never move, so that a pointer into one is valid until the arena is dropped. Values cannot be freed
//! individually.

use super::huge_pages::Pages;

const FIRST_BLOCK: usize = 64 << 10;
const LARGEST_BLOCK: usize = 8 << 20;
/// Size in bytes of the length prefix that is stored before a very long key.
const KEY_HEAD: usize = size_of::<u32>();

/// Address and length of bytes in an arena or in pinned input, at most 1 GiB. The struct is packed to save memory,
/// because tables and lists store a span for every value.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
pub struct Span {
    start: *const u8,
    len: u32,
}

const _: () = assert!(size_of::<Span>() == 12);

// SAFETY: a span is only an address. Dereferencing it is unsafe, and its bytes are never written again.
unsafe impl Send for Span {}
// SAFETY: as above.
unsafe impl Sync for Span {}

impl Span {
    #[inline(always)]
    pub(crate) fn of(bytes: &[u8]) -> Self {
        assert!(u32::try_from(bytes.len()).is_ok(), "values have less than 4 GiB");
        Self { start: bytes.as_ptr(), len: bytes.len() as u32 }
    }

    /// Prefetches the first cache line of the bytes.
    #[inline(always)]
    pub(crate) fn prefetch(self) {
        super::prefetch::prefetch(self.start.addr());
    }

    /// # Safety
    /// The arena or input must be alive and unchanged for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn bytes<'a>(self) -> &'a [u8] {
        // SAFETY: passed on to the caller.
        unsafe { std::slice::from_raw_parts(self.start, self.len as usize) }
    }
}

/// A bump arena; see the module documentation.
#[derive(Default)]
pub struct Arena {
    blocks: Vec<Pages<u8>>,
    /// A reused allocation from `take_over`, which becomes the next block.
    spare: Option<Pages<u8>>,
    next: usize,
    end: usize,
    held: usize,
}

/// A packed pointer to a key. The low 48 bits are its address, which is enough on all known systems. The next 8 bits
/// are its length.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyPtr(pub(crate) u64);

impl KeyPtr {
    /// Keys of at least this length store this value in their length bits. Such a key is always in an arena, preceded
    /// by its real length.
    pub(crate) const VERY_LONG: usize = 255;
    const ADDRESS_BITS: u32 = 48;
    const ADDRESS_MASK: u64 = (1 << Self::ADDRESS_BITS) - 1;

    /// Points to a key without copying it. `None` if the key is very long.
    #[inline(always)]
    pub(crate) fn in_place(key: &[u8]) -> Option<Self> {
        if key.len() < Self::VERY_LONG { Some(Self::new(key.as_ptr(), key.len())) } else { None }
    }

    #[inline(always)]
    fn new(start: *const u8, len: usize) -> Self {
        let address = start.expose_provenance() as u64;
        let capped_len = len.min(Self::VERY_LONG) as u64;
        Self(address | (capped_len << Self::ADDRESS_BITS))
    }

    #[inline(always)]
    pub(crate) fn start(self) -> *const u8 {
        let address = self.0 & Self::ADDRESS_MASK;
        std::ptr::with_exposed_provenance(address as usize)
    }

    /// The key's length, at most [`Self::VERY_LONG`].
    #[inline(always)]
    pub(crate) fn capped_len(self) -> usize {
        (self.0 >> Self::ADDRESS_BITS) as usize
    }

    /// # Safety
    /// The key's arena or input must be alive for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn key<'a>(self) -> &'a [u8] {
        // SAFETY: passed on to the caller; `put_key` wrote the length before a very long key.
        unsafe {
            let len = match self.capped_len() {
                Self::VERY_LONG => {
                    let head = self.start().sub(KEY_HEAD);
                    head.cast::<u32>().read() as usize
                }
                len => len,
            };
            std::slice::from_raw_parts(self.start(), len)
        }
    }
}

impl Arena {
    /// Bytes of memory allocated from the system.
    pub(crate) fn bytes(&self) -> usize {
        self.held
    }

    /// Copies `bytes` into the arena.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> Span {
        let start = self.allocate(bytes.len());
        // SAFETY: `allocate` allocated that many bytes, and nothing else refers to them.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), start, bytes.len()) };
        // SAFETY: the bytes were just written and live as long as the arena.
        Span::of(unsafe { std::slice::from_raw_parts(start, bytes.len()) })
    }

    /// Copies a key of less than 4 GiB into the arena.
    #[inline]
    pub(crate) fn put_key(&mut self, key: &[u8]) -> KeyPtr {
        assert!(u32::try_from(key.len()).is_ok(), "keys have less than 4 GiB");
        // SAFETY: `aligned` allocated that many bytes.
        unsafe {
            let start = if key.len() < KeyPtr::VERY_LONG {
                self.aligned(key.len(), 1)
            } else {
                let head = self.aligned(KEY_HEAD + key.len(), KEY_HEAD);
                head.cast::<u32>().write(key.len() as u32);
                head.add(KEY_HEAD)
            };
            std::ptr::copy_nonoverlapping(key.as_ptr(), start, key.len());
            KeyPtr::new(start, key.len())
        }
    }

    /// Reuses `pages` as the next block. Cheaper than fresh memory, which the kernel must zero.
    pub(crate) fn take_over(&mut self, pages: Pages<u8>) {
        self.held += pages.bytes();
        let replaced = self.spare.replace(pages);
        if let Some(unused) = replaced {
            self.held -= unused.bytes();
        }
    }

    /// Allocates `len` bytes, aligned to eight.
    pub(crate) fn allocate(&mut self, len: usize) -> *mut u8 {
        self.aligned(len, 8)
    }

    /// Allocates `len` bytes, aligned to `align` bytes, a power of two up to 64.
    #[inline]
    fn aligned(&mut self, len: usize, align: usize) -> *mut u8 {
        let mut offset = (self.next + align - 1) & !(align - 1);
        if offset + len > self.end {
            self.add_block(len);
            offset = 0;
        }

        self.next = offset + len;
        match self.blocks.last() {
            // SAFETY: `offset + len` is within the block, by the test above.
            Some(block) => unsafe { block.as_ptr().add(offset) },
            None => std::ptr::NonNull::dangling().as_ptr(), // no block yet, so `len` is 0
        }
    }

    /// Starts a new block of at least `len` bytes.
    #[cold]
    fn add_block(&mut self, len: usize) {
        let fitting_spare = self.spare.take_if(|spare| len <= spare.bytes());
        let block = match fitting_spare {
            Some(spare) => spare,
            None => {
                let size = self.held.clamp(FIRST_BLOCK, LARGEST_BLOCK).max(len);
                self.held += size;
                Pages::zeroed(size)
            }
        };
        self.end = block.bytes();
        self.blocks.push(block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_keys_stay_readable() {
        let mut arena = Arena::default();
        let inputs: Vec<Vec<u8>> =
            (0..2000usize).map(|i| vec![i as u8; i * 7 % 300]).chain([vec![1; 9 << 20], vec![]]).collect();
        let spans: Vec<Span> = inputs.iter().map(|b| arena.put(b)).collect();
        let keys: Vec<KeyPtr> = inputs.iter().map(|b| arena.put_key(b)).collect();
        for ((input, span), key) in inputs.iter().zip(spans).zip(keys) {
            // SAFETY: the arena is alive.
            unsafe {
                assert_eq!(span.bytes(), input);
                assert_eq!(key.key(), input);
            }
        }
        assert!(arena.bytes() >= inputs.iter().map(Vec::len).sum());
    }

    #[test]
    fn reused_memory_becomes_the_next_block() {
        let mut arena = Arena::default();
        arena.put_key(&[1; 1000]);
        let held = arena.bytes();
        let pages = Pages::zeroed(8 << 20);
        let (from, len) = (pages.as_ptr() as usize, pages.bytes());
        arena.take_over(Pages::zeroed(4096));
        arena.take_over(pages);
        assert_eq!(arena.bytes(), held + len);
        let key = [2; FIRST_BLOCK - 100];
        let first = arena.put_key(&key);
        assert_eq!(first.start().addr(), from + KEY_HEAD);
        let keys: Vec<KeyPtr> = (0..len / key.len()).map(|_| arena.put_key(&key)).collect();
        assert!(keys.iter().filter(|k| (from..from + len).contains(&k.start().addr())).count() > keys.len() - 3);
        assert!(arena.bytes() > held + len);
        // SAFETY: the arena is alive.
        assert!(keys.iter().all(|k| unsafe { k.key() } == key));
    }
}
