//! An object store in memory, for tests and the simulation.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use antidote::Mutex;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use tokio::time::Instant;

use crate::{Connector, Error, ErrorKind, Listed, ObjectStore, PutMode};

/// Content and modification time, by URL and name.
type Objects = BTreeMap<(String, String), (Bytes, u64)>;

/// The objects under one URL. As a [`Connector`] it opens any other URL of the same memory.
#[derive(Clone)]
pub struct MemoryStore {
    url: String,
    objects: Arc<Mutex<Objects>>,
    created_at: Instant,
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), objects: Arc::default(), created_at: Instant::now() }
    }

    fn key(&self, name: &str) -> (String, String) {
        (self.url.clone(), name.to_owned())
    }
}

impl Connector for MemoryStore {
    fn open(&self, url: &str) -> Result<Arc<dyn ObjectStore>, Error> {
        Ok(Arc::new(Self { url: url.to_owned(), ..self.clone() }))
    }
}

impl ObjectStore for MemoryStore {
    fn url(&self) -> &str {
        &self.url
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>> {
        let mut objects = self.objects.lock();
        if mode == PutMode::Create && objects.contains_key(&self.key(name)) {
            return ready(Err(Error::of_object(ErrorKind::Exists, &self.url, name, "already exists"))).boxed();
        }
        objects.insert(self.key(name), (bytes, self.created_at.elapsed().as_millis() as u64));
        ready(Ok(())).boxed()
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        let found = self.objects.lock().get(&self.key(name)).map(|(bytes, _)| bytes.clone());
        ready(found.ok_or_else(|| Error::missing(&self.url, name))).boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>> {
        let objects = self.objects.lock();
        let found = objects.iter().filter(|((url, name), _)| *url == self.url && Path::new(name).starts_with(prefix));
        let listed = found.map(|((_, name), (bytes, modified_ms))| Listed {
            name: name.clone(),
            size: bytes.len() as u64,
            modified_ms: *modified_ms,
        });
        ready(Ok(listed.collect())).boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        self.objects.lock().remove(&self.key(name));
        ready(Ok(())).boxed()
    }
}
