//! Generates inputs from a fixed seed, so that every run of the benches reads the same bytes: text, URLs as long keys,
//! and the records of TeraSort.

/// Size of a large input in bytes: `GRISTMILL_BENCH_MIB` MiB, by default 8; 256 KiB when criterion only tests.
pub(crate) fn size() -> usize {
    if is_test() {
        return 256 << 10;
    }

    let mib = match std::env::var("GRISTMILL_BENCH_MIB") {
        Ok(mib) => mib.parse().expect("GRISTMILL_BENCH_MIB must be a number"),
        Err(_) => 8,
    };
    mib << 20
}

/// Whether inputs are smaller than 1 MiB, as in a smoke run.
pub(crate) fn is_tiny() -> bool {
    size() < (1 << 20)
}

/// Whether criterion runs each bench once instead of measuring it: with `--test`, or without cargo's `--bench`.
fn is_test() -> bool {
    let has = |flag: &str| std::env::args().any(|arg| arg == flag);
    has("--test") || !has("--bench")
}

/// Xorshift64* (Vigna 2016).
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        let product = u128::from(self.next()) * u128::from(n);
        (product >> 64) as u64
    }

    /// A rank from 1 to `2^bits - 1`, roughly by Zipf's law: each octave of ranks is equally likely.
    fn rank(&mut self, bits: u64) -> u64 {
        let octave = 1 << self.below(bits);
        octave + self.below(octave)
    }
}

/// Base-2 logarithm of the vocabulary size.
const VOCABULARY_BITS: u64 = 17;
/// Base-2 logarithm of the number of hosts in URLs.
const HOST_BITS: u64 = 7;
/// Base-2 logarithm of the number of pages under one word.
const PAGE_BITS: u64 = 8;

/// Appends the word with this rank: 2 to 14 letters. Frequent words are shorter.
fn put_word(text: &mut Vec<u8>, rank: u64) {
    let mut letters = Random::new(rank << 1);
    letters.next();
    let min_len = 2 + u64::from(rank.ilog2()) / 2;
    let len = min_len + letters.below(5);
    text.extend((0..len).map(|_| b'a' + letters.below(26) as u8));
}

/// About `size` bytes of lines of 1 to 16 words.
pub(crate) fn text(size: usize) -> Vec<u8> {
    let mut random = Random::new(0x0067_7269_7374);
    let mut text = Vec::with_capacity(size + 512);
    while text.len() < size {
        for _ in 0..random.below(16) {
            put_word(&mut text, random.rank(VOCABULARY_BITS));
            let has_comma = random.below(12) == 0;
            text.extend_from_slice(if has_comma { b", " } else { b" " });
        }
        put_word(&mut text, random.rank(VOCABULARY_BITS));
        text.extend_from_slice(b".\n");
    }
    text
}

/// About `size` bytes of URLs, one in each line. They have 35 to 60 bytes, few hosts and many pages.
pub(crate) fn urls(size: usize) -> Vec<u8> {
    let mut random = Random::new(0x0075_726c);
    let mut text = Vec::with_capacity(size + 512);
    while text.len() < size {
        text.extend_from_slice(b"https://www.");
        put_word(&mut text, random.rank(HOST_BITS));
        text.extend_from_slice(b".example/archive/");
        put_word(&mut text, random.rank(VOCABULARY_BITS));
        text.push(b'/');
        text.extend_from_slice(random.rank(PAGE_BITS).to_string().as_bytes());
        text.push(b'\n');
    }
    text
}

/// Bytes of a record of [`records`], as in the TeraSort benchmark.
pub(crate) const RECORD: usize = 100;
/// Bytes of the key at the start of a record.
pub(crate) const RECORD_KEY: usize = 10;

/// About `size` bytes of records with random keys.
pub(crate) fn records(size: usize) -> Vec<u8> {
    let mut random = Random::new(0x7465_7261);
    let mut records = Vec::with_capacity(size + RECORD);
    while records.len() < size {
        records.extend((0..RECORD_KEY).map(|_| random.below(256) as u8));
        records.resize(records.len() + RECORD - RECORD_KEY, b'x');
    }
    records
}

pub(crate) fn lines(text: &[u8]) -> Vec<&[u8]> {
    let lines = text.split(|b| *b == b'\n');
    lines.filter(|line| !line.is_empty()).collect()
}

pub(crate) fn words(text: &[u8]) -> Vec<&[u8]> {
    let words = text.split(|b| !b.is_ascii_alphanumeric());
    words.filter(|word| !word.is_empty()).collect()
}
