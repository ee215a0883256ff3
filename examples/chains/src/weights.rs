//! Word weights (TF-IDF): four steps, of which two look up the result of the first.

use std::cmp::Ordering;
use std::collections::HashMap;

use foldhash::fast::RandomState;
use gristmill::chain::{Chain, Pairs};
use gristmill::{Bytes, Chunk, Format, InputId, clap};

/// Find the words that are typical of each file
///
/// A word's weight is its share of the file's words, times the logarithm of how rare it is among the files. Prints file,
/// TAB, weight, TAB, word.
#[derive(clap::Args)]
pub struct Flags {
    /// Number of words for each file
    #[arg(long, value_name = "N", default_value_t = 3)]
    top: usize,
}

/// A word's share of a file and the number of files that have it, and the word.
type Posting = ((f64, u32), Bytes);

pub fn build(flags: Flags, chain: &mut Chain) {
    let files = chain.input_as("files", Format::Whole);
    let names =
        files.map(|file, out: &mut Pairs<Bytes>| out.emit(&file.input().to_be_bytes(), file.input_name().as_bytes()));
    let names = chain.map("names", names);
    let postings = chain.reduce("postings", files.map(shares), |word, files, out: &mut Pairs<Posting>| {
        for (file, share) in files {
            out.emit(&file.to_be_bytes(), ((share, files.len() as u32), word));
        }
    });

    let weights = postings.map_with(names, |file, ((share, files), word), names, out: &mut Pairs<(f64, Bytes)>| {
        let rarity = (names.len() as f64 / f64::from(files)).ln();
        out.emit(file, (share * rarity, word));
    });
    let best = chain.reduce("weights", weights, move |file, words, out: &mut Pairs<(f64, Bytes)>| {
        let mut words = Vec::from_iter(words);

        if words.len() > flags.top {
            words.select_nth_unstable_by(flags.top, heaviest_first);
            words.truncate(flags.top);
        }

        words.sort_unstable_by(heaviest_first);
        for word in words {
            out.emit(file, word);
        }
    });

    let named = best.map_with(names, |file, word, names, out: &mut Pairs<(f64, Bytes)>| {
        out.emit(names.get(file).unwrap_or_default(), word);
    });
    chain.map("named", named);
}

fn heaviest_first((weight_a, word_a): &(f64, &[u8]), (weight_b, word_b): &(f64, &[u8])) -> Ordering {
    weight_b.total_cmp(weight_a).then(word_a.cmp(word_b))
}

/// Emits each word of a file with its share of all the file's words.
fn shares(file: &Chunk<'_>, out: &mut Pairs<(InputId, f64)>) {
    // A guess at the number of distinct words.
    let expected = file.bytes().len().min(1 << 20) / 16;
    let mut counts = HashMap::<&[u8], u32, _>::with_capacity_and_hasher(expected, RandomState::default());
    let mut total = 0_u32;
    file.words(|word| {
        *counts.entry(word).or_default() += 1;
        total += 1;
    });

    for (word, count) in counts {
        out.emit(word, (file.input(), f64::from(count) / f64::from(total)));
    }
}
