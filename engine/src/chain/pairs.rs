//! The pairs that the functions of a chain emit, and how they reach a shuffle, a dataset or the output.

use std::fmt::Display;
use std::io::Write as _;
use std::marker::PhantomData;

use super::dataset;
use crate::app::{ByteSet, Bytes, Chunk, Emit, Fixed, Output, Value};
use crate::error::{CodeFailed, Error, excerpt};
use crate::format::records::DAMAGED;
use crate::output::is_full;

/// Receives the pairs that a chain's function emits. The values have type `V`.
pub struct Pairs<'p, V> {
    out: Out<'p>,
    values: PhantomData<fn(V)>,
}

impl<V: Value> Pairs<'_, V> {
    /// Emits a pair.
    #[inline(always)]
    pub fn emit(&mut self, key: &[u8], value: V::Ref<'_>) {
        let Out { destination, buffer } = &mut self.out;
        V::with_encoded(
            value,
            buffer,
            #[inline(always)]
            |encoded| destination.emit(key, encoded),
        );
    }

    /// Emits a pair that `write` encodes. `write` gets an empty buffer, appends the key and then the value, and returns
    /// the length of the key.
    #[inline(always)]
    pub(crate) fn emit_written<E>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<usize, E>) -> Result<(), E> {
        let Out { destination, buffer } = &mut self.out;
        buffer.clear();
        let key_len = write(buffer)?;
        destination.emit(&buffer[..key_len], &buffer[key_len..]);
        Ok(())
    }

    /// Emits each of [`Chunk::tokens`] as a key with the same encoded value.
    pub(crate) fn emit_under_tokens(&mut self, chunk: &Chunk<'_>, set: &ByteSet, value: &[u8]) {
        match self.out.destination.dataset {
            Some(_) => chunk.tokens(set, |token| self.out.destination.emit(token, value)),
            None => self.out.destination.sink.emit_tokens(chunk, set, value),
        }
    }

    /// Adds to a counter of the job.
    pub fn count(&mut self, counter: &'static str, n: u64) {
        self.out.destination.sink.count(counter, n);
    }

    /// Reports a bad record, which by default fails the job. If `record` is a slice of an input's chunk, the error
    /// includes its file and offset.
    pub fn bad_record(&mut self, record: &[u8], reason: impl Display) {
        self.out.destination.sink.bad_record(record, &reason);
    }
}

impl<V: Value> Emit<V> for Pairs<'_, V> {
    #[inline(always)]
    fn emit(&mut self, key: &[u8], value: V::Ref<'_>) {
        Pairs::emit(self, key, value);
    }
    fn count(&mut self, counter: &'static str, n: u64) {
        Pairs::count(self, counter, n);
    }
    fn bad_record(&mut self, record: &[u8], reason: impl Display) {
        Pairs::bad_record(self, record, reason);
    }
}

/// [`Pairs`] with the value type erased.
pub(super) struct Out<'o> {
    pub(super) destination: Destination<'o>,
    /// Reused buffer for encoding a value.
    pub(super) buffer: &'o mut Vec<u8>,
}

impl<'o> Out<'o> {
    #[inline(always)]
    pub(super) fn typed<V>(self) -> Pairs<'o, V> {
        Pairs { out: self, values: PhantomData }
    }
}

/// The destination of pairs whose values are already encoded.
pub(super) struct Destination<'t> {
    pub(super) sink: &'t mut dyn Sink,
    /// Set if the pairs go to a dataset. They then bypass `sink`, so that the write is inlined and specialised for the
    /// size of the values.
    pub(super) dataset: Option<&'t mut Unflushed>,
}

/// The buffer of a dataset's part while a function writes to it, and the number of pairs that the function wrote.
pub(super) struct Unflushed {
    bytes: Vec<u8>,
    pairs: u64,
}

impl Destination<'_> {
    #[inline(always)]
    pub(super) fn emit(&mut self, key: &[u8], value: &[u8]) {
        let Some(Unflushed { bytes, pairs }) = self.dataset else {
            self.sink.emit(key, value);
            return;
        };
        dataset::write(key, value, bytes);
        *pairs += 1;
        if is_full(bytes) {
            self.sink.flush(bytes);
        }
    }
}

