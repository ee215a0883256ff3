//! `-reducer aggregate`: Hadoop's aggregate library as a reducer and a combiner that run in this process.
//!
//! Keys are `Type:id`, with the types of `org.apache.hadoop.mapred.lib.aggregate`. The combiner keeps the `Type:`
//! prefix in its output, because the reducer still needs it. The reducer removes it.

use std::collections::BTreeMap;

use gristmill_engine::runner::{Counters, Failed, Session};

/// The aggregate of a key's values so far.
enum Sum {
    Long(i64, fn(i64, i64) -> i64),
    Double(f64),
    Text(String, fn(String, String) -> String),
    Unique(BTreeMap<String, i64>),
    Histogram(BTreeMap<String, i64>),
}

impl Sum {
    /// Starts an aggregate of type `kind` with its first value.
    fn first(kind: &str, value: &str) -> Result<Self, String> {
        let long = |merge| number(value).map(|n| Self::Long(n, merge));
        match kind {
            "LongValueSum" => long(i64::wrapping_add),
            "LongValueMax" => long(i64::max),
            "LongValueMin" => long(i64::min),
            "DoubleValueSum" => double(value).map(Self::Double),
            "StringValueMax" => Ok(Self::Text(value.into(), String::max)),
            "StringValueMin" => Ok(Self::Text(value.into(), String::min)),
            "UniqValueCount" | "ValueHistogram" => {
                let empty = BTreeMap::new();
                let mut sum = if kind == "UniqValueCount" { Self::Unique(empty) } else { Self::Histogram(empty) };
                sum.add(value)?;
                Ok(sum)
            }
            _ => Err(format!(
                "'{kind}' is not an aggregate type; write keys as TYPE:ID, where TYPE is LongValueSum, LongValueMax, \
                 LongValueMin, DoubleValueSum, StringValueMax, StringValueMin, UniqValueCount or ValueHistogram"
            )),
        }
    }

    fn add(&mut self, value: &str) -> Result<(), String> {
        match self {
            Self::Long(sum, merge) => *sum = merge(*sum, number(value)?),
            Self::Double(sum) => *sum += double(value)?,
            Self::Text(text, merge) => {
                let current = std::mem::take(text);
                *text = merge(current, value.into());
            }
            Self::Unique(seen) => {
                seen.insert(value.into(), 1);
            }
            Self::Histogram(counts) => {
                let (value, n) = match value.rsplit_once('\t') {
                    Some((value, n)) => (value, number(n)?),
                    None => (value, 1),
                };
                *counts.entry(value.into()).or_default() += n;
            }
        }
        Ok(())
    }

    /// Partial results of a combiner, for a reducer to aggregate further.
    fn partial(&self) -> Vec<String> {
        match self {
            Self::Unique(seen) => seen.keys().cloned().collect(),
            Self::Histogram(counts) => counts.iter().map(|(value, n)| format!("{value}\t{n}")).collect(),
            _ => vec![self.report()],
        }
    }

    fn report(&self) -> String {
        match self {
            Self::Long(sum, _) => sum.to_string(),
            Self::Double(sum) => java_double(*sum),
            Self::Text(text, _) => text.clone(),
            Self::Unique(seen) => seen.len().to_string(),
            Self::Histogram(counts) => histogram(counts.values().copied().collect()),
        }
    }
}

fn number(value: &str) -> Result<i64, String> {
    value.trim().parse().map_err(|_| format!("'{value}' is not a whole number"))
}

fn double(value: &str) -> Result<f64, String> {
    value.trim().parse().map_err(|_| format!("'{value}' is not a number"))
}

/// Formats the result of `ValueHistogram`: the number of distinct values, then the minimum, median, maximum, mean and
/// standard deviation of their counts.
fn histogram(mut counts: Vec<i64>) -> String {
    counts.sort_unstable();
    let n = counts.len();
    let (Some(min), Some(max)) = (counts.first(), counts.last()) else { return String::new() };
    let mean = counts.iter().sum::<i64>() as f64 / n as f64;
    let squared_deviations = counts.iter().map(|count| (*count as f64 - mean).powi(2));
    let variance = squared_deviations.sum::<f64>() / n as f64;
    let deviation = variance.sqrt();
    format!("{n}\t{min}\t{}\t{max}\t{}\t{}", counts[n / 2], java_double(mean), java_double(deviation))
}

