//! Chooses where each restored log ends.
//!
//! The logs of a backup end at different moments, so one may hold the result of a job that another has lost. A new job
//! at the same offset would then seem to have that result. Each log is therefore cut before its first event whose cause
//! is not kept, until there is none. That never removes an entry from before the moment of the backup.

use std::{collections::BTreeMap, sync::Arc};

use arqon_archive::{Archive, extents};
use arqon_proto::{
    Batch, BatchKind, DecodeError, JoinedJobs, RecordRef, TopicClass, decode_stamps,
    lifecycle::SAMPLE_OFFSET_FIRST,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink},
    records,
    wire::{self, Extent, PartitionBackup, StampSource},
};
use arqon_spine_metadata::{MetadataState, Topic};
use prost::Message;

use super::{RestoreError, failed};

/// A partition's checkpoint, and the entries that follow it.
pub(super) struct Tail {
    pub backup: PartitionBackup,
    pub topic: Arc<Topic>,
    pub partition: u32,
    pub checkpoint: wire::Checkpoint,
    /// The extents that end before the entries.
    earlier: Vec<Extent>,
    /// The other extents, of level 0, each with all its entries that are kept.
    later: Vec<(Extent, Vec<Batch>)>,
}

/// A partition, by tenant, topic and number.
pub(super) type Key = (String, String, u32);

/// What is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    /// Some topics. The others are live, and lose nothing.
    Topics,
}

impl Tail {
    pub(super) async fn read(
        archive: &Archive,
        metadata: &MetadataState,
        backup: &PartitionBackup,
    ) -> Result<Self, RestoreError> {
        let find = |topic: &Arc<Topic>| {
            Some((topic.clone(), topic.partitions.iter().position(|at| at.group == backup.group)?))
        };
        let unknown = || failed(format_args!("the metadata in the backup lacks {}", backup.name));
        let (topic, partition) = metadata.topics().find_map(find).ok_or_else(unknown)?;
        let checkpoint = match &backup.checkpoint {
            Some(object) => wire::Checkpoint::decode(archive.get(object).await?).map_err(failed)?,
            None => wire::Checkpoint::default(),
        };
        let earlier = backup.index.iter().flat_map(|index| &index.extents).cloned().collect();
        let mut tail =
            Self { backup: backup.clone(), topic, partition: partition as u32, checkpoint, earlier, later: Vec::new() };
        let first_index = tail.first_index();
        while let Some(extent) = tail.earlier.pop_if(|extent| extent.last_index >= first_index) {
            if extent.level > 0 {
                tail.earlier.extend(archive.page(&extent).await?);
            } else {
                let entries = archive.entries(&extent).await?;
                tail.later.push((extent, entries));
            }
        }
        tail.later.reverse();
        let end = backup.index.as_ref().map_or(0, |index| index.next_index);
        let is_whole = tail.entries().map(|entry| entry.header.index.0).eq(first_index..end);
        if !is_whole || extents::first_gap(&tail.extents()).is_some() {
            return Err(failed(format_args!("the backup of {} has a gap; restore an earlier one", backup.name)));
        }
        let grown = tail.entries().find(|entry| adds_partitions(metadata, &tail.topic, entry));
        if let Some(index) = grown.map(|entry| entry.header.index.0) {
            tail.cut_before(index);
        }
        Ok(tail)
    }

    fn cut_before(&mut self, index: u64) {
        self.later.iter_mut().for_each(|(_, entries)| entries.retain(|entry| entry.header.index.0 < index));
    }

    pub(super) fn key(&self) -> Key {
        (self.topic.config.tenant.clone(), self.topic.config.name.clone(), self.partition)
    }

    /// The index after the checkpoint.
    fn first_index(&self) -> u64 {
        self.checkpoint.applied.map_or(0, |applied| applied.index + 1)
    }

    /// The kept entries after the checkpoint.
    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = &Batch> {
        let first_index = self.first_index();
        self.later.iter().flat_map(|(_, entries)| entries).filter(move |entry| entry.header.index.0 >= first_index)
    }

