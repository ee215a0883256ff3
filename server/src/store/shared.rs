//! The store of a cluster, in a folder or a bucket, and the buckets that are attached to it. Reports the duration and error
//! of each call.

use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gristmill_cluster::store::{
    Attached, Error, Kind, Level, Meta, Name, Page, Publish, Store, Tally, Version, within,
};
use gristmill_engine::scratch::Mapping;

use super::{Attach, Backend, Location};

/// Receives the name of each call, how long it took, and its error if it failed.
type CallObserver = Arc<dyn Fn(&'static str, Duration, Option<Kind>) + Send + Sync>;

/// The store of a cluster. Clones share it.
#[derive(Clone)]
pub struct Shared {
    backend: Backend,
    url: Option<Arc<str>>,
    attached: Arc<[Attached]>,
    /// The client of each attached bucket.
    clients: Arc<[Backend]>,
    report: Option<CallObserver>,
}

/// A name, resolved to the backend that holds it.
struct Place<'s> {
    backend: &'s Backend,
    /// URL of the bucket if the name is a URL; otherwise empty.
    url: &'s str,
    /// The name relative to the backend.
    rest: &'s str,
}

impl Place<'_> {
    fn name(&self) -> Result<Name, Error> {
        if self.rest.is_empty() { Err(Error::new(Kind::NotFound, "it is a folder")) } else { Name::new(self.rest) }
    }

    fn explain(&self, e: Error) -> Error {
        if self.url.is_empty() { e } else { Error::new(e.kind, format!("{}: {e}", self.url)) }
    }

    async fn list(&self, after: Option<&Name>) -> Result<Page, Error> {
        if self.url.is_empty() {
            return self.backend.list(self.rest, after).await;
        }

        let after = after.and_then(|after| within(self.url, after.as_str()));
        let after = after.and_then(|relative| Name::new(relative).ok());
        let listed = self.backend.list(self.rest, after.as_ref()).await?;
        let full_name = |name: &str| format!("{}/{name}", self.url);
        let left_out = listed.left_out.iter().map(|key| full_name(key)).collect();
        let mut page = Page { objects: Vec::new(), more: listed.more, left_out };

        for (name, meta) in listed.objects {
            match Name::new(full_name(name.as_str())) {
                Ok(name) => page.objects.push((name, meta)),
                Err(_) => page.left_out.push(full_name(name.as_str())),
            }
        }
        Ok(page)
    }

    async fn copy_from(&self, from: &Self) -> Result<(), Error> {
        let is_same_backend = std::ptr::eq(self.backend, from.backend);
        match self.backend {
            #[cfg(feature = "objects")]
            Backend::Objects(objects) if !is_same_backend => {
                objects.copy_from(from.backend, &from.name()?, &self.name()?).await
            }
            backend if is_same_backend => backend.copy(&from.name()?, &self.name()?).await,
            _ => Err(Error::new(Kind::Denied, format!("cannot copy from {} into a folder", from.url))),
        }
    }
}

impl Shared {
    /// Opens the store and checks that it can be read. Creates a missing folder, but not a missing bucket.
    ///
    /// # Errors
    /// The store is missing or unreadable, or its configuration is invalid.
    pub async fn open(location: &Location) -> Result<Self, Error> {
        Self::open_or(location, Err).await
    }

    /// Like [`Shared::open`]. If a bucket does not answer, `tolerate` receives the error and decides whether opening
    /// fails.
    pub(crate) async fn open_or(
        location: &Location,
        tolerate: impl FnOnce(Error) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let url = match location {
            Location::Bucket { .. } => Some(location.to_string().into()),
            Location::Folder(_) => None,
        };
        let backend = Backend::open(location, tolerate).await?;
        Ok(Self { backend, url, attached: Arc::default(), clients: Arc::default(), report: None })
    }

    /// Attaches these buckets to the store. Their objects are then addressed by URL.
    ///
    /// # Errors
    /// A bucket's configuration is invalid, the bucket is given twice, or it overlaps with the store. An overlap would
    /// bypass the store's access rights.
    pub(crate) async fn attach(self, buckets: &[Attach]) -> Result<Self, Error> {
        let mut attached = Vec::<Attached>::new();
        let mut clients = Vec::new();
        for bucket in buckets {
            let url = &bucket.attached.url;
            let refused = |why: &str| Err(Error::new(Kind::Denied, format!("cannot attach {url}: {why}")));
            let overlaps = |store_url| within(store_url, url).is_some() || within(url, store_url).is_some();
            if self.url().is_some_and(overlaps) {
                return refused("it overlaps with the store; attach the folders beside the store");
            }
            if attached.iter().any(|other| other.url == *url) {
                return refused("it is given twice");
            }

            attached.push(bucket.attached.clone());
            clients.push(Backend::attach(bucket).await?);
        }
        Ok(Self { attached: attached.into(), clients: clients.into(), ..self })
    }

