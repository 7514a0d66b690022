//! Finds where the removed edges of restored topics can continue, and whether that is exactly once.
//!
//! A cursor in a backup's checkpoint is never ahead of the outputs in that backup or in any later state of the target.
//! An edge therefore starts at such a cursor, and its target drops the outputs that it has from the edge's predecessors.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_archive::{Archive, BackupKey, ErrorKind};
use arqon_proto::{
    TopicClass,
    wire::{self, CircuitEdge, ClusterBackup, EdgeSpec, EdgeStart, PartitionStatus},
};
use arqon_spine_core::state::surviving_end;
use arqon_spine_metadata::{
    MetadataState, Topic, continues, current, dead_topic, failed_topic, is_abandoned, pending_risk,
};
use tokio::time::Instant;

use super::{TopicBackup, writes_to};
use crate::restore::{RestoreError, cut::Tail, failed, partition::Restoring};

/// The statuses of partitions in their order, by topic id. A topic is absent unless all of its partitions have one.
type Statuses = BTreeMap<u64, Vec<PartitionStatus>>;

/// A removed edge, with its topics as they are after the restore.
pub(crate) struct RemovedEdge {
    spec: EdgeSpec,
    edge: CircuitEdge,
    from: Arc<Topic>,
    to: Arc<Topic>,
    failed: Option<Arc<Topic>>,
    saved: Option<SavedEdge>,
}

/// The edge or one of its predecessors, and its topics, in a backup.
struct SavedEdge {
    edge: CircuitEdge,
    from: Arc<Topic>,
    to: Arc<Topic>,
    /// By source partition.
    states: Vec<wire::EdgeState>,
}

impl TopicBackup {
    /// Looks for each edge in this backup and then in earlier ones, because it was removed before its topic.
    pub(crate) async fn find_edges(
        &self,
        key: Option<&BackupKey>,
        edges: &mut [RemovedEdge],
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let mut earlier = self.archive.backups().await?;
        earlier.retain(|backup| backup.number < self.manifest.number);
        let mut manifest = self.manifest.clone();
        let mut metadata = self.metadata.clone();
        loop {
            for edge in &mut *edges {
                if edge.saved.is_some() {
                    continue;
                }
                edge.saved = match edge.read(&self.archive, &manifest, &metadata).await {
                    Err(cause) if cause.is_outage => return Err(cause),
                    // An earlier backup may be intact.
                    read => read.ok().flatten(),
                };
            }
            let is_sought = |it: &RemovedEdge| it.saved.is_none() && it.first_id() < metadata.next_edge();
            let Some(next) = earlier.pop().filter(|_| edges.iter().any(is_sought) && Instant::now() < deadline) else {
                return Ok(());
            };
            let next = match self.archive.backup(next.number).await {
                Err(cause) if cause.kind != ErrorKind::Unavailable => continue,
                next => next?,
            };
            if next.metadata_digest != manifest.metadata_digest {
                metadata = match self.archive.metadata(&next, key).await {
                    Err(cause) if cause.kind != ErrorKind::Unavailable => continue,
                    bytes => MetadataState::decode(&bytes?).map_err(failed)?,
                };
            }
            manifest = next;
        }
    }
}

impl RemovedEdge {
    /// The edges that `restore` can bring back. `state` has its topics.
    pub(crate) fn all(state: &MetadataState, restore: &wire::TopicRestore) -> Vec<Self> {
        let topic = |name: &str| state.topic(&restore.tenant, name).cloned();
        let mut edges = Vec::new();
        for removal in state.removals_for(restore) {
            edges.extend(removal.edges.iter().filter_map(|edge| {
                let spec = current(&removal).edges.iter().find(|spec| spec.name == edge.name)?;
                Some(Self {
                    spec: spec.clone(),
                    edge: edge.clone(),
                    from: topic(&spec.from).filter(|from| from.id == edge.from_topic)?,
                    to: topic(&spec.to).filter(|to| to.id == edge.to_topic)?,
                    failed: topic(&failed_topic(&removal.name)),
                    saved: None,
                })
            }));
        }
        edges
    }

