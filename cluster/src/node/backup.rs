//! Backups of the replicated state: their format, how to list, find and load them, and how a new cluster starts from
//! one. The leader takes backups (`master/backup`).
//!
//! A backup contains only the replicated state, no other objects of the store. The leader also keeps a current copy of
//! the accounts in the same format (`master/accounts_copy`), which a restore prefers to those of the backup.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::BackupInfo;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::env::Env;
use super::master::signing_key;
use super::objects::{self, with_retries};
use super::spool::{self, Spool};
use crate::control::apply::Ended;
use crate::control::commit::{self, ROOT};
use crate::control::ids;
use crate::control::limits;
use crate::control::snapshot::Damage;
use crate::control::state::State;
use crate::store::{self, Kind, Name, READ, Store as _};
use gristmill_engine::scratch::{self, Mapping};

/// First bytes of a backup: a magic word and the format version.
///
/// A backup is `magic [8] | head length u32 | CRC32C of the head u32 | head | body | body length u64 | SHA-256 [32]`,
/// big-endian. The digest covers everything before it. The head is a [`BackupInfo`] with `name` and `bytes` unset. The
/// body is a snapshot of the state.
const MAGIC: &[u8; 8] = b"GRBACK1\n";
/// Length of the `MAGIC` prefix that all versions of the format share, in bytes.
const MAGIC_WORD_BYTES: usize = 6;
/// Length of the fields before the head, in bytes.
const BEFORE_HEAD: usize = 16;
/// Maximum length of a head, in bytes.
const HEAD_BYTES: usize = 4096;

/// Each generation (one restore of a cluster) gets 2^`INDEX_BITS` log indices: enough for a million commands a second
/// for twelve days, or a thousand a second for 34 years.
///
/// A restored cluster must not reuse ids, because the store may hold ids that the old cluster assigned after the
/// backup. Jobs, workers, sessions and audit events are numbered by log index, and attempts by term. So each restore
/// claims the next generation number by creating an object in the store. The new log begins at index
/// `generation * 2^40` and term `generation * 2^32`, which no earlier generation reaches.
const INDEX_BITS: u32 = 40;
/// Each generation gets 2^`TERM_BITS` terms: enough for an election every 0.1 seconds for 13 years.
const TERM_BITS: u32 = 32;
/// Maximum number of generations of a cluster.
const MAX_GENERATIONS: u64 = 1 << 20;
/// Maximum number of generation numbers to try, in case concurrent restores claim them first.
const MAX_TRIES: u32 = 100;

/// Maximum number of backups in a listing. Older backups are left out.
const MAX_LISTED: usize = 1000;
/// Prefix of scratch files for backups during upload and download.
pub(crate) const SCRATCH: &str = "backup/";
/// Reserved name that selects the newest backup.
pub const LATEST: &str = "latest";

/// Why a backup cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The node's own disk failed.
    #[error(transparent)]
    Scratch(#[from] scratch::Error),
    /// No backup has that name, or there are no backups.
    #[error(
        "the store has no backup{}; list the backups of a running cluster with `gristmill cluster backups`",
        name_clause(.0)
    )]
    None(String),
    /// The name matches more than one backup.
    #[error("several backups match; choose one of {}", .0.join(", "))]
    Several(Vec<String>),
    #[error("backup {name} is damaged: {what}; nothing was restored, choose another backup")]
    Damaged { name: String, what: String },
    /// A later release wrote the backup.
    #[error("backup {name} was written by a later release ({what}); restore it with that release")]
    Later {
        name: String,
        /// The part of the backup that this build does not understand.
        what: String,
    },
    /// The copy of the accounts is damaged, or a later release wrote it.
    #[error(
        "cannot read {name}, the newest copy of the accounts: {what}; nothing was restored. To restore the backup's \
         users and passwords, without sessions and tokens, move that copy's folder away"
    )]
    Accounts { name: String, what: String },
    /// No generation number is left, or concurrent restores keep claiming them.
    #[error("cluster {0} was restored too often, or other restores of it are running; start a new cluster instead")]
    Generations(String),
}

fn name_clause(name: &str) -> String {
    if name == LATEST { String::new() } else { format!(" named {name}") }
}

fn damaged(name: &str, what: impl Into<String>) -> Error {
    Error::Damaged { name: name.into(), what: what.into() }
}

fn later(name: &str, what: impl Into<String>) -> Error {
    Error::Later { name: name.into(), what: what.into() }
}

/// Prefix of a cluster's backups.
pub(crate) fn folder(cluster: u64) -> String {
    format!("{}backups/", commit::scratch_root(cluster))
}

