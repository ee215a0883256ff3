//! The database of the modelled disk: [`Kv`] in memory. It can undo every change that a crash may revert.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::marker::PhantomData;
use std::ops::Bound;

use openraft_rt::AsyncRuntime;

use super::{Completion, Handle, REMEMBERED_BARRIERS, Random, flip_in};
use crate::disk::{Batch, Error, Kv, Op, Pair, check_values};

#[derive(Debug, Default)]
pub(super) struct State {
    current: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: u64,
    /// Bytes on the disk that no longer hold data. As in a real store, only a rebuild frees them.
    waste: u64,
    /// Batches that no barrier has made durable yet, oldest first.
    pending: VecDeque<Written>,
    /// The batches that each recent barrier made durable, oldest first. Kept to simulate rollbacks.
    covered: VecDeque<Vec<Written>>,
    /// Number of batches written so far.
    written: u64,
}

/// Undo record of an applied batch: the previous value of each key that it changed.
#[derive(Debug)]
struct Written {
    number: u64,
    undo: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl State {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let new_bytes = value.as_ref().map_or(0, |v| v.len() as u64);
        let old = match value {
            Some(value) => self.current.insert(key.to_vec(), value),
            None => self.current.remove(key),
        };
        let old_bytes = old.as_ref().map_or(0, |v| v.len() as u64);
        self.bytes = self.bytes + new_bytes - old_bytes;
        old
    }

    fn apply(&mut self, batch: Batch) {
        let mut undo = Vec::with_capacity(batch.ops.len());
        for op in batch.ops {
            let (key, value) = match op {
                Op::Put { key, value } => (key, Some(value)),
                Op::Delete { key } => (key, None),
            };
            let old = self.set(&key, value);
            self.waste += old.as_ref().map_or(0, |v| v.len() as u64);
            undo.push((key, old));
        }

        self.written += 1;
        self.pending.push_back(Written { number: self.written, undo });
    }

    /// Marks all batches up to `number` as durable.
    fn cover(&mut self, number: u64) {
        let mut covered = Vec::new();
        while let Some(written) = self.pending.pop_front_if(|first| first.number <= number) {
            covered.push(written);
        }

        if !covered.is_empty() {
            self.covered.push_back(covered);
        }
        if self.covered.len() > REMEMBERED_BARRIERS {
            self.covered.pop_front();
        }
    }

    /// Undoes the changes of a batch, except for the first `keep`.
    fn undo_batch(&mut self, written: Written, keep: usize) {
        for (key, old) in written.undo.into_iter().skip(keep).rev() {
            self.set(&key, old);
        }
    }

    pub(super) fn crash(&mut self, random: &mut Random, torn: bool) {
        let surviving = random.below(self.pending.len() as u64 + 1);
        let lost = self.pending.len() as u64 - surviving;
        for nth in 0..lost {
            let Some(written) = self.pending.pop_back() else { break };
            let is_oldest_lost = nth + 1 == lost;
            let mut keep = 0;
            if torn && is_oldest_lost {
                keep = random.below(written.undo.len() as u64 + 1);
            }
            self.undo_batch(written, usize::try_from(keep).unwrap_or(0));
        }
        self.cover(u64::MAX);
    }

    /// Undoes all batches that are not durable, except for the first half of the newest.
    pub(super) fn tear(&mut self) {
        let newest = self.pending.back().map_or(&[][..], |written| &written.undo);
        let first_half = &newest[..newest.len() / 2];
        let with_value = |(key, _): &(Vec<u8>, _)| (key.clone(), self.current.get(key).cloned());
        let surviving: Vec<_> = first_half.iter().map(with_value).collect();

        self.roll_back(0);
        for (key, value) in surviving {
            self.set(&key, value);
        }
    }

