//! Writes rows in Python's `pickle` format, protocol 4. Unlike `marshal`, it has dates and Decimals, and all rows of a batch
//! share the names of their fields.
//!
//! Source: `Lib/pickletools.py` of CPython, which documents each opcode.

use std::collections::HashMap;

use gristmill_engine::row::{Value, calendar, start_of};

/// Objects that values need, by module and name. Each is imported at its first use.
const DATE: &str = "datetime\ndate";
const TIME: &str = "datetime\ntime";
const DATETIME: &str = "datetime\ndatetime";
const TIMEDELTA: &str = "datetime\ntimedelta";
const UTC: &str = "datetime\ntimezone.utc";
const DECIMAL: &str = "decimal\nDecimal";
const UUID: &str = "uuid\nUUID";

/// Appends one list.
pub(super) struct Pickler<'o> {
    out: &'o mut Vec<u8>,
    /// The numbers of the names and objects in the unpickler's memo.
    names: HashMap<Vec<u8>, u32>,
    objects: HashMap<&'static str, u32>,
    /// Whether a time had digits beyond the microseconds of Python.
    pub(super) has_lost_nanos: bool,
}

impl<'o> Pickler<'o> {
    /// Begins the list.
    pub(super) fn new(out: &'o mut Vec<u8>) -> Self {
        out.extend_from_slice(b"\x80\x04(");
        Self { out, names: HashMap::new(), objects: HashMap::new(), has_lost_nanos: false }
    }

    /// Ends the list.
    pub(super) fn finish(self) {
        self.out.extend_from_slice(b"l.");
    }

    /// Appends a dictionary, whose keys and values `items` appends in turn.
    pub(super) fn dict<T>(&mut self, items: impl FnOnce(&mut Self) -> T) -> T {
        self.enclosed(b"}(", b"u", items)
    }

    pub(super) fn list<T>(&mut self, items: impl FnOnce(&mut Self) -> T) -> T {
        self.enclosed(b"(", b"l", items)
    }

    fn enclosed<T>(&mut self, before: &[u8], after: &[u8], items: impl FnOnce(&mut Self) -> T) -> T {
        self.out.extend_from_slice(before);
        let done = items(self);
        self.out.extend_from_slice(after);
        done
    }

    pub(super) fn none(&mut self) {
        self.out.push(b'N');
    }

    /// Appends a string. Bytes that are not UTF-8 become surrogates, as with the error handler `surrogateescape`.
    pub(super) fn text(&mut self, text: &[u8]) {
        if str::from_utf8(text).is_ok() {
            return self.sized(b'X', text);
        }
        let mut escaped = Vec::new();
        for chunk in text.utf8_chunks() {
            escaped.extend_from_slice(chunk.valid().as_bytes());
            escaped.extend(chunk.invalid().iter().flat_map(|byte| [0xed, 0xb0 | byte >> 6, 0x80 | byte & 0x3f]));
        }
        self.sized(b'X', &escaped);
    }

    /// Appends a string that many rows have.
    pub(super) fn name(&mut self, name: &[u8]) {
        if let Some(number) = self.names.get(name) {
            return self.numbered(b'j', *number);
        }
        self.text(name);
        let number = self.memorize();
        self.names.insert(name.into(), number);
    }

    fn object(&mut self, path: &'static str) {
        if let Some(number) = self.objects.get(path) {
            return self.numbered(b'j', *number);
        }
        self.out.extend_from_slice(format!("c{path}\n").as_bytes());
        let number = self.memorize();
        self.objects.insert(path, number);
    }

    fn memorize(&mut self) -> u32 {
        self.out.push(0x94);
        (self.names.len() + self.objects.len()) as u32
    }

    fn numbered(&mut self, opcode: u8, n: u32) {
        self.out.push(opcode);
        self.out.extend_from_slice(&n.to_le_bytes());
    }

    fn sized(&mut self, opcode: u8, bytes: &[u8]) {
        self.numbered(opcode, bytes.len() as u32);
        self.out.extend_from_slice(bytes);
    }

    fn int(&mut self, n: i128) {
        match i32::try_from(n) {
            Ok(small) => self.numbered(b'J', small as u32),
            Err(_) => self.sized(0x8b, &n.to_le_bytes()),
        }
    }

    fn call(&mut self, class: &'static str, arguments: impl FnOnce(&mut Self)) {
        self.object(class);
        self.enclosed(b"(", b"tR", arguments);
    }

    /// Appends a date or a time, from a range of the fields of [`calendar`].
    fn moment(
        &mut self,
        class: &'static str,
        nanos: i128,
        fields: std::ops::Range<usize>,
        is_utc: bool,
    ) -> Result<(), String> {
        let mut all = calendar(nanos)?;
        self.has_lost_nanos |= all[6] % 1000 != 0;
        all[6] /= 1000;
        self.call(class, |to| {
            all[fields].iter().for_each(|field| to.int((*field).into()));
            if is_utc {
                to.object(UTC);
            }
        });
        Ok(())
    }

    /// Appends a value, or says why Python has no such one.
    pub(super) fn value(&mut self, value: &Value<'_>) -> Result<(), String> {
        match value {
            Value::Null => self.none(),
            Value::Bool(is) => self.out.push(if *is { 0x88 } else { 0x89 }),
            Value::Int(n) => self.int(*n),
            Value::Float(x) => {
                self.out.push(b'G');
                self.out.extend_from_slice(&x.to_be_bytes());
            }
            Value::Decimal(digits) => self.call(DECIMAL, |to| to.text(digits.as_bytes())),
            Value::Text(text) => self.text(text),
            Value::Bytes(bytes) => self.sized(b'B', bytes),
            Value::Uuid(n) => self.call(UUID, |to| to.text(format!("{n:032x}").as_bytes())),
            Value::Date(days) => self.moment(DATE, start_of(*days), 0..3, false)?,
            Value::Time(nanos) => self.moment(TIME, (*nanos).into(), 3..7, false)?,
            Value::DateTime(nanos) => self.moment(DATETIME, *nanos, 0..7, false)?,
            Value::Instant(nanos) => self.moment(DATETIME, *nanos, 0..7, true)?,
            Value::Duration(nanos) => {
                self.has_lost_nanos |= nanos % 1000 != 0;
                self.call(TIMEDELTA, |to| [0, 0, nanos.div_euclid(1000)].into_iter().for_each(|n| to.int(n)));
            }
            Value::List(items) => self.list(|to| items.iter().try_for_each(|item| to.value(item)))?,
            Value::Tuple(items) => self.enclosed(b"(", b"t", |to| items.iter().try_for_each(|item| to.value(item)))?,
            Value::Struct(fields) => self.dict(|to| {
                fields.iter().try_for_each(|(name, value)| {
                    to.name(name);
                    to.value(value)
                })
            })?,
        }
        Ok(())
    }
}
