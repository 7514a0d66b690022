//! Derives the restored state of the partitions from their checkpoints and the entries after them.
//!
//! Of those entries, all events and recorded steps count, but no record of progress: an acknowledgement, a circuit's
//! cursor or a group's offset may be ahead of the output that another log has kept. Work is therefore repeated from the
//! checkpoint on, and its outputs are deduplicated as after a change of leader.
//!
//! Offsets beyond the end are used again, so every partition's count of recoveries rises, which clients check. The state
//! that refers to partitions by that count is carried over to the new one.

use std::collections::BTreeMap;

use arqon_archive::extents;
use arqon_proto::{
    BatchKind, SYSTEM_TENANT, TopicClass,
    wire::{self, LogStart, PartitionBackup, edge_command},
};
use arqon_spine_core::state::{PartitionState, REPLAY_GROUP};
use arqon_spine_metadata::MetadataState;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    RestoreError,
    cut::{Key, Tail},
    failed, jobs, tenant,
};

/// The partitions of a backup, with their events applied.
pub(super) struct Restoring<'a> {
    metadata: &'a MetadataState,
    pub tails: BTreeMap<Key, Tail>,
    /// The encoded state of each.
    pub states: BTreeMap<Key, wire::PartitionState>,
    archive_id: u64,
    pub now_ms: u64,
    /// The new count of recoveries, if the partitions return to a live cluster.
    pub live_recoveries: Option<u32>,
}

impl<'a> Restoring<'a> {
    pub(super) fn new(
        metadata: &'a MetadataState,
        tails: Vec<Tail>,
        archive_id: u64,
        now_ms: u64,
    ) -> Result<Self, RestoreError> {
        let revisions =
            metadata.circuits().flat_map(|circuit| &circuit.edges).map(|edge| (edge.edge_id, edge.revision));
        let revisions: BTreeMap<_, _> = revisions.collect();
        let mut states = BTreeMap::new();
        for tail in &tails {
            states.insert(tail.key(), encode(&apply_events(tail, &revisions)?)?);
        }
        let tails = tails.into_iter().map(|tail| (tail.key(), tail)).collect();
        Ok(Self { metadata, tails, states, archive_id, now_ms, live_recoveries: None })
    }

