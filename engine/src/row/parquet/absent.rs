//! Stubs for batches and for the Parquet reader and writer, in builds without the `parquet` feature. None of these
//! types can be constructed.

#![expect(missing_docs, reason = "the real items have the documentation")]

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::ops::Range;

use super::columns::Columns;
use super::{Cells, Column, Derived, FolderColumn, Group, Level, Outline, ReadAt, Scan, StoredField, Value};
use crate::codec::Compression;
use crate::error::Message;

const ABSENT: &str = "this program was built without Parquet; build it with the feature parquet";

pub(crate) fn check_feature() -> Result<(), &'static str> {
    Err(ABSENT)
}

pub(crate) fn parse_moment(_: &str) -> Option<Value<'static>> {
    None
}

pub(crate) mod geo {
    pub(crate) const KEY: &str = "geo";

    pub(crate) fn merged(_: &str, _: &str) -> Option<String> {
        None
    }
}

/// Defines stub methods for an uninhabited type.
macro_rules! unreachable_methods {
    ($($vis:vis fn $name:ident($self:ident: $this:ty $(, $argument:ty)*) -> $result:ty;)*) => {$(
        $vis fn $name($self: $this $(, _: $argument)*) -> $result {
            match $self.0 {}
        }
    )*};
}

#[derive(Clone, Debug)]
pub struct Batch(Infallible);

