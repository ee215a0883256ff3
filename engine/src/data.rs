//! The data plane: turns input bytes into sorted parts.
//!
//! The path of a record: `input` lists the files, `source` loads them in chunks of whole records (`reading`, `format`),
//! and an app maps each chunk (`chunk`, `words`). `emit` adds the pairs in batches to a hash `table` of accumulators or
//! value lists (`group`), which is `drained` if most keys are new; a sorting job appends them to a `sort_buffer`
//! instead. `gather` and `scatter` bring equal keys together and sort them. When memory runs short, `external` spills
//! to `runs` on disk and reduces their merge.
//! Reducers write to an `output`, or `identity` does it for them. `part` assembles parts from these, and `commit`
//! publishes them. `heavy` tracks the keys with the most values.

pub(crate) mod arena;
pub(crate) mod buckets;
pub mod chunk;
pub mod commit;
pub mod compress;
pub(crate) mod csv;
pub(crate) mod delimiter;
pub mod digest;
pub(crate) mod doubts;
pub(crate) mod drained;
pub(crate) mod elements;
pub(crate) mod emit;
pub mod encoding;
pub(crate) mod external;
pub(crate) mod format;
pub(crate) mod gather;
pub(crate) mod group;
pub mod hash;
pub mod heavy;
pub(crate) mod identity;
pub(crate) mod in_order;
pub mod input;
pub(crate) mod input_source;
pub(crate) mod item;
pub(crate) mod key_encoding;
pub mod merge;
pub mod multimap;
pub mod output;
pub(crate) mod pages;
pub(crate) mod part;
pub(crate) mod pieces;
pub(crate) mod prefetch;
pub(crate) mod prefixed;
pub(crate) mod ranges;
pub(crate) mod reading;
pub(crate) mod reduce;
pub(crate) mod runs;
pub(crate) mod sample;
pub(crate) mod scatter;
pub mod segment;
pub(crate) mod separators;
pub(crate) mod sigbus;
pub(crate) mod sort;
pub(crate) mod sort_buffer;
pub(crate) mod source;
pub(crate) mod spans;
pub(crate) mod table;
pub(crate) mod tasks;
pub(crate) mod window;
pub mod words;
pub(crate) mod write_behind;
