//! Tracks which clients may have cached a results topic from before its queue grew.
//!
//! The SDK up to 0.4.0 fails, without asking a node, on a partition that its cached description lacks. It may describe
//! a topic at one node and use it at another, so decisions merge what all nodes have seen of a client id.
//! See docs/internals/adr/0050-key-order.md.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Session, TopicClass, WorkRequestId, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    peer::{
        call_all,
        requests::{CachedTopic, CachedTopics, CachesRequest, GetClientCaches},
    },
};
use arqon_spine_metadata::{Topic, replay_results};

use super::Router;

/// How many ended sessions a node remembers.
const ENDED_COUNT_MAX: usize = 4_096;
/// How many clients a refusal names.
const NAMED_COUNT_MAX: usize = 3;
const NAME_LENGTH_MAX: usize = 64;
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The reason with which the SDK returns a job that the application has not settled.
const DROPPED_REASON: &str = "dropped by its worker";

/// What one session shows of its client's cache, by the id of the results topic.
type Uses = Mutex<BTreeMap<u64, Use>>;

struct Use {
    cached: CachedTopic,
    /// The partition count for which the client was last made to describe the topic.
    refreshed_count: u32,
    /// The highest partition in which it has acknowledged a job.
    acked_partition: u32,
}

/// The older clients of this node.
#[derive(Default)]
pub struct OlderClients(Mutex<Sessions>);

#[derive(Default)]
struct Sessions {
    opened_count: u64,
    open: BTreeMap<u64, Arc<Uses>>,
    ended: VecDeque<Arc<Uses>>,
    /// By results topic and client: the first partition from which the client gets no jobs.
    barred: BTreeMap<u64, BTreeMap<u64, u32>>,
}

impl OlderClients {
    /// Serves [`GetClientCaches`].
    pub fn report(&self, request: &CachesRequest) -> CachedTopics {
        let mut sessions = self.0.lock();
        if !request.barred.is_empty() {
            sessions.barred.insert(request.topic_id, request.barred.clone());
            return CachedTopics::default();
        }
        let open = sessions.open.values().map(|uses| (uses, true));
        let all = open.chain(sessions.ended.iter().map(|uses| (uses, false)));
        let caches = all.filter_map(|(uses, is_connected)| {
            let mut uses = uses.lock();
            let is_wanted = |used: &&mut Use| request.client_id.is_none_or(|id| id == used.cached.client_id);
            let used = uses.get_mut(&request.topic_id).filter(is_wanted)?;
            // The last refresh may have gone to a node that lagged, or that has restarted since.
            used.refreshed_count = 0;
            Some(CachedTopic { is_connected, ..used.cached.clone() })
        });
        CachedTopics { caches: caches.collect() }
    }
}

/// How many partitions the client is known to be able to use.
fn usable_count(cached: &CachedTopic) -> u32 {
    if cached.described_count > 0 { cached.described_count } else { cached.started_count }
}

/// The merged reports of all reachable nodes, one for each client.
async fn collect(router: &Router, request: CachesRequest) -> Result<Vec<CachedTopic>, Error> {
    let nodes = Vec::from_iter(router.others().into_iter().filter(|node| router.host.peer_reachable(*node)));
    let node_count = nodes.len();
    let responses = call_all::<GetClientCaches>(REPORT_TIMEOUT, &router.host, nodes, &request).await;
    if responses.len() < node_count {
        return Err(error(ErrorKind::Overloaded, "some nodes did not report their clients; retry later"));
    }
    let reports = responses.into_iter().map(|(_, report)| report).chain([router.older_clients.report(&request)]);
    let mut merged = BTreeMap::new();
    for cached in reports.flat_map(|report| report.caches) {
        let known = merged.entry(cached.client_id).or_insert_with(|| cached.clone());
        known.described_count = known.described_count.max(cached.described_count);
        known.started_count = known.started_count.min(cached.started_count);
        known.is_connected |= cached.is_connected;
        if known.worker.is_empty() {
            known.worker = cached.worker;
        }
    }
    Ok(merged.into_values().collect())
}

