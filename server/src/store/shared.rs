//! The store of a cluster, in a folder or a bucket, and the buckets that are attached to it. Reports the duration and error
//! of each call.

use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gristmill_cluster::store::{Attached, Error, Kind, Meta, Name, Page, Publish, Store, Version, within};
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

        let after = after.and_then(|after| Name::new(within(self.url, after.as_str())?).ok());
        let listed = self.backend.list(self.rest, after.as_ref()).await?;
        let whole = |name: &str| format!("{}/{name}", self.url);
        let left_out = listed.left_out.iter().map(|key| whole(key)).collect();
        let mut page = Page { objects: Vec::new(), more: listed.more, left_out };

        for (name, meta) in listed.objects {
            match Name::new(whole(name.as_str())) {
                Ok(name) => page.objects.push((name, meta)),
                Err(_) => page.left_out.push(whole(name.as_str())),
            }
        }
        Ok(page)
    }

    async fn copy_from(&self, from: &Self) -> Result<(), Error> {
        match self.backend {
            #[cfg(feature = "objects")]
            Backend::Objects(objects) if !std::ptr::eq(self.backend, from.backend) => {
                objects.copy_from(from.backend, &from.name()?, &self.name()?).await
            }
            backend if std::ptr::eq(backend, from.backend) => backend.copy(&from.name()?, &self.name()?).await,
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
        let url = matches!(location, Location::Bucket { .. }).then(|| location.to_string().into());
        let (attached, clients, report) = Default::default();
        Ok(Self { backend: Backend::open(location, tolerate).await?, url, attached, clients, report })
    }

    /// Attaches these buckets to the store. Their objects are then addressed by URL.
    ///
    /// # Errors
    /// A bucket's configuration is invalid, the bucket is given twice, or it overlaps with the store. An overlap would
    /// bypass the store's access rights.
    pub async fn attach(self, buckets: &[Attach]) -> Result<Self, Error> {
        let mut attached = Vec::<Attached>::new();
        let mut clients = Vec::new();
        for bucket in buckets {
            let url = &bucket.attached.url;
            let refused = |why: &str| Err(Error::new(Kind::Denied, format!("cannot attach {url}: {why}")));
            if self.url().is_some_and(|own| within(own, url).or(within(url, own)).is_some()) {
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
        let attached = self.attached.iter().map(|bucket| &*bucket.url).zip(&*self.clients);
        let all = attached.chain(self.url().zip(Some(&self.backend)));
        let places = all.filter_map(|(url, backend)| Some(Place { backend, url, rest: within(url, name)? }));
        let text = || format!("{name} is in no bucket that is attached to this node; give all nodes the same --attach");
        places.max_by_key(|place| place.url.len()).ok_or_else(|| Error::new(Kind::Denied, text()))
    }

    /// Reports each call to the store to `report`.
    #[must_use]
    pub fn on_call(self, report: impl Fn(&'static str, Duration, Option<Kind>) + Send + Sync + 'static) -> Self {
        Self { report: Some(Arc::new(report)), ..self }
    }

    async fn observed<T>(
        &self,
        call: &'static str,
        at: &Place<'_>,
        answer: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let begun = Instant::now();
        let done = answer.await.map_err(|e| at.explain(e));
        if let Some(report) = &self.report {
            report(call, begun.elapsed(), done.as_ref().err().map(|e| e.kind));
        }
        done
    }
}

impl Store for Shared {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        let at = self.place(name.as_str())?;
        self.observed("head", &at, at.backend.head(&at.name()?)).await
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let at = self.place(name.as_str())?;
        self.observed("get", &at, at.backend.get(&at.name()?, range)).await
    }

    async fn get_version(&self, name: &Name, version: &Version, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let at = self.place(name.as_str())?;
        self.observed("get", &at, at.backend.get_version(&at.name()?, version, range)).await
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let at = self.place(name.as_str())?;
        self.observed("put", &at, at.backend.put(&at.name()?, bytes)).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let at = self.place(name.as_str())?;
        self.observed("replace", &at, at.backend.replace(&at.name()?, version, bytes)).await
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        let at = self.place(to.as_str())?;
        self.observed("copy", &at, at.copy_from(&self.place(from.as_str())?)).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let at = self.place(prefix)?;
        self.observed("list", &at, at.list(after)).await
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        let at = self.place(name.as_str())?;
        self.observed("delete", &at, at.backend.delete(&at.name()?, version)).await
    }

    fn publish(&self) -> Publish {
        self.backend.publish()
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.observed("rename", &self.place(to.as_str())?, self.backend.rename(from, to, exchange)).await
    }

    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        self.backend.local_path(name).filter(|_| Name::scheme(name.as_str()).is_empty())
    }

    fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    fn attached(&self) -> &[Attached] {
        &self.attached
    }
}
