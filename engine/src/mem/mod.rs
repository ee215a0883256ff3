//! Memory and processor: allocation, prefetching, instruction sets and hashes. Nothing here depends on records or jobs.

pub mod allocator;
pub(crate) mod arena;
pub mod digest;
pub mod hash;
pub(crate) mod huge_pages;
pub mod isa;
pub mod limit;
pub mod multimap;
pub(crate) mod pages;
pub(crate) mod prefetch;
pub(crate) mod prefix;
pub(crate) mod prefixed;
pub(crate) mod sigbus;
