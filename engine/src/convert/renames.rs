//! Notices a renamed column. If the rows of a job lack a column of its table and bring a new one, only the user knows
//! whether the two are the same. The fields of each struct are compared likewise.

use super::stored::Record;
use crate::error::{Advice, Error, Message};
use crate::format::records;
use crate::row::OutputFormat;
use crate::row::columns::Columns;
use crate::row::schema::{Fields, Type};

/// The value of `--new-columns` without a name.
pub(super) const ANY_COLUMN: &str = "*";
/// Maximum number of names that a message lists.
const MAX_SHOWN: usize = 5;
/// Maximum number of a part's rows that are compared with a table of JSON.
const SAMPLED_ROWS: usize = 1000;

/// Compares the columns of a job's rows with those of its table. `new_columns` are those that the user has called new.
/// The name of a struct stands for its fields too.
pub(super) fn check(table: &Columns, job: &Columns, format: OutputFormat, new_columns: &[String]) -> Result<(), Error> {
    if job.are_of_empty_batch() || new_columns.iter().any(|name| name == ANY_COLUMN) {
        return Ok(());
    }

    let comparison = Comparison { has_types: format == OutputFormat::Parquet, new_columns };
    comparison.check_fields(&table.fields, &job.fields, "")
}

/// Like [`check`], for JSON. No pass finds its columns, so the first stored rows of a part stand for the job's.
pub(super) fn check_first_rows(table: &Columns, part: &[u8], new_columns: &[String]) -> Result<(), Error> {
    let has_types = false;
    let mut fields = Fields::default();
    let mut rows = 0;

    // Ignore damaged records here. The writer reports them.
    let _ = records::read(part, |record| {
        match Record::of(record)? {
            Record::Row(row) => {
                fields.add(&row, has_types);
                rows += 1;
            }
            Record::Batch(batch) if !batch.is_empty() => {
                fields.add_names(&batch);
                rows += batch.len();
            }
            _ => {}
        }
        if rows < SAMPLED_ROWS { Some(()) } else { None }
    });
    check(table, &Columns::of_rows(fields), OutputFormat::Jsonl, new_columns)
}

struct Comparison<'c> {
    has_types: bool,
    new_columns: &'c [String],
}

impl Comparison<'_> {
    /// `prefix` is the path of the struct that has these fields, with a final dot.
    fn check_fields(&self, table: &Fields, job: &Fields, prefix: &str) -> Result<(), Error> {
        let path_of = |name: &[u8]| format!("{prefix}{}", String::from_utf8_lossy(name));

        let mut lacking = Vec::new();
        for (position, (name, ty)) in table.all.iter().enumerate() {
            let may_have_values = !self.has_types || *ty != Type::Null;
            if may_have_values && job.find(name, position).is_none() {
                lacking.push(path_of(name));
            }
        }

        let mut brought = Vec::new();
        for (position, (name, ty)) in job.all.iter().enumerate() {
            let path = path_of(name);
            if self.new_columns.contains(&path) {
                continue;
            }
            match table.find(name, position) {
                Some(known) => self.check_inner_fields(table.type_at(known), ty, &path)?,
                None => brought.push(path),
            }
        }

        if lacking.is_empty() || brought.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "the job's rows lack the table's column {}, and bring the new column {}",
            list_names(&lacking),
            list_names(&brought)
        );
        Err(Error::Setting(Message::advised(problem, Advice::RenameOrNameNew)))
    }

    fn check_inner_fields(&self, table: &Type, job: &Type, path: &str) -> Result<(), Error> {
        match (table, job) {
            (Type::Struct(table), Type::Struct(job)) => self.check_fields(table, job, &format!("{path}.")),
            (Type::List(table), Type::List(job)) => self.check_inner_fields(table, job, path),
            _ => Ok(()),
        }
    }
}

fn list_names(names: &[String]) -> String {
    let shown: Vec<_> = names.iter().take(MAX_SHOWN).map(|name| format!("'{name}'")).collect();
    let shown = shown.join(", ");
    match names.len().saturating_sub(MAX_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