/// Prefix of the copies of a cluster's accounts.
pub(crate) fn accounts_folder(cluster: u64) -> String {
    format!("{}accounts/", commit::scratch_root(cluster))
}

/// Prefix of the objects that mark the generations of a cluster.
fn generations(cluster: u64) -> String {
    format!("{}restored/", commit::scratch_root(cluster))
}

/// The head of a backup of this state.
pub(crate) fn describe(state: &State, time_ms: u64) -> BackupInfo {
    BackupInfo {
        cluster: format!("{:016x}", state.cluster()),
        applied: state.applied(),
        time_ms,
        version: env!("CARGO_PKG_VERSION").into(),
        feature_level: state.level(),
        ..Default::default()
    }
}

/// Writes a whole backup, a chunk at a time.
pub(crate) fn write(writer: &mut impl io::Write, info: &BackupInfo, state: &State) -> io::Result<()> {
    let mut digest = Sha256::new();
    let mut add = |bytes: &[u8]| {
        digest.update(bytes);
        writer.write_all(bytes)
    };

    add(&head(info))?;
    let mut length = 0_u64;
    for chunk in state.snapshot() {
        length += chunk.len() as u64;
        add(&chunk)?;
    }
    add(&length.to_be_bytes())?;

    writer.write_all(&digest.finalize())?;
    writer.flush()
}

/// Encodes everything that precedes the body of a backup.
fn head(info: &BackupInfo) -> Vec<u8> {
    let head = info.encode_to_vec();
    let length = u32::try_from(head.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&MAGIC[..], &length, &crc32c::crc32c(&head).to_be_bytes(), &head].concat()
}

/// Decodes the head of a backup, and returns it with the position of the body.
fn read_head(name: &str, start: &[u8]) -> Result<(BackupInfo, usize), Error> {
    let read_u32 = |offset: usize| {
        let bytes = start.get(offset..)?.first_chunk()?;
        Some(u32::from_be_bytes(*bytes))
    };
    if !start.starts_with(&MAGIC[..MAGIC_WORD_BYTES]) {
        return Err(damaged(name, "it does not begin like a backup"));
    }
    if !start.starts_with(MAGIC) {
        return Err(later(name, "it has another format"));
    }

    let missing = || damaged(name, "its header is missing");
    let length = read_u32(MAGIC.len()).ok_or_else(missing)?;
    let crc = read_u32(MAGIC.len() + size_of::<u32>()).ok_or_else(missing)?;
    let length = usize::try_from(length).ok().filter(|length| *length <= HEAD_BYTES);
    let end = length.ok_or_else(|| damaged(name, "its header is too long"))? + BEFORE_HEAD;
    let head = start.get(BEFORE_HEAD..end).filter(|head| crc32c::crc32c(head) == crc);
    let head = head.ok_or_else(|| damaged(name, "the checksum of its header does not match"))?;
    Ok((BackupInfo::decode(head).map_err(|e| damaged(name, e.to_string()))?, end))
}

/// Fails if the backup has a higher feature level than this build.
fn check_level(info: &BackupInfo, name: &str, level: u32) -> Result<(), Error> {
    if info.feature_level <= level {
        return Ok(());
    }
    let level_of_backup = info.feature_level;
    let version = &info.version;
    Err(later(name, format!("{version} with feature level {level_of_backup}, while this one has {level}")))
}

/// Builds a backup's entry for the list of backups. If its head cannot be decoded, only `name` and `bytes` are set.
async fn listing_entry<E: Env>(env: &E, name: &Name, bytes: u64) -> Result<BackupInfo, store::Error> {
    let max_head = (BEFORE_HEAD + HEAD_BYTES) as u64;
    let start = with_retries::<E::Rt, _, _>(|| env.store().get(name, 0..max_head)).await?;
    let info = read_head(name.as_str(), &start).map(|(info, _)| info).unwrap_or_default();
    Ok(BackupInfo { name: name.to_string(), bytes, ..info })
}

/// The newest backups of a cluster, oldest first.
///
/// # Errors
/// Fails if the store fails.
pub(crate) async fn list<E: Env>(env: &E, cluster: u64) -> Result<Vec<BackupInfo>, store::Error> {
    let folder = folder(cluster);
    let mut found = with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &folder)).await?;
    found.sort_by_key(|(_, meta)| meta.modified_ms);
    let mut backups = Vec::new();

    let first_listed = found.len().saturating_sub(knob!(MAX_LISTED, 8, 16));
    for (name, meta) in found.split_off(first_listed) {
        match listing_entry(env, &name, meta.len).await {
            // The backup was deleted since it was listed.
            Err(e) if e.kind == Kind::NotFound => {}
            info => backups.push(info?),
        }
    }

    backups.sort_by(|a, b| (a.time_ms, &a.name).cmp(&(b.time_ms, &b.name)));
    Ok(backups)
}

