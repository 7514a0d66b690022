//! The unfinished work that a partition's leader knows of: jobs, dead letters, events for circuits, consumer offsets.

use std::{ops::Range, time::Duration};

use arqon_proto::{Offset, RaftIndex, TopicClass, wire};
use arqon_spine_core::state::{ConsumerGroup, GroupKey};
use bytes::Bytes;

use super::{Replica, circuits::Circuits, depths::QueueDepth, log::read_ahead::read_jobs, queue::overdue_ms};

/// A leader's view of its partition's unfinished work.
pub struct Backlog {
    /// Jobs topics: one for each group, or one with an empty name if there is no group. Questions wait for no worker,
    /// and have none.
    pub queues: Vec<QueueDepth>,
    /// Only for jobs topics.
    pub scheduled_count: Option<u64>,
    /// Only for jobs topics: how many ids of callers it remembers, and its limit.
    pub job_ids: Option<(u64, u64)>,
    /// Only for dead-letter topics.
    pub open_dead_letter_count: Option<u64>,
    /// The circuit edges that read this partition.
    pub edges: Vec<EdgeLag>,
    /// The consumer groups that this partition coordinates.
    pub consumer_groups: Vec<ConsumerOffsets>,
    /// The schedules that submit to this partition.
    pub schedules: Vec<ScheduleProgress>,
}

/// The firings of a schedule.
pub struct ScheduleProgress {
    pub name: String,
    pub state: wire::ScheduleState,
    pub is_paused: bool,
    pub overdue_ms: u64,
}

/// How far a circuit edge is behind its source partition.
pub struct EdgeLag {
    pub circuit: String,
    pub edge: String,
    pub event_count: u64,
    pub state: EdgeCondition,
}

/// Whether an edge makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdgeCondition {
    Running,
    Paused,
    /// A target rejects its outputs.
    Blocked,
    /// It continues only when resumed.
    Stopped,
}

/// The committed offsets of a consumer group.
pub struct ConsumerOffsets {
    pub tenant: String,
    pub topic: String,
    pub topic_id: Bytes,
    pub group: String,
    pub member_count: usize,
    /// Partition and offset. Partitions without a commit are left out.
    pub committed: Vec<(u32, u64)>,
}

impl Backlog {
    pub(super) async fn of(replica: &Replica, circuits: &Circuits) -> Self {
        let retained = retained(replica);
        let mut queues = if replica.topic.has_questions() { Vec::new() } else { depths(replica, &retained) };
        if queues.len() > 1 {
            queues.retain(|depth| !depth.group.is_empty());
        }
        add_undelivered_ages(replica, &mut queues).await;
        let edges = edge_lags(replica, circuits, retained.end);
        let schedules = schedules(replica);
        let job_id_count_max = crate::jobs::job_ids::IdLimit::of_queue(replica) as u64;
        let shared = replica.machine.lock();
        let jobs = shared.state.jobs();
        let open_dead_letter_count = (replica.class == TopicClass::Dead).then(|| {
            let before = |offset: u64| offset.checked_sub(1).map_or(0, |last| jobs.handled_dead_letters().rank(last));
            (retained.end - retained.start) - (before(retained.end) - before(retained.start))
        });
        Self {
            queues,
            scheduled_count: (replica.class == TopicClass::Jobs).then(|| jobs.scheduled_count() as u64),
            job_ids: (replica.class == TopicClass::Jobs).then(|| (jobs.ids().given_count() as u64, job_id_count_max)),
            open_dead_letter_count,
            edges,
            consumer_groups: shared.state.consumers().iter().map(consumer_offsets).collect(),
            schedules,
        }
    }
}

/// The queue depths as other nodes receive them.
pub(super) fn queue_backlogs(replica: &Replica) -> Vec<wire::QueueBacklog> {
    let to_wire = |depth: QueueDepth| wire::QueueBacklog {
        group: depth.group,
        ready: depth.ready_count,
        leased: depth.leased_count,
    };
    depths(replica, &retained(replica)).into_iter().map(to_wire).collect()
}

