//! Writes rows in Python's `pickle` format, protocol 4. Unlike `marshal`, pickle supports dates and Decimals, and lets
//! the rows of a batch share the strings of their field names.
//!
//! Source: `Lib/pickletools.py` of CPython, which documents each opcode.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

use gristmill_engine::row::{Value, calendar, start_of};

use crate::python::frame::CACHED;

/// The Python globals that pickled values refer to, as module and name. Each is imported at its first use.
const DATE: &str = "datetime\ndate";
const TIME: &str = "datetime\ntime";
const DATETIME: &str = "datetime\ndatetime";
const TIMEDELTA: &str = "datetime\ntimedelta";
const UTC: &str = "datetime\ntimezone.utc";
const DECIMAL: &str = "decimal\nDecimal";
const UUID: &str = "uuid\nUUID";
/// These functions build times with a zone or with nanoseconds.
const MOMENT_OF: &str = "gristmill._codec.moments\nmoment_of";
const TIME_OF: &str = "gristmill._codec.moments\ntime_of";
const DURATION_OF: &str = "gristmill._codec.moments\nduration_of";

/// Minimum number of rows in each list except the last. Field names are written once per list, so very wide rows would
/// otherwise repeat them in every row.
const MIN_ROWS: usize = 32;

/// The indexes of fields in the result of [`calendar`].
const DATE_FIELDS: Range<usize> = 0..3;
const TIME_FIELDS: Range<usize> = 3..7;
const ALL_FIELDS: Range<usize> = 0..7;

/// The opcodes, by their names in `pickletools`.
mod opcode {
    pub(super) const PROTO: u8 = 0x80;
    pub(super) const STOP: u8 = b'.';
    pub(super) const MARK: u8 = b'(';
    pub(super) const LIST: u8 = b'l';
    pub(super) const TUPLE: u8 = b't';
    pub(super) const EMPTY_DICT: u8 = b'}';
    pub(super) const SETITEMS: u8 = b'u';
    pub(super) const NONE: u8 = b'N';
    pub(super) const NEWTRUE: u8 = 0x88;
    pub(super) const NEWFALSE: u8 = 0x89;
    pub(super) const BININT: u8 = b'J';
    pub(super) const LONG: u8 = b'L';
    pub(super) const LONG4: u8 = 0x8b;
    pub(super) const BINFLOAT: u8 = b'G';
    pub(super) const BINBYTES: u8 = b'B';
    pub(super) const BINUNICODE: u8 = b'X';
    pub(super) const MEMOIZE: u8 = 0x94;
    pub(super) const LONG_BINGET: u8 = b'j';
    pub(super) const REDUCE: u8 = b'R';
}

const PROTOCOL: u8 = 4;
/// Bytes of the length before each list.
const PREFIX_LEN: usize = 4;

/// A position to which a [`Pickler`] can roll back.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    out_len: usize,
    memo_len: usize,
}

#[derive(PartialEq)]
enum Zone {
    Naive,
    Utc,
}

/// Appends pickled lists of rows, each prefixed with its length (32 bits).
pub(crate) struct Pickler<'o> {
    out: &'o mut Vec<u8>,
    /// Where the current list begins, and its number of rows.
    start: usize,
    rows: usize,
    /// Mirrors the unpickler's memo. `names` and `objects` map field names and object paths to their memo indexes.
    memo: Vec<Memoized>,
    names: HashMap<Vec<u8>, usize>,
    objects: HashMap<&'static str, usize>,
    /// Memo index of the field name that was written last.
    last: usize,
}

struct Memoized {
    /// The field name, or `None` if the entry is an imported object.
    name: Option<Vec<u8>>,
    /// Memo index of the field name that followed this name last time. Rows usually have the same field order, so
    /// trying this index first saves a hash lookup.
    next: usize,
}

/// Replaces bytes that are not valid UTF-8 with surrogates, as Python's error handler `surrogateescape` does.
pub(crate) fn with_surrogates(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() || str::from_utf8(text).is_ok() {
        return text.into();
    }
    let mut escaped = Vec::new();
    for chunk in text.utf8_chunks() {
        escaped.extend_from_slice(chunk.valid().as_bytes());
        escaped.extend(chunk.invalid().iter().copied().flat_map(surrogate));
    }
    escaped.into()
}

/// The code point `U+DC00 + byte` in the three bytes of UTF-8.
fn surrogate(byte: u8) -> [u8; 3] {
    [0xed, 0xb0 | (byte >> 6), 0x80 | (byte & 0x3f)]
}

impl<'o> Pickler<'o> {
    /// Begins the first list.
    pub(crate) fn new(out: &'o mut Vec<u8>) -> Self {
        let mut pickler = Self {
            out,
            start: 0,
            rows: 0,
            memo: Vec::new(),
            names: HashMap::default(),
            objects: HashMap::default(),
            last: 0,
        };
        pickler.begin();
        pickler
    }

