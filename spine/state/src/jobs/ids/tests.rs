use std::time::Instant;

use arqon_proto::wire::JobParent;
use roaring::RoaringTreemap;

use super::*;
use crate::to_bytes;

const DAY_MS: u64 = limits::JOB_ID_EXPIRY_MS;
const RECENT_COUNT: u64 = limits::RECENT_JOB_ID_COUNT as u64;

fn id(number: u64) -> Id {
    u128::from(number).to_le_bytes()
}

fn plain(number: u64) -> JobStamp {
    JobStamp { id: id(number).to_vec().into(), ..Default::default() }
}

fn given(number: u64) -> JobStamp {
    JobStamp { payload_digest: Some(7), ..plain(number) }
}

fn derived(number: u64, parent: u64) -> JobStamp {
    JobStamp { id_parent: Some(JobParent { topic: "a.jobs".into(), partition: 1, offset: parent }), ..plain(number) }
}

/// Does what the leader does, given the open parents.
fn release(ids: &mut Ids, time_ms: u64, open: &[u64]) {
    let due = ids.due(time_ms);
    let open: RoaringTreemap =
        due.parents.iter().flat_map(|parents| open.iter().map(|offset| parents.number_of(*offset))).collect();
    ids.release(&JobIdRelease { time_ms, derived_end: due.end, open_parents: to_bytes(&open) });
}

#[test]
fn an_id_of_a_caller_lasts_for_a_day_whatever_else_the_queue_carries() {
    let mut ids = Ids::default();
    ids.register(&given(0), 0, 1_000);
    for number in 1..=3 * (RECENT_COUNT + 1) {
        let job = [given, plain, |number| derived(number, 5)][number as usize % 3](number);
        assert_eq!(ids.register(&job, number, 2_000), None);
    }
    release(&mut ids, DAY_MS + 999, &[]);
    assert_eq!([0, 1, 2, 4, 5].map(|number| ids.offset_of(&id(number))), [Some(0), None, None, Some(4), Some(5)]);
    assert_eq!(ids.given_count() as u64, RECENT_COUNT + 2);
    assert!(ids.has_expired(DAY_MS + 1_000));
    release(&mut ids, DAY_MS + 2_000, &[]);
    assert_eq!((ids.size(), ids), (0, Ids::default()));
}

#[test]
fn a_derived_id_lasts_while_its_parent_is_open() {
    let mut ids = Ids::default();
    for (number, parent) in [(0, 5), (1, 6), (2, 7)] {
        ids.register(&derived(number, parent), number, 0);
    }
    let known = |ids: &Ids| [0, 1, 2].map(|number| ids.offset_of(&id(number)).is_some());
    release(&mut ids, DAY_MS - 1, &[]);
    assert_eq!(known(&ids), [true; 3]);
    release(&mut ids, 9 * DAY_MS, &[5, 7]);
    assert_eq!(known(&ids), [true, false, true]);
    let mut ids = Ids::decode(&ids.encode()).unwrap();
    release(&mut ids, 9 * DAY_MS, &[7]);
    assert_eq!(known(&ids), [false, false, true]);
    release(&mut ids, 9 * DAY_MS, &[]);
    assert_eq!(ids, Ids::default());
}

#[test]
fn a_queue_can_raise_the_number_of_recent_ids() {
    let mut ids = Ids::default();
    ids.set_recent_count_max(RECENT_COUNT as u32 + 1);
    (0..RECENT_COUNT + 2).for_each(|number| _ = ids.register(&plain(number), number, 1));
    ids.expire(1);
    assert_eq!([0, 1].map(|number| ids.offset_of(&id(number))), [None, Some(1)]);
}

#[test]
#[ignore = "a measurement that needs 1 GB; run it with --release and --nocapture"]
#[expect(clippy::disallowed_methods, reason = "it prints rates, and runs in no simulation")]
fn ten_million_ids_take_at_most_40_bytes_each() {
    let count = limits::JOB_ID_COUNT_MAX as u64;
    let mut started = Instant::now();
    let mut report = |what: &str| {
        let time = std::mem::replace(&mut started, Instant::now()).elapsed();
        println!("{what}: {time:.2?}, {:.1} million ids/s", count as f64 / time.as_secs_f64() / 1e6);
    };
    let mut ids = Ids::default();
    assert!((0..count).all(|number| ids.register(&given(number), number, number).is_none()));
    report("insert");
    assert!((0..count).all(|number| ids.offset_of(&id(number)) == Some(number)));
    report("find");
    let checkpoint = ids.encode();
    report("encode");
    assert_eq!(Ids::decode(&checkpoint).unwrap().given_count() as u64, count);
    report("decode");
    for number in count..2 * count {
        ids.register(&given(number), number, number);
        ids.expire(DAY_MS + number - count);
    }
    report("insert and expire");
    let size = ids.size() as f64 / ids.given_count() as f64;
    println!("{} MiB, {size:.1} bytes per id", ids.size() >> 20);
    assert!(size <= 40.0);
}
