//! The graph of a job's steps and their sources. User code supplies the graph as JSON, so [`Graph::check`] validates
//! all of it.
//!
//! `progress` turns steps into passes, which `pass` defines. `join` decides which side of a join is broadcast to all
//! map tasks. `conversion` is the step that `--output-format` adds. Nothing here runs a job. [`crate::steps`] does
//! that, and re-exports these types.

#![warn(missing_docs)]

pub(crate) mod conversion;
mod join;
mod pass;
mod progress;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use conversion::{COLUMNS, conversion_of};
pub use join::Join;
pub use pass::{Pass, Work, Writes};
pub use progress::{Call, Outcome, Progress, StepReport};

use crate::format::Format;

/// Maximum number of steps of a job.
pub(crate) const MAX_STEPS: usize = 256;
/// Maximum number of sources of a step.
pub(crate) const MAX_SOURCES: usize = 16;
/// Maximum number of rounds of a repeated step.
pub(crate) const MAX_ROUNDS: u64 = 10_000;
/// Longest name of a step or an input, in bytes.
const LONGEST_NAME: usize = 64;

/// The inputs and the steps of a job. Steps run in this order, and the last one writes the output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Graph {
    /// The inputs; at least one.
    pub inputs: Vec<NamedInput>,
    /// The steps; at least one.
    pub steps: Vec<Step>,
}

/// An input of a job, which may consist of many files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedInput {
    /// Its name in `--input NAME=INPUT`.
    pub name: String,
    /// Format of the input's records, in the syntax of `--input-format`. If `None`, that flag decides.
    pub format: Option<String>,
}

/// A step: map, reduce or both, or a [concatenation](Step::concatenates).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The name by which later steps and reports refer to this step.
    pub name: String,
    /// The inputs and steps that this step reads. Several sources are joined by their keys.
    pub sources: Vec<Source>,
    /// Whether it shuffles and reduces.
    pub reduces: bool,
    /// If set, the step runs in rounds. Each round after the first reads the previous round's result in place of the
    /// last source.
    pub repeat: Option<Repeat>,
    /// If set, the step is a join whose function is called with one value from each of the two sources, instead of with
    /// all values of a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join: Option<Join>,
}

/// A source of a step: an input of the job, or the result of an earlier step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Name of the input or the step.
    pub name: String,
    /// Whether its records go through a map function.
    pub maps: bool,
    /// Whether it is the small side of a broadcast join: loaded into memory instead of being mapped.
    #[serde(default)]
    pub is_lookup: bool,
    /// For an input that is the first source of a [`Step::join`]: whether its map only stores it. If the second source
    /// can be broadcast, the join then reads the input itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_streamed: bool,
}

/// How often a step runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeat {
    /// Maximum number of rounds.
    pub most: u64,
    /// A condition that ends the repetition earlier.
    pub until: Option<Until>,
}

/// The condition that ends a repeated step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// Stop after a round in which the counter with this name stays at zero.
    Counter(String),
    /// Stop after a round that changes no key's values. A function of the step decides what counts as a change.
    Converged,
}

impl Graph {
    /// Checks names, limits, and that each step can read its sources.
    ///
    /// # Errors
    /// Returns a message that describes the first invalid step or input.
    pub fn check(&self) -> Result<(), String> {
        if let Some(format) = self.conversion() {
            let is_generated = *self == self.with_conversion(format);
            let converts_twice = self.without_conversion().conversion().is_some();
            if !is_generated || converts_twice {
                return Err("a step cannot have a space in its name".into());
            }
            return self.without_conversion().check();
        }

        if self.inputs.is_empty() || !(1..=MAX_STEPS).contains(&self.steps.len()) {
            return Err(format!("a job needs an input, and 1 to {MAX_STEPS} steps"));
        }

        let mut known = BTreeSet::new();
        for input in &self.inputs {
            add_name(&mut known, &input.name)?;
            input.format().map_err(|e| format!("the format of input {}: {e}", input.name))?;
        }

        for step in &self.steps {
            self.check_step(step, &known).map_err(|e| format!("step {} {e}", step.name.escape_debug()))?;
            add_name(&mut known, &step.name)?;
        }

        let last = self.steps.last().map(|step| step.name.as_str());
        for name in known {
            let is_read = self.readers(name).next().is_some();
            if !is_read && Some(name) != last {
                return Err(format!("no step reads {name}; remove it, or name it among the inputs of a step"));
            }
        }
        Ok(())
    }

