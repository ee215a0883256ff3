//! PageRank: a repeated step. The links are parsed and grouped once, and each round looks up the ranks in memory.

use gristmill::chain::{Chain, Pairs, Rounds};
use gristmill::{Bytes, Chunk, clap};

/// The share of a page's rank that it passes on.
const DAMPING: f64 = 0.85;
/// Shares are added as integers, so that each run gives the same bytes. A rank of 1 has this many units, which leaves room
/// for ranks up to 16 million.
const UNITS: f64 = (1_u64 << 40) as f64;

/// Rank pages by the links to them
///
/// Each line has two names: a page, and a page that it links to. Prints page, TAB, rank.
#[derive(clap::Args)]
pub struct Flags {
    /// Number of rounds
    #[arg(long, value_name = "N", default_value_t = 20)]
    rounds: u64,
}

pub fn build(flags: Flags, chain: &mut Chain) {
    let edges = chain.input("edges").map(parse);
    let links = chain.reduce("links", edges, |page, targets, out: &mut Pairs<(u32, Bytes)>| {
        out.emit(page, (targets.len() as u32, &Vec::from_iter(targets).join(&b' ')));
    });
    let first = chain.map("first", links.map(|page, _, out: &mut Pairs<f64>| out.emit(page, 1.0)));
    chain.repeat(first, Rounds::exactly(flags.rounds), |chain, ranks| {
        let shares = links.map_with(ranks, |page, (count, targets), ranks, out: &mut Pairs<u64>| {
            let share = (ranks.get(page).unwrap_or_default() / f64::from(count) * UNITS).round() as u64;
            targets.split(|byte| *byte == b' ').for_each(|target| out.emit(target, share));
            // A page that nothing links to keeps a rank.
            out.emit(page, 0);
        });
        chain.fold(
            "ranks",
            shares,
            |sum, share| *sum += share,
            |page, sum, out| {
                out.emit(page, 1.0 - DAMPING + DAMPING * sum as f64 / UNITS);
            },
        )
    });
}

fn parse(chunk: &Chunk<'_>, out: &mut Pairs<Bytes>) {
    for line in chunk.records() {
        let mut names = line.split(u8::is_ascii_whitespace).filter(|name| !name.is_empty());
        match (names.next(), names.next(), names.next()) {
            (Some(page), Some(target), None) => out.emit(page, target),
            (None, ..) => {}
            _ => out.bad_record(line, "it does not have two names"),
        }
    }
}
