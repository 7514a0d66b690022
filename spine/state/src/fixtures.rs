//! Compatibility tests. Partition state saved by earlier versions must always be restorable, and the same entries must
//! produce the same bytes in all versions, because versions run side by side during a rolling upgrade.
//!
//! A new format gets a new file; `ARQON_WRITE_FIXTURES=1` writes missing files and never changes existing ones.

use arqon_proto::{
    Header, Offset, encode_stamps,
    wire::{
        ControlRecord, Duplicate, LogStart, QueueAck, QueueBury, QueueCommand, QueueExpire, QueueGrant, QueueNack,
        StampSource, queue_command::Command,
    },
};
use arqon_test_support::state_fixture;

use super::*;

fn data(producer: u8, epoch: u32, base_sequence: u64, count: u32, offset: u64) -> Batch {
    let mut header = Header::new(BatchKind::Data);
    header.producer_id = [producer; 16];
    header.producer_epoch = epoch;
    header.base_sequence = base_sequence;
    header.record_count = count;
    header.base_offset = Offset(offset);
    Batch { header, stamps: Bytes::new(), records: Bytes::new() }
}

/// A batch of job results, from a replay unless `replay_id` is empty.
fn results(replay_id: &str, acked_floor: u64, jobs: &[u64]) -> Batch {
    let source = StampSource {
        topic: "a.jobs".into(),
        partition: 2,
        group: "g".into(),
        replay_id: replay_id.into(),
        acked_floor,
        ..Default::default()
    };
    let mut batch = data(0, 0, 0, jobs.len() as u32, 7);
    batch.set_stamps(encode_stamps(jobs.iter().map(|job| (source.clone(), *job, 1))));
    batch
}

fn control(record: ControlRecord) -> Batch {
    Batch::internal(BatchKind::Control, record.encode_to_vec().into())
}

fn commands(group: &str, commands: Vec<Command>) -> Batch {
    let queue = commands.into_iter().map(|command| QueueCommand { group: group.into(), command: Some(command) });
    control(ControlRecord { queue: queue.collect(), log_start: None, ..Default::default() })
}

fn grant(jobs: impl IntoIterator<Item = (u64, u32)>) -> Command {
    Command::Grant(QueueGrant {
        ranges: ranges_of(jobs),
        worker: "w-1".into(),
        operator_id: "rig-1".into(),
        operator_version: "1.2.0".into(),
        lease_ms: 30_000,
        ..Default::default()
    })
}

/// The state after applying these entries at contiguous offsets.
fn after(entries: impl IntoIterator<Item = Batch>) -> PartitionState {
    let mut state = PartitionState::default();
    let mut next = 0;
    for (time_ms, mut batch) in (1_700_000_000_001..).zip(entries) {
        (batch.header.time_ms, batch.header.base_offset) = (time_ms, Offset(next));
        next = batch.header.next_offset().0;
        state.apply(&batch).unwrap();
    }
    state
}

/// A state that uses every feature of format 1.
fn state() -> PartitionState {
    let ack = |jobs: &[u64]| Command::Ack(QueueAck { ranges: ranges_of(jobs.iter().map(|job| (*job, 1))) });
    let nack = Command::Nack(QueueNack { ranges: ranges_of([(2, 1)]), delay_ms: 250, ..Default::default() });
    let expire = |job| Command::Expire(QueueExpire { ranges: ranges_of([(job, 1)]), ..Default::default() });
    let bury = Command::Bury(QueueBury { ranges: ranges_of([(100, 1)]) });
    let log_start = LogStart { term: 1, index: 2, offset: 3 };
    let entries = [
        data(1, 0, 0, 3, 0),
        data(1, 0, 3, 1, 3),
        data(2, 4, 0, 2, 4),
        // The same producer after a restart.
        data(2, 5, 0, 1, 6),
        results("", 2, &[7, 3]),
        results("replay-1", 0, &[9]),
        commands("g", vec![grant((0..6).map(|job| (job, 1))), ack(&[0, 1, 3]), nack, expire(4), grant([(4, 2)])]),
        commands("h", vec![grant([(100, 1), (101, 1)]), expire(100), bury]),
        control(ControlRecord { queue: Vec::new(), log_start: Some(log_start), ..Default::default() }),
    ];
    let mut state = PartitionState::default();
    for (time_ms, mut batch) in (1_700_000_000_001..).zip(entries) {
        batch.header.time_ms = time_ms;
        state.apply(&batch).unwrap();
    }
    state
}

#[test]
fn format_1_checkpoint_matches_its_fixture() {
    let written = state().checkpoint();
    let bytes = state_fixture("partition-state-v1.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!(state.last_time_ms(), 1_700_000_000_009);
    assert_eq!(state.log_start(), Some(LogStart { term: 1, index: 2, offset: 3 }));

    let check = |batch: &Batch| {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).unwrap();
        InFlight::default().check(&state, &batch.header, stamps.as_ref())
    };
    let known =
        [(2, 2), (3, 3)].map(|(sequence, offset)| Duplicate { sequence, offset: Some(offset), ..Default::default() });
    assert_eq!(check(&data(1, 0, 2, 2, 0)), Err(Rejection::Duplicate(known.to_vec())));
    assert_eq!(check(&data(1, 0, 4, 1, 0)), Ok(()));
    assert_eq!(check(&data(2, 4, 2, 1, 0)), Err(Rejection::Fenced { epoch: 5 }));
    assert_eq!(check(&data(2, 5, 1, 1, 0)), Ok(()));

    let known = [1, 3, 7].map(|sequence| Duplicate { sequence, ..Default::default() });
    assert_eq!(check(&results("", 0, &[1, 3, 4, 7])), Err(Rejection::Duplicate(known.to_vec())));
    assert_eq!(check(&results("", 0, &[2, 4])), Ok(()));
    assert!(matches!(check(&results("replay-1", 0, &[9])), Err(Rejection::Duplicate(_))));

    let queues: Vec<_> = state.queues().map(|(group, queue)| (group, queue.floor(), queue.next())).collect();
    assert_eq!(queues, [("g", 2, 6), ("h", 101, 102)]);
    let queue = state.queue("g").unwrap();
    let leases: Vec<_> = queue.leases().each().map(|(job, lease)| (job, lease.attempt)).collect();
    assert_eq!(leases, [(4, 2), (5, 1)]);
    let pending: Vec<_> = queue.pending().iter().map(|(job, at)| (*job, at.attempt, at.delay_ms)).collect();
    assert_eq!(pending, [(2, 1, 250)]);
    let (_, lease) = queue.leases().each().next().unwrap();
    assert_eq!((lease.owner.worker.as_str(), lease.owner.operator_id.as_str()), ("w-1", "rig-1"));
    assert_eq!((lease.owner.operator_version.as_str(), lease.owner.lease_ms), ("1.2.0", 30_000));
}