    fn check_step(&self, step: &Step, known: &BTreeSet<&str>) -> Result<(), String> {
        if !(1..=MAX_SOURCES).contains(&step.sources.len()) {
            return Err(format!("must read 1 to {MAX_SOURCES} inputs"));
        }

        for (n, Source { name, maps, .. }) in step.sources.iter().enumerate() {
            if !known.contains(name.as_str()) {
                let known = Vec::from_iter(known.iter().copied()).join(", ");
                return Err(format!("reads {name:?}, which is neither an input nor an earlier step: {known}"));
            }

            if step.sources[..n].iter().any(|earlier| earlier.name == *name) {
                return Err(format!("reads {name} twice; to join it with itself, copy it in a step of its own"));
            }
            if !maps && self.input(name).is_some() {
                return Err(format!("needs a map function for {name}, which turns its records into pairs"));
            }
        }

        let maps_one_source = step.only_mapped().is_some();
        let reads_input = step.sources.iter().any(|source| self.input(&source.name).is_some());
        let maps_one_result = maps_one_source && !reads_input;
        let may_look_up = maps_one_result && step.sources.len() <= 2;
        if step.lookup().is_some() && !may_look_up {
            return Err("looks up keys, so it can map only one result of a step; do the rest in other steps".into());
        }

        let may_join = step.sources.len() == 2 && !maps_one_source;
        if step.join.is_some() && !may_join {
            return Err("has a join function, so it must read two inputs".into());
        }

        for (n, source) in step.sources.iter().enumerate() {
            let is_first_input = n == 0 && self.input(&source.name).is_some();
            let may_stream = is_first_input && step.join.is_some() && step.repeat.is_none();
            if source.is_streamed && !may_stream {
                return Err("can stream only an input that is the first source of a join".into());
            }
        }

        let Some(repeat) = &step.repeat else { return Ok(()) };
        if step.concatenates() {
            return Err("concatenates, so it cannot be repeated".into());
        }
        if !(1..=MAX_ROUNDS).contains(&repeat.most) {
            return Err(format!("must have 1 to {MAX_ROUNDS} rounds"));
        }
        if let Some(last) = step.sources.last()
            && self.input(&last.name).is_some()
        {
            return Err(format!(
                "is repeated, so its last input must be a step, whose pairs it replaces; parse {} in an earlier step",
                last.name
            ));
        }
        Ok(())
    }

    /// Checks that no step is a concatenation. If a step that a user wrote by hand looks like a concatenation, the user
    /// has forgotten its map or reduce function.
    ///
    /// # Errors
    /// Returns a message that names the function missing from the first such step.
    pub fn refuse_concatenation(&self) -> Result<(), String> {
        self.steps.iter().try_for_each(Step::refuse_concatenation)
    }

    /// A checksum of the graph without its conversion step.
    pub fn checksum(&self) -> u32 {
        crc32c::crc32c(self.without_conversion().to_string().as_bytes())
    }

    /// The number of the input with this name.
    pub(crate) fn input(&self, name: &str) -> Option<usize> {
        self.inputs.iter().position(|input| input.name == name)
    }

    /// The numbers of the steps that read the input or step with this name.
    pub(crate) fn readers(&self, name: &str) -> impl Iterator<Item = usize> {
        let reads = move |step: &Step| step.sources.iter().any(|source| source.name == name);
        (0..self.steps.len()).filter(move |&index| reads(&self.steps[index]))
    }

    /// The steps whose results `--keep-steps` writes: all but the last.
    pub fn kept(&self) -> &[Step] {
        self.own_steps().split_last().map_or(&[], |(_, kept)| kept)
    }

