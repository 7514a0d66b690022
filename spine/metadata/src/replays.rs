//! The replays of all tenants, and the promotions that select which operator versions get live jobs.
//!
//! A replay consists of the spec from its first command and its progress per partition. Each partition leader delivers
//! the replay's jobs and reports when it has finished; the last report ends the replay. The replay's number appears in
//! lease tokens and results, and is never reused.

mod pipelines;

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::limits::{PROMOTION_COUNT_MAX, REPLAY_COUNT_MAX, RUNNING_REPLAY_COUNT_MAX, VERSION_SIZE_MAX};
use arqon_proto::{
    Feature, TopicClass, check_schema, check_tenant, limits,
    wire::{
        self, FinishReplayPartCommand, PromoteCommand, Promotion, ReplayChange, ReplayPhase, ReplaySpec, ReplayState,
    },
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid, not_found},
    replay_state::{has_ended, replay_spec as spec},
};
use bytes::Bytes;

pub use arqon_spine_core::replay_state::replay_results;

pub use self::pipelines::may_drive;
use super::{MetadataState, Topic};

/// Stored replays per tenant before [`Feature::ManyReplays`].
const REPLAY_COUNT_MAX_OLD: usize = 200;

/// By tenant and name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Replays {
    by_name: BTreeMap<(String, String), Arc<ReplayState>>,
    /// The next replay number; 0 before the first replay.
    next: u64,
    /// Promotions in effect, oldest first.
    promotions: Vec<PromoteCommand>,
}

impl Replays {
    pub(super) fn new(states: Vec<ReplayState>, next: u64, promotions: Vec<PromoteCommand>) -> Self {
        let named = states.into_iter().map(|state| (key(spec(&state)), Arc::new(state)));
        Self { by_name: named.collect(), next, promotions }
    }

    /// Appends the promotions of a restored queue. None is evicted for them, because it may be an operator's only one.
    pub(super) fn add_promotions(&mut self, tenant: &str, promotions: &[Promotion]) {
        self.promotions.extend(promotions.iter().map(|promotion| PromoteCommand {
            tenant: tenant.to_owned(),
            promotion: Some(promotion.clone()),
            undo: false,
        }));
    }

    /// States, next number, promotions.
    pub(super) fn encode(&self) -> (Vec<ReplayState>, u64, Vec<PromoteCommand>) {
        (self.by_name.values().map(|state| (**state).clone()).collect(), self.next, self.promotions.clone())
    }
}

fn key(spec: &ReplaySpec) -> (String, String) {
    (spec.tenant.clone(), spec.name.clone())
}

/// The name by which users know a replay. For a child, that is its parent's.
pub fn listed_name(spec: &ReplaySpec) -> &str {
    if spec.is_child() { &spec.parent } else { &spec.name }
}

/// Ends a replay, and drops its samples.
fn end(replay: &mut ReplayState, phase: ReplayPhase, time_ms: u64) {
    (replay.phase, replay.ended_ms) = (phase.into(), time_ms);
    replay.spec.iter_mut().for_each(|spec| spec.samples = Vec::new());
}

/// Whether both promotions are for the same topic and operator type.
pub fn has_same_topic_and_operator(one: &Promotion, other: &Promotion) -> bool {
    (&one.topic, &one.operator_type) == (&other.topic, &other.operator_type)
}

impl MetadataState {
    /// The replays of `tenant`, by name.
    pub fn replays_of(&self, tenant: &str) -> impl Iterator<Item = &Arc<ReplayState>> {
        let of_tenant = self.replays.by_name.range((tenant.to_owned(), String::new())..);
        of_tenant.take_while(move |((owner, _), _)| owner == tenant).map(|(_, replay)| replay)
    }

    /// The replays of `tenant`, without the children of pipeline replays.
    pub fn listed_replays(&self, tenant: &str) -> impl Iterator<Item = &Arc<ReplayState>> {
        self.replays_of(tenant).filter(|replay| !spec(replay).is_child())
    }