/// A state that uses every feature added in format 2, after one entry of format 1.
fn state_of_format_2() -> PartitionState {
    let results = |topic_id: &'static [u8], recoveries| {
        let source = StampSource {
            topic: "a.jobs".into(),
            group: "g".into(),
            topic_id: Bytes::from_static(topic_id),
            recoveries,
            ..Default::default()
        };
        let mut batch = data(0, 0, 0, 1, 0);
        batch.set_stamps(encode_stamps([(source, 7, 1)]));
        batch
    };
    let raise = Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 2 });
    let taken = |jobs: [(u64, u32); 2]| {
        Command::Grant(QueueGrant { ranges: ranges_of(jobs), worker: "w".into(), queue_id: 77, ..Default::default() })
    };
    let nack = |unstarted, reason: &str| {
        Command::Nack(QueueNack { ranges: ranges_of([(0, 1)]), delay_ms: 5, unstarted, reason: reason.into() })
    };
    let again =
        Command::Nack(QueueNack { ranges: ranges_of([(0, 2)]), reason: "exit status 3".into(), ..Default::default() });
    let entries = [
        results(b"", 0),
        commands("", vec![raise]),
        results(b"topic of 16 byte", 0),
        results(b"topic of 16 byte", 1),
        control(ControlRecord { partition_count: 3, ..Default::default() }),
        commands("g", vec![taken([(0, 1), (1, 1)]), nack(true, ""), grant([(0, 2)]), again]),
    ];
    let mut state = PartitionState::default();
    for (time_ms, mut batch) in (1_700_000_000_001..).zip(entries) {
        batch.header.time_ms = time_ms;
        state.apply(&batch).unwrap();
    }
    state
}

#[test]
fn format_2_checkpoint_matches_its_fixture() {
    let written = state_of_format_2().checkpoint();
    let bytes = state_fixture("partition-state-v2.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!((state.format(), state.partition_count()), (2, 3));
    let queue = state.queue("g").unwrap();
    assert_eq!(queue.id(), 77);
    let pending = &queue.pending()[&0];
    assert_eq!((pending.attempt, pending.history.unstarted()), (2, 1));
    assert_eq!(pending.history.reasons().iter().map(ToString::to_string).collect::<Vec<_>>(), ["exit status 3"]);
    assert_eq!(state.result_queues_if_over(0).len(), 3, "results are tracked per topic id and recovery");
}

/// A state that uses every circuit feature added in format 3.
fn state_of_format_3() -> PartitionState {
    use arqon_proto::wire::{
        Cursor, EdgeApply, EdgeCommand, EdgeDefinition, EdgeEnd, EdgeResume, EdgeStart, EdgeStop, EdgeTarget,
        edge_command::Command as OfEdge,
    };
    let raise = Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 3 });
    let of_edges = |edges: Vec<(u64, OfEdge)>| {
        let edges = edges.into_iter().map(|(edge_id, command)| EdgeCommand { edge_id, command: Some(command) });
        control(ControlRecord { edges: edges.collect(), ..Default::default() })
    };
    let target = |topic: &str, partition_count| {
        let topic_id = Bytes::from_static(b"topic of 16 byte");
        Some(EdgeTarget { topic: topic.into(), topic_id, partition_count, ..Default::default() })
    };
    let apply = |revision, partition_count| {
        let definition = EdgeDefinition {
            revision,
            circuit: "music".into(),
            edge: "loud".into(),
            target: target("nvm.jobs", partition_count),
            failed: target("music.failed", 1),
            language: 1,
            when: "data.volume > 3".into(),
            map: "{'file': data.file}".into(),
            key: "data.file".into(),
            schema: "nvm.job.v1".into(),
            results: "good".into(),
            job: None,
        };
        OfEdge::Apply(EdgeApply { definition: Some(definition), earliest: true, losses: 1, ..Default::default() })
    };
    let stop = |resumes| OfEdge::Stop(EdgeStop { resumes, offset: 5, reason: "it failed".into() });
    let resume = OfEdge::Resume(EdgeResume { resumes: 1, from: EdgeStart::Cursor.into(), losses: 2 });
    let cursors = vec![Cursor { edge_id: 1, offset: 2 }];
    // Outputs that other edges wrote to this partition. One of those edges is closed later.
    let outputs = |edge_id, partition, offset: u64, causes: &[u64]| {
        let source = StampSource { topic: "in".into(), partition, edge_id, hops: 1, ..Default::default() };
        let mut batch = data(0, 0, 0, causes.len() as u32, offset);
        batch.set_stamps(encode_stamps(causes.iter().map(|cause| (source.clone(), *cause, 0))));
        batch
    };
    let entries = [
        commands("", vec![raise]),
        of_edges(vec![(1, apply(1, 2)), (2, apply(1, 2)), (3, apply(1, 2))]),
        outputs(7, 0, 0, &[4, 9]),
        outputs(7, 1, 2, &[3]),
        outputs(8, 0, 3, &[1]),
        of_edges(vec![(1, apply(2, 4)), (2, stop(0)), (3, OfEdge::End(EdgeEnd {}))]),
        control(ControlRecord { cursors, closed_edges: vec![8], ..Default::default() }),
        of_edges(vec![(2, resume), (1, stop(0))]),
    ];
    after(entries)
}

