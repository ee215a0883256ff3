//! Rows in and out of jobs: `inputs` of CSV and JSON, `parquet` inputs, `outputs` for other tools, the `values` and
//! keys of Python functions, their `batches`, and `skipping` bad records.

mod batches;
mod inputs;
#[cfg(feature = "parquet")]
mod outputs;
#[cfg(feature = "parquet")]
mod parquet;
mod skipping;
mod values;

use std::path::PathBuf;

use crate::program::{Ended, Folder, ended};

/// Writes each record as it is.
const SAME: &str = "def map(_, row):\n    yield None, row\n";

/// An interpreter with pyarrow, DuckDB, NumPy and pandas.
fn outside() -> PathBuf {
    crate::tools::python("usual")
}

impl Folder {
    /// Runs a Python job without retries.
    fn job(&self, code: &str, args: &str) -> Ended {
        self.file("job.py", code);
        self.run(&format!("run python job.py --attempts 1 {args}"))
    }

    /// Runs a program that must succeed with the [`outside`] interpreter, and returns what it printed.
    #[cfg(feature = "parquet")]
    #[track_caller]
    fn outside(&self, python: &std::path::Path, code: &str) -> String {
        let code = format!("import duckdb, pyarrow as pa, pyarrow.parquet as pq\n{code}");
        ended(self.command(python).args(["-c", &code]).output().unwrap()).result().into()
    }
}

impl Ended {
    /// The output of a program that has succeeded.
    #[track_caller]
    fn result(&self) -> &str {
        assert_eq!(self.code, Some(0), "{}", self.err);
        &self.out
    }

    /// Like `result`, and asserts that standard error is empty.
    #[track_caller]
    fn silent(&self) -> &str {
        assert_eq!(self.err, "");
        self.result()
    }

    /// Like `result`, and asserts that standard error contains `text` exactly once.
    #[track_caller]
    fn noted(&self, text: &str) -> &str {
        assert_eq!(self.err.matches(text).count(), 1, "{text}: {}", self.err);
        self.result()
    }

    #[track_caller]
    fn refused(&self, text: &str) {
        assert!(self.code.is_some_and(|code| code != 0) && self.err.contains(text), "{text}: {self:?}");
    }
}