fn retained(replica: &Replica) -> Range<u64> {
    let end = replica.group.readable().borrow().next_offset.0;
    replica.first_offset().0.min(end)..end
}

fn depths(replica: &Replica, retained: &Range<u64>) -> Vec<QueueDepth> {
    if replica.class != TopicClass::Jobs {
        return Vec::new();
    }
    replica.depths.measure(&replica.machine, retained, replica.attempts_max(), replica.guards_new_groups())
}

/// Raises each age to that of the group's oldest undelivered job. A scheduled job is rewritten when it is due, so the
/// time of its batch is when it became ready.
async fn add_undelivered_ages(replica: &Replica, depths: &mut [QueueDepth]) {
    let cache = &replica.depths.batch_times;
    let cached = cache.lock().clone();
    let mut used: Vec<(Range<u64>, u64)> = Vec::new();
    for depth in depths {
        let Some(offset) = depth.first_undelivered else { continue };
        let known = used.iter().chain(&cached).find(|(offsets, _)| offsets.contains(&offset)).cloned();
        let batch = match known {
            Some(known) => Some(known),
            None => batch_time(replica, offset).await,
        };
        if let Some((offsets, time_ms)) = batch {
            depth.age = depth.age.max(Duration::from_millis(replica.services.now_ms().saturating_sub(time_ms)));
            used.push((offsets, time_ms));
        }
    }
    *cache.lock() = used;
}

/// The offsets and time of the batch that holds `offset`. `None` if it was just trimmed, or is damaged, which the
/// storage metrics report.
async fn batch_time(replica: &Replica, offset: u64) -> Option<(Range<u64>, u64)> {
    let log = replica.group.log();
    let offset = Offset(offset);
    let through = RaftIndex(u64::MAX);
    let read = if log.is_recent(offset) {
        log.read_data(offset, through, 1)
    } else {
        match replica.is_remote(offset) {
            true => Ok(replica.try_read_remote(offset, 1)?.ok()?),
            false => read_jobs(log, offset, through, 1).await.ok()?,
        }
    };
    let batches = read.ok()?;
    let header = &batches.first()?.header;
    Some((header.base_offset.0..header.next_offset().0, header.time_ms))
}

/// Only edges that the metadata still has: the log forgets a deleted edge a little later.
fn edge_lags(replica: &Replica, circuits: &Circuits, end: u64) -> Vec<EdgeLag> {
    let configured = replica.edges.borrow().clone();
    let lag = |progress: wire::EdgeProgress| {
        let settings = configured.edges.iter().find(|settings| settings.id == progress.edge_id)?;
        let state = if progress.stopped {
            EdgeCondition::Stopped
        } else if settings.is_paused {
            EdgeCondition::Paused
        } else if progress.problems.is_empty() {
            EdgeCondition::Running
        } else {
            EdgeCondition::Blocked
        };
        let circuit = settings.definition.circuit.clone();
        let edge = settings.definition.edge.clone();
        Some(EdgeLag { circuit, edge, event_count: end.saturating_sub(progress.next), state })
    };
    circuits.statuses().into_iter().filter_map(lag).collect()
}

fn schedules(replica: &Replica) -> Vec<ScheduleProgress> {
    let configured = replica.schedules.borrow().clone();
    let progress = |schedule: &wire::Schedule| {
        let state = replica.machine.lock().state.jobs().firings().get(&schedule.name).cloned().unwrap_or_default();
        let overdue_ms = overdue_ms(schedule, state.time_ms, replica.services.times_ms().0);
        ScheduleProgress { name: schedule.name.clone(), state, is_paused: schedule.paused, overdue_ms }
    };
    configured.iter().map(progress).collect()
}

fn consumer_offsets((key, group): (&GroupKey, &ConsumerGroup)) -> ConsumerOffsets {
    let committed = group.shares().filter_map(|(partition, share)| Some((partition, share.position.as_ref()?.offset)));
    ConsumerOffsets {
        tenant: key.tenant.clone(),
        topic: group.topic.clone(),
        topic_id: key.topic_id.clone(),
        group: key.name.clone(),
        member_count: group.members().len(),
        committed: committed.collect(),
    }
}
