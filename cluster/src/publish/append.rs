//! Adds a job's output to a [table](gristmill_engine::output::table) in a store. Writers take no lock. Each replaces
//! `_SUCCESS` only if it still has the version that the writer read. A writer that loses this race retries with the new
//! version.
//!
//! As with [`publish`](super::publish), any number of callers may add the same output, and each may crash at any point.
//! The table records which jobs have added to it, so the output is added only once.

use std::sync::Arc;

use futures_util::future::join_all;
use gristmill_engine::knob;
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::{self, Addition, Append, INTENTS, MAX_MANIFEST, Schema, Table};

use super::obstacle::exists;
use super::{Decision, MAX_CALLS, Obstacle, Operation, batches, check, obstacle, run_all};
use crate::store::{Error, Kind, Name, Store, Version, content, list_all};

/// Maximum number of retries after losing a race against another writer. After that, the call returns a retryable
/// error, so that the caller backs off.
const MAX_RACES: usize = 5;

/// The error for an output that cannot be added to a table. Callers recognise it by [`Kind::Changed`].
pub(crate) fn refused(why: impl Into<String>) -> Error {
    Error::new(Kind::Changed, why)
}

/// The table of this name; `None` if the name is free.
///
/// # Errors
/// [`Kind::Changed`] if the name is taken by something that cannot be appended to. Also fails if the store fails.
pub async fn table<S: Store>(store: &S, output: &Name) -> Result<Option<Table>, Error> {
    Ok(current(store, output).await?.map(|(table, _)| table))
}

/// Like [`table`], but also returns the version of the table's `_SUCCESS`.
async fn current<S: Store>(store: &S, output: &Name) -> Result<Option<(Table, Version)>, Error> {
    let name = output.join(SUCCESS)?;
    let meta = match store.head(&name).await {
        Err(e) if e.kind == Kind::NotFound => match obstacle(store, output, true).await? {
            Some(Obstacle::Object) => return Err(refused("it is a file; choose another name")),
            Some(_) => return Err(refused(table::folder::FOREIGN)),
            None if exists(store, &name).await? => store.head(&name).await.map_err(raced)?,
            None if obstacle(store, output, false).await? == Some(Obstacle::Unfinished) => {
                return Err(refused("a job is publishing it, or failed to; wait for that job, or pass --overwrite"));
            }
            None => return Ok(None),
        },
        meta => meta?,
    };

    if meta.len > MAX_MANIFEST {
        return Err(refused(format!("its {SUCCESS} has more than {} MiB", MAX_MANIFEST >> 20)));
    }

    let bytes = match meta.len {
        0 => Vec::new(),
        len => store.get_version(&name, &meta.version, 0..len).await.map_err(raced)?,
    };
    let mut table = Table::from_bytes(&bytes).map_err(refused)?;
    if let Some(part) = table.sample() {
        match schema_of(store, &output.join(&part.name)?, &part.name).await {
            // If `_SUCCESS` has changed meanwhile, another job may have replaced the sampled part, so the error is
            // retryable.
            Err(e) if e.kind != Kind::Retryable && store.head(&name).await.map_err(raced)? != meta => {
                return Err(raced(e));
            }
            schema => table.set_schema(schema?),
        }
    }
    Ok(Some((table, meta.version)))
}

/// Makes an error retryable if a concurrent writer may have caused it.
fn raced(e: Error) -> Error {
    if matches!(e.kind, Kind::Changed | Kind::NotFound) { Error::new(Kind::Retryable, e.text) } else { e }
}

/// Reads the schema of the part `name` from `object`.
async fn schema_of<S: Store>(store: &S, object: &Name, name: &str) -> Result<Schema, Error> {
    let len = store.head(object).await?.len;
    for window in Schema::windows(name, len) {
        if let Some(schema) = Schema::of_part(name, len, store.get(object, window).await?) {
            return Ok(schema);
        }
    }
    Err(refused(Schema::missing_in(name)))
}

