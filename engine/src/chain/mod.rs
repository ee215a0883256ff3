//! Jobs of several steps in Rust. A program builds a [`Chain`] from typed functions, and registers it as one app with
//! [`Entry::chain`](crate::registry::Entry::chain).
//!
//! This module type-checks the user's functions, and then erases their types. Its submodules are:
//!
//! - `source`, `pairs`, `group`, `lookup` and `rounds`: the types that a chain's functions use.
//! - `join`: inner and left joins.
//! - `dataset`: the file format of a step's result.
//! - `apps`: the apps that run the functions on encoded values. `short_bytes` is the value type of the grouping app.
//! - `passes`: picks the app and the functions for each pass of [`steps`].
//! - `job`: the [`Job`] of a whole chain. `audit` finds mistakes in its functions.

#![warn(missing_docs)]

mod apps;
mod audit;
mod dataset;
mod group;
mod job;
mod join;
mod lookup;
mod pairs;
mod passes;
mod rounds;
mod short_bytes;
mod source;

use std::sync::Arc;

pub use group::{Group, GroupIter};
pub(crate) use job::ChainFlags;
pub(crate) use join::or_none;
pub use lookup::Lookup;
pub(crate) use pairs::WriteRecord;
pub use pairs::{Pairs, Show};
pub use rounds::Rounds;
pub use source::{Dataset, Input, Source};
#[cfg(feature = "fuzz")]
pub(crate) use {dataset::slices, lookup::Table};

use crate::app::{Fixed, Format, Value};
use crate::job::{AppJob, Job};
use crate::sort::compact;
use crate::steps::{self, Graph, NamedInput, Step};
use apps::{Folding, Map, Mapper, Reduce};
use pairs::{Type, Writer};
use source::{Origin, Untyped};

/// The inputs and steps of a job. Steps run in the order in which they are added, and the last one writes the output.
///
/// Mistakes that types cannot prevent, such as a name that is used twice, are reported before the job starts.
#[derive(Default)]
pub struct Chain {
    inputs: Vec<NamedInput>,
    steps: Vec<Code>,
    /// The first mistake found while the chain was built. It is reported before the job starts.
    mistake: Option<String>,
    /// An equivalent chain with a separate step for each function. Audits use it if possible.
    pub(crate) unfused: Option<Arc<Chain>>,
}

/// A step and its functions.
struct Code {
    name: String,
    /// One source, or the two sides of a join.
    sources: Vec<Untyped>,
    reducer: Reducer,
    /// Map functions of a broadcast join: the first reads the left source, the second the right. A left join has only the
    /// first, and other steps have none.
    probes: Vec<Map>,
    result: Type,
    repeat: Option<rounds::Repeat>,
    /// The name by which error messages refer to the step's functions. Set for steps that the user did not name.
    author: Option<String>,
    /// Whether the reduce function must be independent of the order of values.
    commutes: bool,
}

/// What a step does with the pairs of its sources.
enum Reducer {
    /// No shuffle: the mapped pairs are the result.
    None,
    /// No shuffle: the sources are concatenated.
    Concat,
    Group(Reduce),
    /// Folds the values. The closure builds the job, because folding is the only case in which the pipeline must be
    /// compiled for the value type.
    Fold(Box<dyn Fn(Mapper, Writer) -> Box<dyn Job> + Send + Sync>),
}

impl Chain {
    /// Adds an input of the job. Users give it files with `--input NAME=INPUT`, and choose its format.
    pub fn input(&mut self, name: &str) -> Input {
        self.inputs.push(NamedInput { name: name.into(), format: None });
        Input(self.inputs.len() - 1)
    }

    /// Adds an input that always has this format.
    pub fn input_as(&mut self, name: &str, format: Format) -> Input {
        self.inputs.push(NamedInput { name: name.into(), format: Some(format.to_string()) });
        Input(self.inputs.len() - 1)
    }

    /// Adds a step that only maps. It sorts nothing: its pairs stay in input order.
    pub fn map<V: Show>(&mut self, name: &str, source: Source<V>) -> Dataset<V> {
        self.add(name, vec![source.untyped], Reducer::None)
    }