    pub(super) fn next_offset(&self) -> u64 {
        self.entries().next_back().map_or(self.checkpoint.next_offset, |last| last.header.next_offset().0)
    }

    /// The extents of all kept entries.
    pub(super) fn extents(&self) -> Vec<Extent> {
        let kept = self.later.iter().filter_map(|(extent, entries)| {
            let shortened = extents::of_entries(entries, extents::object_of(extent).clone())?;
            Some(Extent { last_time_ms: extent.last_time_ms, ..shortened })
        });
        self.earlier.iter().cloned().chain(kept).collect()
    }

    /// Whether `source` names this partition as it was when the backup was made, and the backup has it up to date.
    pub(super) fn is_current(&self, topic_id: &[u8], recoveries: u32) -> bool {
        let is_same_topic = if self.topic.is_identified { self.topic.uuid() == topic_id } else { topic_id.is_empty() };
        is_same_topic && recoveries == self.backup.recoveries && !self.backup.stale
    }
}

/// Whether an entry of `topic` starts to use partitions that were added after the metadata was copied.
fn adds_partitions(metadata: &MetadataState, topic: &Topic, entry: &Batch) -> bool {
    if entry.header.kind != BatchKind::Control {
        return false;
    }
    // A malformed entry is reported when it is applied.
    let record = wire::ControlRecord::decode(entry.records.clone()).unwrap_or_default();
    let definitions = record.edges.into_iter().filter_map(|edge| match edge.command {
        Some(wire::edge_command::Command::Apply(apply)) => apply.definition,
        _ => None,
    });
    let has_grown = |target: wire::EdgeTarget| {
        let known = metadata.topic(&topic.config.tenant, &target.topic);
        known.is_some_and(|known| {
            let has_later_fence = target.edge_fence > known.growth.map_or(0, |growth| growth.edge_fence);
            known.uuid() == target.topic_id && (target.partition_count > known.key_partition_count() || has_later_fence)
        })
    };
    record.partition_count.max(record.partition_count_min) > topic.key_partition_count()
        || definitions.flat_map(|definition| [definition.target, definition.failed]).flatten().any(has_grown)
}

pub(super) fn source_key(tenant: &str, source: &StampSource) -> Key {
    (tenant.to_owned(), source.topic.clone(), source.partition)
}