    /// Its source, and then the topics that it writes to.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        [&self.from, &self.to].into_iter().chain(&self.failed)
    }

    fn first_id(&self) -> u64 {
        self.edge.history.as_ref().and_then(|it| it.predecessors.first().copied()).unwrap_or(self.edge.edge_id)
    }

    async fn read(
        &self,
        archive: &Archive,
        manifest: &ClusterBackup,
        metadata: &MetadataState,
    ) -> Result<Option<SavedEdge>, RestoreError> {
        let Some(mut saved) = self.find(metadata, manifest.time_ms) else { return Ok(None) };
        for (partition, placement) in (0_u32..).zip(&saved.from.partitions) {
            let listed = manifest.partitions.iter().find(|it| it.group == placement.group && !it.stale);
            let Some(listed) = listed else { return Ok(None) };
            let tail = Tail::read(archive, metadata, listed).await?;
            let states = Restoring::new(metadata, vec![tail], 0, 0)?.states;
            match states.into_values().flat_map(|state| state.edges).find(|it| it.edge_id == saved.edge.edge_id) {
                Some(state) => saved.states.push(state),
                None if partition >= saved.edge.first_partition_count => saved.states.push(Default::default()),
                None => return Ok(None),
            }
        }
        Ok(Some(saved))
    }

    /// The edge in the metadata of a backup, without its states.
    fn find(&self, metadata: &MetadataState, time_ms: u64) -> Option<SavedEdge> {
        let topic = |now: &Topic| {
            let old = metadata.topic(&now.config.tenant, &now.config.name)?;
            (old.uuid() == now.uuid() && !is_abandoned(&self.edge, old.id, &old.partitions, time_ms))
                .then(|| old.clone())
        };
        let edge = metadata.circuits().flat_map(|it| &it.edges).find(|it| continues(&self.edge, it.edge_id))?;
        Some(SavedEdge { edge: edge.clone(), from: topic(&self.from)?, to: topic(&self.to)?, states: Vec::new() })
    }

    /// `None` if no backup has the edge.
    pub(crate) fn position(&self, state: &MetadataState, statuses: &Statuses) -> Option<wire::EdgePosition> {
        let saved = self.saved.as_ref()?;
        let mut starts = Vec::new();
        for (partition, (known, at)) in (0..).zip(saved.states.iter().zip(&saved.from.partitions)) {
            starts.push(known.cursor.min(surviving_end(&self.edge, partition, at.recoveries)));
        }
        starts.resize(self.from.partitions.len(), 0);
        let mut risks = self.history_risks(state, saved);
        risks.extend(self.log_risks(state, saved, &starts, statuses));
        let earlier = pending_risk(&self.edge).filter(|_| risks.is_empty());
        let risk = earlier.map_or_else(|| risks.join("; "), str::to_owned);
        Some(wire::EdgePosition { edge_id: self.edge.edge_id, starts, risk })
    }

    /// The risks that follow from the metadata.
    fn history_risks(&self, state: &MetadataState, saved: &SavedEdge) -> Vec<String> {
        let mut risks = Vec::new();
        let is_rewound = saved.to.partitions.iter().zip(&self.to.partitions).any(|(old, new)| old.group != new.group);
        if is_rewound && let Some(queue) = at_most_once_queue_behind(state, &self.to) {
            risks.push(format!("its next outputs reach {queue}, where their jobs may have run after the backup"));
        }
        let rewinds = || self.edge.history.iter().flat_map(|history| &history.rewinds);
        let lost_quorums = |at: &wire::PartitionPlacement| at.recoveries.saturating_sub(at.restores);
        for (before, now) in [(&saved.from, &self.from), (&saved.to, &self.to)] {
            let is_intact = before.partitions.iter().zip(&now.partitions).all(|(old, new)| {
                let is_undeleted = rewinds().any(|it| it.topic_id == now.id && it.recoveries == new.recoveries);
                lost_quorums(old) == lost_quorums(new) && (old.recoveries == new.recoveries || is_undeleted)
            });
            if !is_intact {
                risks.push(format!(
                    "{} was recovered after the backup, so events may be missing or repeated",
                    now.config.name
                ));
            }
        }
        let is_resumed =
            saved.edge.edge_id != self.edge.edge_id || saved.states.iter().any(|it| it.resumes < self.edge.resumes);
        if pending_risk(&saved.edge).is_some() || saved.states.iter().any(|known| known.stopped.is_some()) {
            risks.push("it was stopped in the backup".to_owned());
        } else if is_resumed && self.edge.resume_from() == EdgeStart::Latest {
            risks.push("it may process events that a resume skipped after the backup".to_owned());
        }
        risks
    }

    /// The risks that follow from what the source and the targets contain.
    fn log_risks(&self, state: &MetadataState, saved: &SavedEdge, starts: &[u64], statuses: &Statuses) -> Vec<String> {
        if let Some(silent) = self.topics().find(|topic| !statuses.contains_key(&topic.id)) {
            return vec![format!(
                "a partition of {} did not respond, so its position is unchecked",
                silent.config.name
            )];
        }
        let EdgeSpec { from, to, .. } = &self.spec;
        let mut risks = Vec::new();
        let first_whole = |it: &PartitionStatus| it.compaction.as_ref().map_or(0, |pass| pass.end).max(it.log_start);
        if statuses[&self.from.id].iter().zip(starts).any(|(status, start)| first_whole(status) > *start) {
            risks.push(format!("{from} was trimmed or compacted beyond its position, so events may be skipped"));
        }
        let mut is_ahead = false;
        let mut has_changed = false;
        let written = self.topics().skip(1).flat_map(|topic| &statuses[&topic.id]).flat_map(|status| &status.derived);
        for written in written.filter(|written| continues(&self.edge, written.edge_id)) {
            let partition = written.partition as usize;
            let end = surviving_end(&self.edge, written.partition, written.recoveries);
            let is_recent = saved.from.partitions.get(partition).is_none_or(|at| at.recoveries <= written.recoveries);
            is_ahead |= is_recent && written.next > end;
            if starts.get(partition).is_some_and(|start| *start < written.next.min(end)) {
                let own = saved.states.get(partition).filter(|known| !known.boundaries.is_empty());
                let boundaries = own.or(saved.states.first()).into_iter().flat_map(|known| &known.boundaries);
                has_changed |= boundaries.flat_map(|it| &it.definition).any(|it| !self.routes_like(it));
            }
        }
        if is_ahead && is_derived(state, &self.from) {
            risks.push(format!(
                "{to} has outputs of events that {from} has lost and may get again, so they may be repeated"
            ));
        }
        if has_changed {
            risks.push(format!(
                "its definition, or the partitions or size limit of {to}, changed after the backup, so events from that \
                 time may be skipped or repeated"
            ));
        }
        risks
    }

    /// Whether `old` sent each output to the partition that would get it now. Only that one can drop it as a duplicate.
    fn routes_like(&self, old: &wire::EdgeDefinition) -> bool {
        let EdgeSpec { when, map, key, results, job, .. } = &self.spec;
        let has_count =
            |target: &wire::EdgeTarget, topic: &Topic| target.partition_count == topic.key_partition_count();
        let size_max = self.to.config.message_size_max;
        (when, map, key, results, job) == (&old.when, &old.map, &old.key, &old.results, &old.job)
            && old.target.iter().all(|target| has_count(target, &self.to) && target.message_size_max == size_max)
            && old.failed.iter().zip(&self.failed).all(|(target, topic)| has_count(target, topic))
    }
}

