//! Turns inputs into chunks of UTF-8 text or raw bytes, for local jobs and for the tasks of a cluster.
//!
//! The first bytes of an input decide whether it is decompressed, converted from UTF-16, or read unchanged. The file
//! extension decides only for formats without a magic number. Binary data is refused where text is expected.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use super::expansion::Expansion;
use super::load::stream::{Cutter, LONGEST_RECORD};
use super::load::{Content, Loaded, Visit};
use crate::codec::charset::{Encoding, Recoded, has_wide_characters};
use crate::codec::window::Windows;
use crate::codec::{Compression, Decoder, HEAD, detect, has_parquet_magic, is_binary, needs_longer_head};
use crate::error::{Advice, Error, Message};
use crate::format::chunk::{Chunk, Format};
use crate::format::csv::{BadQuote, FirstHeader, SEARCH_BYTES};
use crate::format::json::{self, Relined};
use crate::format::warnings::{InputWarning, InputWarnings};
use crate::mem::isa::Isa;
use crate::options::Options;
use crate::row::{Batch, Rows, Scan};
use crate::scratch::{Folder, Scratch};
use crate::sync::lock;
use crate::value::Stable;

pub(crate) type Stream<'s> = Box<dyn Read + Send + 's>;

/// Settings for reading a job's inputs.
#[derive(Clone, Debug)]
pub(crate) struct ReadOptions {
    pub(crate) format: Format,
    /// Nominal size of a chunk in bytes, at least 1.
    pub(crate) chunk: usize,
    /// Longest record of a stream, in bytes.
    pub(crate) longest_record: usize,
    pub(crate) isa: Isa,
    /// Encoding of text without a byte order mark. If unset, UTF-8.
    encoding: Option<Encoding>,
    /// Whether records are raw bytes, not text. Raw input is decompressed only if its file extension names a codec, and
    /// converted to UTF-8 only if the user sets an encoding.
    binary: bool,
    /// Whether files are never decompressed, whatever their extension.
    pub(crate) is_raw: bool,
    /// Whether user code reads the input. User code treats a CR without an LF as a line end.
    pub(super) is_for_code: bool,
    /// The columns of Parquet files to read, and whether the job writes rows.
    pub(super) rows: Rows,
    pub(crate) scan: Scan,
    /// See [`RunnerJob::decoded`](crate::runner::RunnerJob::decoded).
    pub(crate) decoded: Option<Vec<String>>,
    /// See [`RunnerJob::defaults`](crate::runner::RunnerJob::defaults).
    pub(crate) defaults: Option<Batch>,
    /// Whether the rows of Parquet files are passed on as batches, not as lines.
    pub(crate) takes_batches: bool,
    /// [`Options::named`]; `None` if folders add no columns to rows.
    pub(crate) input_specs: Option<Arc<[String]>>,
    /// The partition columns, from folder names, whose values are text instead of numbers.
    pub(super) text_partitions: OnceLock<BTreeSet<String>>,
    /// Whether a damaged file is a bad record, not an error.
    pub(crate) skips_bad_records: bool,
    /// The memory budget for the sliding windows of decompressors.
    windows: Windows,
    /// The job's memory in bytes, and the scratch space for wide row groups that exceed their share of that memory.
    pub(super) memory: u64,
    pub(super) scratch: Option<Arc<dyn Scratch>>,
    pub(super) warnings: Arc<InputWarnings>,
    /// The header with which those of the other CSV inputs are compared.
    first_header: Option<FirstHeader>,
    /// Byte counts of each stream that was opened for user code, by input. Opening an input again restarts them.
    expansions: Arc<Mutex<BTreeMap<u32, Expansion>>>,
}

/// Caches where a thread's previous chunk ended: the input's number, the chunk's nominal end, and the offset of the
/// first record at or after that end.
pub(crate) type LastCut = Option<(u32, usize, usize)>;

/// An input's number, and its name in messages.
pub(crate) type Named<'n> = (u32, &'n str);

