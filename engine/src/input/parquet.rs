//! Parquet files as inputs. A byte range of a file selects the row groups that begin in it, so such files are divided
//! into chunks and tasks like text. Mappers that take typed rows get batches; all others get lines.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::decode::{Named, ReadOptions, is_damage};
use super::load::{Content, Loaded, Visit};
use super::sample::{Extent, Records};
use crate::codec::has_parquet_magic;
use crate::error::{Error, Message};
use crate::format::Format;
use crate::format::warnings::InputWarning;
use crate::row::lines::JsonLines;
use crate::row::parquet::Reader;
use crate::row::{Batch, Group, ReadAt};
use crate::scratch::Mapping;
use crate::sync::lock;
use crate::value::Stable;

/// Maximum number of row groups of a file whose first rows are sampled.
const SAMPLED_GROUPS: usize = 16;
/// Each thread may use the job's memory divided by `PAGES_SHARE` for the pages of a wide row group, but at most
/// `MAX_PAGES` bytes.
const PAGES_SHARE: u64 = 16;
const MAX_PAGES: u64 = 256 << 20;

/// A Parquet input whose footer was read.
pub(crate) enum Opened {
    File(Box<Reader>),
    /// The file is skipped, because the partition values in its folder names fail the filter.
    Excluded,
    Damaged(io::Error),
}

/// An input that one thread opens while others wait for it.
type Opening = Arc<Mutex<Option<Arc<Opened>>>>;

/// The input that was opened last, so that the tasks of a file read its footer only once.
#[derive(Default)]
pub(super) struct LastFooter(Mutex<LastInput>);

#[derive(Default)]
struct LastInput {
    input: u32,
    opening: Opening,
}

impl LastFooter {
    pub(super) fn get_or_open(
        &self,
        input: u32,
        open: impl FnOnce() -> Result<Opened, Error>,
    ) -> Result<Arc<Opened>, Error> {
        let mut last = lock(&self.0);
        if last.input != input {
            *last = LastInput { input, opening: Opening::default() };
        }
        let opening = last.opening.clone();
        drop(last);

        let mut opened = lock(&opening);
        if let Some(file) = &*opened {
            return Ok(file.clone());
        }

        let file = Arc::new(open()?);
        *opened = Some(file.clone());
        Ok(file)
    }
}

