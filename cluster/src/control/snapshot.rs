//! Encodes the state as a snapshot, which consists of chunks of length-prefixed records, and decodes it again. Also
//! computes the digest with which replicas compare their states. A snapshot is taken from a clone of the state, so
//! commands can be applied meanwhile.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::record::Kind;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::ids::{self, Digest, Stage};
use super::limits::SNAPSHOT_CHUNK;
use super::record;
use super::state::State;

pub(crate) use super::damage::Damage;

/// A snapshot, as an iterator over chunks of at most 1 MiB.
pub struct View {
    state: State,
    cursor: Cursor,
    records: u64,
    /// Encoded record that did not fit into the previous chunk.
    overflow: Vec<u8>,
}

/// The position of the last record that was returned.
#[derive(Clone)]
enum Cursor {
    Start,
    Worker(u64),
    Archived(u64),
    Key(Digest),
    Drained(u64),
    Pool(Arc<str>),
    User(Arc<str>),
    Session(u64),
    Role(Arc<str>),
    SigningKey(Arc<str>),
    Policy,
    Audit(u64),
    Job(u64),
    Tasks(u64, Stage, usize),
    Incidents(u64, usize),
    End,
}

const TOO_LARGE: &str = "a record is larger than 1 MiB";

const STAGES: [Stage; 3] = [Stage::Survey, Stage::Map, Stage::Reduce];

impl View {
    /// The record after the last returned one.
    fn next_record(&mut self) -> Option<Kind> {
        loop {
            let (found, next) = self.step(self.cursor.clone())?;
            self.cursor = next;
            if found.is_some() {
                return found;
            }
        }
    }

    /// Returns the record after `cursor`, and the new cursor. When one kind of record is exhausted, returns no record,
    /// and a cursor at the start of the next kind.
    fn step(&self, cursor: Cursor) -> Option<(Option<Kind>, Cursor)> {
        let State { jobs, workers, access, .. } = &self.state;
        Some(match cursor {
            Cursor::Start => (Some(self.head()), Cursor::Worker(0)),
            Cursor::Worker(last) => match after(&workers.live, &last) {
                Some((id, worker)) => (Some(Kind::Worker((**worker).clone())), Cursor::Worker(*id)),
                None => (None, Cursor::Archived(0)),
            },
            Cursor::Archived(last) => match after(&jobs.archive, &last) {
                Some((id, row)) => (Some(Kind::Archived((**row).clone())), Cursor::Archived(*id)),
                None => (None, Cursor::Key(Digest::default())),
            },
            Cursor::Key(last) => match after(&jobs.keys.by_digest, &last) {
                Some((id, key)) => (Some(record::key(id, *key)), Cursor::Key(*id)),
                None => (None, Cursor::Drained(0)),
            },
            Cursor::Drained(last) => match after(&workers.drained, &last) {
                Some((id, uid)) => {
                    let drained = wire::DrainedRecord { incarnation: *id, uid: uid.to_string() };
                    (Some(Kind::Drained(drained)), Cursor::Drained(*id))
                }
                None => (None, Cursor::Pool("".into())),
            },
            Cursor::Pool(last) => match after(&workers.pools, &last) {
                Some((id, pool)) => (Some(Kind::Pool((**pool).clone())), Cursor::Pool(id.clone())),
                None => (None, Cursor::User("".into())),
            },
            Cursor::User(last) => match after(&access.users, &last) {
                Some((id, user)) => (Some(Kind::User((**user).clone())), Cursor::User(id.clone())),
                None => (None, Cursor::Session(0)),
            },
            Cursor::Session(last) => match after(&access.sessions, &last) {
                Some((id, session)) => (Some(Kind::Session((**session).clone())), Cursor::Session(*id)),
                None => (None, Cursor::Role("".into())),
            },
            Cursor::Role(last) => match after(&access.roles, &last) {
                Some((id, rights)) => (Some(record::role(id, *rights)), Cursor::Role(id.clone())),
                None => (None, Cursor::SigningKey("".into())),
            },
            Cursor::SigningKey(last) => match after(&access.keys, &last) {
                Some((id, key)) => (Some(Kind::SigningKey((**key).clone())), Cursor::SigningKey(id.clone())),
                None => (None, Cursor::Policy),
            },
            Cursor::Policy => {
                let policy = Kind::Policy(wire::PolicyRecord { registration: true });
                let record = if access.registration { Some(policy) } else { None };
                (record, Cursor::Audit(0))
            }
            Cursor::Audit(last) => match after(&access.audit, &last) {
                Some((id, event)) => (Some(Kind::Audit((**event).clone())), Cursor::Audit(*id)),
                None => (None, Cursor::Job(0)),
            },
            Cursor::Job(last) => match after(&jobs.unarchived, &last) {
                Some((id, job)) => (Some(record::job(job)), Cursor::Tasks(*id, STAGES[0], 0)),
                None => (Some(Kind::End(wire::EndRecord { records: self.records })), Cursor::End),
            },
            Cursor::Tasks(job, stage, first) => self.step_tasks(job, stage, first),
            Cursor::Incidents(job, first) => {
                match jobs.unarchived.get(&job).and_then(|job| record::incidents(job, first)) {
                    Some(incidents) => (Some(incidents), Cursor::Incidents(job, first + record::INCIDENTS)),
                    None => (None, Cursor::Job(job)),
                }
            }
            Cursor::End => return None,
        })
    }

