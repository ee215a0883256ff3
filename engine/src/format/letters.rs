//! Decides which characters belong to words: the letters and digits of all scripts, the marks that follow them, and
//! the joiners between them. Bytes that are not UTF-8 belong to no word.
//!
//! `words` finds ASCII letters and digits itself, and comes here only for the blocks that have other bytes.

use std::sync::OnceLock;

/// Longest character in UTF-8, in bytes.
const MAX_CHAR_LEN: usize = 4;
/// Number of characters whose roles are looked up together.
const PAGE: usize = 256;

/// The roles of the characters up to U+FFFF. Unicode's own tables are compressed, and take many times as long.
static PAGES: [OnceLock<[Role; PAGE]>; 256] = [const { OnceLock::new() }; 256];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A letter or a digit.
    Letter,
    /// Belongs to the word that it follows, as an accent does.
    Mark,
    /// Belongs to a word if it is between two of its letters.
    Joiner,
    Other,
}

fn look_up(c: char) -> Role {
    match c {
        _ if c.is_alphanumeric() => Role::Letter,
        // The soft hyphen, Catalan's middle dot, Hebrew's geresh and gershayim, and the invisible joiners.
        '\u{ad}' | '\u{b7}' | '\u{5f3}' | '\u{5f4}' | '\u{200c}' | '\u{200d}' | '\u{2060}' => Role::Joiner,
        // Besides marks, `\w` has only the underscore and its relatives left.
        '_' | '\u{203f}' | '\u{2040}' | '\u{2054}' | '\u{fe33}' | '\u{fe34}' | '\u{fe4d}'..='\u{fe4f}' | '\u{ff3f}' => {
            Role::Other
        }
        _ if regex_syntax::is_word_character(c) => Role::Mark,
        _ => Role::Other,
    }
}

fn role_of(c: char) -> Role {
    let index = c as usize % PAGE;
    let Some(page) = PAGES.get(c as usize / PAGE) else { return look_up(c) };
    let role_at = |other: usize| char::from_u32((c as usize - index + other) as u32).map_or(Role::Other, look_up);
    page.get_or_init(|| std::array::from_fn(role_at))[index]
}

/// The character that begins at `at`. `None` if the bytes there are not UTF-8.
fn char_at(bytes: &[u8], at: usize) -> Option<char> {
    let lead = *bytes.get(at)?;
    let len = match lead {
        0..0x80 => return Some(lead.into()),
        0xc2..0xe0 => 2,
        0xe0..0xf0 => 3,
        0xf0..0xf5 => 4,
        _ => return None,
    };

    let mut code = u32::from(lead) & (0x7f >> len);
    for byte in bytes.get(at + 1..at + len)? {
        if !is_continuation(*byte) {
            return None;
        }
        code = (code << 6) | u32::from(byte & 0x3f);
    }
    char::from_u32(code).filter(|c| c.len_utf8() == len)
}

fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The length of the character at `at`, and whether it belongs to a word. `follows_word` says whether the byte before
/// it does. A byte that is not UTF-8 counts as a character.
#[inline]
pub(super) fn classify(bytes: &[u8], at: usize, follows_word: bool) -> (usize, bool) {
    let Some(c) = char_at(bytes, at) else { return (1, false) };
    let len = c.len_utf8();
    let is_word = match role_of(c) {
        Role::Letter => true,
        Role::Mark => follows_word,
        Role::Joiner => follows_word && char_at(bytes, at + len).is_some_and(|next| role_of(next) == Role::Letter),
        Role::Other => false,
    };
    (len, is_word)
}

/// What a block of 64 bytes holds.
pub(super) struct Block {
    /// A bit for each byte that belongs to a word.
    pub(super) mask: u64,
    pub(super) is_utf8: bool,
}

/// Completes the mask of the word bytes in the block of 64 bytes at `start`. `mask` has the ASCII letters and digits,
/// and `others` the bytes beyond ASCII. `follows_word` says whether the byte before the block belongs to a word.
#[cold]
#[inline(never)]
pub(super) fn complete_mask(bytes: &[u8], start: usize, mut mask: u64, mut others: u64, follows_word: bool) -> Block {
    let overhang: u64 = (1 << overhang_len(bytes, start)) - 1;
    others &= !overhang;
    if follows_word {
        mask |= overhang;
    }

    let mut is_utf8 = true;
    while others != 0 {
        let index = others.trailing_zeros();
        let previous_bytes = (mask << 1) | u64::from(follows_word);
        let (len, is_word) = classify(bytes, start + index as usize, (previous_bytes >> index) & 1 == 1);
        is_utf8 &= len > 1;

        let bits: u64 = ((1 << len) - 1) << index;
        others &= !bits;
        if is_word {
            mask |= bits;
        }
    }
    Block { mask, is_utf8 }
}

/// Number of bytes from `start` on that belong to a character which begins before `start`.
fn overhang_len(bytes: &[u8], start: usize) -> usize {
    let mut earlier = start.saturating_sub(MAX_CHAR_LEN - 1)..start;
    let Some(lead) = earlier.rfind(|at| !is_continuation(bytes[*at])) else { return 0 };
    char_at(bytes, lead).map_or(0, |c| (lead + c.len_utf8()).saturating_sub(start))
}
