//! Orders versions and file names like GNU `sort -V`: numbers within a name compare by their value, so that `v1.9`
//! comes before `v1.10`.
//!
//! A name alternates between text and numbers. In text, `~` sorts before the end of the name, so that `1.0~rc1` comes
//! before `1.0`; letters come next, then all other characters. Names are first compared without their extensions.

use crate::sort::key_encoding::{Number, digits};

const TILDE: u8 = 1;
/// Marks the end of a name. Only `~` is encoded as a lower byte.
const END: u8 = 2;
/// Precedes a number.
const NUMBER: u8 = 3;
/// Precedes a character that is not a letter. Letters are encoded as themselves.
const OTHER: u8 = 0xff;

/// Appends the encoding of a name.
pub(super) fn encode(name: &[u8], out: &mut Vec<u8>) {
    // The empty name, `.` and `..` come first, then hidden files, then all others.
    out.push(match name {
        b"" => 0,
        b"." => 1,
        b".." => 2,
        [b'.', ..] => 3,
        _ => 4,
    });

    let stem = stem(name);
    parts(stem, out);

    let has_extension = stem.len() < name.len();
    out.push(u8::from(has_extension));
    if has_extension {
        parts(name, out);
    }
}

/// The name without its extensions. An extension is a dot, followed by a letter or `~`, followed by any number of
/// letters, digits and `~`.
fn stem(name: &[u8]) -> &[u8] {
    let mut stem = name;

    // A leading dot marks a hidden file, not an extension.
    while let Some(dot) = memchr::memrchr(b'.', stem)
        && dot > 0
        && is_extension(&stem[dot + 1..])
    {
        stem = &stem[..dot];
    }
    stem
}

fn is_extension(after_dot: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'~';
    let Some(first) = after_dot.first() else { return false };
    !first.is_ascii_digit() && after_dot.iter().all(is_allowed)
}

/// Encodes alternating text and numbers. A missing number equals 0.
fn parts(mut name: &[u8], out: &mut Vec<u8>) {
    loop {
        let text_len = name.iter().take_while(|b| !b.is_ascii_digit()).count();
        for byte in &name[..text_len] {
            match byte {
                b'~' => out.push(TILDE),
                letter if letter.is_ascii_alphabetic() => out.push(*letter),
                other => out.extend_from_slice(&[OTHER, *other]),
            }
        }

        let (number, rest) = digits(&name[text_len..]);
        out.push(NUMBER);
        Number::parse(number).encode(0, out);
        name = rest;
        if name.is_empty() {
            return out.push(END);
        }
    }
}
