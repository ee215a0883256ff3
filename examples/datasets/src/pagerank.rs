//! PageRank. Each line of the input has two numbers: a page, and a page that it links to.

use gristmill::{Dataset, read_text};

const DAMPING: f64 = 0.85;

pub fn pagerank(links: &str, rounds: usize) -> Dataset<(u32, f64)> {
    let links = read_text(links).try_map(|line| {
        let (page, target) = line.split_once([' ', '\t']).ok_or("it does not have two numbers")?;
        Ok((page.parse::<u32>()?, target.parse::<u32>()?))
    });
    let sources = links.map(|(page, target)| (target, page)).group_by_key();
    let pages = links.count_by_key().full_join(&sources);
    let pages = pages.map_values(|(degree, sources)| (degree.unwrap_or(1) as f64, sources.unwrap_or_default()));

    // A share is the rank that a page passes along each of its links.
    let mut shares = pages.map_values(|(degree, _)| 1.0 / degree);
    for _ in 0..rounds {
        shares = pages.map_with(&shares, |(page, (degree, sources)), shares| {
            let received: f64 = sources.iter().filter_map(|source| shares.get(source)).sum();
            (page, (1.0 - DAMPING + DAMPING * received) / degree)
        });
    }
    pages.map_with(&shares, |(page, (degree, _)), shares| (page, shares.get(&page).unwrap_or(0.0) * degree))
}