impl ReadOptions {
    /// Creates the settings for a job that runs an `App`. Jobs that run user code need `ReadOptions::for_code`.
    pub(crate) fn new(format: Format, options: &Options) -> Self {
        Self {
            format,
            chunk: options.chunk.max(1),
            longest_record: LONGEST_RECORD,
            isa: options.isa,
            encoding: options.encoding,
            binary: format.is_binary(),
            is_raw: false,
            is_for_code: false,
            rows: Rows::default(),
            scan: Scan::default(),
            decoded: None,
            defaults: None,
            takes_batches: false,
            input_specs: Some(options.named.clone()),
            text_partitions: OnceLock::new(),
            skips_bad_records: options.skip_bad_records > 0,
            windows: Windows::new(options.memory / 2),
            memory: options.memory,
            scratch: Some(Arc::new(Folder::new(&options.scratch))),
            warnings: Arc::default(),
            first_header: None,
            expansions: Arc::default(),
        }
    }

    /// Creates the settings for a job that runs user code. Such a job reads `Format::Whole` as raw bytes.
    pub(crate) fn for_code(format: Format, options: &Options) -> Self {
        let defaults = Self::new(format, options);
        let binary = defaults.binary || format == Format::Whole;
        Self { binary, is_for_code: true, ..defaults }
    }

    pub(crate) fn with_rows(self, rows: &Rows) -> Self {
        Self { rows: rows.clone(), ..self }
    }

    /// Replaces the scratch space, which by default is the folder in the job's options. For example, a map task can
    /// pass its worker's scratch space.
    pub(crate) fn with_scratch(self, scratch: Option<Arc<dyn Scratch>>) -> Self {
        Self { scratch, ..self }
    }

    pub(crate) fn taking_batches(self, takes_batches: bool) -> Self {
        Self { takes_batches, ..self }
    }

    /// Whether the file extension names a codec. Such an input is examined before it is split, even if it is small.
    pub(crate) fn has_codec_extension(name: &str) -> bool {
        Compression::of(Path::new(name)).is_some()
    }

    /// Whether an input that begins with `head` must be read from its start, because it is compressed, is XML, or must
    /// be converted to UTF-8 or to JSON Lines. Other inputs can be read from any offset.
    ///
    /// # Errors
    /// Fails for binary data where text is expected, and for UTF-16 without a byte order mark.
    pub(crate) fn is_stream(&self, name: &str, head: &[u8]) -> Result<bool, Error> {
        if self.is_parquet(name, head) {
            return Ok(false);
        }
        let is_compressed = self.codec(name, head).is_some();
        if is_compressed || self.format.is_sequential() {
            return Ok(true);
        }

        let needs_conversion = self.encoding(name, head)?.is_some() || self.needs_lines(name, head);
        Ok(needs_conversion)
    }

    fn needs_lines(&self, name: &str, head: &[u8]) -> bool {
        self.format == Format::Json && json::needs_lines(name, &head[..head.len().min(HEAD)])
    }

    /// Whether binary data is read unchanged instead of refused.
    fn accepts_any_format(&self) -> bool {
        self.binary || self.format == Format::Whole
    }

    fn codec(&self, name: &str, head: &[u8]) -> Option<Compression> {
        if self.is_raw {
            return None;
        }
        if self.binary && !Self::has_codec_extension(name) {
            return None;
        }
        detect(Path::new(name), head)
    }

    /// The encoding to convert from; `None` for UTF-8 and raw bytes. `head` is decompressed.
    fn encoding(&self, name: &str, head: &[u8]) -> Result<Option<Encoding>, Error> {
        if self.binary && self.encoding.is_none() {
            return Ok(None);
        }

        let encoding = Encoding::from_byte_order_mark(head).or(self.encoding);
        if !self.accepts_any_format() {
            self.check_text(name, head, encoding)?;
        }
        Ok(encoding.filter(|encoding| !encoding.is_utf8()))
    }

    /// Refuses an input whose decompressed `head` is not that of text in `encoding`.
    fn check_text(&self, name: &str, head: &[u8], encoding: Option<Encoding>) -> Result<(), Error> {
        if has_parquet_magic(head) {
            let rule = "is read only from a file or a bucket, without further compression";
            let problem = format!("{name} is a Parquet file, which {rule}, ");
            return Err(Error::Setting(Message::from(problem) + Advice::NameNoFormat));
        }

        // Records of one character that end in NUL look like UTF-16.
        if encoding.is_none() && self.format != Format::Nul && has_wide_characters(head) {
            let message = Message::advised("it has NUL bytes between its characters", Advice::NameUtf16);
            let source = io::Error::new(io::ErrorKind::InvalidData, message);
            return Err(Error::Read { name: name.into(), offset: 0, source });
        }

        let is_compressed_twice = detect(Path::new(""), head).is_some();
        if is_compressed_twice || is_binary(head, encoding) {
            return Err(Error::Binary { name: name.into() });
        }
        Ok(())
    }

