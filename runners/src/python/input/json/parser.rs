//! Passes the values of one line of JSON from `jiter` to a [`Sink`].
//!
//! They are those of Python's `json.loads`, with `NaN`, `Infinity` and long integers. Only an unpaired surrogate is an
//! error. The nesting is followed here, because `jiter` stops its own recursion at 200 levels.

use std::borrow::Cow;

use gristmill_engine::row::Value;
use jiter::{Jiter, JiterError, JiterErrorType, JiterResult, JsonErrorType, NumberAny, NumberInt, Peek};

use super::sinks::{Container, Sink};

/// Maximum nesting depth of a value. It equals Python's default recursion limit.
pub(super) const MAX_DEPTH: usize = 1000;
/// The nesting depth of the fields of a line's object.
pub(super) const FIELD_DEPTH: usize = 1;

/// Which fields to extract from each line's object.
#[derive(Clone, Copy)]
pub(super) enum Fields<'n> {
    All,
    /// Exactly these fields; a missing one is null. A line that is not an object is a bad record.
    Columns(&'n [String]),
    /// Only these fields; a missing one is left out.
    Read(&'n [String]),
}

impl<'n> Fields<'n> {
    pub(super) fn of(columns: &'n [String]) -> Self {
        if columns.is_empty() { Self::All } else { Self::Columns(columns) }
    }
}

pub(super) struct Parser<'t> {
    text: &'t [u8],
    jiter: Jiter<'t>,
}

impl<'t> Parser<'t> {
    pub(super) fn new(text: &'t [u8]) -> Self {
        Self { text, jiter: Jiter::new(text).with_allow_inf_nan() }
    }

    /// Appends the values of the line, and returns their number: 0 for a blank line, more than 1 for consecutive objects.
    pub(super) fn line(&mut self, fields: Fields<'t>, sink: &mut impl Sink<'t>) -> Result<usize, String> {
        let is_object = self.has_object_next();
        if !is_object && str::from_utf8(self.text).is_ok_and(|line| line.trim().is_empty()) {
            return Ok(0);
        }

        let mut count = 0;
        loop {
            let parsed = match fields {
                Fields::Columns(names) if is_object => self.select(names, sink),
                Fields::Columns(_) => return Err("the line is not a JSON object, so it has no columns".into()),
                Fields::Read(names) if is_object => self.narrow(names, sink),
                _ => self.value(0, sink),
            };
            parsed.map_err(|error| self.describe(&error))?;
            count += 1;

            match self.jiter.finish() {
                Ok(()) => return Ok(count),
                Err(_) if is_object && self.has_object_next() => {}
                Err(error) => return Err(self.describe(&error)),
            }
        }
    }

    fn has_object_next(&mut self) -> bool {
        matches!(self.jiter.peek(), Ok(Peek::Object))
    }

    /// Parses the next object, and appends exactly the fields in `columns`. A missing field is null.
    fn select(&mut self, columns: &'t [String], sink: &mut impl Sink<'t>) -> JiterResult<()> {
        let mut starts = vec![None; columns.len()];
        self.members(|parser, name| {
            if let Some(n) = columns.iter().position(|column| column.as_bytes() == &*name) {
                starts[n] = Some(parser.jiter.current_index());
            }
            parser.skip_field()
        })?;

        sink.begin(Container::Object);
        for (name, start) in columns.iter().zip(starts) {
            sink.name(name.as_bytes().into());
            match start {
                Some(start) => Self::new(&self.text[start..]).value(FIELD_DEPTH, sink)?,
                None => sink.absent(),
            }
        }

        sink.end(Container::Object);
        Ok(())
    }

    /// Parses the next object, and appends only the fields in `names`.
    fn narrow(&mut self, names: &[String], sink: &mut impl Sink<'t>) -> JiterResult<()> {
        sink.begin(Container::Object);
        self.members(|parser, name| {
            if !names.iter().any(|wanted| wanted.as_bytes() == &*name) {
                return parser.skip_field();
            }
            sink.name(name);
            parser.value(FIELD_DEPTH, sink)
        })?;
        sink.end(Container::Object);
        Ok(())
    }

    /// Checks the value of a field that nobody reads.
    #[inline(always)]
    fn skip_field(&mut self) -> JiterResult<()> {
        match self.jiter.peek()? {
            Peek::String => self.jiter.known_bytes().map(drop),
            next if next.is_num() => self.jiter.known_number_bytes(next).map(drop),
            _ => self.value(FIELD_DEPTH, &mut ()),
        }
    }

