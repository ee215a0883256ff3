//! libFuzzer over [`gristmill_fuzz::datasets`].

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| gristmill_fuzz::datasets::run(bytes));