    fn begin(&mut self) {
        self.start = self.out.len();
        self.rows = 0;
        self.return_to(Position { out_len: self.start, memo_len: 0 });
        // `finish` fills in the length.
        self.out.extend_from_slice(&[0; PREFIX_LEN]);
        self.out.extend_from_slice(&[opcode::PROTO, PROTOCOL, opcode::MARK]);
    }

    /// Call before each row. Begins a new list if the current one is full.
    pub(crate) fn next_row(&mut self) {
        if self.rows >= MIN_ROWS && self.out.len() - self.start >= CACHED {
            self.finish();
            self.begin();
        }
        self.rows += 1;
    }

    /// Ends the list.
    pub(crate) fn finish(&mut self) {
        self.out.extend_from_slice(&[opcode::LIST, opcode::STOP]);
        let len = self.out.len() - self.start - PREFIX_LEN;
        self.out[self.start..][..PREFIX_LEN].copy_from_slice(&(len as u32).to_le_bytes());
    }

    /// Returns the current position, for `return_to`. Call this only between two items of the list.
    pub(crate) fn mark(&self) -> Position {
        Position { out_len: self.out.len(), memo_len: self.memo.len() }
    }

    /// Rolls back everything that was appended after a mark.
    pub(crate) fn return_to(&mut self, Position { out_len, memo_len }: Position) {
        self.out.truncate(out_len);
        self.objects.retain(|_, number| *number < memo_len);
        for name in self.memo.drain(memo_len..).filter_map(|entry| entry.name) {
            self.names.remove(&name);
        }
    }

    /// Begins a dictionary. The caller then appends alternating keys and values.
    pub(crate) fn begin_dict(&mut self) {
        self.out.extend_from_slice(&[opcode::EMPTY_DICT, opcode::MARK]);
    }

    pub(crate) fn end_dict(&mut self) {
        self.out.push(opcode::SETITEMS);
    }

    pub(crate) fn begin_list(&mut self) {
        self.out.push(opcode::MARK);
    }

    pub(crate) fn end_list(&mut self) {
        self.out.push(opcode::LIST);
    }

    fn tuple<T>(&mut self, items: impl FnOnce(&mut Self) -> T) -> T {
        self.out.push(opcode::MARK);
        let result = items(self);
        self.out.push(opcode::TUPLE);
        result
    }

    pub(crate) fn none(&mut self) {
        self.out.push(opcode::NONE);
    }

    pub(crate) fn bool(&mut self, flag: bool) {
        self.out.push(if flag { opcode::NEWTRUE } else { opcode::NEWFALSE });
    }

    pub(crate) fn float(&mut self, x: f64) {
        self.out.push(opcode::BINFLOAT);
        self.out.extend_from_slice(&x.to_be_bytes());
    }

    /// Appends an integer from its sign and decimal digits.
    pub(crate) fn digits(&mut self, digits: &[u8]) {
        self.out.push(opcode::LONG);
        self.out.extend_from_slice(digits);
        self.out.push(b'\n');
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.sized(opcode::BINBYTES, bytes);
    }

    /// Appends a string. Bytes that are not valid UTF-8 become surrogates.
    pub(crate) fn text(&mut self, text: &[u8]) {
        self.unicode(&with_surrogates(text));
    }

    /// Appends a string that is UTF-8, apart from surrogates.
    pub(crate) fn unicode(&mut self, text: &[u8]) {
        self.sized(opcode::BINUNICODE, text);
    }

    /// Like `text`, but memoizes the string, because many rows repeat it.
    pub(crate) fn name(&mut self, name: &[u8]) {
        self.unicode_name(&with_surrogates(name));
    }

    /// Like `unicode`, but memoizes the string, because many rows repeat it.
    pub(crate) fn unicode_name(&mut self, name: &[u8]) {
        let is_name = |number: &usize| self.memo.get(*number).is_some_and(|entry| entry.name.as_deref() == Some(name));
        let expected = self.memo.get(self.last).map(|last| last.next).filter(is_name);
        let number = match expected.or_else(|| self.names.get(name).copied()) {
            Some(number) => {
                self.numbered(opcode::LONG_BINGET, number as u32);
                number
            }
            None => {
                self.unicode(name);
                self.names.insert(name.into(), self.memo.len());
                self.memoize(Some(name.into()))
            }
        };

        if let Some(last) = self.memo.get_mut(self.last) {
            last.next = number;
        }
        self.last = number;
    }

    fn object(&mut self, path: &'static str) {
        if let Some(number) = self.objects.get(path) {
            return self.numbered(opcode::LONG_BINGET, *number as u32);
        }
        self.out.extend_from_slice(format!("c{path}\n").as_bytes());
        let number = self.memoize(None);
        self.objects.insert(path, number);
    }

