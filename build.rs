//! Links the program of the tests at a fixed address. Releases stay position-independent.
//!
//! The tests start the program thousands of times. Unoptimised, it has 600,000 relocations, and applying them would take
//! most of each start.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is_for_tests = std::env::var_os("CARGO_FEATURE_FAILPOINTS").is_some();
    let has_glibc = std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|name| name == "gnu");
    if is_for_tests && has_glibc {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