    /// Assigns the user's files to the job's inputs, and returns them in the order of the inputs. `unnamed` is used
    /// only if the job has a single input and `named` is empty.
    ///
    /// # Errors
    /// Fails if a name is unknown, or an input is missing.
    pub fn assign<T>(&self, mut named: BTreeMap<String, Vec<T>>, unnamed: Vec<T>) -> Result<Vec<Vec<T>>, String> {
        if named.is_empty() && self.inputs.len() == 1 {
            return Ok(vec![unnamed]);
        }

        let flags: Vec<String> = self.inputs.iter().map(|input| format!("--input {}=INPUT", input.name)).collect();
        let with_usage = |problem: String| format!("{problem}; the job takes {}", flags.join(" "));
        if let Some(name) = named.keys().find(|name| self.input(name).is_none()) {
            return Err(with_usage(format!("there is no input {name}")));
        }

        let files = |NamedInput { name, .. }: &NamedInput| {
            named.remove(name).ok_or_else(|| with_usage(format!("input {name} is missing")))
        };
        self.inputs.iter().map(files).collect()
    }
}

/// The graph as JSON.
impl std::fmt::Display for Graph {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// Parses and checks JSON.
impl std::str::FromStr for Graph {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let graph: Self =
            serde_json::from_slice(text.as_bytes()).map_err(|e| format!("the steps are described wrongly: {e}"))?;
        graph.check()?;
        Ok(graph)
    }
}

/// Whether `name` is valid for an input or a step. Names are restricted because they are used in folder names and
/// flags.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    if name.len() > LONGEST_NAME {
        return false;
    }
    name.starts_with(char::is_alphanumeric) && name.chars().all(is_plain)
}

fn add_name<'n>(known: &mut BTreeSet<&'n str>, name: &'n str) -> Result<(), String> {
    if !is_name(name) {
        return Err(format!(
            "{name:?} cannot be a name; use up to {LONGEST_NAME} letters, digits, '-' and '_', and begin with a letter \
             or digit"
        ));
    }

    let is_new = known.insert(name);
    if !is_new {
        return Err(format!("two inputs or steps have the name {name}; rename one"));
    }
    Ok(())
}

impl NamedInput {
    /// The parsed format.
    ///
    /// # Errors
    /// Fails if there is no such format.
    pub fn format(&self) -> Result<Option<Format>, String> {
        self.format.as_deref().map(str::parse).transpose()
    }
}

impl Step {
    /// Whether the step only concatenates the pairs of its sources. This is true for any step without a reduce
    /// function, except for a step that maps a single source.
    pub fn concatenates(&self) -> bool {
        !self.reduces && self.only_mapped().is_none()
    }

    pub(crate) fn refuse_concatenation(&self) -> Result<(), String> {
        if !self.concatenates() {
            return Ok(());
        }

        let needed =
            if self.sources.len() > 1 { "a reduce function to join its inputs" } else { "a map or a reduce function" };
        Err(format!("step {} needs {needed}", self.name.escape_debug()))
    }

    /// The source that is loaded into memory for lookups, if any.
    fn lookup(&self) -> Option<&Source> {
        self.sources.iter().find(|source| source.is_lookup)
    }

    /// If the step has exactly one source besides its lookup source, and that source has a map function, returns its
    /// index. Each round of such a step needs only one pass.
    pub(crate) fn only_mapped(&self) -> Option<usize> {
        let mut others = self.sources.iter().enumerate().filter(|(_, source)| !source.is_lookup);
        let (n, source) = others.next()?;
        if source.maps && others.next().is_none() { Some(n) } else { None }
    }
}

fn comma_separated<'s>(sources: impl Iterator<Item = &'s Source>) -> String {
    let names: Vec<_> = sources.map(|source| source.name.as_str()).collect();
    names.join(", ")
}

