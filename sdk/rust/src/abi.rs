//! The canonical ABI of the world's functions, for [`export!`](crate::export). Apps do not call it.
//!
//! The host passes a list as a pointer and a length, in memory that it got from `cabi_realloc` and that the guest then
//! owns. A result is returned as a pointer to three words, which `cabi_post_*` frees. Source: the component model's
//! `CanonicalABI.md`.

use std::alloc::{Layout, alloc, dealloc};

use crate::pairs::groups;
use crate::{App, Pairs, Stage, Task};

/// A result in memory: 0 with bytes, or 1 with an error's text.
#[repr(C)]
#[derive(Debug)]
pub struct Area {
    failed: usize,
    pointer: *mut u8,
    len: usize,
}

/// The app of the current task, and the pairs of a key whose values continue in the next call.
#[derive(Debug)]
pub struct TaskState<A> {
    app: Option<A>,
    reduces: bool,
    unfinished_pairs: Vec<u8>,
}

impl<A> TaskState<A> {
    /// The state before a task begins.
    pub const fn new() -> Self {
        Self { app: None, reduces: false, unfinished_pairs: Vec::new() }
    }
}

impl<A> Default for TaskState<A> {
    fn default() -> Self {
        Self::new()
    }
}

impl<A: App> TaskState<A> {
    fn app(&mut self) -> Result<&mut A, String> {
        self.app.as_mut().ok_or_else(|| "the host did not begin the task".to_string())
    }

    /// Begins a task.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    pub fn begin(&mut self, stage: &str, input: &str, records: &str) -> Result<(), String> {
        self.reduces = stage == "reduce";
        let stage = if self.reduces { Stage::Reduce } else { Stage::Map };
        let task = Task { stage, input, lines: records == "lines" };
        self.app = Some(A::begin(task)?);
        Ok(())
    }

    /// Maps a batch.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    pub fn map(&mut self, records: &[u8]) -> Result<Vec<u8>, String> {
        let mut out = Pairs::default();
        self.app()?.map(records, &mut out)?;
        Ok(out.0)
    }

    /// Combines pairs.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    pub fn combine(&mut self, pairs: &[u8]) -> Result<Vec<u8>, String> {
        let mut out = Pairs::default();
        let app = self.app()?;
        groups(pairs, |key, values, _| app.combine(key, values, &mut out))?;
        Ok(out.0)
    }

    /// Reduces pairs. With `more`, the last key may continue in the next call.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    pub fn reduce(&mut self, pairs: &[u8], more: bool) -> Result<Vec<u8>, String> {
        let mut input = std::mem::take(&mut self.unfinished_pairs);
        input.extend_from_slice(pairs);

        let mut out = Vec::new();
        let app = self.app()?;
        let last_key_start = groups(&input, |key, values, is_last| {
            if is_last && more {
                return Ok(());
            }
            app.reduce(key, values, &mut out)
        })?;

        if more {
            self.unfinished_pairs = input.split_off(last_key_start);
        }
        Ok(out)
    }

    /// Ends the task.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    pub fn finish(&mut self) -> Result<Vec<u8>, String> {
        if self.reduces {
            return self.reduce(&[], false);
        }
        let mut out = Pairs::default();
        self.app()?.mapped(&mut out)?;
        Ok(out.0)
    }
}

/// Takes the bytes that the host wrote into memory from `cabi_realloc`.
///
/// # Safety
/// `pointer` must point to `len` bytes from `cabi_realloc`, which nothing else uses afterwards.
pub unsafe fn take_bytes(pointer: *mut u8, len: usize) -> Vec<u8> {
    if len == 0 {
        return Vec::new();
    }
    // SAFETY: `realloc` below allocated these bytes with an alignment of 1, and the caller transfers ownership.
    unsafe { Vec::from_raw_parts(pointer, len, len) }
}