    fn memoize(&mut self, name: Option<Vec<u8>>) -> usize {
        self.out.push(opcode::MEMOIZE);
        self.memo.push(Memoized { name, next: 0 });
        self.memo.len() - 1
    }

    fn numbered(&mut self, opcode: u8, n: u32) {
        let [a, b, c, d] = n.to_le_bytes();
        self.out.extend_from_slice(&[opcode, a, b, c, d]);
    }

    fn sized(&mut self, opcode: u8, bytes: &[u8]) {
        self.numbered(opcode, bytes.len() as u32);
        self.out.extend_from_slice(bytes);
    }

    pub(crate) fn int(&mut self, n: i128) {
        match i32::try_from(n) {
            Ok(small) => self.numbered(opcode::BININT, small as u32),
            Err(_) => self.sized(opcode::LONG4, &n.to_le_bytes()),
        }
    }

    fn call(&mut self, class: &'static str, arguments: impl FnOnce(&mut Self)) {
        self.object(class);
        self.tuple(arguments);
        self.out.push(opcode::REDUCE);
    }

    /// Appends a date or a time. `fields` selects which fields of [`calendar`] are passed to the constructor of
    /// `class`.
    fn temporal(&mut self, class: &'static str, nanos: i128, fields: Range<usize>, zone: Zone) -> Result<(), String> {
        let mut parts = calendar(nanos)?;
        let [.., subsecond] = &mut parts;
        *subsecond /= 1000;
        self.call(class, |pickler| {
            for field in &parts[fields] {
                pickler.int((*field).into());
            }
            if zone == Zone::Utc {
                pickler.object(UTC);
            }
        });
        Ok(())
    }

    /// Appends a date with a time, in the zone with this name if there is one.
    fn moment(&mut self, nanos: i128, zone_name: Option<&str>) -> Result<(), String> {
        calendar(nanos)?;
        self.call(MOMENT_OF, |pickler| {
            pickler.int(nanos);
            if let Some(name) = zone_name {
                pickler.name(name.as_bytes());
            }
        });
        Ok(())
    }

    /// Appends a value. Fails with the reason if Python cannot represent it.
    pub(crate) fn value(&mut self, value: &Value<'_>) -> Result<(), String> {
        match value {
            Value::Null => self.none(),
            Value::Bool(flag) => self.bool(*flag),
            Value::Int(n) => self.int(*n),
            Value::Float(x) => self.float(*x),
            Value::Decimal(digits) => self.call(DECIMAL, |pickler| pickler.text(digits.as_bytes())),
            Value::Text(text) => self.text(text),
            Value::Bytes(bytes) => self.bytes(bytes),
            Value::Uuid(n) => self.call(UUID, |pickler| pickler.text(format!("{n:032x}").as_bytes())),
            Value::Date(days) => self.temporal(DATE, start_of(*days), DATE_FIELDS, Zone::Naive)?,
            Value::Time(nanos) if nanos % 1000 != 0 => self.call(TIME_OF, |pickler| pickler.int((*nanos).into())),
            Value::DateTime(nanos) if nanos % 1000 != 0 => self.moment(*nanos, None)?,
            Value::Instant(nanos) if nanos % 1000 != 0 => self.moment(*nanos, Some("UTC"))?,
            Value::Zoned(nanos, zone) => self.moment(*nanos, Some(zone.name()))?,
            Value::Duration(nanos) if nanos % 1000 != 0 => self.call(DURATION_OF, |pickler| pickler.int(*nanos)),
            Value::Time(nanos) => self.temporal(TIME, (*nanos).into(), TIME_FIELDS, Zone::Naive)?,
            Value::DateTime(nanos) => self.temporal(DATETIME, *nanos, ALL_FIELDS, Zone::Naive)?,
            Value::Instant(nanos) => self.temporal(DATETIME, *nanos, ALL_FIELDS, Zone::Utc)?,
            Value::Duration(nanos) => {
                self.call(TIMEDELTA, |pickler| {
                    let days = 0;
                    let seconds = 0;
                    let microseconds = nanos.div_euclid(1000);
                    for argument in [days, seconds, microseconds] {
                        pickler.int(argument);
                    }
                });
            }
            Value::List(items) => {
                self.begin_list();
                for item in items {
                    self.value(item)?;
                }
                self.end_list();
            }
            Value::Tuple(items) => {
                let write_items = |pickler: &mut Self| items.iter().try_for_each(|item| pickler.value(item));
                self.tuple(write_items)?;
            }
            Value::Struct(fields) => {
                self.begin_dict();
                for (name, value) in fields {
                    self.name(name);
                    self.value(value)?;
                }
                self.end_dict();
            }
        }
        Ok(())
    }
}
