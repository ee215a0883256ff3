//! libFuzzer over the bytes that the shuffle reads from disks, workers and the store.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| gristmill_cluster::node::worker::fuzz_shuffle(bytes));
