//! PageRank: a repeated step. The links are parsed and grouped once. A round sorts nothing: each page looks up the shares
//! of the pages that link to it.

use gristmill::chain::{Chain, Lookup, Pairs, Rounds};
use gristmill::{Bytes, Chunk, clap};

/// The share of a page's rank that it passes on.
const DAMPING: f64 = 0.85;

/// Rank pages by the links to them
///
/// Each line has two numbers: a page, and a page that it links to. Prints page, TAB, rank.
#[derive(clap::Args)]
pub struct Flags {
    /// Number of rounds
    #[arg(long, value_name = "N", default_value_t = 20)]
    rounds: u64,
}

/// The number of links among which a page divides its rank, at least 1, and the keys of the pages that link to it.
type Page = (u32, Bytes);

pub fn build(flags: Flags, chain: &mut Chain) {
    let edges = chain.input("links").map(parse);
    let edges = chain.map("edges", edges);
    let ones = edges.map(|_, page, out: &mut Pairs<u32>| out.emit(&page.to_be_bytes(), 1));
    let degrees = chain.fold("degrees", ones, |sum, n| *sum += n, |page, n, out: &mut Pairs<u32>| out.emit(page, n));
    let pages = chain.join("pages", degrees, edges, |page, degree, sources, out: &mut Pairs<Page>| {
        let sources: Vec<_> = sources.iter().map(u32::to_be_bytes).collect();
        let degree = degree.iter().next().unwrap_or(1);
        out.emit(page, (degree, sources.as_flattened()));
    });

    let first = pages.map(|page, (degree, _), out: &mut Pairs<f64>| out.emit(page, 1.0 / f64::from(degree)));
    let first = chain.map("first", first);
    let shares = chain.repeat(first, Rounds::exactly(flags.rounds), |chain, shares| {
        let next = pages.map_with(shares, |page, (degree, sources), shares, out: &mut Pairs<f64>| {
            out.emit(page, rank(sources, shares) / f64::from(degree));
        });
        chain.map("shares", next)
    });

    let ranks = pages.map_with(shares, |key, (degree, _), shares, out: &mut Pairs<f64>| {
        let page = key.try_into().map_or(0, u32::from_be_bytes);
        let rank = shares.get(key).unwrap_or_default() * f64::from(degree);
        out.emit(page.to_string().as_bytes(), rank);
    });
    chain.map("ranks", ranks);
}

fn rank(sources: &[u8], shares: Lookup<'_, f64>) -> f64 {
    let (sources, _) = sources.as_chunks::<4>();
    let received: f64 = sources.iter().filter_map(|source| shares.get(source)).sum();
    1.0 - DAMPING + DAMPING * received
}

/// Emits the page of each link under its target. Keys are big-endian, so that lookups can index an array with them.
fn parse(chunk: &Chunk<'_>, out: &mut Pairs<u32>) {
    for line in chunk.records().map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
        match link(line) {
            Some((page, target)) => out.emit(&target.to_be_bytes(), page),
            None => out.bad_record(line, "it does not have two numbers below 2^32"),
        }
    }
}

/// The page and the target, if the line has exactly two numbers.
fn link(line: &[u8]) -> Option<(u32, u32)> {
    let (page, rest) = number(line)?;
    let (target, rest) = number(rest.trim_ascii_start())?;
    if !rest.is_empty() {
        return None;
    }
    Some((page, target))
}

/// The number at the start of a text, and the rest.
fn number(text: &[u8]) -> Option<(u32, &[u8])> {
    let mut number = 0_u32;
    let mut rest = text;
    while let [digit @ b'0'..=b'9', more @ ..] = rest {
        number = number.checked_mul(10)?.checked_add(u32::from(digit - b'0'))?;
        rest = more;
    }

    if rest.len() == text.len() {
        return None;
    }
    Some((number, rest))
}
