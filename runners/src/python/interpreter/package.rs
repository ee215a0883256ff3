//! The Python package, embedded in this program for its interpreters.

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io};

use crate::process::python_path;
use crate::python::install::installation::Programs;

/// Names the folder `python` of a clone, whose package then replaces the embedded one. The package's tests set it, so
/// that an edit needs no new build.
const SOURCES: &str = "GRISTMILL_PYTHON_SOURCES";

/// The main script of an interpreter. It needs the `__main__` guard because processes that `multiprocessing` spawns
/// import it again. The imports leave no garbage, so the collector would only delay them.
const HARNESS: &str = "import gc, sys
gc.disable()
from gristmill._worker.main import main
gc.freeze()
gc.enable()
if __name__ == '__main__': main(sys.argv[1])
";

macro_rules! package {
    ($($folder:literal: $($name:literal)*;)*) => {
        &[
            ("harness.py", HARNESS),
            python_path::SITE,
            $($((
                concat!("gristmill/", $folder, $name, ".py"),
                include_str!(concat!("../../../../python/gristmill/", $folder, $name, ".py")),
            ),)*)*
        ]
    };
}

/// The main script of an interpreter, followed by the files of the package.
pub(super) fn programs() -> Result<Programs, String> {
    static PROGRAMS: LazyLock<Result<Programs, String>> = LazyLock::new(|| {
        let Some(root) = env::var_os(SOURCES) else { return Ok(EMBEDDED) };
        let mut files = vec![("harness.py", HARNESS), python_path::SITE];
        read_folder(Path::new(&root), "gristmill", &mut files)
            .map_err(|e| format!("cannot read the package in {SOURCES}={}: {e}", root.display()))?;
        Ok(files.leak())
    });
    PROGRAMS.clone()
}

/// Adds the Python files below a folder, with their paths from `root`.
fn read_folder(root: &Path, folder: &str, files: &mut Vec<(&str, &str)>) -> io::Result<()> {
    for entry in fs::read_dir(root.join(folder))? {
        let entry = entry?;
        let name = format!("{folder}/{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            read_folder(root, &name, files)?;
        } else if name.ends_with(".py") {
            let source = fs::read_to_string(entry.path())?;
            files.push((name.leak(), source.leak()));
        }
    }
    Ok(())
}

const EMBEDDED: Programs = package!(
    "": "__init__";
    "_calls/": "__init__" "actor" "actors" "ahead" "answers" "arguments" "attempts" "awaiting" "callee" "causes" "concurrent"
        "copies" "direct" "file_events" "function" "helpers" "instances" "lane" "listing"
        "local_actor" "messages" "opened" "outcomes"
        "partial" "responses" "retry_on" "row_actors" "row_results" "runs" "saved" "tables" "verdicts" "waits"
        "watch" "window";
    "_checkpoint/": "__init__" "calls" "definitions" "file_states" "fingerprints" "guards" "library_state" "named_files"
        "observer" "observing" "openers" "records" "source_files" "task_files" "versions";
    "_client/": "__init__" "advice" "argument_types" "arrow_results" "attached" "call_counts" "cell_texts" "checkpoints"
        "cluster" "display" "doubts" "error_classes" "errors" "hints" "images" "paths" "places" "profile" "progress"
        "record_table" "sequence" "session" "spellings" "stored" "stream" "tables" "user_tracebacks" "value_types";
    "_codec/": "__init__" "array_columns" "arrow" "batches" "blocks" "cast_columns" "casts" "cells" "classes" "columns"
        "conversions" "declared_columns" "declared_results" "detached" "flat_results" "frames" "held_values"
        "inference" "key_kinds" "keys" "large_group" "libraries" "moments" "nearest" "nested" "numpy_columns" "objects"
        "readings" "results" "rules" "schemas" "series" "tables" "tags" "tensors" "types" "values" "zones";
    "_connectors/": "__init__" "files" "fragments" "sink";
    "_dataset/": "__init__" "across_rows" "actions" "annotations" "arguments" "base" "cast_types" "check" "dataset"
        "declarations" "given_records" "iteration" "joins" "keys_method" "keywords" "known_columns" "mirrored_sink"
        "options" "reading" "reprs" "result" "saved_calls" "service_options" "source_columns" "sources" "splits" "table"
        "together" "totals" "value_rules" "write" "write_options" "writers";
    "_importer/": "__init__" "calls" "folders" "keys" "staleness" "versions";
    "_job_file/": "__init__" "check" "counter_names" "fingerprints" "job" "operators" "shadowed_builtins" "state"
        "steps";
    "_operators/": "__init__" "addition" "base" "batches" "chains" "choosing" "columns" "combine" "declared" "each"
        "ends" "flows" "groups" "handover" "joins" "limits" "numbering" "ordering" "readings" "reshaping" "restoring" "row_loop" "saved_tables"
        "skipped" "sums" "surveys" "totals" "turns" "views";
    "_plan/": "__init__" "actions" "captions" "captures" "category_filters" "cells" "claims" "class_arguments" "explain"
        "gpus" "graph" "homes" "identities" "inference" "inspection" "jobs" "joining" "late_values" "limited" "lowering"
        "matching" "mirrors" "narrow_groups" "needs" "nodes" "orders" "origins" "physical" "planner" "probing" "reshaped"
        "reshaping" "routes" "saving" "schema" "script_classes" "sent_values"
        "sharing" "shipping" "stateful" "totals" "unsendable"
        "workers";
    "_script/": "__init__" "assignments" "bytecode" "context" "digests" "effects" "expressions" "failures" "garbage" "generators"
        "holdings" "known_libraries" "literals" "logs" "masking" "memory" "module_values" "modules" "off_path" "open_files" "process"
        "reach" "references" "scopes" "settings" "subscripts" "user_warnings" "values" "variables";
    "_task/": "__init__" "engine" "figures" "frames" "intake" "output" "pairs" "position" "profile" "raised" "received" "selections" "shuffle"
        "source_lines" "streams" "task" "tracebacks" "views" "writer";
    "_worker/": "__init__" "actor" "again" "classes" "input" "main" "narrow_records" "names" "plan" "raised" "serve"
        "template";
);
