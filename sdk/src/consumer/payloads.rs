//! Loads large payloads for readers. A reader holds such an event back until its payload has arrived, so neither a
//! cancelled call nor a failed download skips it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::JoinSet,
    time::sleep,
};

use crate::{error::Error, event::Event, transport::router::Router};

/// Downloads a payload that was sent as an artifact. The client supplies it, because artifacts are built on this module.
pub(crate) type ResolvePayload = fn(Arc<Router>, Event) -> BoxFuture<'static, Result<Event, Error>>;

/// Shared by all partitions of one reader.
#[derive(Debug)]
pub(crate) struct PayloadLoader {
    router: Arc<Router>,
    resolve: ResolvePayload,
    is_enabled: AtomicBool,
    /// Whether an event is returned with its reference if the token may not read its payload.
    passes_denied: AtomicBool,
    /// Locked from the start of a download until its event is returned, which bounds memory to one payload.
    memory: Arc<Mutex<()>>,
}

impl PayloadLoader {
    pub(crate) fn new(router: Arc<Router>, resolve: ResolvePayload) -> Arc<Self> {
        Arc::new(Self { router, resolve, is_enabled: true.into(), passes_denied: false.into(), memory: Arc::default() })
    }

    pub(crate) fn disable(&self) {
        self.is_enabled.store(false, Ordering::Relaxed);
    }

    pub(crate) fn pass_denied(&self) {
        self.passes_denied.store(true, Ordering::Relaxed);
    }

    async fn download(self: Arc<Self>, event: Event, retries: bool) -> Result<(Event, OwnedMutexGuard<()>), Error> {
        loop {
            let permit = self.memory.clone().lock_owned().await;
            match (self.resolve)(self.router.clone(), event.clone()).await {
                Err(error) if retries && error.is_transient() => {
                    tracing::warn!(topic = &*event.topic, %error, "cannot load a large payload; retrying");
                }
                Err(error) if error.is_denied() && self.passes_denied.load(Ordering::Relaxed) => {
                    tracing::warn!(topic = &*event.topic, %error, "cannot load a large payload; returning its reference");
                    return Ok((event, permit));
                }
                loaded => return Ok((loaded?, permit)),
            }
            drop(permit);
            sleep(self.router.options.backoff_max).await;
        }
    }
}

/// An event whose payload is not loaded yet. Dropping it ends the download.
#[derive(Debug)]
pub(crate) struct HeldEvent {
    loader: Arc<PayloadLoader>,
    event: Event,
    download: JoinSet<Result<(Event, OwnedMutexGuard<()>), Error>>,
}

impl HeldEvent {
    pub(crate) fn new(loader: &Arc<PayloadLoader>, event: Event) -> Box<Self> {
        Box::new(Self { loader: loader.clone(), event, download: JoinSet::new() })
    }

    /// Cancel-safe. After an error, the next call starts over. With `retries`, transient errors are not returned.
    pub(crate) async fn load(&mut self, retries: bool) -> Result<Event, Error> {
        if !self.loader.is_enabled.load(Ordering::Relaxed) {
            return Ok(self.event.clone());
        }
        if self.download.is_empty() {
            self.download.spawn(self.loader.clone().download(self.event.clone(), retries));
        }
        let loaded = self.download.join_next().await.and_then(Result::ok).ok_or(Error::Closed)?;
        loaded.map(|(event, _permit)| event)
    }
}