    fn value(&mut self, depth: usize, sink: &mut impl Sink<'t>) -> JiterResult<()> {
        match self.jiter.peek()? {
            Peek::Object | Peek::Array if depth == MAX_DEPTH => {
                let error_type = JiterErrorType::JsonError(JsonErrorType::RecursionLimitExceeded);
                Err(JiterError { error_type, index: self.jiter.current_index() })
            }
            Peek::Object => self.object(depth + 1, sink),
            Peek::Array => self.array(depth + 1, sink),
            next => self.scalar(next, sink),
        }
    }

    fn object(&mut self, depth: usize, sink: &mut impl Sink<'t>) -> JiterResult<()> {
        sink.begin(Container::Object);
        self.members(|parser, name| {
            sink.name(name);
            parser.value(depth, sink)
        })?;
        sink.end(Container::Object);
        Ok(())
    }

    fn array(&mut self, depth: usize, sink: &mut impl Sink<'t>) -> JiterResult<()> {
        sink.begin(Container::Array);
        let mut next = self.jiter.known_array()?;
        while next.is_some() {
            self.value(depth, sink)?;
            next = self.jiter.array_step()?;
        }
        sink.end(Container::Array);
        Ok(())
    }

    #[inline]
    fn scalar(&mut self, next: Peek, sink: &mut impl Sink<'t>) -> JiterResult<()> {
        match next {
            Peek::String => sink.text(borrow_from(self.text, self.jiter.known_str()?)),
            Peek::True | Peek::False => sink.scalar(Value::Bool(self.jiter.known_bool(next)?)),
            Peek::Null => {
                self.jiter.known_null()?;
                sink.scalar(Value::Null);
            }
            _ => self.number(next, sink)?,
        }
        Ok(())
    }

    /// Calls `member` with each field name of an object. `member` must consume the value.
    #[inline(always)]
    fn members(&mut self, mut member: impl FnMut(&mut Self, Cow<'t, [u8]>) -> JiterResult<()>) -> JiterResult<()> {
        let text = self.text;
        let mut next = self.jiter.known_object()?;
        while let Some(name) = next {
            let name = borrow_from(text, name);
            member(self, name)?;
            next = self.jiter.next_key()?;
        }
        Ok(())
    }

    #[inline(always)]
    fn number(&mut self, next: Peek, sink: &mut impl Sink<'t>) -> JiterResult<()> {
        let start = self.jiter.current_index();
        match self.jiter.known_number(next) {
            Ok(NumberAny::Int(NumberInt::Int(n))) => sink.scalar(Value::Int(n.into())),
            Ok(NumberAny::Float(x)) => sink.scalar(Value::Float(x)),
            // `jiter` gives an integer beyond 64 bits only as text. That fails too for anything but a number.
            _ => sink.digits(self.number_text(start, next)?),
        }
        Ok(())
    }

    /// Consumes the number that begins at `start`, and returns its text.
    #[cold]
    fn number_text(&mut self, start: usize, next: Peek) -> JiterResult<&'t [u8]> {
        // If another crate turns on `num-bigint` in `jiter`, the number has been consumed already.
        if self.jiter.current_index() == start {
            self.jiter.known_number_bytes(next)?;
        }
        Ok(self.jiter.slice_to_current(start))
    }

    /// The reason of a bad record.
    #[cold]
    fn describe(&self, error: &JiterError) -> String {
        use JiterErrorType::JsonError;
        use JsonErrorType as Type;

        let reason = match &error.error_type {
            JsonError(Type::RecursionLimitExceeded) => "it has more than 1,000 levels".into(),
            JsonError(Type::NumberOutOfRange) => "a number has more than 4,300 digits".into(),
            JsonError(Type::LoneLeadingSurrogateInHexEscape | Type::UnexpectedEndOfHexEscape) => {
                "a string has an unpaired surrogate".into()
            }
            JsonError(Type::ExpectedSomeIdent | Type::ExpectedSomeValue) => "expected a value".into(),
            other => other.to_string().replace("EOF", "end of line"),
        };

        let is_char_start = |byte: &&u8| **byte & 0xc0 != 0x80;
        let chars_before = self.text.iter().take(error.index).filter(is_char_start).count();
        format!("invalid JSON: {reason} at column {}", chars_before + 1)
    }
}

/// A string that outlives the next call of `jiter`. Unless it had escapes, it lies within `text`, and needs no copy.
#[inline]
fn borrow_from<'t>(text: &'t [u8], string: &str) -> Cow<'t, [u8]> {
    let start = string.as_ptr().addr().wrapping_sub(text.as_ptr().addr());
    match text.get(start..).and_then(|rest| rest.get(..string.len())) {
        Some(bytes) => Cow::Borrowed(bytes),
        None => Cow::Owned(string.into()),
    }
}
