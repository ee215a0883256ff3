//! Runs whole jobs and compares them with a simple oracle that shares only the hash of keys with the engine's data
//! plane.
//!
//! `world` creates inputs and runs jobs, `naive` is the oracle, `apps` are the test apps. Tests are in `jobs` (random
//! inputs and configurations), `spills`, `hostile` (keys that collide), `parts` (apps that partition keys themselves),
//! `failures`, `builtin` (the built-in apps), `contents` (compressed and encoded inputs), `turns` (threads that
//! share a compressed file), `many_keys`, `tasks` (jobs divided into tasks), `code` (user code), `chains` (steps in Rust), `datasets` (typed jobs) and `heavy` (reported keys
//! with the most values). `GRISTMILL_CASES` multiplies the number of random cases.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests make files")]
#![allow(missing_docs, unreachable_pub)]

/// Calls a macro with a test name and a kind of app, for every kind.
macro_rules! every_kind {
    ($tests:ident) => {
        $tests! {
            fold_of_numbers: Sum,
            fold_of_a_type_of_the_apps_own: Joined,
            fold_of_nothing: Seen,
            group_of_places_in_input_order: Places,
            group_that_combines: Inputs,
            group_of_nothing: Strokes,
            group_of_bytes_of_the_chunk: Tails,
            group_of_bytes_of_the_app: MadeTails,
            sort_of_keys: SortedKeys,
            sort_of_numbers: SortedPlaces,
            sort_of_bytes_of_the_chunk: SortedTails,
            sort_of_bytes_of_the_app: SortedMade,
        }
    };
}

mod apps;
mod builtin;
mod chains;
mod code;
mod contents;
mod datasets;
mod failures;
mod heavy;
mod hostile;
mod jobs;
mod many_keys;
mod naive;
mod parts;
mod remote;
mod spills;
mod tasks;
mod turns;
mod world;
