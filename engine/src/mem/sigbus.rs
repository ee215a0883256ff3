//! Keeps the process alive when a mapped file shrinks.
//!
//! Reading a mapped page beyond the file's end raises SIGBUS, which would end the process. Mappings of inputs are
//! registered here. The signal handler maps a page of zeros at the faulting address and marks the mapping; its owner
//! must check [`Guard::was_hit`] before it uses the bytes. Other faults go to the handler that was installed before.
//! The handler makes only system calls that are safe in a signal handler.

use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering::SeqCst};
use std::sync::{Once, OnceLock};

/// Number of mappings that can be registered in one block of `TABLE`. The system's limit on mappings bounds the number
/// of blocks.
const SLOTS: usize = 256;

struct Slot {
    taken: AtomicBool,
    start: AtomicUsize,
    len: AtomicUsize,
    hit: AtomicBool,
}

/// A node of the linked list `TABLE`, which holds the registered mappings. Blocks are never freed, so that the signal
/// handler can read them without a lock.
struct Block {
    slots: [Slot; SLOTS],
    next: OnceLock<Box<Block>>,
}

impl Block {
    const fn new() -> Self {
        let slots = [const {
            Slot {
                taken: AtomicBool::new(false),
                start: AtomicUsize::new(0),
                len: AtomicUsize::new(0),
                hit: AtomicBool::new(false),
            }
        }; SLOTS];
        Self { slots, next: OnceLock::new() }
    }

    /// Marks the first free slot as taken, and returns it.
    fn claim_slot(&self) -> Option<&Slot> {
        for slot in &self.slots {
            if slot.taken.load(SeqCst) {
                continue;
            }

            let was_taken = slot.taken.swap(true, SeqCst);
            if !was_taken {
                return Some(slot);
            }
        }
        None
    }
}

static TABLE: Block = Block::new();

fn blocks() -> impl Iterator<Item = &'static Block> {
    std::iter::successors(Some(&TABLE), |block| block.next.get().map(Box::as_ref))
}

static PREVIOUS: AtomicPtr<libc::sigaction> = AtomicPtr::new(std::ptr::null_mut());

/// A registered mapping. Must be dropped before the mapping itself.
pub(crate) struct Guard(&'static Slot);

impl Guard {
    /// Registers the mapping at `start`.
    pub(crate) fn new(start: *const u8, len: usize) -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(install);
        let mut block = &TABLE;
        let slot = loop {
            if let Some(slot) = block.claim_slot() {
                break slot;
            }
            block = block.next.get_or_init(|| Box::new(Block::new()));
        };

        slot.hit.store(false, SeqCst);
        slot.len.store(len, SeqCst);
        slot.start.store(start as usize, SeqCst);
        Self(slot)
    }

    /// Whether a page beyond the file's end was read.
    pub(crate) fn was_hit(&self) -> bool {
        self.0.hit.load(SeqCst)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.start.store(0, SeqCst);
        self.0.len.store(0, SeqCst);
        self.0.taken.store(false, SeqCst);
    }
}

fn install() {
    // SAFETY: `sigaction` is plain data, valid if zeroed; the handler has the signature that SA_SIGINFO requires.
    unsafe {
        let previous = Box::leak(Box::new(std::mem::zeroed::<libc::sigaction>()));
        let mut action = std::mem::zeroed::<libc::sigaction>();
        action.sa_sigaction = on_bus as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigemptyset(&mut action.sa_mask);
        let status = libc::sigaction(libc::SIGBUS, &action, previous);
        if status == 0 {
            PREVIOUS.store(previous, SeqCst);
        }
    }
}

extern "C" fn on_bus(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`, and the replaced page lies in a mapping that we own.
    unsafe {
        let address = (*info).si_addr() as usize;
        for slot in blocks().flat_map(|block| &block.slots) {
            let start = slot.start.load(SeqCst);
            let len = slot.len.load(SeqCst);
            let is_in_mapping = address.wrapping_sub(start) < len;
            if is_in_mapping {
                let size = libc::sysconf(libc::_SC_PAGESIZE) as usize;
                let page = std::ptr::with_exposed_provenance_mut(address & !(size - 1));
                let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
                // Set the flag before replacing the page: another thread may read the zeros as soon as they are mapped.
                slot.hit.store(true, SeqCst);
                let no_file = -1;
                let zeros = libc::mmap(page, size, libc::PROT_READ, flags, no_file, 0);
                if zeros != libc::MAP_FAILED {
                    return;
                }
            }
        }

        // Not a registered mapping: restore the previous handler, which gets the signal when the access faults again.
        let previous = PREVIOUS.load(SeqCst);
        if !previous.is_null() {
            libc::sigaction(libc::SIGBUS, previous, std::ptr::null_mut());
        }
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;

    #[test]
    fn a_shrunken_file_reads_as_zeros_and_is_reported() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 16).unwrap();
        let _others: Vec<Guard> =
            (0..2 * SLOTS).map(|_| Guard::new(std::ptr::without_provenance(1 << 20), 0)).collect();
        // SAFETY: only this test uses the file.
        let map = unsafe { memmap2::Mmap::map(&file) }.unwrap();
        let guard = Guard::new(map.as_ptr(), map.len());
        assert_eq!(map[60_000], 0);
        assert!(!guard.was_hit());
        file.set_len(100).unwrap();
        assert_eq!(map[50_000], 0);
        assert!(guard.was_hit());
    }

    #[test]
    fn slots_are_reused() {
        (0..100 * SLOTS).for_each(|_| drop(Guard::new(std::ptr::without_provenance(1 << 20), 0)));
        assert!(blocks().count() < 100);
    }
}
