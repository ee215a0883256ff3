//! Shrinks a failing input by delta debugging (Zeller and Hildebrandt, IEEE TSE 2002).

/// Removes items as long as `fails` returns true for the remaining ones. Calls `fails` at most `most_runs` times.
/// Unless that limit is reached, the result is minimal: no single item can be removed from it.
pub fn smallest<T: Clone>(mut items: Vec<T>, most_runs: usize, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut size = items.len().div_ceil(2);
    let mut runs = 0;
    while size > 0 {
        let before = items.len();
        let mut at = 0;
        while at < items.len() && runs < most_runs {
            runs += 1;
            let rest = [&items[..at], &items[items.len().min(at + size)..]].concat();
            if fails(&rest) { items = rest } else { at += size }
        }
        size = if size == 1 { usize::from(items.len() < before) } else { size.div_ceil(2) };
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_items_that_matter_are_left() {
        let (all, mut runs) = (Vec::from_iter(0..1000), 0);
        assert_eq!(smallest(all.clone(), 200, |items| [3, 500, 999].iter().all(|n| items.contains(n))), [3, 500, 999]);
        let never = |_: &[i32]| {
            runs += 1;
            false
        };
        assert_eq!((smallest(all.clone(), 7, never), runs), (all, 7));
    }
}
