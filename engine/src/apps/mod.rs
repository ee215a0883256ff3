//! The built-in apps. They use only the public interface [`crate::app`], except to write rows for `--output-format`.
//! `text` holds their shared helpers.

mod distinct;
mod grep;
mod index;
mod reverse_links;
mod sort;
mod term_vector;
mod text;
mod top;
mod wordcount;

use distinct::Distinct;
use grep::Grep;
use index::Index;
use reverse_links::ReverseLinks;
use sort::Sort;
use term_vector::TermVector;
pub use text::Words;
use top::TopWords;
pub use wordcount::WordCount;

use crate::registry::Entry;

/// All built-in apps.
pub fn all() -> Vec<Entry> {
    let all = [
        Entry::new::<WordCount>("wordcount").with_example("books/ -o out/"),
        Entry::with("grep", Grep::job).with_example("'err(or)?:' 'logs/**/*.log' --lines"),
        Entry::with("sort", Sort::job).with_example("--field 2:numeric:reverse --field 1 sales.tsv -o sorted/"),
        Entry::new::<Index>("index").with_example("--ids src/ -o index/"),
        Entry::with("reverse-links", ReverseLinks::job).with_example("site/ -o links/"),
        Entry::new::<TermVector>("term-vector").with_example("--terms 5 books/"),
        Entry::with("top", TopWords::job).with_example("--k 20 books/"),
        Entry::with("distinct", |flags: Distinct| Ok(flags.job())).with_example("visitors.txt -o unique/"),
    ];
    all.map(Entry::with_rows).into()
}