/// Ids of the clusters that have objects in the store.
async fn clusters<E: Env>(env: &E) -> Result<Vec<u64>, store::Error> {
    let root = format!("{ROOT}/");
    let mut found = Vec::new();
    let mut after = None::<Name>;
    loop {
        let page = with_retries::<E::Rt, _, _>(|| env.store().list(&root, after.as_ref())).await?;
        let Some((first, _)) = page.objects.first() else { return Ok(found) };
        let below = first.as_str().strip_prefix(&root).unwrap_or_default();
        let folder = below.split('/').next().unwrap_or_default();
        let hex_digits_of_id = 16;
        if folder.len() == hex_digits_of_id
            && let Ok(cluster) = u64::from_str_radix(folder, 16)
        {
            found.push(cluster);
        }
        // Skip the rest of this folder: '0' is the character after '/', so this name sorts after all names in the
        // folder.
        after = Some(Name::new(format!("{root}{folder}0"))?);
    }
}

/// Finds a backup. `wanted` is a full object name, a name within a cluster's backup folder, or [`LATEST`].
///
/// # Errors
/// Fails if no backup or more than one matches, or if the store fails.
pub async fn find<E: Env>(env: &E, wanted: &str) -> Result<Name, Error> {
    if wanted.contains('/') {
        return Ok(Name::new(wanted)?);
    }

    let mut found = Vec::new();
    for cluster in clusters(env).await? {
        let mut backups = list(env, cluster).await?.into_iter();
        let matching = if wanted == LATEST {
            let is_readable = |info: &BackupInfo| !info.cluster.is_empty();
            backups.rfind(is_readable)
        } else {
            let full_name = folder(cluster) + wanted;
            backups.rfind(|info| info.name == full_name)
        };
        if let Some(info) = matching {
            found.push(info.name);
        }
    }

    match found.len() {
        0 => Err(Error::None(wanted.into())),
        1 => Ok(Name::new(found.remove(0))?),
        _ => Err(Error::Several(found)),
    }
}

/// A backup that was read and checked completely.
pub struct Loaded {
    /// Metadata from the backup's head.
    pub info: BackupInfo,
    pub state: State,
}

/// Fetches a backup, checks and decodes it. Needs room for the object on the node's disk, and for the state in memory.
///
/// # Errors
/// Fails if the backup is damaged, incomplete or from a later release, or if the store or the disk fails.
pub async fn load<E: Env>(env: &E, name: &Name) -> Result<Loaded, Error> {
    spool::remove(env, SCRATCH.into()).await?;
    let file = fetch(env, name).await?;
    let level = env.level();
    let backup_name = name.to_string();
    let loaded = env.blocking(move || read(&backup_name, file.bytes(), level)).await;
    spool::remove(env, SCRATCH.into()).await?;
    let (info, state) = loaded.unwrap_or_else(|| Err(damaged(name.as_str(), "decoding it panicked")))?;
    Ok(Loaded { info: BackupInfo { name: name.to_string(), ..info }, state })
}

/// Downloads a backup to the node's disk.
async fn fetch<E: Env>(env: &E, name: &Name) -> Result<Arc<dyn Mapping>, Error> {
    let meta = with_retries::<E::Rt, _, _>(|| env.store().head(name)).await.map_err(|e| match e.kind {
        Kind::NotFound => Error::None(name.to_string()),
        _ => e.into(),
    })?;

    // Check the head before downloading the rest.
    let max_head = (BEFORE_HEAD + HEAD_BYTES) as u64;
    let start = with_retries::<E::Rt, _, _>(|| env.store().get(name, 0..max_head)).await?;
    let (info, _) = read_head(name.as_str(), &start)?;
    check_level(&info, name.as_str(), env.level())?;

    let mut spool = Spool::create(env, format!("{SCRATCH}fetched")).await?;

    while spool.len() < meta.len {
        let range = spool.len()..meta.len.min(spool.len() + READ);
        let bytes = with_retries::<E::Rt, _, _>(|| env.store().get(name, range.clone())).await?;
        if bytes.is_empty() {
            return Err(damaged(name.as_str(), format!("it ends at byte {} instead of {}", spool.len(), meta.len)));
        }
        spool.write(env, bytes.into()).await?;
    }
    Ok(spool.map(env).await?)
}