/// Formats a number like Java's `Double.toString`: always with a fraction, and in scientific notation if its magnitude
/// is below 10^-3 or at least 10^7.
fn java_double(n: f64) -> String {
    if n.is_nan() {
        return "NaN".into();
    }
    if n.is_infinite() {
        return if n > 0.0 { "Infinity" } else { "-Infinity" }.into();
    }
    if n == 0.0 || (1e-3..1e7).contains(&n.abs()) {
        return format!("{n:?}");
    }

    let text = format!("{n:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

/// Aggregates lines that are sorted by their keys.
pub(super) struct Aggregate {
    /// The separators between key and value.
    input_separator: Vec<u8>,
    output_separator: Vec<u8>,
    /// Whether this is a combiner, which keeps the `Type:` prefix of keys.
    combines: bool,
    line: Vec<u8>,
    current: Option<(Vec<u8>, Sum)>,
}

impl Aggregate {
    pub(super) fn new(input_separator: &[u8], output_separator: &[u8], combines: bool) -> Self {
        Self {
            input_separator: input_separator.into(),
            output_separator: output_separator.into(),
            combines,
            line: Vec::new(),
            current: None,
        }
    }

    fn add_line(&mut self, line: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let mut windows = line.windows(self.input_separator.len().max(1));
        let separator = windows.position(|window| window == self.input_separator);
        let (key, value) = match separator {
            Some(start) => (&line[..start], &line[start + self.input_separator.len()..]),
            None => (line, &b""[..]),
        };
        let value = String::from_utf8_lossy(value);
        let in_key = |e: String| format!("{e}, in the value of key {}", key.escape_ascii());
        if let Some((current, sum)) = &mut self.current
            && current == key
        {
            return sum.add(&value).map_err(in_key);
        }

        self.flush(out);
        let Some(colon) = key.iter().position(|b| *b == b':') else {
            return Err(format!("key '{}' has no type; write it as TYPE:ID", key.escape_ascii()));
        };
        let kind = String::from_utf8_lossy(&key[..colon]);
        let sum = Sum::first(&kind, &value).map_err(in_key)?;
        self.current = Some((key.into(), sum));
        Ok(())
    }

    fn flush(&mut self, out: &mut Vec<u8>) {
        let Some((key, sum)) = self.current.take() else { return };
        let mut put = |key: &[u8], value: &str| {
            for bytes in [key, &self.output_separator, value.as_bytes(), b"\n"] {
                out.extend_from_slice(bytes);
            }
        };
        if self.combines {
            for value in &sum.partial() {
                put(&key, value);
            }
        } else {
            let id_start = key.iter().position(|b| *b == b':').map_or(0, |colon| colon + 1);
            put(&key[id_start..], &sum.report());
        }
    }
}

impl Session for Aggregate {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        for piece in input.split_inclusive(|b| *b == b'\n') {
            self.line.extend_from_slice(piece);
            if let Some(b'\n') = self.line.last() {
                let line = std::mem::take(&mut self.line);
                let without_newline = &line[..line.len() - 1];
                self.add_line(without_newline, out)
                    .map_err(|what| Failed { what: format!("aggregate: {what}").into(), words: Vec::new() })?;
            }
        }
        Ok(input.len())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        self.flush(out);
        Ok(Some(Counters::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(lines: &str, combines: bool) -> Result<String, Failed> {
        let (mut aggregate, mut out) = (Aggregate::new(b"\t", b"\t", combines), Vec::new());
        for piece in lines.as_bytes().chunks(7) {
            aggregate.exchange(piece, &mut out)?;
        }
        aggregate.finish(&mut out)?;
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn combining_first_does_not_change_an_aggregate() {
        let cases = [
            ("LongValueSum:n", &["3", "-1", "40"][..], "n\t42"),
            ("LongValueMax:n", &["3", "-1", "40"], "n\t40"),
            ("LongValueMin:n", &["3", "-1", "40"], "n\t-1"),
            ("DoubleValueSum:n", &["1.5", "2", "0.25"], "n\t3.75"),
            ("StringValueMax:n", &["b", "c", "a"], "n\tc"),
            ("StringValueMin:n", &["b", "c", "a"], "n\ta"),
            ("UniqValueCount:n", &["b", "c", "b"], "n\t2"),
            // Counts 1, 1, 3 and 5: mean 2.5, variance (2.25 + 2.25 + 0.25 + 6.25) / 4 = 2.75.
            ("ValueHistogram:n", &["a\t3", "b", "c\t5", "d"], "n\t4\t1\t3\t5\t2.5\t1.6583123951777"),
        ];
        for (key, values, want) in cases {
            let lines = |values: &[&str]| values.iter().map(|v| format!("{key}\t{v}\n")).collect::<String>();
            let once = run(&lines(values), false).unwrap();
            assert_eq!(once, format!("{want}\n"));
            let (first, second) = values.split_at(2);
            let twice = run(&lines(first), true).unwrap() + &run(&lines(second), true).unwrap();
            assert_eq!(run(&twice, false).unwrap(), once, "{twice}");
        }
    }

    #[test]
    fn keys_are_aggregated_separately_and_invalid_lines_are_reported() {
        assert_eq!(
            run("LongValueSum:a\t1\nLongValueSum:a\t2\nLongValueSum:b:c\t5\n", false).unwrap(),
            "a\t3\nb:c\t5\n"
        );
        for (line, why) in [
            ("a\t1\n", "no type"),
            ("Sum:a\t1\n", "'Sum' is not an aggregate type"),
            ("LongValueSum:a\tx\n", "'x' is not a whole"),
        ] {
            let failed = run(line, false).unwrap_err();
            assert!(failed.what.contains(why), "{}", failed.what);
        }
    }

    #[test]
    fn keys_may_be_invalid_utf8() {
        let (mut aggregate, mut out) = (Aggregate::new(b"\t", b"\t", false), Vec::new());
        aggregate.exchange(b"LongValueSum:\xe8\t1\nLongValueSum:\xe9\t2\n", &mut out).unwrap();
        aggregate.finish(&mut out).unwrap();
        assert_eq!(out, b"\xe8\t1\n\xe9\t2\n");
    }

    #[test]
    fn numbers_are_formatted_as_in_java() {
        let cases = [
            (1.0, "1.0"),
            (0.1, "0.1"),
            (1e7, "1.0E7"),
            (1.25e10, "1.25E10"),
            (9999999.0, "9999999.0"),
            (1e-4, "1.0E-4"),
            (-0.5, "-0.5"),
            (0.0, "0.0"),
        ];
        for (n, text) in cases {
            assert_eq!(java_double(n), text);
        }
    }
}