    /// Adds a step that calls `reduce` with each key and its values, in input order.
    pub fn reduce<V: Value, W: Show>(
        &mut self,
        name: &str,
        source: impl Into<Source<V>>,
        reduce: impl Fn(&[u8], Group<'_, V>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Dataset<W> {
        let reduce: Reduce = Arc::new(move |key, [values, _], out| reduce(key, values.typed(), &mut out.typed()));
        self.add(name, vec![source.into().untyped], Reducer::Group(reduce))
    }

    /// Adds a step that combines the values of each key into one, and calls `reduce` with it. It holds one value for
    /// each key, whereas [`Chain::reduce`] holds all values.
    ///
    /// `combine` must be associative and commutative. Float addition is not exactly associative, so the last digits of
    /// such sums vary from run to run. Use integers if each run must give the same bytes.
    pub fn fold<V: Fixed, W: Show>(
        &mut self,
        name: &str,
        source: impl Into<Source<V>>,
        combine: impl Fn(&mut V, V) + Send + Sync + 'static,
        reduce: impl Fn(&[u8], V, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Dataset<W> {
        let reduce: apps::Finish<V> = Arc::new(move |key, total, out| reduce(key, total, &mut out.typed()));
        let combine = Arc::new(combine);
        let job = move |mapper, writer| -> Box<dyn Job> {
            Box::new(AppJob(Folding { mapper, combine: combine.clone(), reduce: reduce.clone(), writer }))
        };
        self.add(name, vec![source.into().untyped], Reducer::Fold(Box::new(job)))
    }

    /// Adds a step that calls `reduce` with each key of either source, and its values in both. One of the two groups may
    /// be empty, so this is a full join.
    ///
    /// Both sources are sorted. [`Chain::inner_join`] and [`Chain::left_join`] avoid the sort if one source is small.
    pub fn join<L: Value, R: Value, W: Show>(
        &mut self,
        name: &str,
        left: impl Into<Source<L>>,
        right: impl Into<Source<R>>,
        reduce: impl Fn(&[u8], Group<'_, L>, Group<'_, R>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Dataset<W> {
        let reduce: Reduce =
            Arc::new(move |key, [left, right], out| reduce(key, left.typed(), right.typed(), &mut out.typed()));
        self.add(name, vec![left.into().untyped, right.into().untyped], Reducer::Group(reduce))
    }

    /// Repeats a step. `add` must add exactly one step, which reads the dataset passed to `add`. That dataset is
    /// `start` in the first round, and the previous round's result in later rounds. Returns the result of the last
    /// round.
    pub fn repeat<V: Show>(
        &mut self,
        start: Dataset<V>,
        rounds: Rounds<V>,
        add: impl FnOnce(&mut Self, Dataset<V>) -> Dataset<V>,
    ) -> Dataset<V> {
        let before = self.steps.len();
        let result = add(self, start);
        let reads_start = |code: &Code| code.reads().any(|(origin, _)| origin == Origin::Step(start.step));
        let returns_new_step = result.step == before;
        match &mut self.steps[before..] {
            [code] if returns_new_step && reads_start(code) => {
                code.repeat = Some(rounds.starting_from(start.step));
            }
            _ => {
                let message =
                    "the function of repeat must add one step, which reads the given dataset, and return its result";
                self.mistake.get_or_insert(message.into());
            }
        }
        result
    }

    /// Adds a step that concatenates `datasets`. It must not be the last step of the chain.
    pub(crate) fn concat<V: Show>(&mut self, name: &str, datasets: &[Dataset<V>]) -> Dataset<V> {
        let sources = datasets.iter().map(|dataset| Source::from(*dataset).untyped).collect();
        self.add(name, sources, Reducer::Concat)
    }

    fn add<V: Show>(&mut self, name: &str, sources: Vec<Untyped>, reducer: Reducer) -> Dataset<V> {
        let result = Type::of::<V>();
        let probes = Vec::new();
        self.steps.push(Code {
            name: name.into(),
            sources,
            reducer,
            probes,
            result,
            repeat: None,
            author: None,
            commutes: false,
        });
        Dataset::new(self.steps.len() - 1)
    }

    /// Sets how a step writes its pairs when they go to an output instead of a dataset.
    pub(crate) fn write_as<V>(&mut self, step: Dataset<V>, write: WriteRecord) {
        self.steps[step.step].result.write = write;
    }

    /// Sets the name that messages use for the functions of a step.
    pub(crate) fn attribute<V>(&mut self, step: Dataset<V>, author: String) {
        self.steps[step.step].author = Some(author);
    }

    /// Makes audits report a mistake if the result of a step depends on the order of its values.
    pub(crate) fn must_commute<V>(&mut self, step: Dataset<V>) {
        self.steps[step.step].commutes = true;
    }

    /// Builds and validates the graph of the steps.
    fn graph(&self) -> Result<Graph, String> {
        if let Some(mistake) = &self.mistake {
            return Err(mistake.clone());
        }

        let name = |origin| match origin {
            Origin::Input(n) => self.inputs.get(n).map(|input| input.name.clone()),
            Origin::Step(n) => self.steps.get(n).map(|code| code.name.clone()),
        };
        let source = |(origin, untyped): (Origin, Option<&Untyped>)| steps::Source {
            name: name(origin).unwrap_or_default(),
            maps: untyped.is_some_and(|source| source.map.is_some()),
            is_lookup: untyped.is_none(),
            is_streamed: false,
        };

        let step = |code: &Code| Step {
            name: code.name.clone(),
            sources: code.reads().map(source).collect(),
            reduces: !matches!(code.reducer, Reducer::None | Reducer::Concat),
            repeat: code.repeat.as_ref().map(|repeat| repeat.limit.clone()),
            join: code.join(),
        };
        let graph = Graph { inputs: self.inputs.clone(), steps: self.steps.iter().map(step).collect() };
        graph.check()?;

        for (step, code) in graph.steps.iter().zip(&self.steps) {
            if !matches!(code.reducer, Reducer::Concat) {
                step.refuse_concatenation()?;
            }
        }
        Ok(graph)
    }
}

impl Code {
    /// The inputs and datasets that the step reads. Each comes with its `Untyped` source, or with `None` if the dataset
    /// is only used for lookups. A repeated step lists its start dataset last, because each new round replaces the last
    /// source with the previous result.
    fn reads(&self) -> impl Iterator<Item = (Origin, Option<&Untyped>)> {
        let mut reads: Vec<_> = self.sources.iter().map(|source| (source.origin, Some(source))).collect();
        for source in &self.sources {
            if let Some(step) = source.lookup {
                reads.push((Origin::Step(step), None));
            }
        }

        let is_start = |origin| self.repeat.as_ref().is_some_and(|repeat| origin == Origin::Step(repeat.start));
        compact::sort_by(&mut reads, |(a, _), (b, _)| is_start(*a).cmp(&is_start(*b)));
        reads.into_iter()
    }
}