    /// Like `step`, for the tasks of one stage from `first` on.
    fn step_tasks(&self, id: u64, stage: Stage, first: usize) -> (Option<Kind>, Cursor) {
        if let Some(job) = self.state.job(id)
            && let Some(tasks) = record::tasks(job, stage, first)
        {
            let next_first = first + record::tasks_per_record(job);
            return (Some(tasks), Cursor::Tasks(id, stage, next_first));
        }
        match STAGES.into_iter().find(|later| *later > stage) {
            Some(next_stage) => (None, Cursor::Tasks(id, next_stage, 0)),
            None => (None, Cursor::Incidents(id, 0)),
        }
    }

    fn head(&self) -> Kind {
        let State { level, cluster, now_ms, applied, .. } = self.state;
        Kind::Head(wire::HeadRecord { level, cluster, now_ms, applied })
    }
}

fn after<'m, K: Ord + Clone, V: Clone>(map: &'m imbl::OrdMap<K, V>, last: &K) -> Option<(&'m K, &'m V)> {
    map.range((Bound::Excluded(last.clone()), Bound::Unbounded)).next()
}

impl Iterator for View {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut chunk = std::mem::take(&mut self.overflow);
        while let Some(kind) = self.next_record() {
            self.records += 1;
            let record = wire::Record { kind: Some(kind) }.encode_length_delimited_to_vec();
            if chunk.len() + record.len() > SNAPSHOT_CHUNK {
                self.overflow = record;
                break;
            }
            chunk.extend_from_slice(&record);
        }
        if chunk.is_empty() { None } else { Some(chunk) }
    }
}

impl State {
    /// A snapshot of the current state. Creating it is cheap; the records are encoded during the iteration.
    pub fn snapshot(&self) -> View {
        View { state: self.clone(), cursor: Cursor::Start, records: 0, overflow: Vec::new() }
    }

    /// Reads the state from a snapshot.
    ///
    /// # Errors
    /// [`Damage`]: the snapshot is incomplete, or from a later release.
    pub fn restore(snapshot: &mut dyn io::Read) -> Result<Self, Damage> {
        Self::default().restored(snapshot)
    }

    /// Like [`State::restore`], but the new state inherits from `self` the highest feature level that it understands.
    ///
    /// # Errors
    /// As [`State::restore`].
    pub(crate) fn restored(&self, snapshot: &mut dyn io::Read) -> Result<Self, Damage> {
        let mut state = Self::understanding(self.understands.level);
        let mut last = None;
        let mut records = 0;
        let mut bytes = Vec::new();

        loop {
            read_record(snapshot, &mut bytes)?;
            let kind = wire::Record::decode(bytes.as_slice())?.kind.ok_or(Damage::Unknown)?;
            if records == 0 && !matches!(kind, Kind::Head(_)) {
                return Err(Damage::Record("its header is missing"));
            }

            let end = if let Kind::End(end) = &kind { Some(end.records) } else { None };
            state.add_record(kind, &mut last)?;
            match end {
                Some(expected) if expected == records => return Ok(state),
                Some(_) => return Err(Damage::Record("records are missing")),
                None => records += 1,
            }
        }
    }

    /// Digest of the state, equal on all replicas that applied the same commands. Costs as much as a snapshot.
    pub fn digest(&self) -> Digest {
        let mut hash = Sha256::new();
        for chunk in self.snapshot() {
            hash.update(&chunk);
        }
        ids::truncated(hash)
    }
}

/// Reads the next record into `bytes`.
fn read_record(snapshot: &mut dyn io::Read, bytes: &mut Vec<u8>) -> Result<(), Damage> {
    let len = read_length(snapshot)?;
    if len > SNAPSHOT_CHUNK as u64 {
        return Err(Damage::Record(TOO_LARGE));
    }
    bytes.resize(len as usize, 0);
    Ok(snapshot.read_exact(bytes)?)
}

/// Reads the length of a record. It is a varint: seven bits in each byte, the lowest first.
fn read_length(snapshot: &mut dyn io::Read) -> Result<u64, Damage> {
    let max_bytes = 5;
    let continuation_bit = 0x80;

    let mut len = 0;
    for position in 0..max_bytes {
        let mut buffer = [0];
        snapshot.read_exact(&mut buffer)?;
        let [byte] = buffer;

        let bits = u64::from(byte & !continuation_bit);
        len |= bits << (7 * position);
        if byte & continuation_bit == 0 {
            return Ok(len);
        }
    }
    Err(Damage::Record(TOO_LARGE))
}
