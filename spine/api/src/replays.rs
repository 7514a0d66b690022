//! Replay operations: start a replay over a range of a topic's history, track it and change it.

mod pipelines;

use std::{collections::BTreeSet, sync::Arc};

use arqon_expressions::{Expression, ResultType};
use arqon_proto::{Need, Session, TopicClass, Verb, lifecycle::SAMPLE_OFFSET_FIRST, limits, wire};
use arqon_spine_cluster::{
    cluster::Health,
    routing::{PARTITION_COUNT_MAX, Router, leader_requests::FindOffset, statuses::PartitionStatuses},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    operators::Operators,
    replay_state::{has_ended, replay_id, replay_spec},
    state::REPLAY_GROUP,
};
use arqon_spine_metadata::{Topic, replay_results};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use wire::{list_offsets::At, metadata_command::Command, replay_point};

use super::{
    Listing, authorize,
    listing::has_current_metadata,
    operators::{live_operators, matches_id},
};

/// Default size of a replay's retention hold: bytes kept per partition beyond the topic's own retention.
const HOLD_SIZE_DEFAULT: u64 = 1 << 30;
/// Characters of the operator, and of its version, in the default name of a replay.
const NAME_PART_LENGTH_MAX: usize = 80;

/// Divides the sample jobs of a replay evenly among the partitions.
fn sample_ranges(spec: &wire::ReplaySpec, partition_count: u64) -> Result<Vec<wire::ReplayRange>, Error> {
    let count = if spec.job_count_max == 0 { spec.samples.len() as u64 } else { spec.job_count_max };
    if count > limits::LOAD_TEST_JOB_COUNT_MAX {
        let message = format!("{count} sample jobs were requested, the limit is {}", limits::LOAD_TEST_JOB_COUNT_MAX);
        return Err(invalid("job_count_max", message));
    }
    let start = |partition| SAMPLE_OFFSET_FIRST + count * partition / partition_count;
    let range = |at| wire::ReplayRange { partition: at as u32, first: start(at), end: start(at + 1) };
    Ok((0..partition_count).map(range).collect())
}

/// A replay as responses show it. Samples are payloads, which listing a replay does not entitle a client to read.
fn without_samples(replay: &wire::ReplayState) -> wire::ReplayState {
    let mut replay = replay.clone();
    replay.spec.iter_mut().for_each(|spec| spec.samples.clear());
    replay
}

/// Serves client requests for replays.
pub struct ReplayApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) operators: Arc<Operators>,
    pub(super) health: Arc<Health>,
}

