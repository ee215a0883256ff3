//! Slow tests run only a subset of their cases. CI has a new `GRISTMILL_SEED` each day, and its full run sets
//! `GRISTMILL_ALL_CASES`.

/// The seed that selects which cases run.
pub(crate) fn seed() -> usize {
    let seed = std::env::var("GRISTMILL_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("GRISTMILL_SEED={seed}");
    seed
}

/// Every third case, and at least one. Three consecutive seeds cover all.
pub(crate) fn share<T>(cases: impl IntoIterator<Item = T>) -> Vec<T> {
    let cases = Vec::from_iter(cases);
    let step = if std::env::var_os("GRISTMILL_ALL_CASES").is_some() { 1 } else { cases.len().clamp(1, 3) };
    cases.into_iter().skip(seed() % step).step_by(step).collect()
}
