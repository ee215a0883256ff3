//! Wraps the scratch disk of one worker process, and tracks which files the process still has memory-mapped.

use std::io::Write;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use gristmill_engine::scratch::{Error, Mapping, Memory, Scratch, Temporary};
use gristmill_engine::sync::lock;

pub(super) struct Watched {
    files: Memory,
    mapped: Mutex<Vec<Weak<Mapped>>>,
}

struct Mapped {
    name: String,
    bytes: Arc<dyn Mapping>,
}

impl Mapping for Mapped {
    fn bytes(&self) -> &[u8] {
        self.bytes.bytes()
    }
}

impl Watched {
    pub(super) fn new(files: Memory) -> Self {
        Self { files, mapped: Mutex::default() }
    }

    /// The names of the files that are mapped.
    pub(super) fn mappings(&self) -> Vec<String> {
        lock(&self.mapped).iter().filter_map(Weak::upgrade).map(|mapped| mapped.name.clone()).collect()
    }
}

impl Scratch for Watched {
    fn map(&self, name: &str) -> Result<Arc<dyn Mapping>, Error> {
        let mapped = Arc::new(Mapped { name: name.into(), bytes: self.files.map(name)? });
        lock(&self.mapped).push(Arc::downgrade(&mapped));
        Ok(mapped)
    }

    fn create(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        self.files.create(name)
    }

    fn append(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        self.files.append(name)
    }

    fn temporary(&self) -> Result<Box<dyn Temporary>, Error> {
        self.files.temporary()
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        self.files.remove(name)
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, Error> {
        self.files.list(prefix)
    }

    fn size(&self, name: &str) -> Result<u64, Error> {
        self.files.size(name)
    }

    fn place(&self, name: &str) -> PathBuf {
        self.files.place(name)
    }
}
