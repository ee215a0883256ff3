//! Three jobs of several steps, in a program with the complete command line of Gristmill.
//!
//! ```text
//! $ cargo run --release -p chains -- run weights examples/books --top 2
//! $ cargo run --release -p chains -- run join --input left=users.tsv --input right=orders.tsv -o joined
//! $ cargo run --release -p chains -- run pagerank links.txt --rounds 20 -o ranks
//! ```

mod join;
mod pagerank;
mod weights;

use std::process::ExitCode;

use gristmill::Entry;

fn main() -> ExitCode {
    gristmill::main([
        Entry::chain("join", join::build).with_example("--input left=users.tsv --input right=orders.tsv -o joined/"),
        Entry::chain("pagerank", pagerank::build).with_example("links.txt -o ranks/"),
        Entry::chain("weights", weights::build).with_example("books/ -o weights/"),
    ])
}
