//! The files of the modelled disk: [`Files`] in memory, with a separate copy of the content that would survive a power
//! loss.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::time::Duration;

use openraft_rt::AsyncRuntime;

use super::{Completion, Handle, Random, flip_in};
use crate::disk::{Error, FileInfo, Files};

#[derive(Debug, Default)]
pub(super) struct State {
    current: BTreeMap<String, Vec<u8>>,
    /// Content that certainly survives a power loss.
    durable: BTreeMap<String, Vec<u8>>,
    /// Overwrites and seals in progress, by sequence number. A power loss may apply each of them fully, partly or not
    /// at all.
    running: BTreeMap<u64, Work>,
    begun: u64,
    /// Removed files that may reappear after a power loss.
    removed: Vec<String>,
}

#[derive(Debug, Clone)]
enum Work {
    Overwrite { name: String, offset: usize, bytes: Vec<u8> },
    Seal { name: String, to: String },
}

impl State {
    pub(super) fn bytes(&self) -> u64 {
        self.current.values().map(|bytes| bytes.len() as u64).sum()
    }

    pub(super) fn is_sealing(&self) -> bool {
        self.running.values().any(|work| matches!(work, Work::Seal { .. }))
    }

    fn begin(&mut self, work: Work) -> u64 {
        if let Work::Overwrite { name, offset, bytes } = &work {
            let content = self.current.entry(name.clone()).or_default();
            write_at(content, *offset, bytes);
        }
        self.begun += 1;
        self.running.insert(self.begun, work);
        self.begun
    }

    fn finish(&mut self, number: u64, is_lying: bool) -> io::Result<()> {
        match self.running.remove(&number) {
            Some(Work::Overwrite { .. }) if is_lying => Ok(()),
            Some(Work::Overwrite { name, offset, bytes }) => {
                // A sync covers the whole file, including writes of a process that was killed before its own sync.
                let is_same_file = |work: &Work| matches!(work, Work::Overwrite { name: other, .. } if *other == name);
                let earlier = self.running.extract_if(..number, |_, work| is_same_file(work));
                let content = self.durable.entry(name.clone()).or_default();
                for (_, work) in earlier {
                    if let Work::Overwrite { offset, bytes, .. } = work {
                        write_at(content, offset, &bytes);
                    }
                }

                write_at(content, offset, &bytes);
                Ok(())
            }
            Some(Work::Seal { name, to }) => {
                let content = self.current.remove(&name).ok_or(io::ErrorKind::NotFound)?;
                if !is_lying {
                    self.durable.insert(to.clone(), content.clone());
                    self.durable.remove(&name);
                    for gone in self.removed.drain(..) {
                        self.durable.remove(&gone);
                    }
                }

                self.current.insert(to, content);
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub(super) fn crash(&mut self, random: &mut Random) {
        for work in std::mem::take(&mut self.running).into_values() {
            match work {
                Work::Overwrite { name, offset, bytes } => {
                    let kept = random.prefix(&bytes);
                    let content = self.durable.entry(name).or_default();
                    write_at(content, offset, kept);
                }
                Work::Seal { name, to } => {
                    let was_sealed = random.coin_flip();
                    if was_sealed && let Some(content) = self.current.get(&name) {
                        self.durable.insert(to, content.clone());
                    }
                }
            }
        }

        for gone in std::mem::take(&mut self.removed) {
            let stays_removed = random.coin_flip();
            if stays_removed {
                self.durable.remove(&gone);
            }
        }

        // After a power loss, a file that was only appended to keeps some prefix of its content.
        for (name, content) in &self.current {
            if !self.durable.contains_key(name) {
                let kept = random.prefix(content);
                self.durable.insert(name.clone(), kept.to_vec());
            }
        }
        self.current = self.durable.clone();
    }

    pub(super) fn flip(&mut self, offset: u64, bit: u8) -> Option<String> {
        let place = flip_in(&mut self.current, offset, bit, |name| format!("file {name}"));
        flip_in(&mut self.durable, offset, bit, Clone::clone);
        place
    }
}

fn write_at(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    if let Some(place) = content.get_mut(offset..end) {
        place.copy_from_slice(bytes);
    }
}

/// One process's handle to the [`Files`] of a modelled disk.
pub struct ModelFiles<Rt> {
    handle: Handle,
    runtime: PhantomData<fn() -> Rt>,
}

impl<Rt> Clone for ModelFiles<Rt> {
    fn clone(&self) -> Self {
        Self::new(self.handle.clone())
    }
}

impl<Rt> ModelFiles<Rt> {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, runtime: PhantomData }
    }
}

impl<Rt: AsyncRuntime> ModelFiles<Rt> {
    /// Starts `work` now and completes it after the duration of a sync.
    fn durably(
        &self,
        action: &'static str,
        work: Work,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let begun = self.handle.begin_sync(action).and_then(|time| {
            let number = self.handle.with(action, |inner| {
                // Fails if the disk rejects all writes.
                inner.admit(0)?;
                Ok(inner.files.begin(work))
            })?;
            Ok((time, number))
        });
        let handle = self.handle.clone();
        let finish = move |number| {
            handle.with(action, |inner| {
                let is_lying = inner.faults.lying_sync;
                inner.files.finish(number, is_lying)
            })
        };

        let sync = match begun {
            Ok((time, number)) if time.is_zero() => Completion::Ready(finish(number)),
            Ok((time, number)) => Completion::Pending(Rt::spawn(async move {
                Rt::sleep(time).await;
                finish(number)
            })),
            Err(e) => Completion::Ready(Err(e)),
        };
        sync.wait(action)
    }
}

/// Returns `result` after `time`, while other tasks continue.
async fn after<Rt: AsyncRuntime>(time: Duration, result: Result<(), Error>) -> Result<(), Error> {
    if !time.is_zero() {
        Rt::sleep(time).await;
    }
    result
}

impl<Rt: AsyncRuntime> Files for ModelFiles<Rt> {
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        self.handle.with("read", |inner| {
            let Some(content) = inner.files.current.get(name) else { return Ok(None) };
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
            let end = start.saturating_add(bytes).min(content.len());
            Ok(Some(content[start..end].to_vec()))
        })
    }

    fn list(&self) -> Result<Vec<FileInfo>, Error> {
        self.handle.with("list", |inner| {
            let info =
                |(name, content): (&String, &Vec<u8>)| FileInfo { name: name.clone(), bytes: content.len() as u64 };
            Ok(inner.files.current.iter().map(info).collect())
        })
    }

    fn overwrite(
        &self,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        self.durably("write to", Work::Overwrite { name: name.to_string(), offset, bytes })
    }

    fn append(&self, name: &str, bytes: Vec<u8>) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let result = self.handle.with("write to", |inner| {
            inner.admit(bytes.len())?;
            let content = inner.files.current.entry(name.to_string()).or_default();
            content.extend_from_slice(&bytes);
            Ok(())
        });
        after::<Rt>(self.handle.write_time(), result)
    }

    fn seal(&self, name: &str, to: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        self.durably("seal", Work::Seal { name: name.to_string(), to: to.to_string() })
    }

    fn remove(&self, name: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Rt> {
        let result = self.handle.with("remove", |inner| {
            let content = inner.files.current.remove(name);
            if content.is_some() {
                inner.files.removed.push(name.to_string());
            }
            Ok(())
        });
        after::<Rt>(self.handle.write_time(), result)
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<Rt> {
        std::future::ready(())
    }
}
