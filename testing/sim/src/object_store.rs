//! The object store of a run: objects in memory, behind delays, errors, lost responses and outages.

use std::{ops::Range, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_archive::{Archive, Connector, Error, ErrorKind, Listed, MemoryStore, ObjectStore, PutMode};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::sleep;

use crate::{
    random::Random,
    system::{self, HostId, now_ns},
    trace,
};

const SECOND_NS: u64 = 1_000_000_000;
/// Latency of a healthy store in each direction, in ms.
const LATENCY_MS: Range<u64> = 1..20;
/// The same for a slow request.
const SLOW_MS: Range<u64> = 100..3_000;
const OUTAGE_NS: Range<u64> = SECOND_NS..12 * SECOND_NS;
/// Time between two outages.
const UPTIME_NS: Range<u64> = 2 * SECOND_NS..30 * SECOND_NS;

/// The store is unreachable from one host, or from all.
struct Outage {
    during_ns: Range<u64>,
    host: Option<HostId>,
}

struct Faults {
    random: Random,
    /// Probability of each of a slow request, a failed request and a lost response.
    percent: u64,
    outages: Vec<Outage>,
    failed_count: u64,
}

/// Opens any URL of one store, which starts healthy. Clones share the objects and the faults.
#[derive(Clone)]
pub struct ObjectStores {
    memory: MemoryStore,
    faults: Arc<Mutex<Faults>>,
    /// Replaces the probability that [`Self::plan`] draws.
    fault_percent: Option<u64>,
}

impl ObjectStores {
    /// An empty store. Create it at the start of the run, because its modification times count from now.
    #[must_use]
    pub fn new(random: Random, fault_percent: Option<u64>) -> Self {
        let faults = Faults { random, percent: 0, outages: Vec::new(), failed_count: 0 };
        Self { memory: MemoryStore::new(""), faults: Arc::new(Mutex::new(faults)), fault_percent }
    }

    /// Injects faults from now on, and schedules outages that begin before `end_ns`.
    pub fn plan(&self, hosts: &[HostId], end_ns: u64) {
        let Faults { random, percent, outages, .. } = &mut *self.faults.lock();
        *percent = self.fault_percent.unwrap_or(*random.pick(&[0, 1, 2, 5]));
        trace::event(&format!("object store faults: {percent}% of requests"));
        let mut begin_ns = now_ns() + random.range(UPTIME_NS);
        while begin_ns < end_ns {
            let during_ns = begin_ns..begin_ns + random.range(OUTAGE_NS);
            let host = random.percent(40).then(|| *random.pick(hosts));
            trace::event(&format!("object store outage during {during_ns:?} ns, for {host:?}"));
            begin_ns = during_ns.end + random.range(UPTIME_NS);
            outages.push(Outage { during_ns, host });
        }
    }

    /// Ends all faults.
    pub fn heal(&self) {
        let mut faults = self.faults.lock();
        (faults.percent, faults.outages) = (0, Vec::new());
    }

    /// Number of requests that were made to fail.
    #[must_use]
    pub fn failed_count(&self) -> u64 {
        self.faults.lock().failed_count
    }

    /// The archive at `url`, without faults or latency, so that nothing changes while a checker reads it.
    ///
    /// # Errors
    /// As [`Archive::with_sources`].
    pub fn inspect(&self, url: &str, sources: &[String]) -> Result<Archive, Error> {
        Archive::new(self.memory.open(url)?).with_sources(&self.memory, sources)
    }

    /// Carries a request or a response, which may be delayed or lost.
    async fn transmit(&self, what: &str) -> Result<(), Error> {
        let (delay_ms, is_lost) = {
            let Faults { random, percent, outages, failed_count } = &mut *self.faults.lock();
            let applies = |outage: &Outage| outage.host.is_none_or(|host| host == system::host());
            let is_down = outages.iter().any(|outage| outage.during_ns.contains(&now_ns()) && applies(outage));
            let is_slow = random.percent(*percent);
            let is_lost = random.percent(*percent) || is_down;
            *failed_count += u64::from(is_lost);
            (random.range(if is_slow { SLOW_MS } else { LATENCY_MS }), is_lost)
        };
        sleep(Duration::from_millis(delay_ms)).await;
        if is_lost {
            return Err(Error::new(ErrorKind::Unavailable, format_args!("the object store's {what} was lost")));
        }
        Ok(())
    }
}

impl Connector for ObjectStores {
    fn open(&self, url: &str) -> Result<Arc<dyn ObjectStore>, Error> {
        Ok(Arc::new(FaultyStore { inner: self.memory.open(url)?, stores: self.clone() }))
    }
}

struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    stores: ObjectStores,
}

impl FaultyStore {
    /// `request` is a closure because the store in memory acts when it is called, not when it is polled.
    fn call<'a, T: Send + 'a>(
        &'a self,
        (operation, name): (&'static str, &'a str),
        request: impl FnOnce() -> BoxFuture<'a, Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Error>> {
        let call = async move {
            self.stores.transmit("request").await?;
            let response = request().await;
            trace::event_with(&[operation, name], &[], || format!("{operation} {}/{name}", self.url()));
            self.stores.transmit("response").await?;
            response
        };
        call.boxed()
    }
}

impl ObjectStore for FaultyStore {
    fn url(&self) -> &str {
        self.inner.url()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>> {
        self.call(("put", name), move || self.inner.put(name, bytes, mode))
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        self.call(("get", name), move || self.inner.get(name))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>> {
        self.call(("list", prefix), move || self.inner.list(prefix))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        self.call(("delete", name), move || self.inner.delete(name))
    }
}