impl Batch {
    pub fn rows(&self) -> impl ExactSizeIterator<Item = Result<Value<'_>, Message>> {
        std::iter::empty()
    }

    pub fn of_rows(_: &[Value<'_>]) -> Option<Self> {
        None
    }

    pub fn of_cells(_: &[&[u8]], _: &[Cells<'_>], _: usize) -> Option<Self> {
        None
    }

    pub(crate) fn agreed_types(_: Option<&Self>, _: &[&[u8]]) -> Option<Self> {
        None
    }

    pub(crate) fn of_typed_cells(_: &[String], _: &[Cells<'_>], _: Option<&Self>) -> Option<Self> {
        None
    }

    pub fn of_unpadded_rows(_: &[Value<'_>]) -> Option<Self> {
        None
    }

    pub fn of_exact_rows(_: &[Value<'_>]) -> Option<Self> {
        None
    }

    pub(crate) fn of_nulls(_: usize) -> Option<Self> {
        None
    }

    pub(crate) fn of_types(_: &[String], _: &BTreeMap<String, StoredField>) -> Option<Self> {
        None
    }

    pub(crate) fn of_derived_types(_: &BTreeMap<&str, (&StoredField, Derived)>) -> Option<Self> {
        None
    }

    pub fn outline(_: &[Value<'_>]) -> Option<Outline> {
        None
    }

    pub fn concatenated(_: &[Self]) -> Option<Self> {
        None
    }

    pub(crate) fn in_order(batches: Vec<Self>, _: &[(usize, usize)], _: bool) -> Vec<Self> {
        batches
    }

    pub fn blank(_: &[Self], _: usize) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    pub fn read_arrow(_: &[u8]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    pub fn read_own_arrow(_: &[u8]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    pub fn of_objects(_: &[&[u8]]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    pub(crate) fn of_exact_cells(_: &[&str], _: &[Vec<&Value<'_>>], _: usize) -> Option<Self> {
        None
    }

    pub fn of_columns(_: usize, _: &[(&str, &Self, usize)]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    pub fn of_numbers(_: usize, _: &str, _: &[u8], _: &[Level], _: &[u32]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    unreachable_methods! {
        pub fn len(self: &Self) -> usize;
        pub fn size(self: &Self) -> usize;
        pub fn only(self: &Self, &[u32]) -> Result<Self, String>;
        pub fn is_empty(self: &Self) -> bool;
        pub fn names(self: &Self) -> Vec<&str>;
        pub fn cells(self: &Self, usize) -> Result<Vec<Value<'_>>, Message>;
        pub fn column(self: &Self, usize) -> Result<Column<'_>, Message>;
        pub fn plain_column(self: &Self, usize) -> Option<Column<'_>>;
        pub fn with_columns_replaced(self: &Self, &[(usize, Self)]) -> Result<Self, String>;
        pub fn unscaled(self: &Self, usize) -> Option<(Vec<Value<'static>>, u8)>;
        pub fn without_labels_of(self: &Self, &BTreeSet<String>) -> Self;
        pub fn has_unread_columns(self: &Self) -> bool;
        pub fn whole_row(self: &Self, usize) -> Option<Self>;
        pub fn select(self: &Self, &[impl AsRef<str>]) -> Option<Self>;
        pub fn write_arrow(self: &Self, &mut Vec<u8>) -> Result<(), String>;
        pub fn take(self: &Self, &[u32]) -> Result<Self, String>;
        pub fn slice(self: &Self, usize, usize) -> Self;
        pub fn decoded_size(self: &Self) -> usize;
        pub fn column_with_own_order(self: &Self) -> Option<&str>;
        pub fn has_types(self: &Self) -> bool;
        pub fn nullable(self: &Self) -> Result<Self, String>;
        pub fn only_metadata(self: &Self) -> Option<Self>;
        pub fn is_only_metadata(self: &Self) -> bool;
        pub fn without_metadata(self: &Self) -> Self;
        pub fn shares_values(self: &Self) -> bool;
        pub fn is_like(self: &Self, &Self) -> bool;
        pub fn has_schema_of(self: &Self, &Self) -> bool;
        pub fn evolved(self: &Self, &Self) -> Result<Self, String>;
        pub fn groups(self: &Self, &[String], usize) -> Option<Vec<Self>>;
        pub fn template(self: &Self) -> Result<Self, String>;
        pub fn row_sizes(self: &Self) -> Result<Vec<usize>, String>;
        pub fn can_be_gathered(self: &Self) -> bool;
        pub fn objects(self: &Self, usize) -> Option<Vec<Option<&[u8]>>>;
        pub fn is_column_of_objects(self: &Self, usize) -> bool;
        pub fn has_objects(self: &Self) -> bool;
        pub(crate) fn has_nulls(self: &Self, usize) -> bool;
        pub(crate) fn has_opaque_values(self: &Self) -> bool;
        pub(crate) fn row(self: &Self, usize) -> Result<Value<'_>, Message>;
        pub(crate) fn describe_types(self: &Self, &[(&str, &str, Derived)]) -> Result<Vec<u8>, String>;
        pub(crate) fn explode(self: &Self, &[String], bool, u64) -> Option<(Self, Vec<u32>, bool)>;
        pub(crate) fn unnest(self: &Self, &BTreeSet<String>, Option<&str>) -> Option<Self>;
        pub(crate) fn cast(self: &Self, &BTreeMap<String, StoredField>, bool) -> Option<Self>;
        pub(crate) fn has_types_of(self: &Self, &BTreeMap<String, StoredField>) -> bool;
        pub fn check_depth(self: &Self) -> Result<(), String>;
        pub(crate) fn bytes(self: &Self) -> usize;
        pub(crate) fn reached(self: &Self) -> u64;
        pub(crate) fn reaching(self: Self, u64) -> Self;
        pub(crate) fn type_names(self: &Self) -> Vec<String>;
        pub fn plain_type_names(self: &Self) -> Vec<&'static str>;
        pub(crate) fn columns(self: &Self) -> Columns;
        pub(crate) fn typed_columns(self: &Self) -> Columns;
        pub(crate) fn written_with(self: &Self, &Self) -> Result<Self, String>;
        pub(crate) fn has_columns_of(self: &Self, &Self) -> bool;
        pub(crate) fn widened_in(self: &Self, &Self) -> Vec<super::Widened>;
    }
}

pub(crate) struct Source(Infallible);

impl Source {
    pub(crate) fn new(batch: &Batch, _: Option<&Self>) -> Result<Self, String> {
        match batch.0 {}
    }

    pub(crate) fn gather(_: &[&Self], _: &[(usize, usize)]) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    unreachable_methods! {
        pub(crate) fn batch(self: &Self) -> Result<Batch, String>;
        pub(crate) fn kind(self: &Self) -> crate::mem::digest::Digest;
        pub(crate) fn schema_bytes(self: &Self) -> usize;
        pub(crate) fn row_sizes(self: &Self) -> Vec<usize>;
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Declared(Infallible);

impl Declared {
    pub(crate) fn decode(_: &[u8]) -> Option<Self> {
        None
    }

    unreachable_methods! {
        pub(crate) fn nullable(self: &Self) -> Self;
        pub(crate) fn agreed(self: &Self, &Self) -> Option<Self>;
        pub(crate) fn encode(self: &Self) -> Vec<u8>;
    }
}

#[derive(Clone, PartialEq)]
pub(crate) struct Layout(Infallible);

impl Layout {
    pub(crate) fn of(_: &Columns) -> Result<Self, String> {
        Err(ABSENT.into())
    }

    unreachable_methods! {
        pub(crate) fn check(self: &Self, &Value<'_>) -> Result<(), Message>;
        pub(crate) fn batch_of_row(self: &Self, &Value<'_>) -> Option<Batch>;
        pub(crate) fn fit(self: &Self, &Batch) -> Result<Batch, (usize, Message)>;
    }
}

pub(crate) struct Reader(Infallible);

impl Reader {
    pub(crate) fn open(_: ReadAt, _: u64) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, ABSENT))
    }

    unreachable_methods! {
        pub(crate) fn repeated(self: &Self, &[String]) -> Option<&str>;
        pub(crate) fn partition_columns_not_in_file(self: &Self, Vec<FolderColumn>) -> Vec<FolderColumn>;
        pub(crate) fn select(self: &mut Self, &[String], &Scan, Vec<FolderColumn>, Option<&Batch>) -> Result<(), String>;
        pub(crate) fn all_columns(self: Self) -> Option<Batch>;
        pub(crate) fn only_columns(self: &Self) -> Option<Batch>;
        pub(crate) fn partition_values(self: &Self) -> Option<&Batch>;
        pub(crate) fn compression(self: &Self) -> Option<Compression>;
        pub(crate) fn slice(self: &mut Self, usize) -> ();
        pub(crate) fn limit(self: &mut Self, u64, std::sync::Arc<dyn crate::scratch::Scratch>) -> ();
        pub(crate) fn decode_only(self: &mut Self, &[String]) -> ();
        pub(crate) fn groups(self: &Self, Range<u64>) -> Vec<Group>;
        pub(crate) fn chunks(self: &Self, &Group) -> Vec<Range<u64>>;
        pub(crate) fn batches(self: &Self, &Group) -> std::iter::Empty<io::Result<Batch>>;
    }
}

pub(crate) struct Writer<W>(Infallible, PhantomData<W>);

impl<W: Write + Send> Writer<W> {
    pub(crate) fn new(_: Layout, _: Option<Compression>, _: W) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, ABSENT))
    }

    unreachable_methods! {
        pub(crate) fn layout(self: &Self) -> &Layout;
        pub(crate) fn destination(self: &mut Self) -> &mut W;
        pub(crate) fn set_partition(self: &mut Self, &Batch) -> io::Result<()>;
        pub(crate) fn push(self: &mut Self, &[u8]) -> io::Result<()>;
        pub(crate) fn write(self: &mut Self, &Batch) -> io::Result<()>;
        pub(crate) fn size(self: &Self) -> u64;
        pub(crate) fn unwritten_size(self: &Self) -> usize;
        pub(crate) fn write_rows(self: &mut Self) -> io::Result<()>;
        pub(crate) fn finish(self: Self) -> io::Result<W>;
    }
}