#[test]
fn format_3_checkpoint_matches_its_fixture() {
    let written = state_of_format_3().checkpoint();
    let bytes = state_fixture("partition-state-v3.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!(state.format(), 3);
    assert!(state.edges().iter().map(|(id, _)| id).eq([1, 2]));
    let edge = state.edges().get(1).unwrap();
    let revisions: Vec<_> = edge.boundaries().iter().map(|at| at.definition.as_ref().unwrap().revision).collect();
    assert_eq!((edge.cursor(), revisions, edge.losses()), (2, vec![1, 2], 1));
    assert_eq!(edge.stopped().unwrap().reason, "it failed");
    let resumed = state.edges().get(2).unwrap();
    assert_eq!((resumed.resumes(), resumed.losses(), resumed.stopped()), (1, 2, None));
    assert!(state.derived().edges().eq([7]));
}

/// A state that uses every job feature added in format 4.
fn state_of_format_4() -> PartitionState {
    use arqon_proto::{
        encode_job_stamps, job_id_stamp,
        wire::{
            JobEnd, JobEndKind, JobOrigin, JobStamp, JobsCommand, OrderedJob, QueueEnd, QueueHold, QueuePass,
            QueuePause, RaiseFormatCommand, Withdrawal,
        },
    };
    let raise = Command::RaiseFormat(RaiseFormatCommand { format: 4 });
    let jobs = |jobs: Vec<JobStamp>| {
        let mut batch = data(0, 0, 0, jobs.len() as u32, 0);
        batch.set_stamps(encode_job_stamps(jobs.into_iter().map(|job| (job != JobStamp::default()).then_some(job))));
        batch
    };
    let plain = JobStamp::default();
    let due = |due_ms| JobStamp { due_ms, ..Default::default() };
    let with_id = || JobStamp { id: job_id_stamp("order-17").to_vec().into(), ..Default::default() };
    let moved = |first, offset, due_ms, now_ms| JobStamp {
        due_ms: now_ms,
        origin: Some(JobOrigin { first, offset, due_ms }),
        ..Default::default()
    };
    let end = |kind: JobEndKind, reason: &str| Some(JobEnd { kind: kind.into(), reason: reason.into() });
    let changes = JobsCommand {
        withdrawn: vec![Withdrawal { offset: 2, due_ms: 9_000, end: end(JobEndKind::Cancelled, "changed my mind") }],
        pauses: vec![QueuePause { group: "h".into(), paused: true }],
        ..Default::default()
    };
    let ordered = |offset| OrderedJob { offset, order: 7 };
    let first = QueueGrant {
        start: Some(0),
        ordered: vec![ordered(5)],
        ranges: ranges_of([(5, 1), (7, 1)]),
        ..Default::default()
    };
    let ended = QueueEnd { ranges: ranges_of([(7, 1)]), end: end(JobEndKind::Expired, "too late"), hold_ms: 0 };
    let entries = [
        commands("", vec![raise]),
        // Offsets 0 to 3 are scheduled, 4 has a priority, 5, 6 and 8 are ordered, and 9 duplicates the id of 7.
        jobs(vec![due(5_000), due(7_000), due(9_000), due(11_000)]),
        jobs(vec![
            JobStamp { priority: 3, ..Default::default() },
            plain.clone(),
            plain.clone(),
            with_id(),
            plain,
            with_id(),
        ]),
        // Job 0 is due, and job 1 is rewritten because it blocks retention.
        jobs(vec![moved(0, 0, 5_000, 0), moved(1, 1, 7_000, 7_000)]),
        control(ControlRecord { jobs: Some(changes), ..Default::default() }),
        commands(
            "g",
            vec![Command::Grant(first), Command::Hold(QueueHold { jobs: vec![ordered(8)] }), Command::End(ended)],
        ),
        commands(
            "replay/again@7",
            vec![Command::Pass(QueuePass { end: 3, start: 1, queue_id: 77, ..Default::default() }), grant([(4, 1)])],
        ),
    ];
    after(entries)
}

#[test]
fn format_4_checkpoint_matches_its_fixture() {
    let written = state_of_format_4().checkpoint();
    let bytes = state_fixture("partition-state-v4.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    let jobs = state.jobs();
    assert_eq!(jobs.due(u64::MAX).collect::<Vec<_>>(), [(7_000, 11), (11_000, 3)]);
    assert_eq!([jobs.current_offset(0), jobs.current_offset(1), jobs.current_offset(4)], [10, 11, 4]);
    assert_eq!(
        (jobs.is_parked(9), jobs.is_parked(7), jobs.is_paused("h"), jobs.is_paused("g")),
        (true, false, true, false)
    );
    assert_eq!(jobs.offset_of_id(&arqon_proto::job_id_stamp("order-17")), Some(7));
    assert_eq!(jobs.withdrawn()[&2].end.as_ref().unwrap().reason, "changed my mind");
    let queue = state.queue("g").unwrap();
    assert_eq!((queue.next(), queue.next_of(3), queue.floor()), (8, 0, 4));
    assert!(queue.order().is_held(8) && queue.order().is_busy(7));
    assert_eq!(queue.pending()[&7].end.as_ref().unwrap().reason, "too late");
    let replay = state.queue("replay/again@7").unwrap();
    assert_eq!((replay.id(), replay.next(), replay.floor(), replay.job_count()), (77, 5, 4, 1));
}

/// Artifact references, added in format 5.
fn state_of_format_5() -> PartitionState {
    use arqon_proto::{
        encode_job_stamps,
        wire::{JobStamp, RaiseFormatCommand},
    };
    let hours = |hours: u64| 1_700_000_000_000 + hours * 3_600_000;
    let referencing = |artifacts_ms| {
        let mut batch = data(0, 0, 0, 1, 0);
        batch.set_stamps(encode_job_stamps([Some(JobStamp { artifacts_ms, ..Default::default() })]));
        batch
    };
    let log_start = Some(LogStart { term: 1, index: 2, offset: 1 });
    let entries = [
        commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 5 })]),
        referencing(hours(1)),
        referencing(hours(7)),
        referencing(hours(5)),
        referencing(hours(6)),
        control(ControlRecord { log_start, ..Default::default() }),
    ];
    after(entries)
}

