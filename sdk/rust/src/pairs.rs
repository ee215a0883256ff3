//! The format in which host and guest exchange pairs: the lengths of key and value (32 bits each, little-endian), then
//! the key and the value.

/// The pairs that an app emits.
#[derive(Debug, Default)]
pub struct Pairs(pub(crate) Vec<u8>);

impl Pairs {
    /// Appends a pair.
    ///
    /// # Panics
    /// Panics if the key or the value has 4 GiB or more.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let len =
            |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or_else(|_| panic!("a key or value has 4 GiB or more"));
        let head = u64::from(len(key)) | (u64::from(len(value)) << 32);

        self.0.reserve(8 + key.len() + value.len());
        self.0.extend_from_slice(&head.to_le_bytes());
        self.0.extend_from_slice(key);
        self.0.extend_from_slice(value);
    }
}

/// A key and a value.
type Pair<'p> = (&'p [u8], &'p [u8]);

/// The first pair, and the bytes after it; `None` if it is incomplete.
pub(crate) fn first(bytes: &[u8]) -> Option<(Pair<'_>, &[u8])> {
    let (key_len, rest) = bytes.split_first_chunk()?;
    let (value_len, rest) = rest.split_first_chunk()?;
    let key_len = u32::from_le_bytes(*key_len) as usize;
    let value_len = u32::from_le_bytes(*value_len) as usize;

    let (key, rest) = rest.split_at_checked(key_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    Some(((key, value), rest))
}

/// The values of a key.
#[derive(Clone, Debug)]
pub struct Values<'v>(&'v [u8]);

impl<'v> Iterator for Values<'v> {
    type Item = &'v [u8];

    fn next(&mut self) -> Option<&'v [u8]> {
        let ((_, value), rest) = first(self.0)?;
        self.0 = rest;
        Some(value)
    }
}

/// Calls `visit` with each key, its values, and whether it is the last key. Returns the offset of the last key's pairs.
pub(crate) fn groups(
    pairs: &[u8],
    mut visit: impl FnMut(&[u8], Values<'_>, bool) -> Result<(), String>,
) -> Result<usize, String> {
    let damaged = || "the pairs from the host are damaged".to_string();
    let mut rest = pairs;
    let mut last_key_start = 0;
    while !rest.is_empty() {
        let ((key, _), mut after) = first(rest).ok_or_else(damaged)?;
        while let Some(((next_key, _), after_next)) = first(after)
            && next_key == key
        {
            after = after_next;
        }

        last_key_start = pairs.len() - rest.len();
        let group = &rest[..rest.len() - after.len()];
        visit(key, Values(group), after.is_empty())?;
        rest = after;
    }
    Ok(last_key_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_grouped_by_key() {
        let mut pairs = Pairs::default();
        for (key, value) in [("a", "1"), ("a", ""), ("b", "22"), ("", "3")] {
            pairs.push(key.as_bytes(), value.as_bytes());
        }
        let mut seen = Vec::new();
        let last = groups(&pairs.0, |key, values, last| {
            let values: Vec<_> = values.map(|value| String::from_utf8_lossy(value).into_owned()).collect();
            seen.push((String::from_utf8_lossy(key).into_owned(), values.join(","), last));
            Ok(())
        });
        let want = [("a", "1,", false), ("b", "22", false), ("", "3", true)];
        assert_eq!(seen, want.map(|(key, values, last)| (key.to_string(), values.to_string(), last)));
        assert_eq!(last, Ok(pairs.0.len() - 9));
        assert!(groups(&pairs.0[..5], |_, _, _| Ok(())).is_err());
    }
}