    /// Drops the replays and promotions of a deleted topic: a new topic with its name has different jobs and workers.
    pub(super) fn forget_replays_of(&mut self, tenant: &str, topic: &str) {
        let own = Vec::from_iter(self.replays_of(tenant).filter(|replay| spec(replay).source == topic).cloned());
        own.iter().for_each(|replay| self.remove_replay(replay));
        let names = |known: &PromoteCommand| known.promotion.as_ref().is_some_and(|promotion| promotion.topic == topic);
        self.replays.promotions.retain(|known| known.tenant != tenant || !names(known));
    }

    fn remove_replay(&mut self, replay: &ReplayState) {
        self.replays.by_name.remove(&key(spec(replay)));
        if spec(replay).is_pipeline() {
            self.remove_children(replay);
            self.delete_journal(replay);
        }
    }

    /// The replays of all tenants.
    pub fn all_replays(&self) -> impl Iterator<Item = &Arc<ReplayState>> {
        self.replays.by_name.values()
    }

    /// Replays that have not ended, of all tenants.
    pub fn running_replays(&self) -> impl Iterator<Item = &Arc<ReplayState>> {
        self.replays.by_name.values().filter(|replay| !has_ended(replay))
    }

    /// The next replay number; all lower numbers have been allocated.
    pub fn next_replay(&self) -> u64 {
        self.replays.next.max(1)
    }

    /// Allocates the number of a replay or the id of a canary.
    pub(super) fn take_replay_number(&mut self) -> u64 {
        let number = self.next_replay();
        self.replays.next = number + 1;
        number
    }

    /// # Errors
    /// TARGET_NOT_FOUND.
    pub fn replay(&self, tenant: &str, name: &str) -> Result<&Arc<ReplayState>, Error> {
        let known = self.replays.by_name.get(&(tenant.to_owned(), name.to_owned()));
        known.ok_or_else(|| not_found("replay", name))
    }

    /// The promotions of all tenants: those of single queues, oldest first, and then those of the apps' live versions.
    pub fn promotions(&self) -> impl Iterator<Item = (&str, &Promotion)> {
        self.queue_promotions().chain(self.app_queues(wire::AppPhase::Live))
    }

    fn queue_promotions(&self) -> impl Iterator<Item = (&str, &Promotion)> {
        let promotions = self.replays.promotions.iter();
        promotions.filter_map(|command| Some((&*command.tenant, command.promotion.as_ref()?)))
    }

    fn replay_count_max(&self) -> usize {
        if self.format() >= Feature::ManyReplays.format() { REPLAY_COUNT_MAX } else { REPLAY_COUNT_MAX_OLD }
    }

    /// If `tenant` is at its replay limit: the finished replays whose results are past retention.
    pub fn outdated_replays(&self, tenant: &str, now_ms: u64) -> impl Iterator<Item = &Arc<ReplayState>> {
        // Leave space for a second replay, the baseline.
        let is_full = self.listed_replays(tenant).count() + 1 >= self.replay_count_max();
        self.replays_of(tenant).filter(move |replay| {
            let results = self.topic(&spec(replay).tenant, &spec(replay).results);
            let kept_ms =
                results.map(|topic| if self.is_held_by_restore(topic) { 0 } else { topic.config.retention_ms });
            let results_expired =
                kept_ms.is_none_or(|kept_ms| kept_ms > 0 && replay.ended_ms.saturating_add(kept_ms) < now_ms);
            is_full && has_ended(replay) && results_expired
        })
    }

