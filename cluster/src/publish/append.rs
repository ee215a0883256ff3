//! Adds a job's output to a [table](gristmill_engine::output::table) in a store. Writers take no lock. Each replaces
//! `_SUCCESS` only if it still has the version that the writer read. A writer that loses this race retries with the new
//! version.
//!
//! As with [`publish`](super::publish), any number of callers may add the same output, and each may crash at any point.
//! The table records which jobs have added to it, so the output is added only once.

use std::sync::Arc;

use futures_util::future::join_all;
use gristmill_engine::error::{Advice, Message};
use gristmill_engine::knob;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::{BAD_RECORDS, SUCCESS};
use gristmill_engine::output::table::{self, Addition, Append, Commit, INTENTS, MAX_MANIFEST, Original, Schema, Table};

use super::obstacle::exists;
use super::{Decision, MAX_CALLS, Obstacle, Operation, Source, check, home, obstacle, run_in_order};
use crate::store::{Error, Kind, Meta, Name, Store, Version, content, list_all};

/// Maximum number of retries after losing a race against another writer. After that, the call returns a retryable
/// error, so that the caller backs off.
const MAX_RACES: usize = 5;
/// Maximum size of a part that a commit rewrites, in bytes. The part and its copy are held in memory.
const MAX_REWRITTEN: u64 = 1 << 30;

/// Rewrites one part, which keeps a thread busy.
pub(crate) type Work = Box<dyn FnOnce() -> Rewritten + Send>;
/// The content of a rewritten part, its summary and its digest.
type Rewritten = Result<(Vec<u8>, PartSummary, Digest), Message>;

/// The error for an output that cannot be added to a table. Callers recognise it by [`Kind::Changed`].
pub(crate) fn refused(why: impl Into<Message>) -> Error {
    Error::new(Kind::Changed, why)
}

/// The table of this name; `None` if the name is free.
///
/// # Errors
/// [`Kind::Changed`] if the name is taken by something that cannot be appended to. Also fails if the store fails,
/// or cannot keep a table.
pub async fn table<S: Store>(store: &S, output: &Name) -> Result<Option<Table>, Error> {
    store.check_replace(&output.join(SUCCESS)?).await?;
    Ok(current(store, output).await?.map(|(table, _)| table))
}

/// Like [`table`], but also returns the version of the table's `_SUCCESS`.
async fn current<S: Store>(store: &S, output: &Name) -> Result<Option<(Table, Version)>, Error> {
    let name = output.join(SUCCESS)?;
    let Some(meta) = manifest_meta(store, output, &name).await? else { return Ok(None) };

    if meta.len > MAX_MANIFEST {
        return Err(refused(format!("its {SUCCESS} has more than {} MiB", MAX_MANIFEST >> 20)));
    }

    let bytes = match meta.len {
        0 => Vec::new(),
        len => store.get_version(&name, &meta.version, 0..len).await.map_err(raced)?,
    };
    let mut table = Table::from_bytes(&bytes).map_err(refused)?;
    if let Some(part) = table.sample() {
        let object = output.join(&part.name)?;
        match schema_of(store, &object, &part.name).await {
            Ok(schema) => table.set_schema(schema),
            Err(e) if e.kind == Kind::Retryable => return Err(e),
            Err(e) => {
                // If `_SUCCESS` has changed meanwhile, another job may have replaced the sampled part, so the error is
                // retryable.
                let latest = store.head(&name).await.map_err(raced)?;
                return Err(if latest == meta { e } else { raced(e) });
            }
        }
    }
    Ok(Some((table, meta.version)))
}

/// Metadata of a table's `_SUCCESS`, which is called `manifest`; `None` if the name `output` is free.
async fn manifest_meta<S: Store>(store: &S, output: &Name, manifest: &Name) -> Result<Option<Meta>, Error> {
    match store.head(manifest).await {
        Ok(meta) => return Ok(Some(meta)),
        Err(e) if e.kind == Kind::NotFound => {}
        Err(e) => return Err(e),
    }

    let overwrite = true;
    match obstacle(store, output, overwrite).await? {
        Some(Obstacle::Object) => return Err(refused("it is a file; choose another name")),
        Some(_) => return Err(refused(table::folder::FOREIGN)),
        None => {}
    }

    // Another job may have created the table meanwhile.
    if exists(store, manifest).await? {
        let meta = store.head(manifest).await.map_err(raced)?;
        return Ok(Some(meta));
    }

    let overwrite = false;
    if obstacle(store, output, overwrite).await? == Some(Obstacle::Unfinished) {
        return Err(refused(Message::advised("a job is publishing it, or failed to", Advice::WaitOrOverwrite)));
    }
    Ok(None)
}

