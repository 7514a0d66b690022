//! Decides what becomes of the jobs that are open in a restored queue.
//!
//! | job | becomes |
//! |---|---|
//! | has a restored result | settled |
//! | must run at most once, and may have run after the backup | ended with `EFFECT_UNKNOWN` |
//! | any other | ready, without using up an attempt |

use std::collections::BTreeSet;

use arqon_proto::{
    BatchKind, Header, TopicClass, decode_stamps,
    wire::{self, JobEnd, JobEndKind, JobScopeState, JobsCommand, Withdrawal, queue_command::Command},
};
use arqon_spine_core::state::{PartitionState, Queue, REPLAY_GROUP, ranges_of, to_bytes, to_offsets};
use arqon_spine_metadata::dead_topic;
use prost::Message;
use roaring::RoaringTreemap;

use super::{RestoreError, cut::Tail, failed, partition::Restoring};

fn reason(cluster: &Restoring<'_>) -> String {
    format!("the {} was restored from a backup", if cluster.live_recoveries.is_some() { "queue" } else { "cluster" })
}

/// Applies a record that is in no log.
pub(super) fn apply(state: &mut PartitionState, record: wire::ControlRecord) {
    state.apply_control(record, &Header::new(BatchKind::Control));
}

fn apply_to_queue(state: &mut PartitionState, group: &str, commands: impl IntoIterator<Item = Command>) {
    let queue =
        commands.into_iter().map(|command| wire::QueueCommand { group: group.to_owned(), command: Some(command) });
    apply(state, wire::ControlRecord { queue: queue.collect(), ..Default::default() });
}

fn apply_to_jobs(state: &mut PartitionState, jobs: JobsCommand) {
    apply(state, wire::ControlRecord { jobs: Some(jobs), ..Default::default() });
}

/// Returns a warning for the administrator, if there is one.
pub(super) fn settle(
    cluster: &Restoring<'_>,
    tail: &Tail,
    state: &mut PartitionState,
) -> Result<Option<String>, RestoreError> {
    let config = &tail.topic.config;
    if config.class != TopicClass::Jobs.name() {
        return Ok(None);
    }
    let results = Results { cluster, tail };
    let start = state.log_start().map_or(0, |start| start.offset);
    for (group, pass) in groups_with_skipped_jobs(tail)? {
        if state.queue(&group).is_none() {
            apply_to_queue(state, &group, [Command::Pass(wire::QueuePass { start, end: start, ..pass })]);
        }
    }
    for group in results.recent_groups()? {
        if state.queue(&group).is_none() {
            apply_to_queue(state, &group, [Command::Pass(wire::QueuePass { start, end: start, ..Default::default() })]);
        }
    }
    let (mut withdrawn, cancelled) = results.of_group(&config.results_topic, "", start)?;
    withdrawn -= state.jobs().parked() - state.jobs().scheduled();
    let jobs = JobsCommand {
        ended: withdrawn.iter().collect(),
        cancelled: (cancelled & &withdrawn).iter().collect(),
        ..Default::default()
    };
    apply_to_jobs(state, JobsCommand { withdrawn: withdrawals(state, &withdrawn, None), ..jobs });

    let groups: Vec<_> = state.queues().map(|(group, queue)| (group.to_owned(), queue.floor())).collect();
    for (group, floor) in &groups {
        // A replay's jobs are repeated, and its results deduplicated.
        let (mut done, mut cancelled) = match group.starts_with(REPLAY_GROUP) {
            true => Default::default(),
            false => results.of_group(&config.results_topic, group, *floor)?,
        };
        done -= results.without_dead_letter(group, *floor)?;
        cancelled &= &done;
        settle_done(state, group, &done, start);
        apply_to_jobs(state, JobsCommand { cancelled: cancelled.iter().collect(), ..Default::default() });
    }
    let runs_once = config.exclusive || (config.attempts_max == 1 && !config.has_questions());
    let unknown_count = if runs_once { end_open(cluster, tail, state) } else { 0 };
    for (group, _) in &groups {
        let ranges = ranges_of(state.queue(group).into_iter().flat_map(leases));
        let expire = wire::QueueExpire { ranges, unstarted: true, reason: reason(cluster), crashed: false };
        apply_to_queue(state, group, [Command::Expire(expire)]);
    }
    let ended = match unknown_count {
        0 => "no job was open".to_owned(),
        1 => "1 open job ends with EFFECT_UNKNOWN, because it may have run after the backup".to_owned(),
        count => format!("{count} open jobs end with EFFECT_UNKNOWN, because they may have run after the backup"),
    };
    if !config.exclusive {
        return Ok((unknown_count > 0).then(|| format!("{}: {ended}", tail.backup.name)));
    }
    let release = wire::RigCommand { command: Some(wire::rig_command::Command::Release(true)) };
    let jobs =
        JobsCommand { pauses: vec![wire::QueuePause { group: String::new(), paused: true }], ..Default::default() };
    apply(state, wire::ControlRecord { rig: vec![release], jobs: Some(jobs), ..Default::default() });
    let partition = &tail.backup.name;
    let topic = &config.name;
    Ok(Some(format!(
        "{partition}: {ended}. The exclusive queue is paused; check the hardware and what its budget has really spent, then \
         run `arqon queue resume {topic}`. It also has an open pulse, because the hardware may still be on; a gateway's \
         silence hook closes that, or `arqon queue acknowledge {topic} --reason TEXT`"
    )))
}