#[test]
fn format_5_checkpoint_matches_its_fixture() {
    let written = state_of_format_5().checkpoint();
    let bytes = state_fixture("partition-state-v5.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!(state.format(), 5);
    let first_ms = state.oldest_artifact_ms(|_| true).unwrap();
    assert!((1_700_000_000_000 + 4 * 3_600_000..=1_700_000_000_000 + 5 * 3_600_000).contains(&first_ms));
}

/// Crash counts and the key hold of a cancelled job, with format 7.
fn state_of_format_7() -> PartitionState {
    use arqon_proto::wire::{JobEnd, QueueEnd, RaiseFormatCommand};
    let crash = QueueExpire { ranges: ranges_of([(0, 1), (1, 1)]), crashed: true, ..Default::default() };
    let end = Some(JobEnd { reason: "superseded".into(), ..Default::default() });
    let cancel = QueueEnd { ranges: ranges_of([(2, 1)]), end, hold_ms: 30_000 };
    after([
        commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 7 })]),
        data(1, 0, 0, 3, 0),
        commands("g", vec![grant((0..3).map(|job| (job, 1))), Command::Expire(crash)]),
        commands("g", vec![grant([(1, 2)]), Command::End(cancel)]),
    ])
}

#[test]
fn format_7_checkpoint_matches_its_fixture() {
    let written = state_of_format_7().checkpoint();
    let bytes = state_fixture("partition-state-v7.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.checkpoint(), state.format()), (bytes.to_vec().into(), 7));
    let queue = state.queue("g").unwrap();
    let pending: Vec<_> = queue.pending().iter().map(|(job, at)| (*job, at.history.crashes(), at.hold_ms)).collect();
    assert_eq!(pending, [(0, 1, 0), (2, 0, 30_000)]);
    assert_eq!(queue.leases().each().map(|(job, lease)| (job, lease.attempt)).collect::<Vec<_>>(), [(1, 2)]);
}

/// A rig with format 8. Job 0 has fired and its lease has expired, job 1 is reported, a replay has fired job 0 again, and
/// job 2 is firing.
fn state_of_format_8() -> PartitionState {
    use arqon_proto::wire::{
        Budget, BudgetChange, Cost, RaiseFormatCommand, RigCommand, RigFire, RigHolder, RigReport,
        rig_command::Command as OfRig,
    };
    let of_rig = |commands: Vec<OfRig>| {
        let rig = commands.into_iter().map(|command| RigCommand { command: Some(command) });
        control(ControlRecord { rig: rig.collect(), ..Default::default() })
    };
    let acquire = |group: &str, offset| {
        let group = group.into();
        let worker = "w-1".into();
        OfRig::Acquire(RigHolder { group, offset, attempt: 1, worker, lease_ms: 30_000, ..Default::default() })
    };
    let cost = |microjoules| Some(Cost { runs: 1, microjoules, microseconds: 500 });
    let fire = || OfRig::Fire(RigFire { number: 1, worst_case: cost(100), repeatable: false });
    let report = || OfRig::Report(RigReport { number: 1, used: cost(40), unfired: false });
    let limits = Some(Budget { runs: Some(10), microjoules: Some(1_000), microseconds: None });
    after([
        commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 8 })]),
        data(1, 0, 0, 4, 0),
        of_rig(vec![OfRig::Budget(BudgetChange { limits, reset: 77 })]),
        commands("g", vec![grant([(0, 1)])]),
        of_rig(vec![acquire("g", 0), fire()]),
        commands("g", vec![Command::Expire(QueueExpire { ranges: ranges_of([(0, 1)]), ..Default::default() })]),
        of_rig(vec![OfRig::Release(true)]),
        commands("g", vec![grant([(1, 1)])]),
        of_rig(vec![acquire("g", 1), fire(), report()]),
        commands("g", vec![Command::Ack(QueueAck { ranges: ranges_of([(1, 1)]) })]),
        of_rig(vec![acquire("replay/better@1", 0), fire(), report(), OfRig::Release(true)]),
        commands("g", vec![grant([(2, 1)])]),
        of_rig(vec![acquire("g", 2), fire()]),
    ])
}

#[test]
fn format_8_checkpoint_matches_its_fixture() {
    use arqon_proto::wire::{Cost, JobEndKind};
    let written = state_of_format_8().checkpoint();
    let bytes = state_fixture("partition-state-v8.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.checkpoint(), state.format()), (bytes.to_vec().into(), 8));
    let rig = state.rig();
    let status = state.rig().status();
    assert_eq!(rig.holder().map(|holder| (holder.offset, holder.firing, holder.marked_by)), Some((2, true, 1)));
    assert_eq!(status.spent, Some(Cost { runs: 4, microjoules: 280, microseconds: 2_000 }));
    assert_eq!((status.budget.unwrap().runs, status.unreported, status.reset), (Some(10), 1, 77));
    let fired = |group| (0..4).filter(|job| rig.has_fired(group, *job)).collect::<Vec<_>>();
    assert_eq!((fired("g"), fired("replay/better@1")), (vec![0, 1, 2], vec![0]));
    let end = state.queue("g").unwrap().pending()[&0].end.as_ref().unwrap();
    assert_eq!(end.kind(), JobEndKind::EffectUnknown);
}

/// With format 9, a leased job and one that waits for a retry both name the operator version of their last attempt.
#[test]
fn format_9_checkpoint_matches_its_fixture() {
    let Command::Grant(both) = grant([(0, 1), (1, 1)]) else { unreachable!() };
    let state = after([
        commands("", vec![Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 9 })]),
        data(1, 0, 0, 2, 0),
        commands("g", vec![Command::Grant(QueueGrant { operator: "nvm@1.2.0".into(), ..both })]),
        commands("g", vec![Command::Expire(QueueExpire { ranges: ranges_of([(0, 1)]), ..Default::default() })]),
    ]);
    let written = state.checkpoint();
    let bytes = state_fixture("partition-state-v9.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.checkpoint(), state.format()), (bytes.to_vec().into(), 9));
    let queue = state.queue("g").unwrap();
    assert_eq!([&*queue.pending()[&0].operator, &*queue.leases().get(1).unwrap().owner.operator], ["nvm@1.2.0"; 2]);
}

