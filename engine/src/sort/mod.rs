//! Sorting in memory, for jobs whose output is in total order.
//!
//! Mappers append references to their records to a `buffer`, which groups them by key range (`ranges`). `work` divides
//! the buffered entries among threads, each of which runs the `radix` sort. `copy_fixed` writes records that the
//! reducer would not change. `scatter` and `buckets` are also used by the hash tables in `combine`. `compact` is a sort
//! with a small code size, for callers that do not need speed.

pub(crate) mod buckets;
pub(crate) mod buffer;
pub(crate) mod compact;
pub(crate) mod copy_fixed;
pub(crate) mod key_encoding;
pub(crate) mod radix;
pub(crate) mod ranges;
pub(crate) mod scatter;
pub(crate) mod work;
