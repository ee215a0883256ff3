//! A program that runs jobs by itself, and passes other arguments to Gristmill's command line.
//!
//! ```text
//! $ datasets words books/ counts
//! $ datasets pagerank links.txt ranks
//! $ datasets run cities --input users=users.csv --input orders=orders.jsonl --output-format csv -o cities
//! ```

use std::process::ExitCode;

use datasets::{cities, pagerank, word_count};
use gristmill::Entry;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let written = match arguments[..] {
        ["words", text, output] => word_count(text).write(output),
        ["pagerank", links, output] => pagerank(links, 20).write(output),
        _ => return gristmill::main([Entry::dataset("cities", |()| cities("users", "orders"))]),
    };

    match written {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("datasets: {error}");
            ExitCode::FAILURE
        }
    }
}