/// With format 10: a job in a lane that was granted out of order and has reported, a join, and a schedule's firings.
#[test]
fn format_10_checkpoint_matches_its_fixture() {
    use arqon_proto::wire::{JobReport, JobStamp, JobsCommand, Progress, ScheduleFiring, ScheduleSkip};
    let firing = |time_ms| ScheduleFiring { schedule: "nightly".into(), time_ms };
    let fired = || JobStamp { firing: Some(firing(5_000).into()), ..Default::default() };
    let routed = JobStamp { needs: "big,gpu".into(), share: 7, priority: 1, ..Default::default() };
    let join = JobStamp { join: true, due_ms: 1_800_000_000_000, ..Default::default() };
    let stamps = arqon_proto::encode_job_stamps([fired(), fired(), routed, join].map(Some));
    let Command::Grant(out_of_order) = grant([(2, 1)]) else { unreachable!() };
    let progress = Some(Progress { done: 3, total: 10, message: "epoch 3".into() });
    let group = "g".into();
    let log = "loss 0.4\n".into();
    let report = JobReport { group, offset: 2, first: 2, delivery: 1, log, log_end: 9, progress, ..Default::default() };
    let skipped_firings = vec![ScheduleSkip { firing: Some(firing(6_000)), reason: "overlap".into() }];
    let jobs = Some(JobsCommand { reports: vec![report.clone()], skipped_firings, ..Default::default() });
    let state = after([
        commands("", vec![Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 10 })]),
        Batch { stamps, ..data(1, 0, 0, 4, 0) },
        commands("g", vec![Command::Grant(QueueGrant { any_order: true, start: Some(0), ..out_of_order })]),
        control(ControlRecord { jobs, ..Default::default() }),
    ]);
    let written = state.checkpoint();
    let bytes = state_fixture("partition-state-v10.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.checkpoint(), state.format()), (bytes.to_vec().into(), 10));
    let jobs = state.jobs();
    let queue = state.queue("g").unwrap();
    assert_eq!((queue.next(), queue.any_order_end(), queue.is_leased(2, 1)), (0, 3, true));
    assert_eq!(queue.report(2), Some(&JobReport { log: String::new(), ..report }));
    assert_eq!((&*jobs.lanes().needs_of(2), jobs.joins().min()), ("big,gpu", Some(3)));
    let nightly = jobs.firings().get("nightly").unwrap();
    assert_eq!((nightly.time_ms, nightly.job, nightly.skipped_count, jobs.is_parked(1)), (6_000, Some(0), 1, true));
    assert!(state.report_zones().entries_of(2).is_some());
}

/// With format 11: a page and an object in the archive, a local start, and one entry that is not uploaded.
#[test]
fn format_11_checkpoint_matches_its_fixture() {
    use arqon_proto::wire::{
        ArchiveBegin, ArchiveCommand, ArchiveObject, Extent, ExtentPage, archive_command::Command as OfArchive,
    };
    let of_archive = |command| {
        control(ControlRecord { archive: Some(ArchiveCommand { command: Some(command) }), ..Default::default() })
    };
    let extent = |name: &str, level, [first_index, last_index, first_offset, next_offset]: [u64; 4]| Extent {
        first_index,
        last_index,
        last_term: 1,
        first_offset,
        next_offset,
        last_time_ms: 1_700_000_000_001 + last_index,
        size: 100,
        level,
        object: Some(ArchiveObject { name: format!("partitions/6/{name}"), size: 90, crc: 0xc0ffee }),
    };
    let extents = vec![extent("2.page", 1, [0, 2, 0, 3]), extent("3.log", 0, [3, 3, 3, 5])];
    let local_start = LogStart { term: 1, index: 2, offset: 3 };
    let mut entries = [
        commands("", vec![Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 11 })]),
        of_archive(OfArchive::Begin(ArchiveBegin { archive_id: 77, size: 200 })),
        data(1, 0, 0, 3, 0),
        data(1, 0, 3, 2, 3),
        of_archive(OfArchive::Append(ExtentPage { extents: extents.clone() })),
        of_archive(OfArchive::LocalStart(local_start)),
        data(1, 0, 5, 1, 5),
    ];
    (0..).zip(&mut entries).for_each(|(index, entry)| entry.header.index = arqon_proto::RaftIndex(index));
    let pending_size = entries[6].header.batch_size() as u64;
    let written = after(entries).checkpoint();
    let bytes = state_fixture("partition-state-v11.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.checkpoint(), state.format()), (bytes.to_vec().into(), 11));
    let (archived, index) = state.archived().map(|archived| (archived, &archived.index)).unwrap();
    assert_eq!((index.archive_id, &index.extents, index.local_start), (77, &extents, Some(local_start)));
    assert_eq!((index.next_index, index.next_offset, archived.changed_index), (4, 5, 6));
    assert_eq!((archived.pending_size, archived.pending_since_ms), (pending_size, 1_700_000_000_007));
}