    /// Whether the inputs are CSV with headers, which must be compared with that of the first input.
    pub(crate) fn compares_headers(&self) -> bool {
        matches!(self.format, Format::Csv(csv) if csv.has_names())
    }

    /// Reads the header of the job's first input from the start of its stored bytes. Errors are ignored, because they
    /// occur again when that input is loaded.
    pub(crate) fn read_first_header(&mut self, named: Named<'_>, raw: Stream<'_>) {
        let Format::Csv(csv) = self.format else { return };
        let Ok(text) = self.decode(named, raw) else { return };

        let mut start = Vec::new();
        drop(text.take(SEARCH_BYTES as u64).read_to_end(&mut start));
        let has_whole_header = start.len() < SEARCH_BYTES || csv.has_header(&start);
        if has_whole_header {
            let (_, name) = named;
            self.first_header = FirstHeader::new(name, csv, &start);
        }
    }

    /// Opens an input as a stream of decompressed bytes, converted to UTF-8 if it is text.
    pub(crate) fn open<'s>(&self, named: Named<'_>, raw: Stream<'s>) -> Result<Stream<'s>, Error> {
        if !self.is_for_code {
            return self.decode(named, raw);
        }

        let expansion = Expansion::default();
        let decoded = self.decode(named, expansion.count_stored(raw))?;
        let counted = expansion.count_decoded(decoded);

        let (input, _) = named;
        lock(&self.expansions).insert(input, expansion);
        Ok(counted)
    }

    /// Converts a length after decompression and recoding to the estimated length in the input's file. Returns it
    /// unchanged for a plain file.
    pub(crate) fn stored_len(&self, input: u32, decoded_len: u64) -> u64 {
        match lock(&self.expansions).get(&input) {
            Some(expansion) => expansion.stored_len(decoded_len),
            None => decoded_len,
        }
    }

    fn decode<'s>(&self, named: Named<'_>, mut raw: Stream<'s>) -> Result<Stream<'s>, Error> {
        let (input, name) = named;
        let failed = |source| Error::Read { name: name.into(), offset: 0, source };
        let mut head = first_bytes(&mut raw).map_err(failed)?;
        let rejoin = |head, rest| Box::new(io::Cursor::new(head).chain(Blocking(rest)));
        if let Some(kind) = self.codec(name, &head) {
            let decoder = Decoder::with_window_budget(kind, rejoin(head, raw), name.into(), self.windows.clone());
            raw = Box::new(decoder.map_err(failed)?);
            head = first_bytes(&mut raw).map_err(failed)?;
        }

        if let Some(encoding) = self.encoding(name, &head)? {
            let encoded = rejoin(head, raw);
            raw = Box::new(Recoded::new(encoding, encoded));
            head = if self.format == Format::Json { first_bytes(&mut raw).map_err(failed)? } else { Vec::new() };
        }

        if !self.needs_lines(name, &head) {
            return Ok(Box::new(io::Cursor::new(head).chain(raw)));
        }

        let lines = Relined::new(name, rejoin(head, raw)).map_err(failed)?;
        if lines.is_array {
            self.warnings.raise(InputWarning::JsonArray, input);
        }
        Ok(Box::new(lines))
    }