/// Takes ownership of a string that the host passed.
///
/// # Safety
/// As for [`take_bytes`].
pub unsafe fn text(pointer: *mut u8, len: usize) -> String {
    // SAFETY: guaranteed by the caller.
    let bytes = unsafe { take_bytes(pointer, len) };
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Leaves a result in memory for the host to read.
pub fn area(result: Result<Vec<u8>, String>) -> *mut Area {
    let (failed, bytes) = match result {
        Ok(bytes) => (0, bytes),
        Err(text) => (1, text.into_bytes()),
    };
    let bytes = Box::leak(bytes.into_boxed_slice());
    let area = Area { failed, pointer: bytes.as_mut_ptr(), len: bytes.len() };
    Box::into_raw(Box::new(area))
}

/// Frees a result that the host has read.
///
/// # Safety
/// `area` must come from [`area`], and may be freed only once.
pub unsafe fn free(area: *mut Area) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let area = Box::from_raw(area);
        let bytes = std::ptr::slice_from_raw_parts_mut(area.pointer, area.len);
        drop(Box::from_raw(bytes));
    }
}

/// Allocates memory for the host, or enlarges an earlier allocation.
///
/// # Safety
/// `old` must come from this function, with `old_len` bytes and the same alignment; or `old_len` must be 0.
pub unsafe fn realloc(old: *mut u8, old_len: usize, align: usize, len: usize) -> *mut u8 {
    let layout = |len: usize| Layout::from_size_align(len.max(1), align.max(1)).unwrap_or(Layout::new::<u64>());
    if len == 0 {
        return std::ptr::without_provenance_mut(align.max(1));
    }

    // SAFETY: no layout is empty, and `old` was allocated here with `old_len` bytes.
    unsafe {
        let new = alloc(layout(len));
        if new.is_null() {
            std::alloc::handle_alloc_error(layout(len));
        }
        if old_len > 0 {
            std::ptr::copy_nonoverlapping(old, new, old_len.min(len));
            dealloc(old, layout(old_len));
        }
        new
    }
}

/// Combines pairs, for [`export!`](crate::export).
pub fn combine<A: App>(state: &mut TaskState<A>, pairs: Vec<u8>) -> *mut Area {
    area(state.combine(&pairs))
}

#[cfg(target_arch = "wasm32")]
mod host {
    #[link(wasm_import_module = "gristmill:app/host@0.1.0")]
    unsafe extern "C" {
        pub(super) safe fn counter(group: *const u8, group_len: usize, name: *const u8, name_len: usize, amount: i64);
        pub(super) safe fn status(text: *const u8, len: usize);
        pub(super) safe fn log(line: *const u8, len: usize);
    }
}

pub(crate) fn count(group: &str, name: &str, amount: i64) {
    #[cfg(target_arch = "wasm32")]
    host::counter(group.as_ptr(), group.len(), name.as_ptr(), name.len(), amount);
    // Tests of an app have no host, so the counter is ignored.
    let _ = (group, name, amount);
}

pub(crate) fn status(text: &str) {
    #[cfg(target_arch = "wasm32")]
    host::status(text.as_ptr(), text.len());
    let _ = text;
}

pub(crate) fn log(line: &str) {
    #[cfg(target_arch = "wasm32")]
    host::log(line.as_ptr(), line.len());
    let _ = line;
}