    /// The promotions of `tenant` that must be re-submitted before another is added. A new promotion evicts the oldest,
    /// and an operator that lost its only promotion would fall back to its retired versions.
    ///
    /// # Errors
    /// VALIDATION_ERROR if every stored promotion is the only one of its operator.
    pub fn promotions_to_resubmit(&self, tenant: &str) -> Result<Vec<Promotion>, Error> {
        let all: Vec<_> =
            self.queue_promotions().filter(|(owner, _)| *owner == tenant).map(|(_, known)| known).collect();
        if all.len() < PROMOTION_COUNT_MAX {
            return Ok(Vec::new());
        }
        let is_only = |one: &Promotion| all.iter().filter(|other| has_same_topic_and_operator(one, other)).count() == 1;
        let message = || {
            format!(
                "the limit of {PROMOTION_COUNT_MAX} operators with promotions is reached; `arqon replay list` shows \
         them"
            )
        };
        let count = all.iter().position(|one| !is_only(one)).ok_or_else(|| invalid("promotion", message()))?;
        Ok(all[..count].iter().map(|one| (*one).clone()).collect())
    }

    pub(super) fn start_replay(&mut self, command: wire::StartReplayCommand) -> Result<(), Error> {
        self.require_feature(Feature::Replays)?;
        let wire::StartReplayCommand { spec, time_ms, request_id } = command;
        let mut spec = spec.ok_or_else(|| invalid("spec", "the replay spec is missing"))?;
        if let Ok(known) = self.replay(&spec.tenant, &spec.name) {
            if !request_id.is_empty() && known.request_id == request_id {
                return Ok(());
            }
            let message = format!("replay {:?} already exists", spec.name);
            return Err(error(ErrorKind::AlreadyExists, message).about("name"));
        }
        check_tenant("name", &spec.name).map_err(|cause| invalid("name", cause))?;
        check_tenant("operator", &spec.operator_type).map_err(|cause| invalid("operator", cause))?;
        if spec.version.is_empty() || spec.version.len() > VERSION_SIZE_MAX {
            return Err(invalid(
                "operator",
                "the operator version is missing or too long; specify one, as in genesis@2",
            ));
        }
        let source = self.topic(&spec.tenant, &spec.source).ok_or_else(|| not_found("topic", &spec.source))?.clone();
        if source.config.class != TopicClass::Jobs.name() && !spec.is_pipeline() {
            return Err(invalid("source", format!("topic {:?} is not a jobs topic", spec.source)));
        }
        // A pipeline may start at a question, whose recorded answer it uses.
        if !spec.is_pipeline() {
            source.config.require_workers().map_err(|problem| invalid("source", problem))?;
        }
        self.check_replay_counts(&spec)?;
        if spec.is_pipeline() || spec.is_child() {
            let replay = ReplayState { created_ms: time_ms, request_id, ..Default::default() };
            return self.start_pipeline_or_child(spec, &source, replay);
        }
        if !spec.samples.is_empty() {
            self.check_samples(&spec, &source)?;
        }
        self.create_replay_topics(&mut spec, &source, &request_id)?;
        let number = self.take_replay_number();
        let name = key(&spec);
        let ranges = spec.ranges.iter();
        // Partitions without jobs are done from the start.
        let empty = ranges.filter(|range| range.first >= range.end);
        let parts =
            empty.map(|range| wire::ReplayPart { partition: range.partition, done: true, ..Default::default() });
        let parts: Vec<_> = parts.collect();
        let is_done = parts.len() == spec.ranges.len();
        let phase = if is_done { ReplayPhase::Done } else { ReplayPhase::Running };
        let replay = ReplayState {
            number,
            spec: Some(spec),
            phase: phase.into(),
            parts,
            created_ms: time_ms,
            ended_ms: if is_done { time_ms } else { 0 },
            request_id,
            driver: None,
        };
        self.replays.by_name.insert(name, Arc::new(replay));
        Ok(())
    }

