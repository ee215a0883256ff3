//! PageRank over arrays, on two threads: the hand-written baseline for `examples/chains`. Page ids are small integers.
//!
//! `pagerank EDGES ROUNDS OUTPUT`

use std::io::{BufWriter, Write};

fn parse(text: &[u8]) -> Vec<[u32; 2]> {
    let mut edges = Vec::with_capacity(text.len() / 12);
    let mut page = 0;
    let mut number = 0;
    for byte in text {
        match byte {
            b' ' => page = std::mem::take(&mut number),
            b'\n' => edges.push([page, std::mem::take(&mut number)]),
            digit => number = number * 10 + u32::from(digit - b'0'),
        }
    }
    edges
}

fn on_two_threads<T: Send>(first: impl FnOnce() -> T + Send, second: impl FnOnce() -> T) -> [T; 2] {
    std::thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        [first.join().expect("the thread does not panic"), second]
    })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, input, rounds, output] = &arguments[..] else {
        return Err("three arguments".into());
    };

    let text = std::fs::read(input)?;
    let last_newline = text[..text.len() / 2].iter().rposition(|byte| *byte == b'\n');
    let middle = last_newline.map_or(0, |newline| newline + 1);
    let halves = on_two_threads(|| parse(&text[..middle]), || parse(&text[middle..]));
    let edges = || halves.iter().flatten().map(|edge| edge.map(|page| page as usize));
    let pages = edges().flatten().max().map_or(0, |last| last + 1);

    // The sources of the links to each page are `sources[starts[page]..starts[page + 1]]`.
    let mut out_degrees = vec![0_u32; pages];
    let mut starts = vec![0_u32; pages + 1];
    for [page, target] in edges() {
        out_degrees[page] += 1;
        starts[target] += 1;
    }

    for page in 1..=pages {
        starts[page] += starts[page - 1];
    }

    let mut sources = vec![0_u32; starts[pages] as usize];
    for [page, target] in edges() {
        starts[target] -= 1;
        sources[starts[target] as usize] = page as u32;
    }

    let mut ranks = vec![1.0; pages];
    let half = starts.partition_point(|start| *start < starts[pages] / 2);
    for _ in 0..rounds.parse::<u32>()? {
        let shares: Vec<f64> = ranks.iter().zip(&out_degrees).map(|(rank, degree)| rank / f64::from(*degree)).collect();
        let pull = |first: usize, ranks: &mut [f64]| {
            for (rank, range) in ranks.iter_mut().zip(starts[first..].windows(2)) {
                let sources = &sources[range[0] as usize..range[1] as usize];
                let received: f64 = sources.iter().map(|page| shares[*page as usize]).sum();
                *rank = 0.15 + 0.85 * received;
            }
        };
        let (low, high) = ranks.split_at_mut(half);
        on_two_threads(|| pull(0, low), || pull(half, high));
    }

    let mut output = BufWriter::new(std::fs::File::create(output)?);
    for page in 0..pages {
        let is_linked = out_degrees[page] > 0 || starts[page] < starts[page + 1];
        if is_linked {
            writeln!(output, "{page}\t{}", ranks[page])?;
        }
    }
    Ok(output.flush()?)
}