    /// The manifest entries and the checkpoint of each. Adds what the administrator must know to `warnings`.
    pub(super) fn finish(
        self,
        only_tenant: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<(Vec<PartitionBackup>, Vec<wire::Checkpoint>), RestoreError> {
        let mut partitions = Vec::new();
        let mut checkpoints = Vec::new();
        for (key, tail) in &self.tails {
            let mut state = PartitionState::restore(&self.states[key].encode_to_vec()).map_err(failed)?;
            warnings.extend(jobs::settle(&self, tail, &mut state)?);
            let mut state = encode(&state)?;
            if tail.topic.config.exclusive {
                jobs::mark_fired(&mut state, tail.next_offset());
                let mut edges = self.metadata.circuits().flat_map(|circuit| &circuit.edges);
                if self.live_recoveries.is_none() && edges.any(|edge| edge.to_topic == tail.topic.id) {
                    warnings.push(format!(
                        "{}: the circuit edges into it are stopped until `arqon circuit resume`, because their next jobs \
                         may have fired after the backup",
                        tail.backup.name
                    ));
                }
            }
            self.carry_over(tail, &mut state);
            if let Some(recoveries) = self.live_recoveries {
                warnings.extend(prepare_for_live_cluster(tail, &mut state, recoveries));
            }
            let (partition, checkpoint) = match only_tenant.filter(|_| tail.topic.config.tenant == SYSTEM_TENANT) {
                Some(only) => self.seal(tail, tenant::filter_system_state(state, only), Vec::new(), 0),
                None => self.seal(tail, state, tail.extents(), tail.next_offset()),
            };
            if tail.backup.stale {
                warnings.push(format!(
                    "{} was unavailable during the backup and is older than the others: results and derived events \
                     near its end may be missing or repeated, and circuits that use it are stopped until `arqon circuit resume`",
                    partition.name
                ));
            }
            partitions.push(partition);
            checkpoints.push(checkpoint);
        }
        Ok((partitions, checkpoints))
    }

    fn tail(&self, tenant: &str, topic: &str, partition: u32) -> Option<&Tail> {
        self.tails.get(&(tenant.to_owned(), topic.to_owned(), partition))
    }

    /// Moves everything that names a partition's count of recoveries to the new count.
    fn carry_over(&self, tail: &Tail, state: &mut wire::PartitionState) {
        let tenant = &tail.topic.config.tenant;
        for scope in &mut state.job_scopes {
            let source = self.tail(tenant, &scope.topic, scope.partition);
            if source.is_some_and(|source| source.is_current(&scope.topic_id, scope.recoveries)) {
                scope.recoveries = self.next_count(scope.recoveries);
            }
        }
        let tails_of = |topic_id: u64| self.tails.values().filter(move |tail| tail.topic.id == topic_id);
        let edge =
            |id: u64| self.metadata.circuits().flat_map(|circuit| &circuit.edges).find(|edge| edge.edge_id == id);
        // In a live cluster these edges are closed, and their successors go by the old counts.
        for derived in state.derived.iter_mut().filter(|_| self.live_recoveries.is_none()) {
            let source = edge(derived.edge_id)
                .and_then(|edge| tails_of(edge.from_topic).find(|it| it.partition == derived.partition));
            let is_current = |source: &Tail| !source.backup.stale && source.backup.recoveries == derived.recoveries;
            derived.recoveries += u32::from(source.is_some_and(is_current));
        }
        for known in &mut state.edges {
            // What the edge has yet to derive may have fired after the backup.
            if edge(known.edge_id).is_some_and(|edge| tails_of(edge.to_topic).any(|to| to.topic.config.exclusive)) {
                continue;
            }
            let ends = edge(known.edge_id)
                .into_iter()
                .flat_map(|edge| tails_of(edge.from_topic).chain(tails_of(edge.to_topic)));
            // An edge stops unless it has accounted for every recovery of its source and target.
            known.losses += ends.filter(|tail| !tail.backup.stale).count() as u64;
        }
        state.kafka_groups.clear();
        state.consumers.iter_mut().for_each(|group| self.carry_over_group(group));
        // Workers of the old cluster must not settle anything.
        state.queues.iter_mut().filter(|queue| queue.queue_id != 0).for_each(|queue| queue.queue_id = !queue.queue_id);
    }

    /// Removes a consumer group's members, and moves its positions to the new count.
    pub(super) fn carry_over_group(&self, group: &mut wire::ConsumerGroupState) {
        let key = group.key.clone().unwrap_or_default();
        (group.members, group.empty_since_ms) = (Vec::new(), self.now_ms);
        for share in &mut group.shares {
            (share.owner, share.heir, share.ends) = Default::default();
            let read = self.tail(&key.tenant, &key.topic, share.partition).filter(|it| it.topic.uuid() == key.topic_id);
            if let (Some(position), Some(read)) = (&mut share.position, read)
                && position.recoveries == read.backup.recoveries
            {
                (position.offset, position.recoveries) =
                    (position.offset.min(read.next_offset()), self.next_count(position.recoveries));
            }
        }
    }

    /// A partition's count of recoveries after the restore.
    fn next_count(&self, recoveries: u32) -> u32 {
        self.live_recoveries.unwrap_or(recoveries + 1)
    }

    /// Puts the state at the end of the kept entries, all of which are in the archive only.
    fn seal(
        &self,
        tail: &Tail,
        mut state: wire::PartitionState,
        extents: Vec<wire::Extent>,
        next_offset: u64,
    ) -> (PartitionBackup, wire::Checkpoint) {
        let log_start = state.log_start;
        let known = extents.last().map(extents::start_after).into_iter().chain(log_start);
        let (term, index) = known.fold((1, 0), |(term, index), at| (at.term.max(term), at.index.max(index)));
        let local_start = LogStart { term, index, offset: next_offset };
        // A partition without entries starts after an entry 0 that never existed.
        state.log_start = if extents.is_empty() { Some(local_start) } else { log_start };
        let archived = wire::ArchiveIndex {
            archive_id: self.archive_id,
            extents,
            next_index: index + 1,
            next_offset,
            local_start: Some(local_start),
        };
        state.archive = Some(wire::ArchiveState { index: Some(archived.clone()), ..Default::default() });
        state.format = self.metadata.format();
        // The manifest shows the administrator where each partition can be read from.
        let readable = |start: LogStart| LogStart {
            offset: state.compaction.as_ref().map_or(start.offset, |it| it.start),
            ..start
        };
        let partition = PartitionBackup {
            recoveries: self.next_count(tail.topic.partitions[tail.partition as usize].recoveries),
            checkpoint: None,
            checkpoint_index: index,
            index: Some(archived),
            log_start: state.log_start.map(readable),
            time_ms: tail.backup.time_ms.max(state.last_time_ms),
            stale: false,
            ..tail.backup.clone()
        };
        let version = state.format;
        let applied = Some(wire::LogId { term, index });
        (
            partition,
            wire::Checkpoint {
                version,
                applied,
                state: state.encode_to_vec().into(),
                next_offset,
                ..Default::default()
            },
        )
    }
}

/// Drops the edges and replays, which were deleted with the topic, and pauses a queue that has workers. Returns a warning,
/// if there is one.
fn prepare_for_live_cluster(tail: &Tail, state: &mut wire::PartitionState, recoveries: u32) -> Option<String> {
    state.edges.clear();
    state.queues.retain(|queue| !queue.group.starts_with(REPLAY_GROUP));
    for queue in state.queues.iter_mut().filter(|queue| queue.queue_id != 0) {
        // A worker may hold a lease from an earlier restore of the same backup.
        queue.queue_id = xxh3_64_with_seed(&queue.queue_id.to_le_bytes(), recoveries.into()).max(1);
    }
    if tail.topic.config.class != TopicClass::Jobs.name() || tail.topic.config.has_questions() {
        return None;
    }
    let paused = &mut state.jobs.get_or_insert_default().paused;
    paused.retain(|group| !group.is_empty());
    let groups = paused.join(", ");
    paused.insert(0, String::new());
    let name = &tail.topic.config.name;
    (tail.partition == 0 && !groups.is_empty())
        .then(|| format!("resuming {name} also resumes the groups that were paused in the backup: {groups}"))
}

fn encode(state: &PartitionState) -> Result<wire::PartitionState, RestoreError> {
    wire::PartitionState::decode(state.checkpoint()).map_err(failed)
}

/// `revisions`: of the edges in the metadata. An edge must start where it did, or its first outputs would differ.
fn apply_events(tail: &Tail, revisions: &BTreeMap<u64, u64>) -> Result<PartitionState, RestoreError> {
    let mut state = PartitionState::restore(&tail.checkpoint.state).map_err(failed)?;
    for entry in tail.entries() {
        match entry.header.kind {
            BatchKind::Data => {
                let mut events = entry.clone();
                events.clear_control();
                state.apply(&events).map_err(failed)?;
            }
            BatchKind::Control => {
                let wire::ControlRecord { mut edges, partition_count, jobs, .. } =
                    wire::ControlRecord::decode(entry.records.clone()).map_err(failed)?;
                edges.retain(|edge| match (&edge.command, revisions.get(&edge.edge_id)) {
                    (Some(edge_command::Command::Apply(apply)), Some(revision)) => {
                        apply.definition.as_ref().is_some_and(|definition| definition.revision <= *revision)
                    }
                    _ => false,
                });
                let jobs = jobs.filter(|jobs| !jobs.steps.is_empty()).map(|jobs| wire::JobsCommand {
                    step_index: jobs.step_index,
                    steps: jobs.steps,
                    step_holds: jobs.step_holds,
                    ..Default::default()
                });
                state.apply_control(
                    wire::ControlRecord { edges, partition_count, jobs, ..Default::default() },
                    &entry.header,
                );
            }
            BatchKind::Raft => {}
        }
    }
    // Compaction passes after the checkpoint are ignored too, so the backup must have all that they replaced.
    let replaced = state.compacted().and_then(|view| view.base.cut).or(state.log_start());
    if tail.topic.config.compaction.is_some()
        && extents::first_index(tail.backup.log_start) > extents::first_index(replaced)
    {
        return Err(failed(format_args!(
            "the backup of {} lacks compacted events; restore another one",
            tail.backup.name
        )));
    }
    jobs::apply(&mut state, wire::ControlRecord { log_start: tail.backup.log_start, ..Default::default() });
    Ok(state)
}