/// The groups that were created after the checkpoint without the jobs that had ended, each with its first command.
fn groups_with_skipped_jobs(tail: &Tail) -> Result<Vec<(String, wire::QueuePass)>, RestoreError> {
    let mut groups = Vec::new();
    for record in tail.entries().filter_map(arqon_proto::Batch::control) {
        for wire::QueueCommand { group, command } in wire::ControlRecord::decode(record).map_err(failed)?.queue {
            if let Some(Command::Pass(pass)) = command
                && pass.ended.is_some()
            {
                groups.push((group, pass));
            }
        }
    }
    Ok(groups)
}

/// Records that every job before `end` may have fired. The checkpoint lacks the later pulses, even of jobs whose result
/// is restored, so a new group would fire those jobs again.
pub(super) fn mark_fired(state: &mut wire::PartitionState, end: u64) {
    let mut offsets = RoaringTreemap::new();
    offsets.insert_range(state.log_start.map_or(0, |start| start.offset)..end);
    if !offsets.is_empty() {
        let fired = &mut state.rig.get_or_insert_default().fired;
        fired.retain(|jobs| !jobs.scope.is_empty());
        fired.insert(0, wire::FiredJobs { scope: String::new(), offsets: to_bytes(&offsets) });
    }
}

fn leases(queue: &Queue) -> impl Iterator<Item = (u64, u32)> {
    queue.leases().each().map(|(offset, lease)| (offset, lease.attempt))
}

fn withdrawals(state: &PartitionState, offsets: &RoaringTreemap, end: Option<&JobEnd>) -> Vec<Withdrawal> {
    let scheduled = state.jobs().due(u64::MAX).filter(|(_, offset)| offsets.contains(*offset));
    let others = offsets.iter().filter(|offset| !state.jobs().is_scheduled(*offset)).map(|offset| (0, offset));
    scheduled.chain(others).map(|(due_ms, offset)| Withdrawal { offset, due_ms, end: end.cloned() }).collect()
}

/// Settles the jobs `done`, and those before the log start `start`, however far the queue had got with them.
fn settle_done(state: &mut PartitionState, group: &str, done: &RoaringTreemap, start: u64) {
    let Some(queue) = state.queue(group) else { return };
    let is_done = |(offset, _): &(u64, u32)| *offset < start || done.contains(*offset);
    let leased = ranges_of(leases(queue).filter(is_done));
    let pending = ranges_of(queue.pending().iter().map(|(offset, pending)| (*offset, pending.attempt)).filter(is_done));
    let is_new =
        |offset: &u64| !queue.is_settled(*offset) && !queue.is_outstanding(*offset) && !state.jobs().is_parked(*offset);
    let new = ranges_of(done.iter().filter(is_new).map(|offset| (offset, 1)));
    let grant = wire::QueueGrant { ranges: new.clone(), any_order: true, ..Default::default() };
    let commands = [
        Command::Ack(wire::QueueAck { ranges: leased }),
        Command::Bury(wire::QueueBury { ranges: pending }),
        Command::Grant(grant),
        Command::Ack(wire::QueueAck { ranges: new }),
    ];
    apply_to_queue(state, group, commands);
}

/// Ends every job that the old cluster could have started since the backup, and returns how many those are.
fn end_open(cluster: &Restoring<'_>, tail: &Tail, state: &mut PartitionState) -> u64 {
    let end = JobEnd { kind: JobEndKind::EffectUnknown.into(), reason: reason(cluster) };
    let retained = |from: u64| {
        let mut offsets = RoaringTreemap::new();
        offsets.insert_range(from.max(state.log_start().map_or(0, |start| start.offset))..tail.next_offset());
        offsets
    };
    let mut open = if state.live_queues().next().is_none() { retained(0) } else { RoaringTreemap::new() };
    let mut delivered = RoaringTreemap::new();
    let mut ends = Vec::new();
    for (group, queue) in state.live_queues() {
        open |= retained(queue.floor()) - queue.settled_above_floor();
        delivered.extend(leases(queue).map(|(offset, _)| offset).chain(queue.pending().keys().copied()));
        // The others have ended already, and get their own result.
        let retrying =
            queue.pending().iter().filter(|(_, pending)| pending.has_attempt_left(tail.topic.config.attempts_max));
        let ranges = ranges_of(leases(queue).chain(retrying.map(|(offset, pending)| (*offset, pending.attempt))));
        ends.push((group.to_owned(), wire::QueueEnd { ranges, end: Some(end.clone()), hold_ms: 0 }));
    }
    open -= state.jobs().parked();
    open.extend(state.jobs().due(cluster.now_ms).map(|(_, offset)| offset));
    open |= state.jobs().joins();
    let mut count = (&open - &delivered).len();
    for (group, end) in ends {
        count += end.ranges.iter().map(|range| u64::from(range.count)).sum::<u64>();
        apply_to_queue(state, &group, [Command::End(end)]);
    }
    // A delivered job gets its result through its queue. It is withdrawn only so that other groups skip it.
    let withdrawn = withdrawals(state, &open, Some(&end));
    let ended = (open & delivered).iter().collect();
    apply_to_jobs(state, JobsCommand { withdrawn, ended, ..Default::default() });
    count
}