/// The live and the removed edges of a tenant.
fn all_edges<'a>(state: &'a MetadataState, tenant: &'a str) -> impl Iterator<Item = &'a CircuitEdge> {
    state.circuits_of(tenant).chain(state.removals_of(tenant).map(|it| &**it)).flat_map(|circuit| &circuit.edges)
}

/// Whether edges or workers write to `topic`, and so produce its lost events again.
fn is_derived(state: &MetadataState, topic: &Topic) -> bool {
    let wire::TopicConfig { tenant, name, .. } = &*topic.config;
    state.topics_of(tenant).any(|queue| writes_to(queue, name))
        || all_edges(state, tenant).any(|it| it.to_topic == topic.id)
}

/// A queue that must not run a job twice, and that the events of `topic` reach through edges and workers.
fn at_most_once_queue_behind(state: &MetadataState, topic: &Topic) -> Option<String> {
    let tenant = &topic.config.tenant;
    let mut next = vec![topic.id];
    let mut seen = BTreeSet::new();
    while let Some(id) = next.pop() {
        if !seen.insert(id) {
            continue;
        }
        next.extend(all_edges(state, tenant).filter(|edge| edge.from_topic == id).map(|edge| edge.to_topic));
        let queue = state.topics_of(tenant).find(|it| it.id == id && it.config.class == TopicClass::Jobs.name());
        let Some(config) = queue.map(|queue| &queue.config) else { continue };
        if config.exclusive || config.attempts_max == 1 {
            return Some(config.name.clone());
        }
        let outputs = [config.results_topic.clone(), dead_topic(&config.name)];
        next.extend(outputs.iter().filter_map(|name| state.topic(tenant, name)).map(|topic| topic.id));
    }
    None
}