/// What the step does, as `--explain` prints it.
impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if conversion_of(&self.name).is_some() {
            return f.write_str("convert each part");
        }

        let all_sources = comma_separated(self.sources.iter());
        let mapped = comma_separated(self.sources.iter().filter(|source| source.maps));
        if !mapped.is_empty() {
            write!(f, "map {mapped}")?;
            if let Some(lookup) = self.lookup() {
                write!(f, ", with {} in memory", lookup.name)?;
            }
            if self.reduces || self.concatenates() {
                f.write_str("; ")?;
            }
        }

        let joins_by_key = self.sources.len() > 1 && self.lookup().is_none();
        match (&self.sources[..], self.join) {
            ([left, right], Some(join)) => f.write_str(&join.describe([&left.name, &right.name]))?,
            _ if self.concatenates() => write!(f, "concatenate {all_sources} into even parts")?,
            _ if joins_by_key => write!(f, "sort and join {all_sources} by key; reduce")?,
            _ if !self.reduces => {}
            _ if mapped.is_empty() => write!(f, "sort {all_sources} by key; reduce")?,
            _ => write!(f, "sort by key; reduce")?,
        }

        let Some(Repeat { most, until }) = &self.repeat else { return Ok(()) };
        let Some(last) = self.sources.last() else { return Ok(()) };
        write!(f, "; repeat with the result in place of {}", last.name)?;
        match until {
            None => write!(f, ", for {most} rounds"),
            Some(Until::Counter(name)) => write!(f, " until counter {name} stays 0, at most {most} rounds"),
            Some(Until::Converged) => write!(f, " until it converges, at most {most} rounds"),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses a graph from a string such as `in other | a=in*,other* | b=a!3`: first the inputs, then each step with
    /// its sources. `*` marks a mapped source, and `?` a lookup source. A leading `-` marks a step without reduce, and
    /// `!N` repeats a step N times.
    pub(in crate::graph) fn graph(text: &str) -> Graph {
        let mut words = text.split('|').map(str::trim);
        let input = |name: &str| NamedInput { name: name.into(), format: None };
        let inputs = words.next().unwrap().split(' ').map(input).collect();
        let step = |word: &str| {
            let (word, rounds) = word.split_once('!').map_or((word, None), |(word, n)| (word, n.parse().ok()));
            let (name, sources) = word.split_once('=').unwrap();
            let source = |word: &str| Source {
                name: word.trim_end_matches(['*', '?']).into(),
                maps: word.ends_with('*'),
                is_lookup: word.ends_with('?'),
                is_streamed: false,
            };
            Step {
                name: name.trim_start_matches('-').into(),
                sources: sources.split_terminator(',').map(source).collect(),
                reduces: !name.starts_with('-'),
                repeat: rounds.map(|most| Repeat { most, until: None }),
                join: None,
            }
        };
        Graph { inputs, steps: words.map(step).collect() }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, message) in [
            ("in", "1 to 256 steps"),
            ("in | a=", "step a must read 1 to 16 inputs"),
            ("in | a=b* | b=in*", "step a reads \"b\", which is neither an input nor an earlier step: in"),
            ("in | a=in*,in*", "step a reads in twice"),
            ("in | a=in", "step a needs a map function for in"),
            ("in x | -a=in*,x*", "step a needs a reduce function"),
            ("in | a=in* | -b=a", "step b needs a map or a reduce function"),
            ("in | a=in* | -b=a!2", "step b concatenates, so it cannot be repeated"),
            ("in | a=in* | b=a!0", "step b must have 1 to 10000 rounds"),
            ("in | a=in*!2", "step a is repeated, so its last input must be a step"),
            ("in | a=in* | b=in*,a?", "step b looks up keys"),
            ("in | a=in* | b=a* | c=a,b?", "step c looks up keys"),
            ("in | a=in* | b=a* | c=a* | d=a*,b*,c?", "step d looks up keys"),
            ("in x | a=in*", "no step reads x"),
            ("in | a=in* | b=in*", "no step reads a"),
            ("in | in=in*", "two inputs or steps have the name in"),
            ("in | ../a=in*", "\"../a\" cannot be a name"),
            ("in | _a=in*", "\"_a\" cannot be a name"),
        ] {
            let e = graph(text).check().and_then(|()| graph(text).refuse_concatenation()).unwrap_err();
            assert!(e.contains(message), "{text}: {e}");
        }
        graph("in x | -a=in* | b=x*,a!10000 | c=b").check().unwrap();
    }

    #[test]
    fn files_are_assigned_to_inputs_by_name() {
        let named = |names: &[&str]| names.iter().map(|name| (name.to_string(), vec![name.len()])).collect();
        let (one, two) = (graph("in | a=in*"), graph("x yy | a=x*,yy*"));
        assert_eq!(one.assign(named(&[]), vec![7]), Ok(vec![vec![7]]));
        assert_eq!(two.assign(named(&["yy", "x"]), vec![]), Ok(vec![vec![1], vec![2]]));
        let takes = "the job takes --input x=INPUT --input yy=INPUT";
        assert_eq!(two.assign(named(&[]), vec![7]), Err(format!("input x is missing; {takes}")));
        assert_eq!(two.assign(named(&["x", "y"]), vec![]), Err(format!("there is no input y; {takes}")));
    }
}