    /// If the job may skip bad records and this stream is damaged, reports it as one bad record and returns `true`.
    /// This check reads the whole stream in advance, because records before the damage may be wrong too, and so must
    /// not be mapped.
    pub(crate) fn skip_damaged<'s>(
        &self,
        named: Named<'_>,
        open: impl FnOnce() -> Result<Stream<'s>, Error>,
        visit: &mut Visit<'_>,
    ) -> Result<bool, Error> {
        if !self.skips_bad_records {
            return Ok(false);
        }

        let drained = open().map(|mut stream| io::copy(&mut stream, &mut io::sink()));
        let damage = match drained {
            Ok(Err(source)) | Err(Error::Read { source, .. }) if is_damage(&source) => source,
            // Any other error occurs again when the input is loaded.
            _ => return Ok(false),
        };

        self.give_damage(named, 0, &format!("the whole file is lost: {damage}"), visit)?;
        Ok(true)
    }

    /// Reports damage at an offset of an input as a bad record.
    pub(super) fn give_damage(
        &self,
        named: Named<'_>,
        offset: u64,
        reason: &str,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let chunk = self.chunk(named, &[]).at(offset);
        visit(&Loaded { chunk, stable: Stable::NONE, content: Content::Damage(reason) })
    }

    pub(super) fn chunk<'c>(&'c self, named: Named<'c>, bytes: &'c [u8]) -> Chunk<'c> {
        let (input, name) = named;
        let mut chunk = Chunk::new_with(bytes, self.format, input, name, self.isa).reporting_to(&self.warnings);
        chunk.is_for_rows = self.rows.writes;
        chunk.below_table = self.below_table(name);
        chunk
    }

    /// Reads a whole input on the calling thread. Returns its size in bytes, after decompression and conversion.
    pub(crate) fn load(&self, named: Named<'_>, raw: &[u8], visit: &mut Visit<'_>) -> Result<u64, Error> {
        let (input, name) = named;
        let open = || self.open(named, Box::new(raw));
        let was_skipped = self.skip_damaged(named, open, visit)?;
        if was_skipped {
            return Ok(0);
        }

        let mut stream = open()?;
        let mut cutter = Cutter::new(self);
        let mut chunks = Chunks::new(self);
        let mut buffer = Vec::new();
        loop {
            let len = cutter.next(&mut stream, &mut buffer, name)?;
            if len == 0 {
                return Ok(chunks.finish(self, input));
            }
            chunks.visit_records(self, named, &buffer[..len], visit)?;
        }
    }

    /// The byte range of the records that begin within `start..end`. `last` caches the end of that range, which is
    /// where the next chunk begins.
    pub(crate) fn cut(&self, input: u32, bytes: &[u8], start: usize, end: usize, last: &mut LastCut) -> Range<usize> {
        let first_record = match *last {
            Some((last_input, last_end, next_record)) if last_input == input && last_end == start => Some(next_record),
            _ => None,
        };

        let range = self.format.cut_from(first_record, bytes, start, end);
        *last = Some((input, end, range.end));
        range
    }

    /// Passes whole records, which begin at `offset` of the input, to `visit` as one chunk. `start` holds the first
    /// bytes of the input, at least as many as [`Csv::header_prefix`](crate::format::csv::Csv::header_prefix) returns.
    pub(crate) fn visit_records(
        &self,
        named: Named<'_>,
        bytes: &[u8],
        offset: u64,
        stable: Stable,
        start: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let is_whole_input = bytes.len() == start.len();
        let refusal = OnceLock::new();
        let mut chunk = self.chunk(named, bytes).at(offset).refusing_to(&refusal);
        self.check_start(&chunk)?;
        match self.format {
            Format::Csv(csv) => {
                chunk = chunk.of_table(csv, start, self.first_header.as_ref());
                check_quotes(&chunk)?;
            }
            Format::Marked(marks) => {
                let end = offset + bytes.len() as u64;
                let name = chunk.input_name();
                marks.check_end(bytes).map_err(|source| Error::Read { name: name.into(), offset: end, source })?;

                // A chunk ends where a record begins, so an input without records is one chunk.
                if is_whole_input && !marks.begins_in(bytes) {
                    chunk.raise(InputWarning::NoRecord);
                }
            }
            _ => {}
        }

        let visited = visit(&Loaded { chunk, stable, content: Content::Records });
        let (_, name) = named;
        match refusal.into_inner() {
            Some(error) => Err(error.of_input(name)),
            None => visited,
        }
    }

    /// Refuses an input whose start shows that it does not have the job's format.
    fn check_start(&self, chunk: &Chunk<'_>) -> Result<(), Error> {
        if !chunk.begins_input() || self.accepts_any_format() {
            return Ok(());
        }

        let name = chunk.input_name();

        // A chunk has whole lines, so one without any LF is the whole input.
        let only_lf_ends_lines = self.format.is_lines() && !self.is_for_code;
        let bytes = chunk.bytes();
        if only_lf_ends_lines && !bytes.contains(&b'\n') && bytes.trim_ascii_end().contains(&b'\r') {
            let advice = "use the input format 'delimiter:\\r', or convert it with tr '\\r' '\\n'";
            return Err(Error::Usage(format!("{name} ends its lines with CR alone; {advice}")));
        }

        if self.rows.columns.is_empty() {
            return Ok(());
        }

        // A built-in app would take whole records for the values of the columns.
        if !self.is_for_code {
            return Err(Error::Usage(format!("{name} is not a Parquet file, so --columns cannot choose its columns")));
        }
        chunk.raise(InputWarning::NotParquet);
        Ok(())
    }

    /// Notes for the user about the text that was read. `names` are the names of all inputs.
    pub(crate) fn notes(&self, names: &[String]) -> Vec<Message> {
        self.warnings.notes(names)
    }
}