/// Refuses to spread the keys of `queue` while a connected client may be unable to use the results of the added
/// partitions. Bars disconnected ones from the jobs of those partitions.
pub(crate) async fn check_older_clients(router: &Router, queue: &Topic) -> Result<(), Error> {
    let config = &queue.config;
    // Behind a cut link, a node still serves its clients.
    if let Some(node) = router.others().into_iter().find(|node| !router.host.peer_reachable(*node)) {
        let problem = format!(
            "cannot spread the keys of {:?}: node {} is unreachable, so its clients are unknown; retry when it is back \
             or removed",
            config.name, node.0
        );
        return Err(invalid("spread_keys", problem));
    }
    for name in [config.results_topic.clone(), replay_results(&config.name)] {
        let Ok(results) = router.topic_of(&config.tenant, &name) else { continue };
        let request = CachesRequest { topic_id: results.id, ..Default::default() };
        let mut stale = collect(router, request.clone()).await?;
        stale.retain(|cached| usable_count(cached) < results.config.partitions);
        let connected = Vec::from_iter(stale.iter().filter(|cached| cached.is_connected));
        if !connected.is_empty() {
            return Err(spread_refusal(&config.name, &name, &connected));
        }
        if !stale.is_empty() && name == config.results_topic {
            let barred = stale.iter().map(|cached| (cached.client_id, queue.key_partition_count())).collect();
            collect(router, CachesRequest { barred, ..request }).await?;
        }
    }
    Ok(())
}

fn spread_refusal(queue: &str, results: &str, clients: &[&CachedTopic]) -> Error {
    let name = |cached: &&CachedTopic| match cached.worker.as_str() {
        "" => format!("{:?}", cached.program),
        worker => format!("worker {worker:?} of {:?}", cached.program),
    };
    let mut names = Vec::from_iter(clients.iter().take(NAMED_COUNT_MAX).map(name));
    names.extend((clients.len() > NAMED_COUNT_MAX).then(|| format!("{} more", clients.len() - NAMED_COUNT_MAX)));
    let problem = format!(
        "cannot spread the keys of {queue:?}: clients of 0.4.0 or earlier, or behind such a Shield, may not know the \
         added partitions of {results:?} ({}); stop or restart them, or retry when each has stored or awaited a result",
        names.join(", ")
    );
    invalid("spread_keys", problem)
}

/// One session of a client that does not refresh its cached topics. It is tracked until [`Self::close`].
pub struct ClientCache {
    router: Arc<Router>,
    number: u64,
    client_id: u64,
    program: String,
    uses: Arc<Uses>,
}

impl ClientCache {
    pub fn open(router: Arc<Router>, hello: &wire::Hello) -> Self {
        let uses = Arc::<Uses>::default();
        let mut sessions = router.older_clients.0.lock();
        sessions.opened_count += 1;
        let number = sessions.opened_count;
        sessions.open.insert(number, uses.clone());
        drop(sessions);
        // Without an id, each session counts as a client of its own.
        let client_id = if hello.client_id == 0 { router.node.0.rotate_right(16) ^ number } else { hello.client_id };
        Self { router, number, client_id, program: hello.client.chars().take(NAME_LENGTH_MAX).collect(), uses }
    }

    pub fn close(&self) {
        let mut sessions = self.router.older_clients.0.lock();
        let ended = sessions.open.remove(&self.number).filter(|uses| !uses.lock().is_empty());
        sessions.ended.extend(ended);
        if sessions.ended.len() > ENDED_COUNT_MAX {
            sessions.ended.pop_front();
        }
    }

    /// `started_count` applies if this is the session's first use of `results`.
    fn with_use<T>(&self, results: &Topic, started_count: u32, change: impl FnOnce(&mut Use) -> T) -> T {
        let first = || {
            let program = self.program.clone();
            let cached = CachedTopic { client_id: self.client_id, program, started_count, ..Default::default() };
            Use { cached, refreshed_count: 0, acked_partition: 0 }
        };
        change(self.uses.lock().entry(results.id).or_insert_with(first))
    }

    fn results(&self, session: &Session, name: &str) -> Option<Arc<Topic>> {
        self.router.topic(session, name).ok().filter(|topic| topic.config.class == TopicClass::Results.name())
    }

    fn results_of(&self, session: &Session, queue: &str) -> Option<Arc<Topic>> {
        self.results(session, &self.router.topic(session, queue).ok()?.config.results_topic)
    }

    pub fn record_description(&self, session: &Session, description: &wire::TopicDescription) {
        let Some(results) = self.results(session, &description.topic) else { return };
        self.with_use(&results, 0, |used| used.cached.described_count = description.partitions.len() as u32);
    }

    pub fn record_ack(&self, session: &Session, ack: &wire::Ack) {
        let Some(results) = self.results_of(session, &ack.topic) else { return };
        self.with_use(&results, 0, |used| used.acked_partition = used.acked_partition.max(ack.partition));
    }