/// Reads from a mapping, and releases the pages that were read.
pub(crate) fn read_mapping(mapping: Arc<dyn Mapping>) -> ReadAt {
    Arc::new(move |out, offset| {
        let start = offset as usize;
        let range = start..start + out.len();
        let bytes = mapping.bytes().get(range.clone()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(bytes);
        mapping.release(range);
        if mapping.is_intact() { Ok(()) } else { Err(io::Error::other("it shrank while it was read")) }
    })
}

impl ReadOptions {
    /// Whether an input that begins with `head` is read as Parquet. A file that is truncated within its magic number is
    /// recognised by its extension.
    pub(crate) fn is_parquet(&self, name: &str, head: &[u8]) -> bool {
        if !self.format.is_lines() {
            return false;
        }

        if head.is_empty() {
            return false;
        }

        let is_truncated = name.ends_with(".parquet") && b"PAR1".starts_with(head);
        if is_truncated {
            return true;
        }
        has_parquet_magic(head)
    }

    /// Whether the partition values in an input's folder names fail the filter. The input's footer must still be read,
    /// because the file may store a column of the same name, whose values take precedence. Always `false` for the first
    /// input, which supplies the schema.
    pub(crate) fn excludes_folders(&self, input: u32, names: &[String]) -> bool {
        if input == 0 || self.scan.filter.is_empty() {
            return false;
        }
        self.scan.excludes(&self.partition_columns(input, names))
    }

    /// Reads the footer of input number `input`, and selects its columns. `names` are the names of all inputs.
    pub(crate) fn open_parquet(&self, input: u32, names: &[String], read: ReadAt, len: u64) -> Result<Opened, Error> {
        let name = &names[input as usize];
        let folders = self.partition_columns(input, names);
        let folders_fail_filter = self.excludes_folders(input, names);
        let filter_excludes = |file: &Reader| self.scan.excludes(&file.partition_columns_not_in_file(folders.clone()));
        match Reader::open(read, len) {
            Ok(file) if folders_fail_filter && filter_excludes(&file) => Ok(Opened::Excluded),
            Err(e) if folders_fail_filter && is_damage(&e) => Ok(Opened::Excluded),
            Ok(mut file) => {
                if let Some(column) = file.repeated(&self.rows.columns) {
                    return Err(Error::Usage(format!(
                        "{name} has several columns named '{column}', but a row can have each name only once; rename \
                         one of them, or choose other columns"
                    )));
                }
                if let Some(scratch) = &self.scratch {
                    let page_bytes = (self.memory / PAGES_SHARE).min(MAX_PAGES);
                    file.limit(page_bytes, scratch.clone());
                }

                let selected = file.select(&self.rows.columns, &self.scan, folders, self.defaults.as_ref());
                selected.map_err(|e| Error::Usage(format!("{name} {e}")))?;

                // A job that skips bad records must skip a whole row group if any of its columns is damaged. Such a job
                // therefore reads row groups whole, and decodes all columns.
                if self.takes_batches && !self.skips_bad_records {
                    file.slice(names.len());
                    if let Some(columns) = &self.decoded {
                        file.decode_only(columns);
                    }
                }
                Ok(Opened::File(file.into()))
            }
            Err(e) if self.skips_bad_records && is_damage(&e) => Ok(Opened::Damaged(e)),
            Err(source) => Err(Error::Read { name: name.clone(), offset: len, source }),
        }
    }

    /// Passes the rows of the row groups that begin in a range to `visit`. Returns the length of the range.
    pub(crate) fn load_parquet(
        &self,
        named: Named<'_>,
        file: &Opened,
        range: Range<u64>,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let file = match file {
            Opened::File(file) => file,
            Opened::Damaged(e) if range.start == 0 => {
                self.give_damage(named, 0, &e.to_string(), visit)?;
                return Ok(range.end);
            }
            Opened::Damaged(_) | Opened::Excluded => return Ok(range.end - range.start),
        };

        if self.scan.keeps_empty
            && range.start == 0
            && let Some(batch) = file.only_columns()
        {
            visit(&Loaded { chunk: self.chunk(named, &[]), stable: Stable::NONE, content: Content::Batch(&batch) })?;
        }

        // Rejoin adjacent slices of a row group, because each slice would decompress the pages at its start again, and
        // DuckDB writes a group's whole column as a single page. This is done only for user code, where a range is a
        // whole task, so that the batches are the same wherever the job runs.
        let mut groups = file.groups(range.clone());
        if self.is_for_code {
            groups.dedup_by(|next, last| last.absorb(next));
        }

        let first_row = groups.first().map_or(0, |group| group.first_row);
        let rows: u64 = groups.iter().map(|group| group.rows).sum();
        let bytes_per_row = (range.end - range.start) as f64 / rows.max(1) as f64;
        let bytes_before = |row: u64| (row.saturating_sub(first_row) as f64 * bytes_per_row) as u64;

        for group in groups {
            // A row group is skipped whole or not at all.
            let error = if self.skips_bad_records { file.batches(&group).find_map(Result::err) } else { None };
            match error.filter(is_damage) {
                None => self.load_group(named, file, &group, &bytes_before, visit)?,
                Some(e) => {
                    let reason = format!("{} rows from row {} on are lost: {e}", group.rows, group.first_row);
                    self.give_damage(named, group.offset, &reason, visit)?;
                }
            }
        }
        Ok(range.end - range.start)
    }

    fn load_group(
        &self,
        named: Named<'_>,
        file: &Reader,
        group: &Group,
        bytes_before: &dyn Fn(u64) -> u64,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let (_, name) = named;
        let mut row = group.first_row;
        let mut lines = Vec::new();
        for batch in file.batches(group) {
            let batch = batch.map_err(|e| unreadable(name, group, e))?;
            if batch.is_empty() && !self.scan.keeps_empty {
                continue;
            }

            let end_row = row + batch.len() as u64;
            let batch = batch.reaching(bytes_before(end_row));
            lines.clear();
            if self.takes_batches {
                lines.resize(batch.len(), b'\n');
            } else {
                self.write_lines(&batch, &mut lines).map_err(|e| unreadable(name, group, e))?;
            }

            // The chunk's offset is the number of its first row. Lines never get offset 0, because an app might then
            // treat the first line as a header.
            let offset = if self.takes_batches { row } else { row.max(1) };
            let mut chunk = self.chunk(named, &lines).at(offset);
            chunk.typed = self.takes_batches.then_some(&batch);
            chunk.is_parquet_as_json = !self.takes_batches && !self.writes_plain_text();
            let app_expects_text = !self.is_for_code && self.format == Format::Lines;
            if app_expects_text && self.rows.columns.is_empty() {
                chunk.raise(InputWarning::ParquetAsJson);
            }

            let content = if self.takes_batches { Content::Batch(&batch) } else { Content::Records };
            visit(&Loaded { chunk, stable: Stable::NONE, content })?;
            row = end_row;
        }
        Ok(())
    }

    /// Whether the user has selected one column, and the format is not JSON.
    fn writes_plain_text(&self) -> bool {
        self.rows.columns.len() == 1 && self.format == Format::Lines
    }

    /// Appends each row as a line of JSON, or as the plain text of its only column.
    fn write_lines(&self, batch: &Batch, out: &mut Vec<u8>) -> io::Result<()> {
        let invalid = |reason: Message| io::Error::new(io::ErrorKind::InvalidData, reason);
        if !self.writes_plain_text() {
            let lines = JsonLines::new(batch).map_err(invalid)?;
            return (0..batch.len()).try_for_each(|row| lines.write(row, out)).map_err(invalid);
        }

        for cell in batch.cells(0).map_err(invalid)? {
            cell.plain(out).map_err(invalid)?;
            out.push(b'\n');
        }
        Ok(())
    }

    /// Samples the row groups that begin in a range. Returns the first rows of each sampled group, as lines.
    pub(crate) fn sample_parquet(&self, input: u32, file: &Opened, range: Range<u64>, extent: Extent) -> Vec<Records> {
        let Opened::File(file) = file else { return Vec::new() };
        let groups = file.groups(range);
        let max_groups = SAMPLED_GROUPS.min(extent.places);
        let step = groups.len().div_ceil(max_groups).max(1);
        let groups = groups.iter().step_by(step);
        let sample_bytes = extent.bytes.saturating_mul(extent.places);
        let bytes_per_group = sample_bytes / groups.len().max(1);

        // Skip row groups that cannot be read: the map phase reports them.
        let first_rows = |group: &Group| {
            let batch = file.batches(group).next()?.ok()?;
            let mut bytes = Vec::new();
            self.write_lines(&batch, &mut bytes).ok()?;

            let kept = Format::Lines.cut(&bytes, 0, bytes_per_group.max(1));
            bytes.truncate(kept.end);
            Some(Records { input, offset: group.offset, bytes })
        };
        groups.filter_map(first_rows).collect()
    }
}

fn unreadable(name: &str, group: &Group, source: io::Error) -> Error {
    match source.kind() {
        io::ErrorKind::InvalidInput => Error::Usage(format!("{name}: {source}")),
        _ => Error::Read { name: name.into(), offset: group.offset, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tasks_of_a_file_open_it_once() {
        let (last, opened) = (LastFooter::default(), Mutex::new(Vec::new()));
        for input in [0, 0, 1, 1, 1] {
            let open = || {
                lock(&opened).push(input);
                Ok(Opened::Damaged(io::Error::other(input.to_string())))
            };
            let opened = last.get_or_open(input, open).unwrap();
            assert!(matches!(&*opened, Opened::Damaged(e) if e.to_string() == input.to_string()));
        }
        assert_eq!(*lock(&opened), [0, 1]);
    }
}
