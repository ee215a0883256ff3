//! Shrinks a failing input by delta debugging (Zeller and Hildebrandt, IEEE TSE 2002).

/// Removes items as long as `fails` returns true for the remaining ones. Calls `fails` at most `max_runs` times.
/// Unless that limit is reached, the result is minimal: no single item can be removed from it.
pub fn smallest<T: Clone>(mut items: Vec<T>, max_runs: usize, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut size = items.len().div_ceil(2);
    let mut runs = 0;
    while size > 0 {
        let len_before = items.len();
        let mut start = 0;
        while start < items.len() && runs < max_runs {
            runs += 1;
            let end = items.len().min(start + size);
            let rest = [&items[..start], &items[end..]].concat();
            if fails(&rest) { items = rest } else { start += size }
        }

        if size > 1 {
            size = size.div_ceil(2);
        } else if items.len() == len_before {
            break;
        }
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