/// A job that expires and holds an artifact, its retry, a second retry of the same run, and a retry of the retry.
#[test]
fn format_12_checkpoint_matches_its_fixture() {
    use arqon_proto::{
        encode_job_stamps,
        wire::{ArtifactHold, JobStamp, RaiseFormatCommand},
    };
    let holds = vec![ArtifactHold { topic: "a.artifacts".into(), time_ms: 3_600_000, until_derived: false }];
    let job = JobStamp { expires_ms: u64::MAX, artifacts_ms: 3_600_000, holds, ..Default::default() };
    let retry = |run| JobStamp { retry_of: Some(run), ..Default::default() };
    let mut jobs = data(0, 0, 0, 4, 0);
    jobs.set_stamps(encode_job_stamps([job, retry(0), retry(0), retry(1)].map(Some)));
    let written =
        after([commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 12 })]), jobs]).checkpoint();
    let bytes = state_fixture("partition-state-v12.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!((state.jobs().latest_run(0), state.jobs().is_parked(2)), (3, true));
    assert!(state.jobs().expiring().iter().eq([0]));
    assert_eq!(state.oldest_artifact_ms(|topic| topic == "a.artifacts"), Some(3_600_000));
}

/// A pulse that was left open, one that was closed, and a failed hook.
#[test]
fn format_13_checkpoint_matches_its_fixture() {
    use arqon_proto::wire::{
        ClosePulses, OpenPulse, RaiseFormatCommand, RigCommand, RigFire, RigHolder, rig_command::Command as OfRig,
    };
    let pulse = RigFire { number: 1, worst_case: None, repeatable: true };
    let holder = RigHolder {
        worker: "w-1".into(),
        operator_type: "lamp".into(),
        pulse: Some(pulse),
        firing: true,
        ..Default::default()
    };
    let open = OpenPulse { id: 2, holder: Some(holder.clone()), reason: "killed".into(), ..Default::default() };
    let rig = [
        OfRig::Open(OpenPulse { recoveries: 1, ..Default::default() }),
        OfRig::Acquire(holder),
        OfRig::Fire(pulse),
        OfRig::Open(open.clone()),
        OfRig::Release(true),
        OfRig::SilenceFailed("unplugged".into()),
        OfRig::Close(ClosePulses { first: 0, last: 1, used: None }),
    ];
    let rig = rig.map(|command| RigCommand { command: Some(command) }).to_vec();
    let raise = commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 13 })]);
    let written = after([raise, control(ControlRecord { rig, ..Default::default() })]).checkpoint();
    let bytes = state_fixture("partition-state-v13.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    let status = state.rig().status();
    assert_eq!((&status.open, status.recoveries, status.unreported), (&vec![open], 1, 1));
    assert_eq!((&*status.silence_error, &*status.operator_types[0]), ("unplugged", "lamp"));
}

/// A replay that has skipped jobs in two entries.
#[test]
fn format_14_checkpoint_matches_its_fixture() {
    use arqon_proto::wire::{QueuePass, RaiseFormatCommand, ReplaySkips};
    let skips = |count| ReplaySkips { filter_errors: count, unmet_needs: count, needs: "gpu".into(), retried: count };
    let pass = |end| {
        let pass = QueuePass { end, start: 0, queue_id: 77, skips: Some(skips(1)), ..Default::default() };
        commands("replay/again@7", vec![Command::Pass(pass)])
    };
    let raise = commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 14 })]);
    let written = after([raise, data(0, 0, 0, 6, 0), pass(3), pass(6)]).checkpoint();
    let bytes = state_fixture("partition-state-v14.bin", &written);
    assert_eq!(bytes, written);
    assert_eq!(PartitionState::restore(&bytes).unwrap().queue("replay/again@7").unwrap().skips(), Some(&skips(2)));
}

/// A Kafka group with two members and an offset.
#[test]
fn format_16_checkpoint_matches_its_fixture() {
    use crate::consumers::kafka::tests::{commit, group, store};
    let raise = commands("", vec![Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 16 })]);
    let kafka_groups = vec![store(3, 2), commit(Some(3), 5)];
    let written = after([raise, control(ControlRecord { kafka_groups, ..Default::default() })]).checkpoint();
    let bytes = state_fixture("partition-state-v16.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    assert_eq!(state.consumers().kafka_group("lab", "g").unwrap().members.len(), 2);
    assert_eq!(group(state.consumers()).committed(0), Some(5));
}

/// A base of two parts, a trim, and the first part of the next base.
#[test]
fn format_17_checkpoint_matches_its_fixture() {
    use crate::compaction::tests::{apply, install, part};
    use arqon_proto::wire::{
        RaiseFormatCommand,
        compaction_command::Command::{Start, TrimFor},
    };
    let mut written = after([commands("", vec![Command::RaiseFormat(RaiseFormatCommand { format: 17 })])]);
    apply(&mut written, [part(0, 20), part(1, 50), install(0, 2), TrimFor(12), Start(30), part(0, 55)]);
    let bytes = state_fixture("partition-state-v17.bin", &written.checkpoint());
    assert_eq!(bytes, written.checkpoint());
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    let view = state.compacted().unwrap();
    assert_eq!((view.start, view.end(), view.trimmed_for, view.parts_from(30)[0].index), (30, 50, 12, 11));
}

#[test]
fn format_18_entry_with_embedded_commands_has_the_effect_of_two_entries() {
    let before = || [data(0, 0, 0, 1, 0), commands("g", vec![grant([(0, 1)])])];
    let next = commands("g", vec![grant([(1, 1)]), Command::Ack(QueueAck { ranges: ranges_of([(0, 1)]) })]);
    let plain = data(0, 0, 0, 1, 1);
    let mut entry = plain.clone();
    entry.embed_control(&next.records);
    assert_eq!(state_fixture("embedded-control-v18.bin", &entry.stamps), entry.stamps);
    assert!(decode_stamps(&entry.stamps, 1).unwrap().is_none());

    let embedded = after(before().into_iter().chain([entry.clone(), control(ControlRecord::default())]));
    assert!(embedded.is_settled(0) && embedded.queue("g").unwrap().is_leased(1, 1));
    assert_eq!(embedded.checkpoint(), after(before().into_iter().chain([plain.clone(), next])).checkpoint());
    entry.clear_control();
    assert_eq!(entry, plain);
}