/// Receives pairs with encoded values. See [`Emit`].
pub(super) trait Sink {
    fn emit(&mut self, key: &[u8], value: &[u8]);
    fn emit_tokens(&mut self, chunk: &Chunk<'_>, set: &ByteSet, value: &[u8]) {
        chunk.tokens(set, |token| self.emit(token, value));
    }
    fn count(&mut self, counter: &'static str, n: u64);
    fn bad_record(&mut self, record: &[u8], reason: &dyn Display);
    /// Writes the buffered pairs of a dataset to its part, and empties the buffer.
    fn flush(&mut self, _: &mut Vec<u8>) {}
}

/// A value type that can be written as text, as the result of a step requires. Each pair becomes one line: the key,
/// followed by the fields of the value.
///
/// A number or [`Bytes`] is one field, a tuple has the fields of its members, and `()` has none. Bytes are not escaped,
/// even if they contain tabs or line ends.
pub trait Show: Value {
    /// Appends the fields of a value, each after a tab.
    fn show(value: Self::Ref<'_>, line: &mut Vec<u8>);
}

macro_rules! show_numbers {
    ($($t:ty),*) => {$(
        impl Show for $t {
            fn show(value: $t, line: &mut Vec<u8>) {
                // Writing to a `Vec` cannot fail.
                let _ = write!(line, "\t{value}");
            }
        }
    )*};
}
show_numbers!(u8, u16, u32, u64, i32, i64, f64);

impl Show for () {
    fn show((): (), _: &mut Vec<u8>) {}
}

impl Show for Bytes {
    fn show(value: &[u8], line: &mut Vec<u8>) {
        line.push(b'\t');
        line.extend_from_slice(value);
    }
}

impl<A: Fixed, B: Fixed> Show for (A, B)
where
    A: for<'a> Show<Ref<'a> = A>,
    B: for<'a> Show<Ref<'a> = B>,
{
    fn show((a, b): (A, B), line: &mut Vec<u8>) {
        A::show(a, line);
        B::show(b, line);
    }
}

impl<A: Show> Show for (A, Bytes) {
    fn show((a, bytes): Self::Ref<'_>, line: &mut Vec<u8>) {
        A::show(a, line);
        Bytes::show(bytes, line);
    }
}

/// Checks whether bytes are a valid encoding of one particular value type.
pub(super) type IsValid = fn(&[u8]) -> bool;

pub(super) fn is_valid<V: Value>(bytes: &[u8]) -> bool {
    V::decode(bytes).is_some()
}

/// Appends a key and its encoded value to a part, as a whole record.
pub(crate) type WriteRecord = fn(&[u8], &[u8], &mut Vec<u8>);

/// The type-specific functions for the values in a step's result.
#[derive(Clone, Copy)]
pub(super) struct Type {
    pub(super) is_valid: IsValid,
    pub(super) write: WriteRecord,
}

impl Type {
    pub(super) fn of<V: Show>() -> Self {
        Self {
            is_valid: is_valid::<V>,
            write: |key, value, line| {
                line.extend_from_slice(key);
                if let Some(value) = V::decode(value) {
                    V::show(value, line);
                }
                line.push(b'\n');
            },
        }
    }
}

/// Calls `map` with each pair in a chunk of a dataset.
pub(super) fn map_dataset<V: Value, W: Value>(
    chunk: &Chunk<'_>,
    out: Out<'_>,
    map: impl Fn(&[u8], V::Ref<'_>, &mut Pairs<'_, W>),
) {
    let mut out = out.typed();
    let read = dataset::read(chunk.bytes(), |pair| {
        let value = V::decode(pair.value())?;
        map(pair.key, value, &mut out);
        Some(())
    });
    if read.is_none() {
        out.bad_record(chunk.bytes(), DAMAGED);
    }
}

/// How a pass writes its pairs.
#[derive(Clone, Copy)]
pub(super) enum Writer {
    Dataset,
    Text(Type),
}

impl Writer {
    /// Calls `emit` and writes the emitted pairs to `output`. In a map, `chunk` is used to report the position of bad
    /// records. In a reduce it is `None`.
    #[inline]
    pub(super) fn write(self, output: &mut Output<'_>, chunk: Option<&Chunk<'_>>, emit: impl FnOnce(Out<'_>)) {
        let mut buffer = output.buffers.pop().unwrap_or_default();
        let mut unflushed = Unflushed { bytes: Vec::new(), pairs: 0 };
        let dataset = match self {
            Self::Dataset => {
                std::mem::swap(&mut unflushed.bytes, &mut output.buf);
                Some(&mut unflushed)
            }
            Self::Text(_) => None,
        };

        let destination = Destination { sink: &mut Written { writer: self, output, chunk }, dataset };
        emit(Out { destination, buffer: &mut buffer });

        if matches!(self, Self::Dataset) {
            output.buf = unflushed.bytes;
            output.records += unflushed.pairs;
        }
        output.buffers.push(buffer);
    }
}

/// Writes pairs to an output as text. Pairs for a dataset bypass this sink ([`Destination::dataset`]), and use it only
/// to flush their buffer.
struct Written<'w, 'o> {
    writer: Writer,
    output: &'w mut Output<'o>,
    chunk: Option<&'w Chunk<'w>>,
}

impl Sink for Written<'_, '_> {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        if let Writer::Text(value_type) = self.writer {
            self.output.whole_record(|part| (value_type.write)(key, value, part));
        }
    }

    fn flush(&mut self, bytes: &mut Vec<u8>) {
        self.output.flush(bytes);
    }

    fn count(&mut self, counter: &'static str, n: u64) {
        self.output.count(counter, n);
    }

    fn bad_record(&mut self, record: &[u8], reason: &dyn Display) {
        let Some(chunk) = self.chunk else {
            let task = "reduce".into();
            let place = format!(" at '{}'", excerpt(record));
            let what = reason.to_string();
            let failed = CodeFailed {
                task,
                attempts: 1,
                place: place.into(),
                what: what.into(),
                words: Vec::new(),
                again: None,
            };
            self.output.failed.get_or_insert(Error::Code(Box::new(failed)));
            return;
        };
        self.output.tally.bad(chunk, record, reason);
    }
}