    fn check_replay_counts(&self, new: &ReplaySpec) -> Result<(), Error> {
        // A pipeline replay delivers through its children, so it does not count with them.
        let running = self.replays_of(&new.tenant).filter(|other| !has_ended(other)).map(|other| spec(other));
        let running = running.filter(|other| other.source == new.source && other.is_pipeline() == new.is_pipeline());
        let mut names = Vec::from_iter(running.map(listed_name));
        if names.len() >= RUNNING_REPLAY_COUNT_MAX {
            names.dedup();
            let message = format!(
                "the limit of {RUNNING_REPLAY_COUNT_MAX} running replays of {:?} is reached; wait for one to finish, \
                 or cancel one: {}",
                new.source,
                names.join(", ")
            );
            return Err(invalid("source", message));
        }
        let limit = self.replay_count_max();
        if !new.is_child() && self.listed_replays(&new.tenant).count() >= limit {
            let message =
                format!("the limit of {limit} replays is reached; remove old ones with `arqon replay delete`");
            return Err(invalid("name", message));
        }
        Ok(())
    }

    /// Creates the topics for the results and manifests of a queue's replays, and sets `spec.results`.
    fn create_replay_topics(&mut self, spec: &mut ReplaySpec, source: &Topic, request_id: &Bytes) -> Result<(), Error> {
        spec.results = replay_results(&spec.source);
        if self.topic(&spec.tenant, &spec.results).is_some_and(|it| it.config.class != TopicClass::Results.name()) {
            let problem = format!("topic {:?} would receive the replay's results, but has class events", spec.results);
            return Err(invalid("source", problem));
        }
        // The manifests topic records each replay's spec and outcome.
        let manifests = spec.results.trim_end_matches(".results").to_owned();
        self.check_uncompacted(&spec.tenant, &manifests, "source", "the replay's manifests")?;
        for (name, partitions) in [(manifests, 1), (spec.results.clone(), source.config.partitions)] {
            if self.topic(&spec.tenant, &name).is_some() {
                continue;
            }
            let config = wire::TopicConfig {
                name,
                partitions,
                replication: 0,
                class: String::new(),
                attempts_max: 0,
                exclusive: false,
                results_topic: String::new(),
                kafka_settings: Vec::new(),
                answer_schema: String::new(),
                ..(*source.config).clone()
            };
            let replication = self.inherited_replication(&source.config);
            let config = wire::TopicConfig { replication, ..self.complete(config)? };
            self.place(config, request_id);
        }
        Ok(())
    }

    fn check_samples(&self, new: &ReplaySpec, source: &Topic) -> Result<(), Error> {
        use limits::{SAMPLE_COUNT_MAX, SAMPLE_REPLAY_COUNT_MAX, SAMPLES_SIZE_MAX};
        self.require_feature(Feature::OperatorLifecycle)?;
        if new.effects {
            self.require_feature(Feature::TestEffects)?;
        }
        check_schema(&new.sample_schema)?;
        let count = new.samples.len();
        let size = new.samples.iter().map(|sample| sample.len()).sum::<usize>();
        let running_count = self.replays_of(&new.tenant).filter(|other| !spec(other).samples.is_empty()).count();
        let message = if new.effects && source.config.exclusive {
            "the sample jobs of an exclusive queue cannot have effects; replay past jobs instead".to_owned()
        } else if count > SAMPLE_COUNT_MAX || size > SAMPLES_SIZE_MAX {
            format!(
                "there are {count} samples with {size} bytes, the limits are {SAMPLE_COUNT_MAX} and {SAMPLES_SIZE_MAX}; \
                 send fewer, and let them repeat"
            )
        } else if running_count >= SAMPLE_REPLAY_COUNT_MAX {
            format!(
                "the limit of {SAMPLE_REPLAY_COUNT_MAX} running load tests with samples is reached; wait for one to \
                 finish, or cancel one (`arqon replay list`)"
            )
        } else {
            return Ok(());
        };
        Err(invalid("samples", message))
    }

    /// The replay with this name, if it has the expected number.
    fn expected_replay(&self, tenant: &str, name: &str, number: u64) -> Result<ReplayState, Error> {
        let replay = self.replay(tenant, name)?;
        if replay.number != number {
            let message = format!("replay {name:?} was deleted and re-created in the meantime");
            return Err(error(ErrorKind::NotFound, message).about("name"));
        }
        Ok((**replay).clone())
    }

