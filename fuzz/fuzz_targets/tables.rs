//! libFuzzer over [`gristmill_fuzz::tables`].

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| gristmill_fuzz::tables::run(bytes));