/// Passes on the chunks of a stream in order, and tracks their offset.
pub(crate) struct Chunks {
    /// For CSV, the start of the stream, which contains the header.
    start: Arc<[u8]>,
    /// Bytes of all chunks so far.
    offset: u64,
    /// Whether records are delimited by begin and end marks, and no begin mark has been seen so far.
    lacks_marks: bool,
}

impl Chunks {
    pub(crate) fn new(reading: &ReadOptions) -> Self {
        Self { start: Arc::default(), offset: 0, lacks_marks: matches!(reading.format, Format::Marked(_)) }
    }

    /// Advances past the next chunk. Returns its offset and the start of the stream, for
    /// [`ReadOptions::visit_records`].
    pub(crate) fn advance(&mut self, reading: &ReadOptions, bytes: &[u8]) -> (u64, Arc<[u8]>) {
        if self.offset == 0
            && let Format::Csv(csv) = reading.format
        {
            self.start = csv.header_prefix(bytes).into();
        }
        if self.lacks_marks
            && let Format::Marked(marks) = reading.format
        {
            self.lacks_marks = !marks.begins_in(bytes);
        }
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        (offset, self.start.clone())
    }

    /// Passes the next chunk to `visit`.
    pub(crate) fn visit_records(
        &mut self,
        reading: &ReadOptions,
        named: Named<'_>,
        bytes: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let (offset, start) = self.advance(reading, bytes);
        reading.visit_records(named, bytes, offset, Stable::NONE, &start, visit)
    }

    /// Ends the stream of an input. Returns the total size of its chunks in bytes.
    pub(crate) fn finish(&self, reading: &ReadOptions, input: u32) -> u64 {
        if self.lacks_marks && self.offset > 0 {
            reading.warnings.raise(InputWarning::NoRecord, input);
        }
        self.offset
    }
}

/// Fails if a quoted CSV cell is malformed, because such a cell would swallow the rows after it.
fn check_quotes(chunk: &Chunk<'_>) -> Result<(), Error> {
    let Format::Csv(csv) = chunk.format() else { return Ok(()) };
    let Some((position, fault)) = csv.bad_quote(chunk.bytes()) else { return Ok(()) };
    let fault = match fault {
        BadQuote::Unclosed => "has no closing quote within 16 MiB",
        BadQuote::TextAfter => "has text after its closing quote",
    };
    let problem = format!("the cell that begins there with a quote {fault}; correct it, or ");
    let message = Message::from(problem) + Advice::ChooseQuoting;
    let name = chunk.input_name().into();
    let offset = chunk.offset() + position as u64;
    Err(Error::Read { name, offset, source: io::Error::new(io::ErrorKind::InvalidData, message) })
}

/// Whether an error means that the input's data is corrupt, as opposed to an I/O failure.
pub(super) fn is_damage(e: &io::Error) -> bool {
    let cause = e.get_ref().and_then(|e| e.downcast_ref());
    let is_read_failure = matches!(cause, Some(crate::codec::Error::Read { .. }));
    !is_read_failure && matches!(e.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// The first [`HEAD`] bytes of a stream. Fewer if it is shorter, or if a pipe stalls after bytes that are plainly text.
fn first_bytes(stream: &mut Stream<'_>) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while head.len() < HEAD {
        let missing = (HEAD - head.len()) as u64;
        match stream.by_ref().take(missing).read_to_end(&mut head) {
            Ok(_) => break,
            // The pipe has no data yet, but more bytes could show another format: wait for them.
            Err(e) if e.kind() == io::ErrorKind::WouldBlock && needs_longer_head(&head) => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
            Err(e) => return Err(e),
        }
    }
    Ok(head)
}

/// Retries reads until a pipe has data, because decoders would treat `io::ErrorKind::WouldBlock` as a failure.
struct Blocking<'s>(Stream<'s>);

impl Read for Blocking<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(out) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
    }
}
