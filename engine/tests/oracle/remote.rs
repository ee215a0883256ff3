//! Simulates a worker's view of objects in a bucket: only the ranges that a task has requested are available.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use gristmill_engine::knob;
use gristmill_engine::scratch::{Mapping, Slice};
use gristmill_engine::task::{Objects, Ranges};

/// All objects of a job.
pub struct Remote(Vec<Arc<Object>>);

struct Object {
    bytes: Arc<Vec<u8>>,
    fetched: Mutex<Vec<Range<u64>>>,
    missed: Mutex<Vec<Range<u64>>>,
}

impl Remote {
    pub fn new(objects: &[Arc<Vec<u8>>]) -> Self {
        let object =
            |bytes: &Arc<Vec<u8>>| Object { bytes: bytes.clone(), fetched: Mutex::default(), missed: Mutex::default() };
        Self(objects.iter().map(object).map(Arc::new).collect())
    }

    /// Runs `task` repeatedly, and fetches the ranges that it missed, until it misses none. Uses a tiny margin, so that
    /// the search for records at each boundary has to grow.
    pub fn settle<T>(&self, task: impl Fn() -> T) -> T {
        loop {
            let done = knob::with(Some(Rc::new(|knob| (knob.name == "MARGIN").then_some(2))), &task);
            let fetch = |object: &Arc<Object>| {
                let missed = std::mem::take(&mut *object.missed.lock().unwrap());
                object.fetched.lock().unwrap().extend(missed.iter().cloned());
                missed.len()
            };
            if self.0.iter().map(fetch).sum::<usize>() == 0 {
                return done;
            }
        }
    }
}

impl Ranges for Object {
    fn peek(&self, range: Range<u64>) -> io::Result<Slice> {
        let has = |some: &Range<u64>| some.start <= range.start && range.end <= some.end;
        if range.is_empty() || self.fetched.lock().unwrap().iter().rev().any(has) {
            return Ok(Slice::new(self.bytes.clone(), range.start, range.end - range.start).unwrap());
        }
        self.missed.lock().unwrap().push(range);
        Err(io::Error::other("not fetched"))
    }

    fn map(&self, range: Range<u64>) -> io::Result<Slice> {
        self.peek(range)
    }
}

impl Objects for Remote {
    fn map(&self, number: u32) -> io::Result<Arc<dyn Mapping>> {
        let object = &self.0[number as usize];
        Ok(Arc::new(object.peek(0..object.bytes.len() as u64)?))
    }

    fn ranges(&self, number: u32) -> Option<Arc<dyn Ranges>> {
        let object = &self.0[number as usize];
        let is_whole = object.fetched.lock().unwrap().contains(&(0..object.bytes.len() as u64));
        (!is_whole).then(|| object.clone() as _)
    }
}