    pub(super) fn roll_back(&mut self, barriers: usize) {
        while let Some(written) = self.pending.pop_back() {
            self.undo_batch(written, 0);
        }
        for _ in 0..barriers {
            let batches = self.covered.pop_back().unwrap_or_default();
            for written in batches.into_iter().rev() {
                self.undo_batch(written, 0);
            }
        }
    }

    pub(super) fn flip(&mut self, offset: u64, bit: u8) -> Option<String> {
        flip_in(&mut self.current, offset, bit, |key| format!("the value of key {key:02x?}"))
    }

    pub(super) fn misdirect(&mut self, random: &mut Random) -> Option<String> {
        let keys: Vec<_> = self.current.keys().cloned().collect();
        if keys.len() < 2 {
            return None;
        }

        let mut pick = || {
            let index = random.below(keys.len() as u64);
            keys.get(index as usize)
        };
        let from = pick()?;
        let to = pick()?;
        let value = self.current.get(from)?.clone();
        self.set(to, Some(value));
        Some(format!("the value of key {from:02x?} under key {to:02x?}"))
    }
}

/// One process's handle to the [`Kv`] of a modelled disk.
pub struct ModelKv<Rt> {
    handle: Handle,
    runtime: PhantomData<fn() -> Rt>,
}

impl<Rt> Clone for ModelKv<Rt> {
    fn clone(&self) -> Self {
        Self::new(self.handle.clone())
    }
}

impl<Rt> ModelKv<Rt> {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, runtime: PhantomData }
    }
}

impl<Rt: AsyncRuntime> ModelKv<Rt> {
    /// Makes all earlier batches durable after the duration of a sync.
    fn durably(
        &self,
        action: &'static str,
        afterwards: fn(&mut State),
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let begun = self.handle.begin_sync(action).and_then(|time| {
            let upto = self.handle.with(action, |inner| match inner.faults.rebuild_error {
                Some(kind) if action == "rebuild" => Err(kind.into()),
                _ => Ok(inner.kv.written),
            })?;
            Ok((time, upto))
        });
        let handle = self.handle.clone();
        let cover = move |upto| {
            handle.with(action, |inner| {
                if !inner.faults.lying_sync {
                    inner.kv.cover(upto);
                }
                afterwards(&mut inner.kv);
                Ok(())
            })
        };

        let sync = match begun {
            Ok((time, upto)) if time.is_zero() => Completion::Ready(cover(upto)),
            Ok((time, upto)) => Completion::Pending(Rt::spawn(async move {
                Rt::sleep(time).await;
                cover(upto)
            })),
            Err(e) => Completion::Ready(Err(e)),
        };
        sync.wait(action)
    }
}

impl<Rt: AsyncRuntime> Kv for ModelKv<Rt> {
    fn write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let result = check_values(&batch, &"the modelled disk").and_then(|()| {
            let size = |op: &Op| match op {
                Op::Put { value, .. } => value.len(),
                Op::Delete { .. } => 0,
            };
            self.handle.with("write to", |inner| {
                let bytes = batch.ops.iter().map(size).sum();
                inner.admit(bytes)?;
                inner.kv.apply(batch);
                Ok(())
            })
        });
        std::future::ready(result)
    }

    fn barrier(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        self.durably("sync", |_| {})
    }

    fn rebuild(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        self.durably("rebuild", |state| state.waste = 0)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.handle.with("read from", |inner| Ok(inner.kv.current.get(key).cloned()))
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        if from >= to {
            return Ok(Vec::new());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        self.handle.with("read from", |inner| {
            let pairs = inner.kv.current.range::<[u8], _>(bounds).take(limit);
            Ok(pairs.map(|(k, v)| (k.clone(), v.clone())).collect())
        })
    }

    fn bytes_on_disk(&self) -> Result<u64, Error> {
        self.handle.with("read the size of", |inner| Ok(inner.kv.bytes + inner.kv.waste))
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<Rt> {
        let _ = self.handle.with("close", |inner| {
            inner.boot += 1;
            Ok(())
        });
        std::future::ready(())
    }
}