/// All functions of the world except `combine`.
#[doc(hidden)]
#[macro_export]
macro_rules! __exports {
    ($app:ty) => {
        ::std::thread_local! {
            static APP: ::std::cell::RefCell<$crate::abi::TaskState<$app>> =
                const { ::std::cell::RefCell::new($crate::abi::TaskState::new()) };
        }
        const _: () = {
            use $crate::abi::{Area, area, free, take_bytes, text};
            #[unsafe(no_mangle)]
            extern "C" fn cabi_realloc(old: *mut u8, old_len: usize, align: usize, len: usize) -> *mut u8 {
                // SAFETY: by the ABI, the host passes only memory that it got from this function.
                unsafe { $crate::abi::realloc(old, old_len, align, len) }
            }
            #[unsafe(no_mangle)]
            extern "C" fn begin(
                stage: *mut u8,
                stage_len: usize,
                input: *mut u8,
                input_len: usize,
                records: *mut u8,
                records_len: usize,
            ) -> *mut Area {
                // SAFETY: by the ABI, the bytes are valid and owned by the guest.
                let stage = unsafe { text(stage, stage_len) };
                // SAFETY: as above.
                let input = unsafe { text(input, input_len) };
                // SAFETY: as above.
                let records = unsafe { text(records, records_len) };

                let begun = APP.with_borrow_mut(|app| app.begin(&stage, &input, &records));
                area(begun.map(|()| Vec::new()))
            }
            #[unsafe(no_mangle)]
            extern "C" fn map(pointer: *mut u8, len: usize) -> *mut Area {
                // SAFETY: by the ABI, the bytes are valid and owned by the guest.
                let records = unsafe { take_bytes(pointer, len) };
                area(APP.with_borrow_mut(|app| app.map(&records)))
            }
            #[unsafe(no_mangle)]
            extern "C" fn reduce(pointer: *mut u8, len: usize, more: u32) -> *mut Area {
                // SAFETY: as above.
                let pairs = unsafe { take_bytes(pointer, len) };
                area(APP.with_borrow_mut(|app| app.reduce(&pairs, more != 0)))
            }
            #[unsafe(no_mangle)]
            extern "C" fn finish() -> *mut Area {
                area(APP.with_borrow_mut(|app| app.finish()))
            }
            #[unsafe(no_mangle)]
            extern "C" fn cabi_post_begin(area: *mut Area) {
                // SAFETY: by the ABI, the host has read this result.
                unsafe { free(area) }
            }
            #[unsafe(no_mangle)]
            extern "C" fn cabi_post_map(area: *mut Area) {
                // SAFETY: by the ABI, the host has read this result.
                unsafe { free(area) }
            }
            #[unsafe(no_mangle)]
            extern "C" fn cabi_post_reduce(area: *mut Area) {
                // SAFETY: by the ABI, the host has read this result.
                unsafe { free(area) }
            }
            #[unsafe(no_mangle)]
            extern "C" fn cabi_post_finish(area: *mut Area) {
                // SAFETY: by the ABI, the host has read this result.
                unsafe { free(area) }
            }
        };
    };
}
#[doc(hidden)]
pub use crate::__exports as exports;

#[cfg(test)]
mod tests {
    use super::*;

    struct Sum;

    impl App for Sum {
        fn begin(_: Task<'_>) -> Result<Self, String> {
            Ok(Self)
        }
        fn map(&mut self, records: &[u8], out: &mut Pairs) -> Result<(), String> {
            out.push(records, b"1");
            Ok(())
        }
        fn reduce(&mut self, key: &[u8], values: crate::Values<'_>, out: &mut Vec<u8>) -> Result<(), String> {
            out.extend_from_slice(key);
            out.extend_from_slice(format!(" {}\n", values.count()).as_bytes());
            Ok(())
        }
    }

    #[test]
    fn a_key_whose_values_span_two_calls_is_reduced_once() {
        let mut state = TaskState::<Sum>::new();
        assert!(state.map(b"x").is_err(), "a task must begin before it maps");
        state.begin("reduce", "", "lines").unwrap();
        let pairs = |keys: &[&str]| {
            let mut pairs = Pairs::default();
            keys.iter().for_each(|key| pairs.push(key.as_bytes(), b""));
            pairs.0
        };
        assert_eq!(state.reduce(&pairs(&["a", "b"]), true).unwrap(), b"a 1\n");
        assert_eq!(state.reduce(&pairs(&["b", "b"]), true).unwrap(), b"");
        assert_eq!(state.reduce(&pairs(&["b", "c"]), false).unwrap(), b"b 4\nc 1\n");
        assert_eq!(state.finish().unwrap(), b"");
    }

    #[test]
    fn memory_passes_to_the_host_and_back() {
        // SAFETY: all writes are within the allocations, and each allocation is given up once.
        unsafe {
            let at = realloc(std::ptr::null_mut(), 0, 1, 5);
            std::ptr::copy_nonoverlapping(b"hello".as_ptr(), at, 5);
            let at = realloc(at, 5, 1, 7);
            std::ptr::copy_nonoverlapping(b"!!".as_ptr(), at.add(5), 2);
            assert_eq!(text(at, 7), "hello!!");
            assert_eq!(take_bytes(realloc(std::ptr::null_mut(), 0, 1, 0), 0), b"");
        }
        for result in [Ok(Vec::new()), Ok(b"bytes".to_vec()), Err("why".to_string())] {
            // SAFETY: created here, and freed once.
            unsafe { free(area(result)) };
        }
    }
}