/// Shortens the tails until every kept event's cause is kept too, and the jobs that kept joins and handovers name.
pub(super) fn make_consistent(tails: &mut [Tail], backup_ms: u64, scope: Scope) -> Result<(), RestoreError> {
    let positions: BTreeMap<Key, usize> = tails.iter().enumerate().map(|(at, tail)| (tail.key(), at)).collect();
    // For each tail, in order: an entry, the tail that has one of its causes, and the highest offset of such a cause.
    let mut causes = Vec::new();
    for (position, tail) in tails.iter().enumerate() {
        let mut own = BTreeMap::<(u64, usize), u64>::new();
        for entry in tail.entries().filter(|entry| entry.header.kind == BatchKind::Data) {
            let stamps = decode_stamps(&entry.stamps, entry.header.record_count).map_err(failed)?.unwrap_or_default();
            let tail_of = |source: &StampSource| {
                let at = *positions.get(&source_key(&tail.topic.config.tenant, source))?;
                tails[at].is_current(&source.topic_id, source.recoveries).then_some(at)
            };
            let sources: Vec<_> = stamps.sources.iter().map(tail_of).collect();
            for stamp in stamps.stamps.iter().filter(|stamp| stamp.offset < SAMPLE_OFFSET_FIRST) {
                if let Some(Some(source)) = sources.get(stamp.source as usize) {
                    let highest = own.entry((entry.header.index.0, *source)).or_default();
                    *highest = stamp.offset.max(*highest);
                }
            }
            let add_step = |_, result: RecordRef<'_>| {
                let link = result.header(HANDOVER_HEADER).filter(|_| result.schema == HANDOVER_SCHEMA);
                let Some(JobLink { topic, partition, offset, .. }) = link.and_then(JobLink::parse) else {
                    return Ok(());
                };
                let (at, offset) = match positions.get(&(tail.topic.config.tenant.clone(), topic.to_owned(), partition))
                {
                    Some(at) if tails[*at].backup.stale => return Ok(()),
                    Some(at) => (*at, offset),
                    None if scope == Scope::Topics && tails.iter().all(|it| it.topic.config.name != topic) => {
                        return Ok(());
                    }
                    // Its queue was created during the backup, so no cut can keep the step.
                    None => (position, u64::MAX),
                };
                let highest = own.entry((entry.header.index.0, at)).or_default();
                *highest = offset.max(*highest);
                Ok::<_, DecodeError>(())
            };
            if entry.header.time_ms >= backup_ms && tail.topic.config.class == TopicClass::Results.name() {
                records(entry, add_step).map_err(failed)?;
            }
            // An older join cannot have lost a job, but its client may have named one that never existed.
            let is_new_join =
                |stamp: &wire::Stamp| stamp.job.as_ref().is_some_and(|job| job.join && job.origin.is_none());
            if entry.header.time_ms < backup_ms || !stamps.stamps.iter().any(is_new_join) {
                continue;
            }
            let add_joined = |_, record: RecordRef<'_>| {
                let JoinedJobs { topic, topic_id, jobs } =
                    JoinedJobs::from_headers(record.headers()).ok().flatten().unwrap_or_default();
                for (partition, offset) in jobs {
                    let at = positions.get(&(tail.topic.config.tenant.clone(), topic.clone(), partition));
                    if let Some(at) = at.filter(|at| tails[**at].topic.uuid() == topic_id && !tails[**at].backup.stale)
                    {
                        let highest = own.entry((entry.header.index.0, *at)).or_default();
                        *highest = offset.max(*highest);
                    }
                }
                Ok::<_, DecodeError>(())
            };
            records(entry, add_joined).map_err(failed)?;
        }
        causes.push(own);
    }
    let mut ends: Vec<u64> = tails.iter().map(Tail::next_offset).collect();
    let mut is_changed = true;
    while std::mem::take(&mut is_changed) {
        for (at, own) in causes.iter_mut().enumerate() {
            let Some(&(index, _)) =
                own.iter().find(|((_, source), offset)| **offset >= ends[*source]).map(|(key, _)| key)
            else {
                continue;
            };
            own.split_off(&(index, 0));
            tails[at].cut_before(index);
            (ends[at], is_changed) = (tails[at].next_offset(), true);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use arqon_proto::{BatchBuilder, Compression, Record, encode_job_stamps, wire::metadata_command::Command};
    use arqon_spine_core::state::PartitionState;

    use super::*;
    use crate::restore::{jobs, partition::Restoring};

    fn metadata() -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        let config = wire::TopicConfig {
            tenant: "acme".into(),
            name: "a.jobs".into(),
            partitions: 2,
            retention_ms: 1,
            ..Default::default()
        };
        let create = wire::CreateTopicCommand { config: Some(config), ..Default::default() };
        for command in [Command::FormCluster(wire::FormClusterCommand { nodes }), Command::CreateTopic(create)] {
            state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
        }
        state
    }

    #[test]
    fn a_log_ends_before_partitions_that_the_metadata_lacks() {
        let state = metadata();
        let topic = state.topic("acme", "a.jobs").unwrap();
        let is_cut = |partition_count| {
            let record = wire::ControlRecord { partition_count, ..Default::default() };
            adds_partitions(&state, topic, &Batch::internal(BatchKind::Control, record.encode_to_vec().into()))
        };
        assert_eq!([2, 4].map(is_cut), [false, true]);
    }

    /// The checkpoint of a queue has two jobs and no group. A group starts and finishes the first during the backup.
    #[test]
    fn a_job_that_a_new_group_has_finished_is_not_open() {
        let metadata = metadata();
        let topic = metadata.topic("acme", "a.jobs").unwrap();
        let tail = |name: &str, next_offset, entries| {
            let name = name.into();
            let class = "jobs".into();
            let results_topic = "a.results".into();
            let config = wire::TopicConfig { name, class, results_topic, attempts_max: 1, ..(*topic.config).clone() };
            let mut topic = Topic::clone(topic);
            topic.config = config.into();
            Tail {
                backup: PartitionBackup::default(),
                topic: Arc::new(topic),
                partition: 0,
                checkpoint: wire::Checkpoint { next_offset, ..Default::default() },
                earlier: Vec::new(),
                later: vec![(Extent::default(), entries)],
            }
        };
        let mut builder = BatchBuilder::new();
        builder.push(&Record::default()).unwrap();
        let mut result = builder.build(Compression::None, None);
        let source = StampSource { topic: "a.jobs".into(), group: "new".into(), ..Default::default() };
        result.set_stamps(arqon_proto::encode_stamps([(source, 0, 1)]));
        let cluster = Restoring::new(&metadata, vec![tail("a.results", 0, vec![result])], 1, 0).unwrap();

        let mut state = PartitionState::default();
        jobs::settle(&cluster, &tail("a.jobs", 2, Vec::new()), &mut state).unwrap();
        assert!(state.is_settled(0));
        assert_eq!(state.jobs().withdrawn().keys().collect::<Vec<_>>(), [&1]);
    }

    /// A task hands over during the backup, after the step's partition was copied. It must run again, or the step is lost.
    #[test]
    fn a_handover_is_not_restored_without_its_step() {
        let state = metadata();
        let tail = |name: &str, next_offset, entries| {
            let mut topic = Topic::clone(state.topic("acme", "a.jobs").unwrap());
            let class = TopicClass::of(name).name().into();
            topic.config = wire::TopicConfig { name: name.into(), class, ..(*topic.config).clone() }.into();
            let checkpoint = wire::Checkpoint { next_offset, ..Default::default() };
            let backup = PartitionBackup::default();
            let later = vec![(Extent::default(), entries)];
            Tail { backup, topic: topic.into(), partition: 0, checkpoint, earlier: Vec::new(), later }
        };
        let kept_count = |step: &str, scope| {
            let mut builder = BatchBuilder::new();
            let headers = vec![(HANDOVER_HEADER.to_owned(), step.to_owned())];
            builder.push(&Record { schema: HANDOVER_SCHEMA.into(), headers, ..Default::default() }).unwrap();
            let result = builder.build(Compression::None, None);
            let mut tails = [tail("b.results", 0, vec![result]), tail("a.jobs", 1, Vec::new())];
            make_consistent(&mut tails, 0, scope).unwrap();
            tails[0].entries().count()
        };
        let steps = ["a.jobs/0/0/id", "a.jobs/0/1/id", "new.jobs/0/0/id"];
        assert_eq!(steps.map(|step| kept_count(step, Scope::Cluster)), [1, 0, 0]);
        assert_eq!(steps.map(|step| kept_count(step, Scope::Topics)), [1, 0, 1], "a live queue has its steps");
    }

    /// A follow-up is written during the backup, and the partition of its job was copied before that job arrived.
    #[test]
    fn a_join_is_not_restored_without_its_jobs() {
        let state = metadata();
        let topic = state.topic("acme", "a.jobs").unwrap();
        let kept_count = |job_count, backup_ms| {
            let joined = JoinedJobs { topic: "a.jobs".into(), topic_id: topic.uuid(), jobs: vec![(1, 0)] };
            let mut builder = BatchBuilder::new();
            builder.push(&Record { headers: joined.to_headers(), ..Default::default() }).unwrap();
            let mut join = builder.build(Compression::None, None);
            join.set_stamps(encode_job_stamps([Some(wire::JobStamp { join: true, ..Default::default() })]));
            let tail = |partition, next_offset, entries| Tail {
                backup: PartitionBackup::default(),
                topic: topic.clone(),
                partition,
                checkpoint: wire::Checkpoint { next_offset, ..Default::default() },
                earlier: Vec::new(),
                later: vec![(Extent::default(), entries)],
            };
            let mut tails = [tail(0, 0, vec![join]), tail(1, job_count, Vec::new())];
            make_consistent(&mut tails, backup_ms, Scope::Cluster).unwrap();
            tails[0].entries().count()
        };
        assert_eq!([kept_count(0, 0), kept_count(1, 0), kept_count(0, 1)], [0, 1, 1]);
    }
}
