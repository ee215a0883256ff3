//! Expected results of jobs, computed by the simplest possible code. It shares nothing with the engine.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The input of [`App::WordChain`] whose words are counted. Its second input gives the links.
pub(crate) const COUNTED: &str = "in/large";

/// A job's app with its flags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum App {
    /// How often each word occurs.
    WordCount,
    /// Lines that contain a text.
    Grep(String),
    /// Sorted lines.
    Sort,
    /// Distinct lines, and how often each occurs.
    Distinct,
    /// Files in which each word occurs.
    Index,
    /// Distinct lines that do not contain a given word, and how often each occurs: see [`crate::count_without`].
    CountWithout(String),
    /// Random output that no reference can predict: see [`crate::run_ids`].
    RunIds,
    /// Several steps: see [`crate::word_chain`].
    WordChain,
}

impl App {
    /// Name of the app and its arguments.
    pub(crate) fn command(&self) -> (&'static str, Vec<String>) {
        let flags = |flags: &[&str]| flags.iter().map(ToString::to_string).collect();
        match self {
            Self::WordCount => ("wordcount", Vec::new()),
            Self::Grep(text) => ("grep", flags(&[text, "--lines"])),
            Self::Sort => ("sort", Vec::new()),
            Self::Distinct => ("distinct", flags(&["--count"])),
            Self::Index => ("index", Vec::new()),
            Self::CountWithout(word) => ("count-without", flags(&[word])),
            Self::RunIds => ("run-ids", Vec::new()),
            Self::WordChain => ("word-chain", Vec::new()),
        }
    }

    /// All output lines, sorted by their bytes. Empty for [`Self::RunIds`].
    pub(crate) fn lines(&self, inputs: &BTreeMap<String, String>) -> Vec<String> {
        let lines = || inputs.values().flat_map(|text| text.lines());
        let mut result: Vec<String> = match self {
            Self::RunIds => Vec::new(),
            Self::WordChain => word_chain(inputs),
            Self::WordCount => counted(lines().flat_map(split)),
            Self::Grep(text) => lines().filter(|line| line.contains(text.as_str())).map(String::from).collect(),
            Self::Sort => lines().map(String::from).collect(),
            Self::Distinct => counted(lines()),
            Self::CountWithout(word) => counted(lines().filter(|line| !line.contains(word.as_str()))),
            Self::Index => {
                let mut found = BTreeMap::<&str, BTreeSet<&str>>::new();
                for (name, text) in inputs {
                    for word in text.lines().flat_map(split) {
                        found.entry(word).or_default().insert(name);
                    }
                }
                let line = |(word, names): (&str, BTreeSet<&str>)| {
                    format!("{word}\t{}", names.into_iter().collect::<Vec<_>>().join(","))
                };
                found.into_iter().map(line).collect()
            }
        };
        result.sort();
        result
    }

    /// Number of input records that the app rejects as bad.
    pub(crate) fn bad_records(&self, inputs: &BTreeMap<String, String>) -> usize {
        match self {
            Self::CountWithout(word) => {
                inputs.values().flat_map(|text| text.lines()).filter(|line| line.contains(word.as_str())).count()
            }
            _ => 0,
        }
    }

    /// Whether the parts, one after the other, are sorted as a whole.
    pub(crate) fn is_ordered(&self) -> bool {
        matches!(self, Self::Sort)
    }
}

fn word_chain(inputs: &BTreeMap<String, String>) -> Vec<String> {
    let linked = inputs.iter().filter(|(name, _)| *name != COUNTED).flat_map(|(_, text)| text.lines());
    let links: Vec<(&str, &str)> = linked.flat_map(|line| split(line).zip(split(line).skip(1))).collect();
    let mut scores = BTreeMap::<&str, u64>::new();
    split(&inputs[COUNTED]).for_each(|word| *scores.entry(word).or_default() += 1);
    let passing = Vec::from_iter(links.iter().filter(|(word, _)| scores.get(word).is_some_and(|n| n % 4 != 0)));
    for _ in 0..crate::word_chain::ROUNDS {
        let before = std::mem::take(&mut scores);
        passing.iter().for_each(|(word, next)| *scores.entry(next).or_default() += before.get(word).unwrap_or(&1));
    }
    let mut marks = BTreeMap::<&str, u64>::new();
    links.iter().for_each(|(word, next)| *marks.entry(word).or_insert(next.len() as u64) += 1);
    let words: BTreeSet<&&str> = scores.keys().chain(marks.keys()).collect();
    let marked = |word: &str| scores.get(word).unwrap_or(&0) / 16 * 16 + marks.get(word).unwrap_or(&0) % 16;
    words.into_iter().map(|word| format!("{word}\t{}", marked(word))).collect()
}

fn counted<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<String> {
    let mut texts: Vec<&str> = texts.collect();
    texts.sort_unstable();
    texts.chunk_by(|a, b| a == b).map(|same| format!("{}\t{}", same[0], same.len())).collect()
}

fn split(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_results_for_two_files() {
        let inputs = [("in/a", "the cat\nand the dog\n"), ("in/b", "the end\nthe cat\n")];
        let inputs = inputs.map(|(name, text)| (name.to_string(), text.to_string())).into();
        assert_eq!(App::WordCount.lines(&inputs), ["and\t1", "cat\t2", "dog\t1", "end\t1", "the\t4"]);
        assert_eq!(App::Grep("cat".into()).lines(&inputs), ["the cat", "the cat"]);
        assert_eq!(App::Sort.lines(&inputs), ["and the dog", "the cat", "the cat", "the end"]);
        assert_eq!(App::Distinct.lines(&inputs), ["and the dog\t1", "the cat\t2", "the end\t1"]);
        assert_eq!(App::CountWithout("cat".into()).lines(&inputs), ["and the dog\t1", "the end\t1"]);
        assert_eq!(App::CountWithout("cat".into()).bad_records(&inputs), 2);
        assert_eq!(App::Index.lines(&inputs)[1..3], ["cat\tin/a,in/b", "dog\tin/a"]);
    }
}
