//! libFuzzer over the bytes that `run python` reads from user code.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| gristmill_runners::fuzz::python(bytes));