    pub(super) fn change_replay(&mut self, command: &wire::ChangeReplayCommand) -> Result<(), Error> {
        let mut replay = self.expected_replay(&command.tenant, &command.name, command.number)?;
        let name = (command.tenant.clone(), command.name.clone());
        if spec(&replay).is_child() {
            let parent = &spec(&replay).parent;
            return Err(invalid("name", format!("{:?} is part of replay {parent}; change that one", command.name)));
        }
        let ended = has_ended(&replay);
        match command.change() {
            ReplayChange::None => {
                return Err(invalid("change", "the change is missing, or this version does not support it"));
            }
            ReplayChange::Delete if ended => {
                self.remove_replay(&replay);
                return Ok(());
            }
            ReplayChange::Delete => return Err(invalid("name", "the replay is still running; cancel it first")),
            ReplayChange::Cancel if ended => return Ok(()),
            _ if ended => return Err(invalid("name", "the replay has ended")),
            ReplayChange::Pause => replay.phase = ReplayPhase::Paused.into(),
            ReplayChange::Resume => replay.phase = ReplayPhase::Running.into(),
            ReplayChange::Cancel => end(&mut replay, ReplayPhase::Cancelled, command.time_ms),
        }
        self.update_children(&replay);
        self.replays.by_name.insert(name, Arc::new(replay));
        Ok(())
    }

    pub(super) fn finish_replay_part(&mut self, command: FinishReplayPartCommand) -> Result<(), Error> {
        let mut replay = self.expected_replay(&command.tenant, &command.name, command.number)?;
        let part = command.part.ok_or_else(|| invalid("part", "the partition's progress is missing"))?;
        match replay.parts.iter_mut().find(|known| known.partition == part.partition) {
            // A late report does not undo completion.
            Some(known) if known.done => {}
            Some(known) => *known = part,
            None => replay.parts.push(part),
        }
        replay.parts.sort_unstable_by_key(|part| part.partition);
        let is_finished = replay.parts.iter().filter(|part| part.done).count() >= spec(&replay).ranges.len();
        if is_finished && !has_ended(&replay) {
            end(&mut replay, ReplayPhase::Done, command.time_ms);
        }
        self.replays.by_name.insert((command.tenant, command.name), Arc::new(replay));
        Ok(())
    }