/// Adds the output of a job to its table, and calls `before` with each operation that it is about to run.
///
/// # Errors
/// [`Kind::Retryable`]: call again. [`Kind::Changed`]: the output cannot be added to the table, and the message says
/// why. [`Kind::NotFound`]: the job has ended.
pub async fn append<S: Store>(
    store: &S,
    decision: &Decision,
    append: &Append,
    before: impl Fn(&Operation),
) -> Result<(), Error> {
    check(decision)?;
    let output = &decision.output;
    let job = decision.manifest.job.as_deref().unwrap_or_default();
    if append.has_nothing_new() {
        return Ok(());
    }

    let mut failed: Option<(Table, Error)> = None;
    for _ in 0..=knob!(MAX_RACES, 2, 3) {
        // List the intents (the files in which writers announce their new parts) before reading the table, as
        // `Table::garbage` requires.
        let listed = list_all(store, &output.join(INTENTS)?.below()).await?;
        let mut intents: Vec<Name> = listed.into_iter().map(|(name, _)| name).collect();
        let Some((table, version)) = current(store, output).await? else {
            addition(store, decision, append).await?;
            match store.put(&output.join(SUCCESS)?, Arc::new(Table::empty())).await {
                Err(e) if e.kind != Kind::AlreadyExists => return Err(e),
                _ => continue,
            }
        };

        if table.has_job(job) || failed.is_some() {
            sweep(store, output, &table, &intents).await?;
        }

        if table.has_job(job) {
            return Ok(());
        }
        if let Some((tried, e)) = failed.take()
            && tried.is_same(&table)
            && e.kind != Kind::Changed
        {
            return Err(e);
        }

        let commit = table.commit(&addition(store, decision, append).await?).map_err(refused)?;
        let intent = output.join(&commit.intent.0)?;
        let mut operations = vec![Operation::Put(intent.clone(), commit.intent.1.into())];
        for (_, bad_records) in &decision.files {
            operations.push(Operation::Put(output.join(&table::bad_records_of(job))?, bad_records.clone()));
        }

        for (n, name) in &commit.parts {
            operations.push(Operation::Copy(decision.parts[*n].clone(), output.join(name)?));
        }

        operations.push(Operation::Replace(output.join(SUCCESS)?, version, commit.manifest.into()));
        match run_in_order(store, &operations, &before).await {
            Ok(()) => {
                intents.push(intent);
                return sweep(store, output, &commit.table, &intents).await;
            }
            Err(e) if matches!(e.kind, Kind::NotFound | Kind::AlreadyExists | Kind::Changed) => {
                failed = Some((table, e))
            }
            Err(e) => return Err(e),
        }
    }
    Err(Error::new(Kind::Retryable, format!("other jobs keep adding to {output}")))
}

/// Describes the job's output as an addition to the table. The output's source objects are deleted when the job ends,
/// so a late caller fails here before it changes anything.
async fn addition<'d, S: Store>(store: &S, decision: &'d Decision, append: &'d Append) -> Result<Addition<'d>, Error> {
    let manifest = &decision.manifest;
    let job = decision.manifest.job.as_deref().unwrap_or_default();
    let sample = table::sample(manifest).and_then(|sample| manifest.parts.iter().position(|part| part == sample));
    let schema = match (sample, decision.parts.first()) {
        (Some(n), _) => schema_of(store, &decision.parts[n].key, &manifest.parts[n].name).await?,
        (None, Some(first)) => store.head(&first.key).await.map(|_| Schema::default())?,
        (None, None) => Schema::default(),
    };

    let files = decision.files.iter().map(|(name, _)| name).chain(decision.copies.iter().map(|(name, _)| name));
    let addition = Addition::new((append, job), manifest, schema, files.map(String::as_str)).map_err(refused)?;
    let is_output = async |partition: &str| exists(store, &decision.output.join(partition)?.join(SUCCESS)?).await;
    for partitions in Vec::from_iter(addition.partitions()).chunks(knob!(MAX_CALLS, 1, 2)) {
        let calls = Vec::from_iter(partitions.iter().map(|partition| is_output(partition)));
        for (partition, is_output) in partitions.iter().zip(join_all(calls).await) {
            if is_output? {
                return Err(refused(table::separate_output(partition)));
            }
        }
    }
    Ok(addition)
}

async fn run_in_order<S: Store>(store: &S, operations: &[Operation], before: impl Fn(&Operation)) -> Result<(), Error> {
    for batch in batches(operations) {
        for operation in batch {
            before(operation);
        }
        run_all(store, batch).await?;
    }
    Ok(())
}

/// Deletes parts that these intents announced but that the table's manifest does not list. Only retryable errors are
/// returned: the job may already have committed, so a permanent error must not fail it.
async fn sweep<S: Store>(store: &S, output: &Name, table: &Table, intents: &[Name]) -> Result<(), Error> {
    for intent in intents {
        match sweep_one(store, output, table, intent).await {
            Err(e) if e.kind == Kind::Retryable => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

async fn sweep_one<S: Store>(store: &S, output: &Name, table: &Table, intent: &Name) -> Result<(), Error> {
    let garbage = table.garbage(&content(store, intent).await?);
    let parts = garbage.parts.iter().map(|part| output.join(part)).collect::<Result<Vec<_>, _>>()?;
    super::delete_all(store, &parts).await?;
    if garbage.has_ended { store.delete(intent, None).await } else { Ok(()) }
}