impl ReplayApi {
    /// Starts a replay. Its range is fixed now and excludes jobs published later.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the field; TARGET_NOT_FOUND; ALREADY_EXISTS; AUTHORIZATION_DENIED.
    pub async fn start(&self, session: &Session, request: wire::StartReplayRequest) -> Result<wire::Replay, Error> {
        authorize(session, &request)?;
        self.router.metadata.refresh().await;
        let mut spec = request.spec.ok_or_else(|| invalid("spec", "the replay spec is missing"))?;
        let topic = self.router.current_topic(&session.tenant, &spec.source)?;
        self.authorize_child(session, &spec)?;
        if topic.config.class != TopicClass::Jobs.name() && !spec.is_pipeline() {
            return Err(invalid("source", format!("topic {:?} is not a jobs topic", spec.source)));
        }
        if !spec.filter.is_empty() {
            Expression::compile(&spec.filter, ResultType::Bool)
                .map_err(|rejection| invalid("filter", format!("invalid filter, {rejection}")))?;
        }
        let results = replay_results(&spec.source);
        if !spec.is_pipeline()
            && self
                .router
                .current_topic(&session.tenant, &results)
                .is_ok_and(|left| left.partitions.len() < topic.partitions.len())
        {
            let message = format!(
                "{results:?} is left over from an earlier topic {:?} and has too few partitions; run `arqon topic \
                 delete {results}` first",
                spec.source
            );
            return Err(invalid("source", message));
        }
        self.delete_outdated_replays(&session.tenant).await?;
        spec.tenant.clone_from(&session.tenant);
        spec.matches_id = matches_id(&self.operators, &session.tenant, &spec.operator_type, &spec.version);
        let mut trimmed = Vec::new();
        if spec.is_pipeline() || spec.is_child() {
            spec.ranges.clear();
        } else if !spec.samples.is_empty() {
            spec.ranges = sample_ranges(&spec, topic.key_partition_count().into())?;
            spec.job_count_max = 0;
        } else if spec.ranges.is_empty() {
            spec.ranges = self.ranges(&topic, request.from.as_ref(), request.to.as_ref()).await?;
            trimmed = self.trimmed(&topic, &spec.ranges, request.from.as_ref()).await?;
        } else {
            spec.ranges = self.require_retained_ranges(&topic, spec.ranges).await?;
        }
        if spec.hold_bytes == 0 {
            spec.hold_bytes = HOLD_SIZE_DEFAULT;
        }
        if spec.name.is_empty() {
            spec.name = self.free_name(&spec);
        }
        let name = spec.name.clone();
        let has_journal = spec.is_pipeline();
        #[expect(clippy::disallowed_methods, reason = "request ids must be unique")]
        let request_id = Bytes::copy_from_slice(uuid::Uuid::now_v7().as_bytes());
        let command = wire::StartReplayCommand { spec: Some(spec), time_ms: self.health.clock.now_ms(), request_id };
        self.router.metadata.submit(Command::StartReplay(command)).await?;
        if has_journal {
            // The driver opens it next, through any node.
            self.router.propagate_metadata().await;
        }
        self.router.metadata.refresh().await;
        Ok(wire::Replay { trimmed, ..self.describe_replay(session, &name).await? })
    }

    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListReplaysRequest,
    ) -> Result<Listing<wire::ListReplaysResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        let published = self.router.metadata.published();
        let visible = published.state.listed_replays(&session.tenant);
        let visible = visible.filter(|replay| Need::AnyOfTopic(&replay_spec(replay).source).is_met_by(session));
        let replays =
            visible.map(|replay| wire::Replay { state: Some(without_samples(replay)), ..Default::default() }).collect();
        Ok(Listing { response: wire::ListReplaysResponse { replays }, is_current })
    }

    pub async fn describe(
        &self,
        session: &Session,
        request: wire::DescribeReplayRequest,
    ) -> Result<wire::Replay, Error> {
        authorize(session, &request)?;
        let mut replay = self.describe_replay(session, &request.name).await?;
        if let Some(spec) = replay.state.as_ref().filter(|_| request.with_labels).map(replay_spec) {
            let mut spec = spec.clone();
            if !std::mem::take(&mut spec.pipeline).is_empty() && !request.labels_of.is_empty() {
                authorize(session, &Need::AnyOfTopic(&request.labels_of))?;
                spec.source.clone_from(&request.labels_of);
            }
            let topic = self.router.current_topic(&session.tenant, &spec.source)?;
            let leaders = self.statuses.leader_statuses_for(&topic, Some(spec.clone())).await;
            if leaders.len() < topic.partitions.len() {
                let message =
                    format!("cannot check the workers of {}: a partition has no leader; try again", spec.source);
                return Err(error(ErrorKind::Overloaded, message));
            }
            let mut needs = BTreeSet::new();
            for mut outlook in leaders.into_iter().filter_map(|leader| leader.replay) {
                needs.extend(outlook.needs);
                outlook.labels.retain(|offer| !replay.labels.contains(offer));
                replay.labels.append(&mut outlook.labels);
            }
            replay.needs = needs.into_iter().collect();
        }
        Ok(replay)
    }

    /// Pauses, resumes, cancels or deletes a replay.
    ///
    /// # Errors
    /// As [`Self::describe_replay`]; VALIDATION_ERROR for what cannot be done with it now.
    pub async fn change(&self, session: &Session, request: wire::ChangeReplayRequest) -> Result<wire::Replay, Error> {
        authorize(session, &request)?;
        self.router.metadata.refresh().await;
        let wire::ChangeReplayRequest { name, change } = request;
        let before = self.router.metadata.published().state.replay(&session.tenant, &name)?.clone();
        authorize(session, &Need::Topic(Verb::Admin, &replay_spec(&before).source))?;
        let command = wire::ChangeReplayCommand {
            tenant: session.tenant.clone(),
            name: name.clone(),
            number: before.number,
            change,
            time_ms: self.health.clock.now_ms(),
        };
        self.router.metadata.submit(Command::ChangeReplay(command)).await?;
        self.router.propagate_metadata().await;
        match self.describe_replay(session, &name).await {
            Err(_) if change == wire::ReplayChange::Delete as i32 => {
                Ok(wire::Replay { state: Some(without_samples(&before)), ..Default::default() })
            }
            response => response,
        }
    }

    /// Describes a replay, with per-partition progress as reported by the leaders.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND; AUTHORIZATION_DENIED.
    async fn describe_replay(&self, session: &Session, name: &str) -> Result<wire::Replay, Error> {
        let published = self.router.metadata.published();
        let state = without_samples(published.state.replay(&session.tenant, name)?);
        let spec = replay_spec(&state);
        authorize(session, &Need::AnyOfTopic(&spec.source))?;
        let mut progress = Vec::new();
        let mut workers = BTreeSet::new();
        let mut worker_count = None;
        if !has_ended(&state)
            && !spec.is_pipeline()
            && let Ok(topic) = self.router.current_topic(&session.tenant, &spec.source)
        {
            let group = format!("{REPLAY_GROUP}{}", replay_id(&state));
            for leader in self.statuses.leader_statuses_for(&topic, Some(spec.clone())).await {
                let job_count = leader.replay.as_ref().map(|outlook| outlook.job_count);
                let outlook = leader.replay.unwrap_or_default();
                workers.extend(outlook.workers.into_iter().map(|worker| (worker.operator_id, worker.instance)));
                let queue = leader.queues.into_iter().find(|queue| queue.group == group);
                let first =
                    spec.ranges.iter().find(|range| range.partition == leader.partition).map_or(0, |at| at.first);
                let queue = queue.unwrap_or(wire::QueueStatus { next: first, floor: first, ..Default::default() });
                progress.push(wire::ReplayProgress {
                    partition: leader.partition,
                    next: queue.next,
                    floor: queue.floor,
                    jobs: queue.jobs,
                    leased: queue.leased,
                    pending: queue.pending,
                    job_count,
                    skips: outlook.skips,
                    waits_for: outlook.waits_for,
                });
            }
            // A new leader has not heard from a worker that is busy.
            let all_report = progress.iter().filter(|at| at.job_count.is_some()).count() == topic.partitions.len();
            let is_known = !workers.is_empty() || (all_report && progress.iter().all(|at| at.leased == 0));
            worker_count = is_known.then_some(workers.len() as u32);
        }
        let operators = live_operators(&self.operators, &session.tenant, |known| {
            spec.is_for(&known.operator_type, &known.operator_id, &known.version)
        });
        Ok(wire::Replay { progress, operators, worker_count, state: Some(state), ..Default::default() })
    }

    /// The partitions that may have had jobs after `from` which retention has removed.
    async fn trimmed(
        &self,
        topic: &Topic,
        ranges: &[wire::ReplayRange],
        from: Option<&wire::ReplayPoint>,
    ) -> Result<Vec<u32>, Error> {
        let Some(from) = from.and_then(|from| from.at) else { return Ok(Vec::new()) };
        let calls = ranges.iter().copied().map(|range| async move {
            let log_start = self.point(topic, range.partition, None, At::Earliest(true)).await?;
            let is_trimmed = match from {
                replay_point::At::Offset(offset) => offset < log_start,
                replay_point::At::TimeMs(_) => log_start > 0 && range.first <= log_start,
            };
            Ok::<_, Error>(is_trimmed.then_some(range.partition))
        });
        let calls: Vec<_> = calls.collect();
        let found: Vec<_> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn delete_outdated_replays(&self, tenant: &str) -> Result<(), Error> {
        let published = self.router.metadata.published();
        let time_ms = self.health.clock.held_time_ms();
        let outdated: Vec<_> = published.state.outdated_replays(tenant, time_ms).cloned().collect();
        for replay in outdated {
            let tenant = tenant.to_owned();
            let name = replay_spec(&replay).name.clone();
            let number = replay.number;
            let change = wire::ReplayChange::Delete.into();
            let command = wire::ChangeReplayCommand { tenant, name, number, change, time_ms };
            match self.router.metadata.submit(Command::ChangeReplay(command)).await {
                // Already deleted by a concurrent request.
                Err(error) if error.kind == ErrorKind::NotFound => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }

    /// Generates a descriptive, unique replay name.
    fn free_name(&self, spec: &wire::ReplaySpec) -> String {
        let published = self.router.metadata.published();
        let part = |text: &str| {
            let allowed = |c: char| if c.is_ascii_alphanumeric() || c == '.' || c == '_' { c } else { '-' };
            let text: String = text.chars().take(NAME_PART_LENGTH_MAX).map(allowed).collect();
            text.trim_matches('.').replace("..", "--")
        };
        let operator = part(&spec.operator_type);
        let version = part(&spec.version.replace('_', "-"));
        let names = (1..).map(|number| format!("{operator}-{version}-{number}"));
        let mut free = names.skip_while(|name| published.state.replay(&spec.tenant, name).is_ok());
        free.next().unwrap_or_default()
    }

    async fn ranges(
        &self,
        topic: &Topic,
        from: Option<&wire::ReplayPoint>,
        to: Option<&wire::ReplayPoint>,
    ) -> Result<Vec<wire::ReplayRange>, Error> {
        let calls = (0..topic.partitions.len() as u32).map(|partition| async move {
            let first = self.point(topic, partition, from, At::Earliest(true)).await?;
            let end = self.point(topic, partition, to, At::Latest(true)).await?;
            Ok::<_, Error>(wire::ReplayRange { partition, first, end: end.max(first) })
        });
        let ranges: Vec<_> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        if ranges.iter().all(|range| range.first >= range.end) {
            let message =
                format!("topic {:?} has no jobs in this range, or retention has removed them", topic.config.name);
            return Err(invalid("from", message));
        }
        Ok(ranges)
    }

    /// The ranges of a replay that is repeated: all of their jobs must still be there.
    async fn require_retained_ranges(
        &self,
        topic: &Topic,
        ranges: Vec<wire::ReplayRange>,
    ) -> Result<Vec<wire::ReplayRange>, Error> {
        for range in &ranges {
            let name = format!("{}/{}", topic.config.name, range.partition);
            if range.partition as usize >= topic.partitions.len() {
                return Err(invalid("ranges", format!("{name} does not exist")));
            }
            let first = self.point(topic, range.partition, None, At::Earliest(true)).await?;
            let end = self.point(topic, range.partition, None, At::Latest(true)).await?;
            if range.first < range.end && (range.first < first || range.end > end) {
                let message = format!(
                    "the range is no longer available: {name} has jobs {first} to {end}, but {} to {} were \
                 requested",
                    range.first, range.end
                );
                return Err(error(ErrorKind::OutOfRange { log_start: first }, message));
            }
        }
        Ok(ranges)
    }

    async fn point(
        &self,
        topic: &Topic,
        partition: u32,
        point: Option<&wire::ReplayPoint>,
        otherwise: At,
    ) -> Result<u64, Error> {
        let placement = &topic.partitions[partition as usize];
        let find = |at| wire::FindOffsetRequest {
            group: placement.group,
            list: Some(wire::ListOffsets { at: Some(at), ..Default::default() }),
        };
        match point.and_then(|point| point.at) {
            None => self.router.call_at_leader::<FindOffset>(placement, &find(otherwise)).await,
            Some(replay_point::At::TimeMs(time_ms)) => {
                self.router.call_at_leader::<FindOffset>(placement, &find(At::TimeMs(time_ms))).await
            }
            Some(replay_point::At::Offset(offset)) => {
                let first = self.router.call_at_leader::<FindOffset>(placement, &find(At::Earliest(true))).await?;
                let end = self.router.call_at_leader::<FindOffset>(placement, &find(At::Latest(true))).await?;
                Ok(offset.clamp(first, end))
            }
        }
    }
}
