//! Each word of a text, and how often it occurs.

use gristmill::{Dataset, read_text};

pub fn word_count(text: &str) -> Dataset<(String, u64)> {
    read_text(text).split(|c| !c.is_ascii_alphanumeric()).count_by_value()
}