    /// Fails the first use of a results topic after its queue has grown. On a NOT_LEADER that names no leader, the
    /// client describes the topic again and repeats the request.
    pub fn check_refreshed(&self, session: &Session, name: &str) -> Result<(), Error> {
        let Some(results) = self.results(session, name) else { return Ok(()) };
        let count = results.config.partitions;
        let is_due = self.with_use(&results, 0, |used| {
            std::mem::replace(&mut used.refreshed_count, count).max(used.cached.described_count) < count
        });
        let has_grown = |queue: &Arc<Topic>| {
            queue.growth.is_some() && (queue.config.results_topic == name || replay_results(&queue.config.name) == name)
        };
        if is_due && self.router.metadata.published().state.topics_of(&session.tenant).any(has_grown) {
            return Err(error(ErrorKind::NotLeader(None), format!("{name:?} has got partitions; describe it again")));
        }
        Ok(())
    }

    /// For a worker's permission check. After any error but a denial, the worker describes the results topic and starts.
    pub fn check_start(&self, session: &Session, queue: &str) -> Result<(), Error> {
        self.check_refreshed(session, &self.router.topic(session, queue)?.config.results_topic)
    }

    /// Records a poll, and refuses it if the worker could not store the results.
    pub async fn check_poll(&self, session: &Session, poll: &wire::Work) -> Result<(), Error> {
        let Some(results) = self.results_of(session, &poll.topic) else { return Ok(()) };
        // A worker that has lost a connection repeats its poll, and may have started at any time.
        let started_count = if WorkRequestId(poll.request).is_retry() { 0 } else { results.config.partitions };
        self.with_use(&results, started_count, |used| {
            if used.cached.worker.is_empty() {
                used.cached.worker = poll.worker.chars().take(NAME_LENGTH_MAX).collect();
            }
        });
        // A request for no jobs returns leases.
        if poll.jobs_max == 0 || !self.is_barred(&results, poll.partition) {
            return Ok(());
        }
        if self.cached(&results).await?.described_count > poll.partition {
            self.router.older_clients.0.lock().barred.entry(results.id).or_default().remove(&self.client_id);
            return Ok(());
        }
        let problem = format!(
            "{:?} has got partitions since this worker started, and its version cannot store their results; restart or \
             upgrade it",
            poll.topic
        );
        Err(invalid("topic", problem))
    }

    /// Catches a stale worker that the nodes have forgotten, by the first job whose result it fails to store. The job
    /// keeps its attempt, and the worker is barred.
    pub async fn check_nack(&self, session: &Session, nack: &mut wire::Nack) -> Result<(), Error> {
        let Some(results) = self.results_of(session, &nack.topic) else { return Ok(()) };
        let partition = nack.partition;
        let is_usable = self
            .with_use(&results, 0, |used| partition <= used.acked_partition || partition < used.cached.described_count);
        let queue = self.router.topic(session, &nack.topic)?;
        if is_usable || queue.growth.is_none() || partition < queue.first_partition_count {
            return Ok(());
        }
        let is_stale = if nack.reason == DROPPED_REASON {
            let cached = self.cached(&results).await?;
            // A worker that was suspended looks newly started. Only a first delivery counts against such a worker, so
            // that a job which all workers drop is still dead-lettered.
            let is_first = nack.leases.iter().any(|lease| lease.attempt == 1);
            usable_count(&cached) <= partition || (cached.described_count == 0 && is_first)
        } else {
            nack.reason.contains(&format!("topic {} has no partition {partition}", results.config.name))
        };
        if is_stale {
            nack.unstarted = true;
            let mut sessions = self.router.older_clients.0.lock();
            let first = sessions.barred.entry(results.id).or_default().entry(self.client_id).or_insert(partition);
            *first = partition.min(*first);
        }
        Ok(())
    }

    fn is_barred(&self, results: &Topic, partition: u32) -> bool {
        let sessions = self.router.older_clients.0.lock();
        sessions.barred.get(&results.id).and_then(|it| it.get(&self.client_id)).is_some_and(|first| partition >= *first)
    }

    async fn cached(&self, results: &Topic) -> Result<CachedTopic, Error> {
        let request = CachesRequest { topic_id: results.id, client_id: Some(self.client_id), ..Default::default() };
        Ok(Box::pin(collect(&self.router, request)).await?.pop().unwrap_or_default())
    }
}