#[test]
fn format_20_entry_with_embedded_commands_keeps_the_stamps_of_its_jobs() {
    use arqon_proto::wire;
    let raise = || commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format: 20 })]);
    let before = || [raise(), data(0, 0, 0, 1, 0), commands("g", vec![grant([(0, 1)])])];
    let next = commands("g", vec![grant([(1, 1)])]);
    let job = wire::JobStamp { id: vec![7; 16].into(), ..Default::default() };
    let mut plain = data(0, 0, 0, 1, 1);
    plain.set_stamps(arqon_proto::encode_job_stamps([Some(job.clone())]));
    let mut entry = plain.clone();
    entry.embed_control(&next.records);
    assert_eq!(state_fixture("embedded-control-v20.bin", &entry.stamps), entry.stamps);
    assert_eq!(decode_stamps(&entry.stamps, 1).unwrap(), decode_stamps(&plain.stamps, 1).unwrap());

    let embedded = after(before().into_iter().chain([entry.clone(), control(ControlRecord::default())]));
    assert!(embedded.jobs().offset_of_id(&job.id) == Some(1) && embedded.queue("g").unwrap().is_leased(1, 1));
    assert_eq!(embedded.checkpoint(), after(before().into_iter().chain([plain.clone(), next])).checkpoint());
    entry.clear_control();
    assert_eq!(entry, plain);

    let state = after(before());
    let is_plain = |jobs: &[wire::JobStamp]| {
        state.delivers_in_log_order(&arqon_proto::encode_job_stamps(jobs.iter().cloned().map(Some)))
    };
    assert!(state.delivers_in_log_order(&plain.stamps));
    assert!(!embedded.delivers_in_log_order(&plain.stamps), "the id is known");
    assert!(!after([]).delivers_in_log_order(&plain.stamps), "older nodes would ignore the stamps");
    assert!(!is_plain(&[job.clone(), job.clone()]));
    assert!(!is_plain(&[wire::JobStamp { due_ms: 1, ..job }]));
}

/// Job 4 has a result from before the upgrade, and job 7 hands over after it.
#[test]
fn format_18_handovers_match_their_fixture() {
    use arqon_proto::wire;
    let result = |job: u64, step: Option<&str>| {
        let source =
            wire::StampSource { topic: "a.jobs".into(), handover_to: step.map(str::to_owned), ..Default::default() };
        let mut builder = arqon_proto::BatchBuilder::new();
        builder.push(&Default::default()).unwrap();
        let mut batch = builder.build(arqon_proto::Compression::None, None);
        batch.set_stamps(arqon_proto::encode_stamps([(source, job, 1)]));
        batch
    };
    let upgrade = || commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })]);
    assert_eq!(after([result(4, None), upgrade(), result(5, None)]).handover_end("a.jobs"), 5);
    let written = after([result(4, None), upgrade(), result(7, Some("b.jobs")), result(8, None)]).checkpoint();
    let bytes = state_fixture("partition-state-v18-handovers.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.handover_end("a.jobs"), state.handover_targets().end()), (8, Some(2)));
    assert_eq!(state.handover_targets().topics(), ["b.jobs"]);
}

/// The stamps also fix the hash of a version, which must be the same in every release.
#[test]
fn format_18_pins_match_their_fixture() {
    use arqon_proto::{encode_job_stamps, pin_of, wire};
    let step = |version: &str, due_ms: u64| {
        Some(wire::JobStamp { pin: pin_of("search", version), due_ms, ..Default::default() })
    };
    let mut jobs = data(0, 0, 0, 4, 0);
    jobs.set_stamps(encode_job_stamps([step("1", 0), None, step("2", 0), step("1", 5_000)]));
    assert_eq!(state_fixture("pin-stamps-v18.bin", &jobs.stamps), jobs.stamps);
    let upgrade = commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })]);
    let written = after([upgrade, jobs]).checkpoint();
    let bytes = state_fixture("partition-state-v18-pins.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(state.checkpoint(), bytes);
    let pinned = |version: &str| Vec::from_iter(state.jobs().pinned_to(pin_of("search", version)).unwrap().iter());
    assert_eq!(["1", "2"].map(pinned), [vec![0, 3], vec![2]]);
}

/// Two records are from before the upgrade.
#[test]
fn format_18_time_index_matches_its_fixture() {
    let timed = |highest_ms| {
        let mut batch = data(0, 0, 0, 3, 0);
        batch.header.records_size = 600_000;
        batch.header.timestamps = arqon_proto::BatchTimestamps::Created { highest_ms, has_batch_time: false };
        batch
    };
    let upgrade = commands("", vec![Command::RaiseFormat(arqon_proto::wire::RaiseFormatCommand { format: 18 })]);
    let written = after([data(0, 0, 0, 2, 0), upgrade, timed(9), timed(7), timed(5)]).checkpoint();
    let bytes = state_fixture("partition-state-v18-time-index.bin", &written);
    assert_eq!(bytes, written);
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!(Vec::from_iter(state.time_index().bounds(0..11)), [(0..2, i64::MAX), (2..8, 9), (8..11, 5)]);
}