/// Checks a whole backup and decodes it.
fn read(name: &str, bytes: &[u8], level: u32) -> Result<(BackupInfo, State), Error> {
    let (info, body_start) = read_head(name, bytes)?;
    check_level(&info, name, level)?;
    let short = || damaged(name, "its end is missing");
    let (covered, digest) = bytes.split_last_chunk::<32>().ok_or_else(short)?;
    if Sha256::digest(covered)[..] != digest[..] {
        return Err(damaged(name, "its SHA-256 does not match"));
    }

    let (before, length) = covered.split_last_chunk::<8>().ok_or_else(short)?;
    let body = before.get(body_start..).filter(|body| body.len() as u64 == u64::from_be_bytes(*length));
    let mut rest = body.ok_or_else(short)?;
    let state = State::understanding(level).restored(&mut rest).map_err(|e| match e {
        Damage::Level(_) | Damage::Unknown => later(name, e.to_string()),
        e => damaged(name, e.to_string()),
    })?;
    let matches_head = format!("{:016x}", state.cluster()) == info.cluster && state.applied() == info.applied;
    let is_initialized = state.cluster() != 0;
    let is_consistent = rest.is_empty() && matches_head && is_initialized;
    if !is_consistent {
        return Err(damaged(name, "its header does not match its content"));
    }
    Ok((info, state))
}

/// The initial state of a restored cluster.
pub struct RestoredState {
    pub state: State,
    /// Term of the last log entry that the state includes.
    pub term: u64,
    /// Index of the last log entry that the state includes.
    pub index: u64,
    /// Number of jobs that ended after the backup was taken.
    pub ended: usize,
    /// The time of the newest known accounts, in milliseconds since 1970. `None` if the store has no copy of the
    /// accounts, so that all sessions and tokens have ended.
    pub accounts_ms: Option<u64>,
}

/// Prepares a backup for a new cluster: removes the workers, reads from the store the newest accounts and how jobs
/// ended after the backup, and claims a new generation. Every call claims another generation. Nothing else may write to
/// the cluster's part of the store during the call.
///
/// # Errors
/// Fails if the store fails, the copy of the accounts is damaged, or no generation number is left.
pub async fn start_new_cluster<E: Env>(env: &E, Loaded { info, mut state }: Loaded) -> Result<RestoredState, Error> {
    let ended = ended_since(env, &state).await?;
    let accounts = load_accounts(env, &state).await?;
    let generation = next_generation(env, &state, &info).await?;

    let accounts_ms = accounts.as_ref().map(|copy| copy.info.time_ms.max(info.time_ms));
    state.restore_accounts(accounts.map(|copy| copy.state), signing_key::<E::Rt>().ok());
    let index = state.start_new_cluster(generation << INDEX_BITS, env.wall_ms(), &ended);
    Ok(RestoredState { state, term: generation << TERM_BITS, index, ended: ended.len(), accounts_ms })
}

/// Loads the newest copy of the accounts that belongs to the state of a backup, if there is one.
async fn load_accounts<E: Env>(env: &E, backup: &State) -> Result<Option<Loaded>, Error> {
    let folder = accounts_folder(backup.cluster());
    let mut copies = with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &folder)).await?;
    let Some((newest, _)) = copies.pop() else { return Ok(None) };
    let copy = load(env, &newest).await.map_err(|e| match e {
        Error::Damaged { name, what } | Error::Later { name, what } => Error::Accounts { name, what },
        e => e,
    })?;

    // If the backup's generation has no copy, it ran an earlier release, which recorded no revocations.
    let is_abandoned = copy.state.applied() >> INDEX_BITS < backup.applied() >> INDEX_BITS;
    Ok(if is_abandoned { None } else { Some(copy) })
}

/// Reads the outcomes of jobs that ended after the backup was taken. Checks the jobs that are unfinished in the backup,
/// and their follow-up jobs.
async fn ended_since<E: Env>(env: &E, state: &State) -> Result<BTreeMap<u64, Ended>, Error> {
    let mut ended = BTreeMap::new();
    let open: Vec<u64> = state.jobs().filter(|job| !job.has_ended()).map(|job| job.id).collect();
    for first in open {
        let mut next = Some(first);
        // Follow the chain of follow-up jobs, up to the maximum length of a sequence.
        for _ in 0..limits::SEQUENCE {
            let Some(job) = next else { break };
            let name = commit::history(state.cluster(), job);
            let bytes = match objects::whole(env, &name).await {
                Err(e) if e.kind == Kind::NotFound => break,
                bytes => bytes?,
            };
            let file = wire::HistoryFile::decode(&bytes[..]);
            let file = file.map_err(|e| store::Error::new(Kind::Corrupt, format!("{name} is damaged: {e}")))?;
            let status = file.status.unwrap_or_default();
            next = ids::job_of_name(state.cluster(), &status.next);
            ended.insert(job, Ended { status, history: ids::digest(&[&bytes]) });
        }
    }
    Ok(ended)
}

