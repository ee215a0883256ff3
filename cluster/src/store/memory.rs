//! A store in memory, for tests and the simulator. It supports both ways to publish outputs, so it can simulate a
//! shared folder or an object store.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex};

use super::{Error, Kind, Meta, Name, PAGE, Page, Publish, Store, Version};
use gristmill_engine::scratch::Mapping;
use gristmill_engine::sync::lock;

/// A store in memory. Clones share it.
#[derive(Clone)]
pub struct Memory {
    objects: Arc<Mutex<Objects>>,
    publish: Publish,
    page: usize,
    now_ms: fn() -> u64,
}

struct Object {
    bytes: Arc<dyn Mapping>,
    /// The sequence number of the write.
    version: u64,
    modified_ms: u64,
}

#[derive(Default)]
struct Objects {
    by_name: BTreeMap<String, Object>,
    writes: u64,
}

impl Memory {
    /// An empty store. `publish` selects how it makes outputs visible.
    pub fn new(publish: Publish) -> Self {
        Self { objects: Arc::default(), publish, page: PAGE, now_ms: || 0 }
    }

    /// Limits the pages of listings to this many objects.
    pub fn paged(self, page: usize) -> Self {
        Self { page: page.clamp(1, PAGE), ..self }
    }

    /// Sets the clock for the modification times of objects that this handle writes, in milliseconds since 1970.
    pub fn with_clock(self, now_ms: fn() -> u64) -> Self {
        Self { now_ms, ..self }
    }

    fn require_publish(&self, publish: Publish, what: &str) -> Result<(), Error> {
        if self.publish == publish {
            return Ok(());
        }
        Err(Error::new(Kind::Denied, format!("this store cannot {what}")))
    }
}

impl Objects {
    fn find(&self, name: &str) -> Result<&Object, Error> {
        self.by_name.get(name).ok_or_else(|| Error::new(Kind::NotFound, format!("{name} does not exist")))
    }

    fn insert(&mut self, name: &str, bytes: Arc<dyn Mapping>, now_ms: u64) -> Result<(), Error> {
        // As in a file system, a name is either an object or a folder.
        let is_below_object = name.match_indices('/').any(|(slash, _)| self.by_name.contains_key(&name[..slash]));
        if is_below_object || self.has_below(name) {
            return Err(Error::new(Kind::Denied, format!("{name}: an object and a folder cannot have the same name")));
        }
        if self.by_name.contains_key(name) {
            return Err(Error::new(Kind::AlreadyExists, format!("{name} already exists")));
        }

        self.writes += 1;
        self.by_name.insert(name.into(), Object { bytes, version: self.writes, modified_ms: now_ms });
        Ok(())
    }

    fn has_below(&self, name: &str) -> bool {
        let below = format!("{name}/");
        self.by_name.range(below.clone()..).next().is_some_and(|(name, _)| name.starts_with(&below))
    }

    fn take_below(&mut self, name: &str) -> Vec<(String, Object)> {
        let below = format!("{name}/");
        let later_names = self.by_name.range(below.clone()..).map(|(name, _)| name);
        let names: Vec<String> = later_names.take_while(|name| name.starts_with(&below)).cloned().collect();

        let mut taken = Vec::new();
        for name in names {
            let Some(object) = self.by_name.remove(&name) else { continue };
            let relative_name = name[below.len()..].to_string();
            taken.push((relative_name, object));
        }
        taken
    }
}

fn meta(object: &Object) -> Meta {
    let len = object.bytes.bytes().len() as u64;
    Meta { len, version: Version(object.version.to_string()), modified_ms: object.modified_ms, changed_ns: 0 }
}

impl Store for Memory {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        lock(&self.objects).find(name.as_str()).map(meta)
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let objects = lock(&self.objects);
        let bytes = objects.find(name.as_str())?.bytes.bytes();
        let end = range.end.min(bytes.len() as u64) as usize;
        let start = (range.start as usize).min(end);
        Ok(bytes[start..end].to_vec())
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        lock(&self.objects).insert(name.as_str(), bytes, (self.now_ms)())
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let mut objects = lock(&self.objects);
        objects.writes += 1;
        let write = objects.writes;
        match objects.by_name.get_mut(name.as_str()) {
            Some(object) if meta(object).version == *version => {
                *object = Object { bytes, version: write, modified_ms: (self.now_ms)() }
            }
            _ => return Err(Error::new(Kind::Changed, format!("{name}: it has been changed or deleted meanwhile"))),
        }
        Ok(())
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        let mut objects = lock(&self.objects);
        let bytes = objects.find(from.as_str())?.bytes.clone();
        objects.insert(to.as_str(), bytes, (self.now_ms)())
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let objects = lock(&self.objects);
        let from = match after {
            Some(after) if after.as_str() >= prefix => Bound::Excluded(after.as_str().to_string()),
            _ => Bound::Included(prefix.to_string()),
        };
        let mut found =
            objects.by_name.range((from, Bound::Unbounded)).take_while(|(name, _)| name.starts_with(prefix));
        let mut page = Vec::new();
        for (name, object) in found.by_ref().take(self.page) {
            page.push((Name::new(name.as_str())?, meta(object)));
        }
        Ok(Page { objects: page, more: found.next().is_some(), ..Page::default() })
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        let mut objects = lock(&self.objects);
        let Some(object) = objects.by_name.get(name.as_str()) else { return Ok(()) };
        if version.is_none_or(|version| meta(object).version == *version) {
            objects.by_name.remove(name.as_str());
        }
        Ok(())
    }

    fn publish(&self) -> Publish {
        self.publish
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.require_publish(Publish::Rename, "rename a folder")?;
        let mut objects = lock(&self.objects);
        if !objects.has_below(from.as_str()) {
            return Err(Error::new(Kind::NotFound, format!("folder {from} does not exist")));
        }
        let is_object = objects.by_name.contains_key(to.as_str());
        let is_folder_in_the_way = objects.has_below(to.as_str()) && !exchange;
        if is_object || is_folder_in_the_way {
            return Err(Error::new(Kind::AlreadyExists, format!("{to} already exists")));
        }

        let new = objects.take_below(from.as_str());
        let old = objects.take_below(to.as_str());
        for (folder, moved) in [(to, new), (from, old)] {
            for (name, object) in moved {
                objects.by_name.insert(format!("{folder}/{name}"), object);
            }
        }
        Ok(())
    }
}