/// Makes an error retryable if a concurrent writer may have caused it.
pub(super) fn raced(e: Error) -> Error {
    if matches!(e.kind, Kind::Changed | Kind::NotFound) { Error::new(Kind::Retryable, e.text) } else { e }
}

/// Reads the schema of the part `name` from `object`.
async fn schema_of<S: Store>(store: &S, object: &Name, name: &str) -> Result<Schema, Error> {
    let len = store.head(object).await?.len;
    for window in Schema::windows(name, len) {
        let bytes = store.get(object, window).await?;
        if let Some(schema) = Schema::of_part(name, len, bytes) {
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
    append_with(store, decision, append, |work: Work| std::future::ready(Some(work())), before).await
}

/// Like [`append`], but lets `offload` run the work that would block other tasks. It returns `None` after a panic.
pub(crate) async fn append_with<S: Store, F: Future<Output = Option<Rewritten>>>(
    store: &S,
    decision: &Decision,
    append: &Append,
    offload: impl Fn(Work) -> F,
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
        let Some((mut table, version)) = current(store, output).await? else {
            // Create the table only if the output can be added to it.
            addition(store, decision, append).await?;
            let created = store.put(&output.join(SUCCESS)?, Arc::new(Table::empty())).await;
            match created {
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
        if let Some((tried_table, e)) = failed.take() {
            let lost_race = !tried_table.is_same(&table) || e.kind == Kind::Changed;
            if !lost_race {
                return Err(e);
            }
        }

        let addition = addition(store, decision, append).await?;
        check_parts(store, output, &mut table, &addition).await?;
        let mut commit = table.commit(&addition).map_err(refused)?;
        let copies = match stage_rewrites(store, decision, &mut commit, &offload).await {
            // Another job may have removed the original.
            Err(e) if e.kind == Kind::NotFound => {
                failed = Some((table, e));
                continue;
            }
            copies => copies?,
        };

        let (intent_name, intent_bytes) = commit.intent;
        let intent = output.join(&intent_name)?;
        let mut operations = vec![Operation::Put(intent.clone(), intent_bytes.into())];
        for (_, bad_records) in decision.files.iter().filter(|(name, _)| name == BAD_RECORDS) {
            let target = output.join(&table::bad_records_of(job))?;
            operations.push(Operation::Put(target, bad_records.clone()));
        }

        for (index, name) in &commit.parts {
            let source = decision.parts[*index].clone();
            operations.push(Operation::Copy(source, output.join(name)?));
        }

        operations.extend(copies);
        if let Some((name, bytes)) = commit.empty_part {
            operations.push(Operation::Put(output.join(&name)?, bytes.into()));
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

/// Tells the table the schemas of the parts that it asks about.
async fn check_parts<S: Store>(
    store: &S,
    output: &Name,
    table: &mut Table,
    addition: &Addition<'_>,
) -> Result<(), Error> {
    let schema = async |part: &String| schema_of(store, &output.join(part)?, part).await;
    for batch in table.unchecked_parts(addition).chunks(knob!(MAX_CALLS, 1, 2)) {
        let calls: Vec<_> = batch.iter().map(&schema).collect();
        for (part, answer) in batch.iter().zip(join_all(calls).await) {
            match answer {
                Err(e) if e.kind == Kind::NotFound => {}
                answer => table.check_part(part.clone(), &answer?),
            }
        }
    }
    Ok(())
}

/// Writes the files that a commit rewrites into the job's own folder. Returns the operations that copy them into the
/// table.
async fn stage_rewrites<S: Store, F: Future<Output = Option<Rewritten>>>(
    store: &S,
    decision: &Decision,
    commit: &mut Commit,
    offload: &impl Fn(Work) -> F,
) -> Result<Vec<Operation>, Error> {
    let folder = home(&decision.cluster, &decision.job)?.join("rewritten")?;
    let mut summaries = Vec::new();
    let mut copies = Vec::new();
    for rewrite in &commit.rewrites {
        let original = match &rewrite.original {
            Original::InTable(name) => decision.output.join(name)?,
            Original::OfJob(index) => decision.parts[*index].key.clone(),
        };
        let unreadable = |e: Error| Error::new(e.kind, rewrite.refusal(e.text));
        if store.head(&original).await.map_err(unreadable)?.len > MAX_REWRITTEN {
            let cause = Message::advised(format!("it has more than {} MiB", MAX_REWRITTEN >> 20), Advice::Rebuild);
            return Err(refused(rewrite.refusal(cause)));
        }

        let bytes = content(store, &original).await.map_err(unreadable)?;
        let owned = rewrite.clone();
        let work: Work = Box::new(move || {
            let (bytes, summary) = owned.of_bytes(bytes)?;
            let digest = Digest::of(&bytes);
            Ok((bytes, summary, digest))
        });
        let done = offload(work).await.unwrap_or_else(|| Err(rewrite.refusal("the master has panicked")));
        let (bytes, summary, digest) = done.map_err(refused)?;

        let source = Source { key: folder.join(&rewrite.name)?, len: bytes.len() as u64, digest };
        run_in_order(store, &[Operation::Put(source.key.clone(), bytes.into())], |_| {}).await?;
        copies.push(Operation::Copy(source, decision.output.join(&rewrite.name)?));
        summaries.push(summary);
    }

    // A late caller has staged these files after the job's end, and must not copy them.
    if !copies.is_empty()
        && let Some(first) = decision.parts.first()
    {
        store.head(&first.key).await?;
    }

    commit.complete(&summaries).map_err(refused)?;
    Ok(copies)
}

/// Passes the job's origins and its bad records to `addition`.
async fn add_origins<S: Store>(store: &S, decision: &Decision, addition: &mut Addition<'_>) -> Result<(), Error> {
    for (name, file) in &decision.files {
        if table::is_origins(name) {
            addition.add_origins(file.0.bytes());
        } else {
            addition.set_bad_list(file.0.bytes());
        }
    }

    for batch in decision.copies.chunks(knob!(MAX_CALLS, 1, 2)) {
        let calls: Vec<_> = batch.iter().map(|(_, source)| content(store, &source.key)).collect();
        for origins in join_all(calls).await {
            addition.add_origins(&origins?);
        }
    }
    Ok(())
}

/// Describes the job's output as an addition to the table. The output's source objects are deleted when the job ends,
/// so a late caller fails here before it changes anything.
async fn addition<'d, S: Store>(store: &S, decision: &'d Decision, append: &'d Append) -> Result<Addition<'d>, Error> {
    let manifest = &decision.manifest;
    let job = decision.manifest.job.as_deref().unwrap_or_default();
    let sample = table::sample(manifest);
    let sample_index = sample.and_then(|sample| manifest.parts.iter().position(|part| part == sample));
    let schema = match (sample_index, decision.parts.first()) {
        (Some(index), _) => schema_of(store, &decision.parts[index].key, &manifest.parts[index].name).await?,
        (None, Some(first)) => {
            // Fails if the job has ended.
            store.head(&first.key).await?;
            Schema::default()
        }
        (None, None) => Schema::default(),
    };

    let files = decision.files.iter().map(|(name, _)| name);
    let copies = decision.copies.iter().map(|(name, _)| name);
    let other_files = files.chain(copies).map(String::as_str);
    let mut addition = Addition::from_output(append, job, manifest, schema, other_files).map_err(refused)?;
    add_origins(store, decision, &mut addition).await?;

    let replaced = addition.replaced_partitions();
    let check_partition = async |partition: &str| {
        let folder = decision.output.join(partition)?;
        if exists(store, &folder.join(SUCCESS)?).await? {
            return Err(refused(table::separate_output(partition)));
        }

        if replaced.contains(partition) {
            let prefix = folder.below();
            for (name, _) in list_all(store, &prefix).await? {
                table::check_replaced(partition, &name.as_str()[prefix.len()..]).map_err(refused)?;
            }
        }
        Ok(())
    };
    let partitions: Vec<_> = addition.partitions().into_iter().collect();
    for batch in partitions.chunks(knob!(MAX_CALLS, 1, 2)) {
        let calls: Vec<_> = batch.iter().map(|partition| check_partition(partition)).collect();
        for answer in join_all(calls).await {
            answer?;
        }
    }
    Ok(addition)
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
    let announced = content(store, intent).await?;
    let garbage = table.garbage(&announced);
    let parts = garbage.parts.iter().map(|part| output.join(part)).collect::<Result<Vec<_>, _>>()?;
    super::delete_all(store, &parts).await?;
    if garbage.has_ended { store.delete(intent, None).await } else { Ok(()) }
}