/// Claims the next free generation number.
async fn next_generation<E: Env>(env: &E, state: &State, info: &BackupInfo) -> Result<u64, Error> {
    let folder = generations(state.cluster());
    let markers = with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &folder)).await?;
    let number = |name: &Name| name.as_str().strip_prefix(&folder)?.parse::<u64>().ok();
    let last_marked = markers.iter().filter_map(|(name, _)| number(name)).max().unwrap_or(0);

    // The store may be a copy that lacks the generation markers, so also derive the generation from the log index.
    let last = last_marked.max(state.applied() >> INDEX_BITS);
    let note: Arc<dyn Mapping> = Arc::new(format!("{} at {}\n", info.name, env.wall_ms()).into_bytes());
    let unclaimed = last.saturating_add(1)..MAX_GENERATIONS;
    for generation in unclaimed.take(knob!(MAX_TRIES, 1, 2) as usize) {
        let name = &Name::new(format!("{folder}{generation:08}"))?;
        match with_retries::<E::Rt, _, _>(|| env.store().put(name, note.clone())).await {
            // Another restore claimed the number, or an earlier attempt of this call succeeded but its response was
            // lost.
            Err(e) if e.kind == Kind::AlreadyExists => {}
            Err(e) => return Err(e.into()),
            Ok(()) => return Ok(generation),
        }
    }
    Err(Error::Generations(info.cluster.clone()))
}

#[cfg(test)]
mod tests {
    use gristmill_proto::internal::v1::command::Action;

    use super::*;

    const LEVEL: u32 = limits::LEVEL;

    fn state() -> State {
        let init = Action::InitCluster(wire::InitCluster { cluster: 7, level: 1 });
        let command = wire::Command { now_ms: 5, level: 1, action: Some(init), ..Default::default() };
        let mut state = State::default();
        state.apply(3, &command.encode_to_vec()).unwrap();
        state
    }

    fn info() -> BackupInfo {
        let (cluster, version) = ("0000000000000007".into(), "1.2.3".into());
        BackupInfo { cluster, applied: 3, time_ms: 9, version, feature_level: 1, ..Default::default() }
    }

    fn sealed(info: &BackupInfo, body: &[u8]) -> Vec<u8> {
        let covered = [&head(info)[..], body, &(body.len() as u64).to_be_bytes()].concat();
        [&covered[..], &Sha256::digest(&covered)[..]].concat()
    }

    fn object() -> Vec<u8> {
        sealed(&info(), &state().snapshot().collect::<Vec<_>>().concat())
    }

    #[test]
    fn backups_round_trip() {
        assert_eq!(read("b", &object(), LEVEL).unwrap(), (info(), state()));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let object = object();
        for bit in 0..object.len() * 8 {
            let mut bad = object.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let error = read("b", &bad, LEVEL).unwrap_err();
            assert!(matches!(error, Error::Damaged { .. } | Error::Later { .. }), "bit {bit}: {error}");
        }
        for length in 0..object.len() {
            let error = read("b", &object[..length], LEVEL).unwrap_err();
            assert!(matches!(error, Error::Damaged { .. } | Error::Later { .. }), "{length} bytes: {error}");
        }
        let error = read("b", &[&object[..], b"x"].concat(), LEVEL).unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
    }

    #[test]
    fn a_backup_of_a_later_release_is_not_reported_as_damaged() {
        let mut format = object();
        format[MAGIC_WORD_BYTES] += 1;
        let level = sealed(&BackupInfo { feature_level: LEVEL + 1, ..info() }, b"");
        for (object, text) in [(format, "another format"), (level, "1.2.3 with feature level")] {
            let error = read("b", &object, LEVEL).unwrap_err();
            assert!(matches!(error, Error::Later { .. }) && error.to_string().contains(text), "{error}");
        }
    }

    #[test]
    fn a_head_that_does_not_match_its_body_is_rejected() {
        let body = state().snapshot().collect::<Vec<_>>().concat();
        for other in [BackupInfo { applied: 4, ..info() }, BackupInfo { cluster: String::new(), ..info() }] {
            let error = read("b", &sealed(&other, &body), LEVEL).unwrap_err();
            assert!(error.to_string().contains("does not match its content"), "{error}");
        }
        let error = read("b", &sealed(&info(), b""), LEVEL).unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
    }
}
