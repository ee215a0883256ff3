//! Stands for the Parquet reader and writer in a build without the feature `parquet`. None of them can be created.

use std::convert::Infallible;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::ops::Range;

use super::schema::Fields;
use super::{Group, ReadAt, Value};
use crate::codec::Compression;

const ABSENT: &str = "this program was built without Parquet; build it with the feature parquet";

pub(crate) fn check_feature() -> Result<(), &'static str> {
    Err(ABSENT)
}

/// Consecutive rows of a Parquet file.
#[derive(Debug)]
pub struct Batch(Infallible);

impl Batch {
    /// The rows.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = Result<Value<'_>, String>> {
        std::iter::empty()
    }

    /// Appends the rows as a stream in Arrow's IPC format.
    ///
    /// # Errors
    /// Never fails.
    pub fn write_arrow(&self, _: &mut Vec<u8>) -> Result<(), String> {
        match self.0 {}
    }
}

pub(crate) struct Reader(Infallible);

impl Reader {
    pub(crate) fn open(_: ReadAt, _: u64) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, ABSENT))
    }

    pub(crate) fn repeated(&self, _: &[String]) -> Option<&str> {
        match self.0 {}
    }

    pub(crate) fn select(&mut self, _: &[String], _: Vec<(String, Value<'static>, bool)>) -> Result<(), String> {
        match self.0 {}
    }

    pub(crate) fn slice(&mut self, _: usize) {
        match self.0 {}
    }

    pub(crate) fn groups(&self, _: Range<u64>) -> Vec<Group> {
        match self.0 {}
    }

    pub(crate) fn chunks(&self, _: &Group) -> Vec<Range<u64>> {
        match self.0 {}
    }

    pub(crate) fn batches(&self, _: &Group) -> std::iter::Empty<io::Result<Batch>> {
        match self.0 {}
    }
}

pub(crate) struct Writer<W>(Infallible, PhantomData<W>);

impl<W: Write + Send> Writer<W> {
    pub(crate) fn new(_: &Fields, _: Option<Compression>, _: W) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, ABSENT))
    }

    pub(crate) fn check(&self, _: &Value<'_>) -> Result<(), String> {
        match self.0 {}
    }

    pub(crate) fn push(&mut self, _: &[u8]) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        match self.0 {}
    }
}
