//! Keeps a client that does not see a queue's added partitions from taking the others for the whole queue.
//!
//! Producers, waiters and workers of 0.4.0 read the jobs topic too, but only to look up jobs that they know. Those
//! requests are recognized by their shape, and still served. See docs/internals/adr/0050-key-order.md.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{
    Need, Session, parse_retry_id,
    wire::{self, frame::Body, list_offsets::At},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    replay_state::{has_ended, replay_spec},
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::SweepName;
use tokio::time::Instant;

use super::topics::TopicApi;

/// A look-up follows the response that prompts it within this time.
const LOOK_UP_DELAY_MAX: Duration = Duration::from_secs(10);
/// An end offset that no consumer reaches.
const UNREACHABLE_END: u64 = u64::MAX >> 1;

/// What the earlier requests of a session say about the purpose of its reads.
pub struct OlderReader {
    is_cli: bool,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// When the client last learned of a job that the SDK then reads with a consumer.
    prompted_at: Option<Instant>,
    /// The queues that `arqon work` polls, by topic id.
    workers: BTreeMap<u64, CliWorker>,
    /// The error that ends `arqon work` at its next poll.
    stop: Option<Error>,
}

#[derive(Clone)]
struct CliWorker {
    group: String,
    replays: wire::WorkReplays,
    /// The partitions that it saw at its first poll.
    partition_count: u32,
}

impl OlderReader {
    /// `program` is the `client` of the Hello, which a Shield wraps in its own name.
    pub fn new(program: &str) -> Self {
        let is_cli = program.trim_start_matches("arqon-shield (").starts_with("arqon/");
        Self { is_cli, history: Mutex::default() }
    }

    /// A worker reads the first run of a retry with a consumer, and a producer an existing follow-up.
    pub fn record_response(&self, response: &Body) {
        let prompts = match response {
            Body::JobDescription(job) => job.retry_of.is_some(),
            Body::Produced(produced) => !produced.known.is_empty(),
            Body::Error(error) => error.code() == wire::ErrorCode::Duplicate,
            _ => false,
        };
        if prompts {
            self.history.lock().prompted_at = Some(Instant::now());
        }
    }

    /// Records a poll, and refuses it if `--until-empty` cannot succeed.
    pub fn check_poll(&self, queue: &Topic, poll: &wire::Work) -> Result<(), Error> {
        if !self.is_cli || poll.jobs_max == 0 {
            return Ok(());
        }
        let mut history = self.history.lock();
        let partition_count = queue.key_partition_count();
        let worker = || CliWorker { group: poll.group.clone(), replays: poll.replays(), partition_count };
        history.workers.entry(queue.id).or_insert_with(worker);
        history.stop.clone().map_or(Ok(()), Err)
    }
}

/// The topic, if the request may be a part of reading all of it.
fn scanned_topic(request: &Body) -> Option<&str> {
    let (topic, is_scan) = match request {
        // Consumers and backups name the topic's id. A look-up does not, or asks for a single batch.
        Body::Fetch(it) => (&it.topic, it.wait_ms > 0 || (!it.topic_id.is_empty() && it.bytes_max != 1)),
        Body::ListOffsets(it) => (&it.topic, true),
        // A join lists from the offset of one of its jobs.
        Body::ListJobs(it) => (&it.topic, it.cursor.is_none_or(|at| at == u64::MAX) && !selects_hashed_jobs(it)),
        _ => return None,
    };
    is_scan.then_some(topic.as_str())
}

/// Whether only jobs match that are placed by their key or id, as those of a sweep are. A retry follows its run.
fn selects_hashed_jobs(request: &wire::ListJobs) -> bool {
    (!request.job_id.is_empty() && parse_retry_id(&request.job_id).is_none())
        || request.key.as_ref().is_some_and(|key| !key.is_empty())
        || SweepName::in_filter(&request.filter).is_some()
}

fn hidden_jobs_message(queue: &Topic) -> String {
    let name = &queue.config.name;
    format!(
        "this client sees only {} of the {} partitions of {name:?}, and would miss jobs; upgrade it and any Shield, or \
         run `arqon topic alter {name} --spread-keys`",
        queue.key_partition_count(),
        queue.partitions.len()
    )
}

/// The jobs of `group` in one partition that are ready, and those that are leased or await a retry. None if it is paused.
fn open_counts(leader: &wire::PartitionStatus, group: &str) -> (u64, u64) {
    if leader.paused.iter().any(|paused| paused.is_empty() || paused == group) {
        return (0, 0);
    }
    let backlog = [group, ""].into_iter().find_map(|name| leader.backlogs.iter().find(|it| it.group == name));
    let queue = leader.queues.iter().find(|it| it.group == group);
    (backlog.map_or(0, |it| it.ready), queue.map_or(0, |it| it.leased + it.pending))
}

impl TopicApi {
    /// The topic, if it is a queue with partitions that older clients do not see.
    pub fn grown_queue(&self, session: &Session, name: &str) -> Option<Arc<Topic>> {
        self.router.topic(session, name).ok().filter(|topic| !topic.added_partitions().is_empty())
    }