/// Job 2 is submitted under a clock that is a month ahead.
#[test]
fn format_19_time_hold_matches_its_fixture() {
    use arqon_proto::{encode_job_stamps, wire};
    const MONTH_MS: u64 = 30 * 86_400_000;
    let apply = |state: &mut PartitionState, mut batch: Batch, offset, time_ms| {
        batch.header.base_offset = Offset(offset);
        batch.header.time_ms = time_ms;
        state.apply(&batch).unwrap();
    };
    let job = |id: u8| {
        let mut batch = data(0, 0, 0, 1, 0);
        batch.set_stamps(encode_job_stamps([Some(wire::JobStamp { id: vec![id; 16].into(), ..Default::default() })]));
        batch
    };
    let hold = |time_ms| control(ControlRecord { held_time_ms: Some(time_ms), ..Default::default() });
    let known = |state: &PartitionState| [1, 2].map(|id| state.jobs().offset_of_id(&[id; 16]));
    let mut state = after([commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format: 19 })])]);
    apply(&mut state, job(1), 0, 1_000);
    apply(&mut state, hold(2_000), 1, MONTH_MS);
    apply(&mut state, job(2), 1, MONTH_MS);
    let bytes = state_fixture("partition-state-v19.bin", &state.checkpoint());
    assert_eq!(bytes, state.checkpoint());
    let mut state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.held_time_ms(), known(&state)), (Some(2_000), [Some(0), Some(1)]));
    apply(&mut state, hold(0), 2, MONTH_MS);
    apply(&mut state, job(3), 2, MONTH_MS);
    assert_eq!((state.held_time_ms(), known(&state)), (None, [None, Some(1)]), "the time is accepted");
}

#[test]
fn format_20_matches_its_fixture() {
    let raise = |format| wire::QueueCommand {
        group: String::new(),
        command: Some(Command::RaiseFormat(wire::RaiseFormatCommand { format })),
    };
    let pulse = wire::OpenPulse { reason: "upgraded".into(), ..Default::default() };
    let rig = vec![wire::RigCommand { command: Some(wire::rig_command::Command::Open(pulse)) }];
    let job = |id: u8, payload_digest, parent: Option<u64>| {
        let id_parent = parent.map(|offset| wire::JobParent { topic: "a.jobs".into(), partition: 2, offset });
        Some(wire::JobStamp { id: vec![id; 16].into(), payload_digest, id_parent, ..Default::default() })
    };
    let mut jobs = data(0, 0, 0, 5, 0);
    jobs.set_stamps(arqon_proto::encode_job_stamps([
        job(1, None, Some(8)),
        job(2, None, Some(9)),
        job(3, None, Some(9)),
        job(4, Some(77), None),
        job(5, None, None),
    ]));
    let release = wire::JobIdRelease { time_ms: 0, derived_end: 2, open_parents: to_bytes(&[8].into_iter().collect()) };
    let state = after([
        control(ControlRecord { queue: vec![raise(11)], ..Default::default() }),
        control(ControlRecord { queue: vec![raise(20)], rig, job_id_secret: vec![6; 32].into(), ..Default::default() }),
        jobs,
        control(ControlRecord { job_id_release: Some(release), ..Default::default() }),
    ]);
    let bytes = state_fixture("partition-state-v20.bin", &state.checkpoint());
    assert_eq!(bytes, state.checkpoint());
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!((state.format(), state.rig().status().open.len()), (20, 1));
    let ids = state.jobs().ids();
    let known = [1, 2, 3, 4, 5].map(|id| ids.find(&[id; 16]));
    assert_eq!(known, [Some((0, None)), None, Some((2, None)), Some((3, Some(77))), Some((4, None))]);
    assert_eq!(ids.secret().unwrap()[..], [6; 32]);
}

#[test]
fn ended_jobs_of_format_20_match_their_fixture() {
    let raise = |format| commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format })]);
    let deleted = |format| {
        let ack = Command::Ack(wire::QueueAck { ranges: ranges_of([(0, 1), (2, 1)]) });
        let grant = QueueGrant { ranges: ranges_of([(0, 1), (1, 1), (2, 1)]), ..Default::default() };
        after([raise(format), commands("g", vec![Command::Grant(grant), ack, Command::Delete(wire::QueueDelete {})])])
    };
    assert!(!deleted(19).has_had_groups());
    let bytes = state_fixture("partition-state-v20-ended-jobs.bin", &deleted(20).checkpoint());
    assert_eq!(bytes, deleted(20).checkpoint());
    let state = PartitionState::restore(&bytes).unwrap();
    assert_eq!([0, 1, 2, 3].map(|job| state.is_settled(job)), [true, false, true, false]);
}

/// The steps of job 0 and of a replay of job 300 are flushed. Then job 0 stores a large checkpoint.
#[test]
fn steps_of_format_20_match_their_fixture() {
    use wire::{JobsCommand, StepRecord, StepState};
    let apply = |state: &mut PartitionState, index, jobs| {
        let mut entry = control(ControlRecord { jobs: Some(jobs), ..Default::default() });
        (entry.header.index.0, entry.header.base_offset) = (index, Offset(301));
        state.apply(&entry).unwrap();
    };
    let step = |job, group: &str| StepRecord { job, group: group.into(), ..Default::default() };
    let replay = format!("{REPLAY_GROUP}r");
    let raise = commands("", vec![Command::RaiseFormat(wire::RaiseFormatCommand { format: 20 })]);
    let mut state = after([raise, data(0, 0, 0, 301, 0)]);
    apply(&mut state, 3, JobsCommand { steps: vec![step(0, "g"), step(300, &replay)], ..Default::default() });
    let step_index = state.step_index().recent(0..301).cloned().collect();
    let checkpoint = StepRecord { state: StepState::Checkpoint.into(), checkpoint_count: 2, ..step(0, "g") };
    let hold = wire::ArtifactHold { topic: "a.artifacts".into(), time_ms: 7_200_000, until_derived: false };
    let steps = vec![step(0, "g"), checkpoint];
    apply(&mut state, 4, JobsCommand { step_index, steps, step_holds: vec![hold], ..Default::default() });
    let bytes = state_fixture("partition-state-v20-steps.bin", &state.checkpoint());
    assert_eq!(bytes, state.checkpoint());
    let state = PartitionState::restore(&bytes).unwrap();
    let index = state.step_index();
    assert_eq!(Vec::from_iter(index.recent(0..301).map(|job| (&job.entries[..], job.checkpoint))), [(&[4][..], 4)]);
    let flushed =
        [("g", 0), ("g", 300), (&*replay, 300)].map(|(group, job)| index.flushed(group, job..job + 1).count());
    assert_eq!((flushed, state.oldest_artifact_ms(|_| true)), ([1, 0, 1], Some(7_200_000)));
}
