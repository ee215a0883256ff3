//! Options that select and order the fields of keys, as Hadoop's `KeyFieldHelper` reads them.

use gristmill_engine::runner::KeySpec;

/// Parses key options such as `-k1,2n -k3.2r -nr`. Without a `-k`, they apply to the whole key. Also returns the words
/// that Hadoop ignores.
pub(super) fn parse(options: &str) -> Result<(Vec<KeySpec>, Vec<&str>), String> {
    let key = |spec| key(spec).ok_or_else(|| format!("'-k{spec}' is not a key option; use -kF[.C][nr][,F[.C][nr]]"));
    let mut keys = Vec::new();
    let mut ignored = Vec::new();
    let mut numeric = false;
    let mut reverse = false;
    let mut words = options.split_whitespace();

    while let Some(word) = words.next() {
        match (word, word.strip_prefix("-k")) {
            ("-n", _) => numeric = true,
            ("-r", _) => reverse = true,
            ("-nr", _) => {
                numeric = true;
                reverse = true;
            }
            (_, Some("")) => {
                if let Some(spec) = words.next() {
                    keys.push(key(spec)?);
                }
            }
            (_, Some(spec)) => keys.push(key(spec)?),
            _ => ignored.push(word),
        }
    }

    if keys.is_empty() && !options.is_empty() {
        keys.push(KeySpec { last_field: None, ..KeySpec::fields(1) });
    }

    // As in sort(1), the global `-n` and `-r` do not apply to a key that has its own options.
    for key in keys.iter_mut().filter(|key| !key.numeric && !key.reverse) {
        key.numeric = numeric;
        key.reverse = reverse;
    }
    Ok((keys, ignored))
}

/// Parses `F[.C][nr][,F[.C][nr]]`.
fn key(text: &str) -> Option<KeySpec> {
    let (first, last) = match text.split_once(',') {
        Some((first, last)) => (first, Some(last)),
        None => (text, None),
    };
    let mut flags = String::new();
    let mut position = |text: &str| {
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (position, letters) = text.split_at(end);
        flags.push_str(letters);
        let (field, byte) = match position.split_once('.') {
            Some((field, byte)) => (field, Some(byte.parse::<usize>().ok()?)),
            None => (position, None),
        };
        Some((field.parse::<usize>().ok()?, byte))
    };

    let (first_field, first_byte) = position(first)?;
    let last = match last {
        Some(last) => Some(position(last)?),
        None => None,
    };
    let has_unknown_flag = flags.chars().any(|flag| !matches!(flag, 'n' | 'r'));
    if has_unknown_flag || first_byte == Some(0) {
        return None;
    }

    Some(KeySpec {
        first_field: first_field.max(1),
        first_byte: first_byte.unwrap_or(1),
        // In the end position, field 0 means the end of the key, and byte 0 means the end of that field.
        last_field: last.map(|(field, _)| field).filter(|field| *field > 0),
        last_byte: last.and_then(|(_, byte)| byte).filter(|byte| *byte > 0),
        numeric: flags.contains('n'),
        reverse: flags.contains('r'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_options_are_parsed() {
        let read = |options: &'static str| parse(options).unwrap().0;
        let spec = |first, byte, last, end, numeric, reverse| KeySpec {
            first_field: first,
            first_byte: byte,
            last_field: last,
            last_byte: end,
            numeric,
            reverse,
        };
        assert_eq!(read("-k1,2"), [spec(1, 1, Some(2), None, false, false)]);
        assert_eq!(read("-k2.3nr,4.5"), [spec(2, 3, Some(4), Some(5), true, true)]);
        assert_eq!(read("-k 2,2n -k1r"), [spec(2, 1, Some(2), None, true, false), spec(1, 1, None, None, false, true)]);
        assert_eq!(read("-nr"), [spec(1, 1, None, None, true, true)]);
        assert_eq!(
            read("-r -k2,2 -k1n"),
            [spec(2, 1, Some(2), None, false, true), spec(1, 1, None, None, true, false)]
        );
        assert_eq!(read("-k1.2,1.0"), [spec(1, 2, Some(1), None, false, false)]);
        assert_eq!(read("-k0,0"), [spec(1, 1, None, None, false, false)]);
        assert_eq!(read(""), []);
        for wrong in ["-kx", "-k1,2x", "-k1.0", "-k1,", "-k1n2"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_words_are_ignored_as_in_hadoop() {
        let whole = KeySpec { last_field: None, ..KeySpec::fields(1) };
        assert_eq!(parse("-rn k2 - -z"), Ok((vec![whole], vec!["-rn", "k2", "-", "-z"])));
        assert_eq!(parse("-k"), Ok((vec![whole], vec![])));
    }
}