    /// Refuses a scan that would miss jobs. What may be a look-up is served, but so that a scan fails at a later request.
    /// Returns the response, if it replaces the usual one.
    pub async fn check_older_scan(
        &self,
        session: &Session,
        reader: &OlderReader,
        request: &mut Body,
    ) -> Result<Option<Body>, Error> {
        let topic = scanned_topic(request).and_then(|name| self.router.topic(session, name).ok());
        let Some(queue) = topic.filter(|topic| topic.growth.is_some()) else { return Ok(None) };
        // The operation itself denies the request, and reveals nothing about the queue.
        if !Need::of(request).is_some_and(|need| need.is_met_by(session)) {
            return Ok(None);
        }
        let asks_end = matches!(request, Body::ListOffsets(wire::ListOffsets { at: Some(At::Latest(_)), .. }));
        let worker = reader.history.lock().workers.get(&queue.id).filter(|_| asks_end).cloned();
        if let Some(worker) = worker {
            return self.check_drained(&queue, reader, &worker).await.map(|()| None);
        }
        let Err(refusal) = self.check_no_hidden_jobs(session, &queue).await else { return Ok(None) };
        let is_prompted = reader.history.lock().prompted_at.is_some_and(|at| at.elapsed() < LOOK_UP_DELAY_MAX);
        match request {
            // With the true end, a consumer that starts there would succeed without a fetch.
            Body::ListOffsets(it) if asks_end && is_prompted && !it.topic_id.is_empty() => {
                Ok(Some(Body::OffsetsListed(wire::OffsetsListed { offset: UNREACHABLE_END })))
            }
            Body::Fetch(fetch) => {
                let partition = self.router.partition(session, &fetch.topic, fetch.partition)?;
                if fetch.offset >= partition.log_start().0 && !partition.is_retried_or_parked(fetch.offset) {
                    return Err(refusal);
                }
                fetch.bytes_max = 1;
                Ok(None)
            }
            _ => Err(refusal),
        }
    }

    /// `arqon work --until-empty` asks for the end offsets before it exits, and silently keeps polling after an error.
    /// So it waits while the jobs that it does not see are being run, and its next poll fails if they are not.
    async fn check_drained(&self, queue: &Topic, reader: &OlderReader, worker: &CliWorker) -> Result<(), Error> {
        let leaders = self.leaders_from(queue, worker.partition_count).await?;
        let live = leaders.iter().filter(|_| worker.replays != wire::WorkReplays::Only);
        let counts = Vec::from_iter(live.map(|leader| open_counts(leader, &worker.group)));
        let has_replay = worker.replays != wire::WorkReplays::None && self.has_hidden_replay(queue);
        if !has_replay && counts.iter().all(|counts| *counts == (0, 0)) {
            return Ok(());
        }
        let refusal = error(ErrorKind::UpgradeUnfinished, hidden_jobs_message(queue));
        let is_running = leaders
            .iter()
            .flat_map(|it| &it.queues)
            .any(|it| it.leased > 0 && (has_replay || it.group == worker.group));
        let is_ready = has_replay || counts.iter().any(|(ready, _)| *ready > 0);
        // Once the keys are spread, the worker finds the partitions by itself.
        if is_ready && !is_running && !queue.added_partitions().is_empty() {
            reader.history.lock().stop = Some(refusal.clone());
        }
        Err(refusal)
    }

    /// Whether a running replay covers jobs in the added partitions of `queue`.
    fn has_hidden_replay(&self, queue: &Topic) -> bool {
        let published = self.router.metadata.published();
        let running = published.state.replays_of(&queue.config.tenant).filter(|replay| !has_ended(replay));
        let specs = running.map(|replay| replay_spec(replay)).filter(|spec| spec.source == queue.config.name);
        specs.flat_map(|spec| &spec.ranges).any(|it| it.partition >= queue.key_partition_count() && it.first < it.end)
    }

    /// Checks that the added partitions of `queue` are empty.
    pub async fn check_no_hidden_jobs(&self, session: &Session, queue: &Topic) -> Result<(), Error> {
        let leaders = self.leaders_from(queue, queue.key_partition_count()).await?;
        if leaders.iter().all(|leader| leader.log_start >= leader.log_end) {
            return Ok(());
        }
        // After UPGRADE_UNFINISHED, a sweep continues by job ids. A named map must not, because it outlasts them, and it
        // lists all jobs only if it may not read them.
        let may_read = Need::Read(&queue.config.name).is_met_by(session);
        Err(error(if may_read { ErrorKind::UpgradeUnfinished } else { ErrorKind::Invalid }, hidden_jobs_message(queue)))
    }

    /// The statuses of the partitions from `first` on. Fails if one that may have jobs does not respond.
    async fn leaders_from(&self, queue: &Topic, first: u32) -> Result<Vec<wire::PartitionStatus>, Error> {
        let partitions = queue.partitions.get(first as usize..).unwrap_or_default();
        let open_count = queue.growth.unwrap_or_default().ready_partitions.saturating_sub(first) as usize;
        let groups: BTreeSet<u64> = partitions.iter().map(|at| at.group).collect();
        let leaders = self.statuses.by_raft_group(groups).await;
        if partitions.iter().take(open_count).any(|at| !leaders.contains_key(&at.group)) {
            let message = format!("some partition leaders of {:?} did not respond; retry later", queue.config.name);
            return Err(error(ErrorKind::Overloaded, message));
        }
        Ok(leaders.into_values().collect())
    }
}
