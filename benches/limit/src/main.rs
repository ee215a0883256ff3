//! Hand-written programs for four workloads: the bar that Gristmill is measured against.
//!
//! They are fast because each does one task, in memory, on two threads, without spilling or fault tolerance.
//! They trust their input.

#![warn(clippy::undocumented_unsafe_blocks)]

#[cfg(not(all(target_arch = "x86_64", target_os = "linux")))]
compile_error!("limit needs Linux on x86-64");

mod buckets;
mod generate;
mod grep;
mod index;
mod memory;
mod sort;
mod table;
mod threads;
mod tokenizer;
mod wordcount;
mod words;

const USAGE: &str = r"usage:
  limit wordcount FILE OUT    count the words of FILE; a word is a maximal run of [A-Za-z0-9]
  limit grep FILE OUT         count the matches of spin_(un)?lock_irq(save|restore)?\( in FILE
  limit sort FILE OUT         sort records of 100 bytes by their first 10 into OUT.0 and OUT.1
  limit index LIST ROOT OUT   list the files that contain each word; LIST has one path a line, below ROOT
  limit gen OUT RECORDS       write input for sort";

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["wordcount", input, output] => wordcount::run(input, output),
        ["grep", input, output] => grep::run(input, output),
        ["sort", input, output] => sort::run(input, output),
        ["index", list, root, output] => index::run(list, root, output),
        ["gen", output, records] => generate::run(output, or_exit(records.parse(), records)),
        _ => {
            eprintln!("{USAGE}");
            std::process::exit(2)
        }
    }
}

/// Unwraps `result`, or prints the error with its `subject`, usually a path, and exits.
fn or_exit<T>(result: Result<T, impl std::fmt::Display>, subject: &str) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("limit: {subject}: {error}");
        std::process::exit(1)
    })
}

/// Ends the process without destructors: the kernel frees memory faster than they do.
fn exit_without_cleanup() -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(0) }
}