    /// Resolves a name or a prefix to the most specific bucket that contains it. Other URLs are rejected, so no request
    /// goes to an address that was not configured.
    fn place<'s>(&'s self, name: &'s str) -> Result<Place<'s>, Error> {
        if Name::scheme(name).is_empty() {
            return Ok(Place { backend: &self.backend, url: "", rest: name });
        }
        let attached_urls = self.attached.iter().map(|bucket| &*bucket.url);
        let attached = attached_urls.zip(&*self.clients);
        let main_bucket = self.url().map(|url| (url, &self.backend));
        let buckets = attached.chain(main_bucket);
        let places = buckets.filter_map(|(url, backend)| Some(Place { backend, url, rest: within(url, name)? }));
        let text = || format!("{name} is in no bucket that is attached to this node; give all nodes the same --attach");
        places.max_by_key(|place| place.url.len()).ok_or_else(|| Error::new(Kind::Denied, text()))
    }

    /// Lists a page of one level of a folder. See [`Folder::level`](gristmill_cluster::store::Folder::level).
    pub(crate) async fn level(&self, prefix: &str, after: &str, limit: usize) -> Result<Level, Error> {
        let place = self.place(prefix)?;
        self.observed("list", &place, place.backend.level(place.rest, after, limit)).await
    }

    /// Adds up the objects below a folder. Stops after about `limit` of them.
    pub(crate) async fn tally(&self, prefix: &str, limit: usize) -> Result<Tally, Error> {
        let place = self.place(prefix)?;
        self.observed("list", &place, place.backend.tally(place.rest, limit)).await
    }

    /// Reports each call to the store to `report`.
    #[must_use]
    pub(crate) fn on_call(self, report: impl Fn(&'static str, Duration, Option<Kind>) + Send + Sync + 'static) -> Self {
        Self { report: Some(Arc::new(report)), ..self }
    }

    async fn observed<T>(
        &self,
        call: &'static str,
        place: &Place<'_>,
        answer: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let begun = Instant::now();
        let result = answer.await.map_err(|e| place.explain(e));
        if let Some(report) = &self.report {
            let error_kind = result.as_ref().err().map(|e| e.kind);
            report(call, begun.elapsed(), error_kind);
        }
        result
    }
}

impl Store for Shared {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        let place = self.place(name.as_str())?;
        self.observed("head", &place, place.backend.head(&place.name()?)).await
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let place = self.place(name.as_str())?;
        self.observed("get", &place, place.backend.get(&place.name()?, range)).await
    }

    async fn get_version(&self, name: &Name, version: &Version, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let place = self.place(name.as_str())?;
        self.observed("get", &place, place.backend.get_version(&place.name()?, version, range)).await
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let place = self.place(name.as_str())?;
        self.observed("put", &place, place.backend.put(&place.name()?, bytes)).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let place = self.place(name.as_str())?;
        self.observed("replace", &place, place.backend.replace(&place.name()?, version, bytes)).await
    }

    async fn check_replace(&self, name: &Name) -> Result<(), Error> {
        let place = self.place(name.as_str())?;
        place.backend.check_replace(&place.name()?).await
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        let place = self.place(to.as_str())?;
        let source = self.place(from.as_str())?;
        self.observed("copy", &place, place.copy_from(&source)).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let place = self.place(prefix)?;
        self.observed("list", &place, place.list(after)).await
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        let place = self.place(name.as_str())?;
        self.observed("delete", &place, place.backend.delete(&place.name()?, version)).await
    }

    fn publish(&self) -> Publish {
        self.backend.publish()
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        let place = self.place(to.as_str())?;
        self.observed("rename", &place, self.backend.rename(from, to, exchange)).await
    }

    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        let path = self.backend.local_path(name)?;
        if Name::scheme(name.as_str()).is_empty() { Some(path) } else { None }
    }

    fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    fn attached(&self) -> &[Attached] {
        &self.attached
    }
}
