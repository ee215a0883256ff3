//! Memory for the instances of apps, in huge pages.
//!
//! By default, wasmtime maps pages of 4 KiB. An app that accesses a table of several MiB then often misses the TLB, and
//! the kernel clears and maps each page separately. Here, the whole address range is reserved at once, followed by a
//! guard region that lets compiled code omit bounds checks. Only memory that the app has requested is accessible;
//! `component.rs` limits the amount. `wasmtime::MemoryCreator` documents the safety requirements.

#![expect(unsafe_code, reason = "wasmtime takes memory as a pointer, and only system calls reserve without allocating")]

use std::ffi::c_void;
use std::ptr;

use rustix::io::Errno;
use rustix::mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap};
use wasmtime::{Error, LinearMemory, MemoryCreator, MemoryRequest};

/// Bytes of a huge page.
const HUGE: usize = 2 << 20;
/// Size of a WebAssembly page in bytes, a multiple of the system's page size.
const PAGE: usize = 64 << 10;
/// Creates memory in huge pages.
pub(super) struct HugePages;

// SAFETY: `new_memory` returns `minimum` zeroed bytes that never move. They lie in a reservation that nothing else
// maps, and that covers at least the requested capacity and guard.
unsafe impl MemoryCreator for HugePages {
    fn new_memory(&self, request: &MemoryRequest<'_>) -> wasmtime::Result<Box<dyn LinearMemory>> {
        let minimum = request.minimum();
        let capacity = request.reserved_size_in_bytes().max(minimum).next_multiple_of(PAGE);
        let memory = Reserved::new(capacity, request.guard_size_in_bytes());
        let mut memory = memory.map_err(|e| Error::msg(format!("cannot reserve memory for an app: {e}")))?;
        memory.grow(minimum).map_err(|e| Error::msg(format!("cannot allocate {minimum} bytes of memory: {e}")))?;
        Ok(Box::new(memory))
    }
}

/// Reserved memory, of which the first `usable` bytes can be accessed.
struct Reserved {
    mapping: *mut c_void,
    mapped: usize,
    /// Start of the memory, aligned to huge pages.
    base: *mut c_void,
    usable: usize,
    capacity: usize,
}

// SAFETY: a `Reserved` owns its mapping, as a `Vec` does its buffer; it has no interior mutability.
unsafe impl Send for Reserved {}
// SAFETY: as above.
unsafe impl Sync for Reserved {}

impl Reserved {
    fn new(capacity: usize, guard: usize) -> rustix::io::Result<Self> {
        // One additional huge page, to align the start.
        let mapped = capacity.checked_add(guard).and_then(|n| n.checked_add(HUGE)).ok_or(Errno::NOMEM)?;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;

        // SAFETY: this creates a new mapping, at an address that the kernel chooses.
        let mapping = unsafe { mmap_anonymous(ptr::null_mut(), mapped, ProtFlags::empty(), flags)? };
        let skip = mapping.cast::<u8>().align_offset(HUGE);

        // SAFETY: `skip` is less than a huge page, and the mapping includes one extra huge page.
        let base = unsafe { mapping.cast::<u8>().add(skip) }.cast();

        // SAFETY: the range is within the mapping. If the kernel rejects the advice, only speed is affected.
        let _ = unsafe { madvise(base, capacity, Advice::LinuxHugepage) };
        Ok(Self { mapping, mapped, base, usable: 0, capacity })
    }

    fn grow(&mut self, size: usize) -> rustix::io::Result<()> {
        if size > self.capacity {
            return Err(Errno::NOMEM);
        }
        if size > self.usable {
            // SAFETY: within the mapping, which only one instance uses.
            unsafe { mprotect(self.base, size.next_multiple_of(PAGE), MprotectFlags::READ | MprotectFlags::WRITE)? };
            self.usable = size;
        }
        Ok(())
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        // SAFETY: mapped by `new` with this length, and the instance no longer exists.
        let unmapped = unsafe { munmap(self.mapping, self.mapped) };
        debug_assert!(unmapped.is_ok(), "{unmapped:?}");
    }
}

// SAFETY: the first `byte_size` bytes can be read and written, and never move.
unsafe impl LinearMemory for Reserved {
    fn byte_size(&self) -> usize {
        self.usable
    }

    fn byte_capacity(&self) -> usize {
        self.capacity
    }

    fn grow_to(&mut self, size: usize) -> wasmtime::Result<()> {
        self.grow(size).map_err(|e| Error::msg(format!("cannot grow memory to {size} bytes: {e}")))
    }

    fn as_ptr(&self) -> *mut u8 {
        self.base.cast()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::fd::AsRawFd;

    use super::*;

    /// Whether the kernel can read a byte at this address.
    fn can_be_read(at: *const u8) -> bool {
        let (_from, to) = io::pipe().unwrap();
        // SAFETY: the kernel checks the address, and returns an error if it is invalid.
        let written = unsafe { libc::write(to.as_raw_fd(), at.cast(), 1) };
        assert!(written == 1 || io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT));
        written == 1
    }

    fn bytes(memory: &mut Reserved) -> &mut [u8] {
        // SAFETY: the first `usable` bytes are accessible, and the slice keeps `memory` borrowed.
        unsafe { std::slice::from_raw_parts_mut(memory.base.cast(), memory.usable) }
    }

    #[test]
    fn memory_is_zeroed_grows_in_place_and_ends_at_its_size() {
        let mut memory = Reserved::new(8 << 20, 64 << 10).unwrap();
        let base = memory.base.cast::<u8>();
        assert_eq!(base.align_offset(HUGE), 0);
        for size in [PAGE, 3 << 20, 8 << 20] {
            memory.grow(size).unwrap();
            assert_eq!((memory.base.cast(), memory.usable), (base, size));
            assert!(bytes(&mut memory)[size / 2..].iter().all(|byte| *byte == 0));
            bytes(&mut memory)[size - 1] = 1;
            // SAFETY: within the mapping.
            assert!(!can_be_read(unsafe { base.add(size) }));
        }
        assert_eq!(memory.grow((8 << 20) + 1), Err(Errno::NOMEM));
    }
}