/// The restored results and dead letters of one partition's jobs.
struct Results<'a> {
    cluster: &'a Restoring<'a>,
    tail: &'a Tail,
}

impl Results<'_> {
    /// The partition of `topic` that records about these jobs go to.
    fn key(&self, topic: &str) -> (String, String, u32) {
        let key = |partition| (self.tail.topic.config.tenant.clone(), topic.to_owned(), partition);
        let count = self.cluster.tails.get(&key(0)).map_or(1, |first| first.topic.partitions.len() as u32);
        key(self.tail.partition % count)
    }

    fn is_own(&self, scope: &JobScopeState, group: &str) -> bool {
        (&scope.topic, scope.partition, &*scope.group) == (&self.tail.topic.config.name, self.tail.partition, group)
            && self.tail.is_current(&scope.topic_id, scope.recoveries)
    }

    /// The jobs from `from` on that have a record in `topic` through `group`, and those of them that were cancelled.
    fn of_group(&self, topic: &str, group: &str, from: u64) -> Result<(RoaringTreemap, RoaringTreemap), RestoreError> {
        let mut scopes = self.cluster.states.get(&self.key(topic)).into_iter().flat_map(|state| &state.job_scopes);
        let Some(scope) = scopes.find(|scope| self.is_own(scope, group)) else { return Ok(Default::default()) };
        let mut done = to_offsets(&scope.above, "job scope").map_err(failed)?;
        done.remove_range(..from);
        done.insert_range(from..scope.floor.max(from));
        Ok((done, to_offsets(&scope.cancelled, "cancelled jobs").map_err(failed)?))
    }

    /// The live groups that got a job or wrote a result after the checkpoints. The checkpoint lacks a group that got its
    /// first job then, whose finished jobs would count as open.
    fn recent_groups(&self) -> Result<BTreeSet<String>, RestoreError> {
        let tail = self.tail;
        let mut groups = BTreeSet::new();
        for record in tail.entries().filter_map(arqon_proto::Batch::control) {
            let commands = wire::ControlRecord::decode(record).map_err(failed)?.queue.into_iter();
            groups.extend(commands.filter(|it| matches!(it.command, Some(Command::Grant(_)))).map(|it| it.group));
        }
        for stamps in self.recent_stamps() {
            let is_own = |source: &wire::StampSource| {
                source.topic == tail.topic.config.name && tail.is_current(&source.topic_id, source.recoveries)
            };
            groups.extend(stamps?.sources.into_iter().filter(is_own).map(|source| source.group));
        }
        groups.retain(|group| !group.is_empty() && !group.starts_with(REPLAY_GROUP));
        Ok(groups)
    }

    /// The stamps of each batch of results after the checkpoint.
    fn recent_stamps(&self) -> impl Iterator<Item = Result<wire::Stamps, RestoreError>> {
        let results = self.cluster.tails.get(&self.key(&self.tail.topic.config.results_topic));
        let batches = results.into_iter().flat_map(Tail::entries).filter(|entry| entry.header.kind == BatchKind::Data);
        batches.map(|batch| {
            Ok(decode_stamps(&batch.stamps, batch.header.record_count).map_err(failed)?.unwrap_or_default())
        })
    }

    /// Jobs whose result says that they are dead-lettered, but whose dead letter the backup has missed. They stay open.
    fn without_dead_letter(&self, group: &str, from: u64) -> Result<RoaringTreemap, RestoreError> {
        let config = &self.tail.topic.config;
        let mut dead = RoaringTreemap::new();
        for stamps in self.recent_stamps() {
            let stamps = stamps?;
            let own = stamps.iter().filter(|stamp| stamp.source.topic == config.name && stamp.source.group == group);
            dead.extend(own.filter(|stamp| stamp.outcome == wire::Outcome::DeadLettered).map(|stamp| stamp.offset));
        }
        Ok(dead - self.of_group(&dead_topic(&config.name), group, from)?.0)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn no_group_may_fire_a_restored_job_but_a_replay_may() {
        let mut state = wire::PartitionState::default();
        mark_fired(&mut state, 2);
        let state = PartitionState::restore(&state.encode_to_vec()).expect("a valid state");
        assert_eq!([0, 1, 2].map(|job| state.rig().has_fired("new", job)), [true, true, false]);
        assert!(!state.rig().has_fired(&format!("{REPLAY_GROUP}again"), 0));
    }
}