    pub(super) fn promote(&mut self, command: PromoteCommand) -> Result<(), Error> {
        self.require_feature(Feature::Replays)?;
        let promotion = command.promotion.as_ref().ok_or_else(|| invalid("promotion", "the promotion is missing"))?;
        // A promotion that is only submitted again, to escape eviction, changes nothing for a canary.
        if !self.replays.promotions.contains(&command) {
            self.check_queue_owner(&command.tenant, promotion)?;
            self.check_canaries(&command.tenant, promotion, command.undo)?;
            if !command.undo {
                self.check_not_refused(&command.tenant, promotion)?;
            }
        }
        let is_same_operator = |known: &PromoteCommand| {
            let other = known.promotion.as_ref().filter(|_| known.tenant == command.tenant);
            other.is_some_and(|other| has_same_topic_and_operator(promotion, other))
        };
        if command.undo {
            let last = self.replays.promotions.iter().rposition(is_same_operator);
            let operator = &promotion.operator_type;
            let topic = &promotion.topic;
            let missing = || invalid("operator", format!("no version of {operator:?} was promoted on {topic:?}"));
            let undone = self.replays.promotions.remove(last.ok_or_else(missing)?);
            let undone = undone.promotion.unwrap_or_default();
            self.forget_canaries_of(&command.tenant, &undone);
            self.end_override(&command.tenant, &undone);
            return Ok(());
        }
        if self.topic(&command.tenant, &promotion.topic).is_none() {
            return Err(not_found("topic", &promotion.topic));
        }
        if promotion.retires.contains(&promotion.version) {
            return Err(invalid("retires", "a version cannot replace itself"));
        }
        if self.replays.promotions.iter().filter(|known| known.tenant == command.tenant).count() >= PROMOTION_COUNT_MAX
        {
            let oldest = self.replays.promotions.iter().position(|known| known.tenant == command.tenant);
            oldest.map(|oldest| self.replays.promotions.remove(oldest));
        }
        self.complete_canary(&command.tenant, promotion);
        self.replays.promotions.push(command);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::{ReplayPart, ReplayRange, metadata_command::Command};

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn state() -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Replays.format() })).unwrap();
        for name in ["genesis.jobs", "plain"] {
            let tenant = "acme".into();
            let name = name.into();
            let config = wire::TopicConfig { tenant, name, partitions: 2, retention_ms: 1, ..Default::default() };
            let command = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::new() };
            run(&mut state, Command::CreateTopic(command)).unwrap();
        }
        state
    }

    fn start(state: &mut MetadataState, name: &str, change: fn(&mut ReplaySpec)) -> Result<(), Error> {
        let range = |partition, end| ReplayRange { partition, first: 3, end };
        let mut spec = ReplaySpec {
            tenant: "acme".into(),
            name: name.into(),
            source: "genesis.jobs".into(),
            operator_type: "genesis".into(),
            version: "2".into(),
            ranges: vec![range(0, 9), range(1, 3)],
            ..Default::default()
        };
        change(&mut spec);
        let command = wire::StartReplayCommand { spec: Some(spec), time_ms: 5, request_id: Bytes::from_static(b"1") };
        run(state, Command::StartReplay(command))
    }

    fn change(state: &mut MetadataState, name: &str, change: ReplayChange) -> Result<(), Error> {
        let number = state.replay("acme", name).map_or(0, |replay| replay.number);
        let tenant = "acme".into();
        let name = name.into();
        let command = wire::ChangeReplayCommand { tenant, name, number, change: change.into(), time_ms: 9 };
        run(state, Command::ChangeReplay(command))
    }

    #[test]
    fn a_replay_ends_when_its_last_partition_finishes() {
        let mut state = state();
        start(&mut state, "x", |_| {}).unwrap();
        start(&mut state, "x", |_| {}).unwrap();
        let replay = state.replay("acme", "x").unwrap().clone();
        assert_eq!((replay.number, replay.phase(), replay.parts.len()), (1, ReplayPhase::Running, 1));
        assert_eq!(state.topic("acme", "genesis.replays.results").unwrap().partitions.len(), 2);
        let part = |done| ReplayPart { partition: 0, done, jobs: 6, ..Default::default() };
        let report = |state: &mut MetadataState, part| {
            let tenant = "acme".into();
            let name = "x".into();
            let command = FinishReplayPartCommand { tenant, name, number: 1, part: Some(part), time_ms: 8 };
            run(state, Command::FinishReplayPart(command)).unwrap();
        };
        report(&mut state, part(false));
        assert_eq!(state.running_replays().count(), 1);
        report(&mut state, part(true));
        report(&mut state, part(false));
        let replay = state.replay("acme", "x").unwrap();
        assert_eq!((replay.phase(), replay.ended_ms), (ReplayPhase::Done, 8));
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        change(&mut state, "x", ReplayChange::Delete).unwrap();
        start(&mut state, "x", |_| {}).unwrap();
        assert_eq!(state.replay("acme", "x").unwrap().number, 2, "replay numbers are never reused");
    }

    #[test]
    fn a_running_replay_can_be_paused_and_must_be_cancelled_before_deletion() {
        let mut state = state();
        start(&mut state, "x", |_| {}).unwrap();
        change(&mut state, "x", ReplayChange::Pause).unwrap();
        assert_eq!(state.replay("acme", "x").unwrap().phase(), ReplayPhase::Paused);
        change(&mut state, "x", ReplayChange::Resume).unwrap();
        change(&mut state, "x", ReplayChange::Delete).unwrap_err();
        change(&mut state, "x", ReplayChange::Cancel).unwrap();
        change(&mut state, "x", ReplayChange::Cancel).unwrap();
        change(&mut state, "x", ReplayChange::Resume).unwrap_err();
        change(&mut state, "x", ReplayChange::Delete).unwrap();
        assert_eq!(state.replay("acme", "x").unwrap_err().kind, ErrorKind::NotFound);
    }

    #[test]
    fn invalid_replays_are_rejected_naming_the_field() {
        let mut state = state();
        let before = state.clone();
        let cases = [
            ("source", (|spec| spec.source = "plain".into()) as fn(&mut ReplaySpec)),
            ("nowhere", |spec| spec.source = "nowhere".into()),
            ("operator", |spec| spec.version = String::new()),
            ("name", |spec| spec.name = "a b".into()),
        ];
        for (field, change) in cases {
            assert_eq!(start(&mut state, "x", change).unwrap_err().field, field);
        }
        assert_eq!(state, before);
    }

    #[test]
    fn replays_with_expired_results_are_evicted_at_the_limit() {
        let mut state = state();
        for number in 0..state.replay_count_max() {
            assert!(state.outdated_replays("acme", 11).next().is_none() || number + 1 == state.replay_count_max());
            start(&mut state, &format!("x{number}"), |_| {}).unwrap();
            if number > 0 {
                change(&mut state, &format!("x{number}"), ReplayChange::Cancel).unwrap();
            }
        }
        // The replays ended at 9 ms, and their results are retained for 1 ms.
        let counts = [10, 11].map(|now_ms| state.outdated_replays("acme", now_ms).count());
        assert_eq!(counts, [0, state.replay_count_max() - 1]);
    }

    #[test]
    fn frequent_promotions_do_not_evict_another_operators_only_promotion() {
        let mut state = state();
        for (night, kind) in ["rare"].into_iter().chain(["nightly"; 2 * PROMOTION_COUNT_MAX]).enumerate() {
            let topic = "genesis.jobs".into();
            let operator_type = kind.into();
            let version = night.to_string();
            let new = Promotion { topic, operator_type, version, ..Default::default() };
            for promotion in state.promotions_to_resubmit("acme").unwrap().into_iter().chain([new]) {
                let command = PromoteCommand { tenant: "acme".into(), promotion: Some(promotion), undo: false };
                run(&mut state, Command::Promote(command)).unwrap();
            }
        }
        assert_eq!(state.promotions().filter(|(_, known)| known.operator_type == "rare").count(), 1);
    }

    #[test]
    fn a_promotion_is_undone_by_one_command() {
        let mut state = state();
        let promote = |state: &mut MetadataState, version: &str, retires: &[&str], undo| {
            let promotion = Promotion {
                topic: "genesis.jobs".into(),
                operator_type: "genesis".into(),
                version: version.into(),
                retires: retires.iter().map(|version| (*version).to_owned()).collect(),
                ..Default::default()
            };
            run(state, Command::Promote(PromoteCommand { tenant: "acme".into(), promotion: Some(promotion), undo }))
        };
        promote(&mut state, "2", &["1"], false).unwrap();
        promote(&mut state, "3", &["2"], false).unwrap();
        promote(&mut state, "3", &["3"], false).unwrap_err();
        let held =
            |state: &MetadataState| state.promotions().map(|(_, known)| known.version.clone()).collect::<Vec<_>>();
        assert_eq!(held(&state), ["2", "3"]);
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        promote(&mut state, "", &[], true).unwrap();
        assert_eq!(held(&state), ["2"]);
        promote(&mut state, "", &[], true).unwrap();
        assert_eq!(promote(&mut state, "", &[], true).unwrap_err().field, "operator");
    }
}
