//! Fuzzes the table files that a writer parses: the manifest, an intent, and the footer or header of a part.

use gristmill_engine::output::commit::Manifest;
use gristmill_engine::output::table::{Addition, Append, Schema, Table, is_part};

/// Parses the bytes as each kind of file. A commit on top of a valid manifest must produce a valid manifest.
pub fn run(bytes: &[u8]) {
    for name in ["part-0.csv", "part-0.csv.gz", "part-0.jsonl", "part-0.parquet"] {
        for schema in Schema::of_part(name, bytes.len() as u64, bytes.into()).iter() {
            drop(schema.to_part());
        }
    }

    let empty = Table::from_bytes(&Table::empty()).expect("an empty table is one");
    assert!(empty.garbage(bytes).parts.iter().all(|name| is_part(name)));

    let table = Table::from_bytes(bytes);
    let manifest = Manifest::from_bytes(bytes);
    let Ok(table) = table else { return };
    let Ok(manifest) = manifest else { return };

    let append = Append::new(Some(&table), false);
    let Ok(addition) = Addition::from_output(&append, "job", &manifest, append.schema().clone(), []) else { return };
    let Ok(commit) = table.commit(&addition) else { return };

    let next = Table::from_bytes(&commit.manifest);
    assert!(next.is_ok_and(|next| next.has_job("job") && next.is_same(&commit.table)));
}
