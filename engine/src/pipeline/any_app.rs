//! Type-erased apps. Only the loops over records and keys are compiled for each app; the code that plans a job and
//! drives these loops is compiled once. The methods of these traits are never called per record, so dynamic dispatch
//! costs little.

use super::Pipeline;
use super::outputs::Outputs;
use super::reduce::Check;
use crate::app::{App, Format, Output, Shuffle};
use crate::combine::slots::{Fold, Group};
use crate::error::Error;
use crate::input::load::Loaded;
use crate::reduce::{CombineOnly, Reduce as _, Reducer};
use crate::sort::buffer::{Entry, ShapeTable, Shapes, SortBuffer, SortBufferEmitter};
use crate::sort::ranges::Ranges;
use crate::spill::reduce::{reduce_entries, reduce_merge};
use crate::spill::runs::Merged;
use crate::stats::Tally;
use crate::value::Value;

/// Any [`App`]. Methods without a comment forward to `App`.
pub(crate) trait AnyApp: Sync {
    fn shuffle(&self) -> Shuffle;
    fn format(&self) -> Format;
    fn top(&self) -> Option<usize>;
    fn columns(&self) -> &'static [&'static str];
    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)>;
    /// Whether the shuffle is [`Shuffle::Fold`] and [`App::has_few_keys`] is true.
    fn folds_to_few_keys(&self) -> bool;
    fn takes_batches(&self) -> bool;
    /// Whether the app's values may point into the input.
    fn values_refer(&self) -> bool;
    /// The app, if its shuffle is [`Shuffle::Sort`].
    fn sorting(&self) -> Option<&dyn SortingApp>;
    /// Maps all input of the pipeline, and reduces it into the outputs.
    fn run(&self, pipeline: &Pipeline<'_>, outputs: &Outputs<'_>) -> Result<(), Error>;
    /// Reduces all keys of a merge. With `combines_only`, combines their values and writes them as pairs instead.
    fn reduce_merge(
        &self,
        combines_only: bool,
        merge: Merged,
        out: &mut Output<'_>,
        check: &mut Check<'_>,
    ) -> Result<(), Error>;
}

/// The type-erased map and reduce loops of an app that sorts.
pub(crate) trait SortingApp: Sync {
    fn is_identity(&self) -> bool;
    /// Maps a chunk into a sort buffer.
    fn map_into_buffer(
        &self,
        buffer: &mut SortBuffer,
        tally: &mut Tally,
        ranges: &Ranges,
        shapes: &Shapes,
        loaded: &Loaded<'_>,
    );
    /// Reduces sorted entries of sort buffers. With `combines_only`, writes them as pairs instead.
    fn reduce_entries(&self, combines_only: bool, entries: &[Entry], shapes: &ShapeTable, out: &mut Output<'_>);
}

// The branches on the shuffle are `const`, so that each app compiles only the code for its own kind of shuffle.
impl<A: App> AnyApp for A {
    fn shuffle(&self) -> Shuffle {
        A::SHUFFLE
    }

    fn format(&self) -> Format {
        App::format(self)
    }

    fn takes_batches(&self) -> bool {
        App::takes_batches(self)
    }

    fn top(&self) -> Option<usize> {
        App::top(self)
    }

    fn columns(&self) -> &'static [&'static str] {
        App::columns(self)
    }

    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        App::extra_files(self, inputs)
    }

    fn folds_to_few_keys(&self) -> bool {
        A::SHUFFLE == Shuffle::Fold && self.has_few_keys()
    }

    fn values_refer(&self) -> bool {
        A::Value::REFERS
    }

    fn sorting(&self) -> Option<&dyn SortingApp> {
        if const { matches!(A::SHUFFLE, Shuffle::Sort) } { Some(self) } else { None }
    }

    fn run(&self, pipeline: &Pipeline<'_>, outputs: &Outputs<'_>) -> Result<(), Error> {
        if const { matches!(A::SHUFFLE, Shuffle::Fold) } {
            pipeline.with_tables(self, &|| Fold(self), outputs)
        } else if const { matches!(A::SHUFFLE, Shuffle::Group) } {
            let budget = pipeline.shared.share() * 3 / 4;
            pipeline.with_tables(self, &|| Group::new(self, budget), outputs)
        } else {
            pipeline.with_sort_buffers(self, outputs)
        }
    }

    fn reduce_merge(
        &self,
        combines_only: bool,
        merge: Merged,
        out: &mut Output<'_>,
        check: &mut Check<'_>,
    ) -> Result<(), Error> {
        if combines_only {
            let combiner = CombineOnly(self);
            reduce_merge(&|key, values, out| combiner.reduce(key, values, out), merge, out, check)
        } else {
            let reducer = Reducer(self);
            reduce_merge(&|key, values, out| reducer.reduce(key, values, out), merge, out, check)
        }
    }
}

impl<A: App> SortingApp for A {
    fn is_identity(&self) -> bool {
        App::is_identity(self)
    }

    fn map_into_buffer(
        &self,
        buffer: &mut SortBuffer,
        tally: &mut Tally,
        ranges: &Ranges,
        shapes: &Shapes,
        loaded: &Loaded<'_>,
    ) {
        let mut emitter = SortBufferEmitter::new(buffer, tally, ranges, shapes, &loaded.chunk, loaded.stable);
        self.map(&loaded.chunk, &mut emitter);
    }

    fn reduce_entries(&self, combines_only: bool, entries: &[Entry], shapes: &ShapeTable, out: &mut Output<'_>) {
        if combines_only {
            reduce_entries(CombineOnly(self), entries, shapes, out);
        } else {
            reduce_entries(Reducer(self), entries, shapes, out);
        }
    }
}
