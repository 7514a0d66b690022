//! Idempotent produce: retried batches, and different batches with the same sequence numbers.

use std::collections::HashSet;

use arqon_proto::{
    Batch, BatchBuilder, Compression, Offset, ProducerStamp, Record,
    wire::{self, ErrorCode},
};

use super::cluster::*;
use crate::{Partition, PartitionSpec, TrimBefore};

const ID: [u8; 16] = [7; 16];

fn batch(epoch: u32, base_sequence: u64, payloads: &[&str]) -> Batch {
    compressed_batch(Compression::None, epoch, base_sequence, payloads)
}

fn compressed_batch(compression: Compression, epoch: u32, base_sequence: u64, payloads: &[&str]) -> Batch {
    let mut builder = BatchBuilder::new();
    for payload in payloads {
        builder.push(&Record { payload: payload.to_string().into(), ..Default::default() }).unwrap();
    }
    builder.build(compression, Some(ProducerStamp { id: ID, epoch, base_sequence }))
}

/// Produces a batch that must fail. Returns the error code and the offsets of the duplicates.
async fn answer(events: &Partition, batch: Batch) -> (ErrorCode, Vec<Option<u64>>) {
    let failure = events.produce(produce_to(EVENTS), batch).await.unwrap_err();
    (failure.code(), failure.to_wire().duplicates.iter().map(|known| known.offset).collect())
}

async fn write(events: &Partition, batch: Batch) -> u64 {
    events.produce(produce_to(EVENTS), batch).await.unwrap().base_offset
}

/// A service restarts with the same producer id, and sequences from 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_same_events_are_duplicates() {
    let mut cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    let long = "long ".repeat(100);
    assert_eq!(write(&events, batch(0, 0, &["a", "b", &long])).await, 0);
    // More batches than the state remembers, interleaved with other batches.
    for at in 3..40 {
        write(&events, batch(0, at, &[&format!("{at}")])).await;
        write(&events, batch_of(["other".to_owned()], None)).await;
    }
    for _ in 0..2 {
        let events = cluster.leader(EVENTS).await;
        let whole = (ErrorCode::Duplicate, vec![Some(0), Some(1), Some(2)]);
        assert_eq!(answer(&events, batch(0, 0, &["a", "b", &long])).await, whole);
        assert_eq!(answer(&events, compressed_batch(Compression::Lz4, 0, 0, &["a", "b", &long])).await, whole);
        assert_eq!(answer(&events, batch(0, 1, &["b"])).await, (ErrorCode::Duplicate, vec![Some(1)]));
        let over_batches = batch(0, 2, &[&long, "3", "4"]);
        assert_eq!(answer(&events, over_batches).await, (ErrorCode::Duplicate, vec![Some(2), Some(3), Some(5)]));
        for other in [batch(0, 0, &["new"]), batch(0, 0, &["a", "new"]), batch(0, 39, &["new"])] {
            assert_eq!(answer(&events, other).await, (ErrorCode::UnknownProducer, vec![]));
        }
        // The batch is only partly stored, so no offset may be mistaken for that of the whole batch.
        assert_eq!(answer(&events, batch(0, 39, &["39", "new"])).await, (ErrorCode::Duplicate, vec![None]));
        cluster.restart().await;
    }
    assert_eq!(cluster.leader(EVENTS).await.status().log_end, 3 + 37 * 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_is_fenced_only_where_nothing_was_written() {
    let mut cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    write(&events, batch(3, 0, &["a"])).await;
    write(&events, batch(3, 1, &["b"])).await;
    // The next epoch overtakes a batch that is still in flight.
    let submitted = [batch(3, 2, &["c"]), batch(5, 0, &["x"]), batch(3, 2, &["c"]), batch(3, 3, &["d"])]
        .map(|batch| events.submit(None, produce_to(EVENTS), batch).unwrap());
    let mut answers = Vec::new();
    for submitted in submitted {
        let outcome = submitted.outcome().await;
        answers.push(outcome.map(|produced| produced.base_offset).map_err(|failure| failure.code()));
    }
    assert_eq!(answers, [Ok(2), Ok(3), Err(ErrorCode::Duplicate), Err(ErrorCode::ProducerFenced)]);
    // The restored state lacks the earlier epochs, so the log is searched.
    for _ in 0..2 {
        let events = cluster.leader(EVENTS).await;
        assert_eq!(answer(&events, batch(3, 1, &["b", "c"])).await, (ErrorCode::Duplicate, vec![Some(1), Some(2)]));
        for unwritten in [batch(3, 1, &["other"]), batch(3, 3, &["d"]), batch(4, 0, &["e"]), batch(2, 0, &["f"])] {
            assert_eq!(answer(&events, unwritten).await, (ErrorCode::ProducerFenced, vec![]));
        }
        cluster.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_producer_session_gets_a_higher_epoch() {
    let mut cluster = Cluster::start(1).await;
    let ask = || wire::Produce { producer_id: ID.to_vec().into(), ..produce_to(EVENTS) };
    let mut given = HashSet::new();
    let mut written = 0;
    for _ in 0..3 {
        let events = cluster.leader(EVENTS).await;
        for _ in 0..3 {
            let epoch = events.open_producer(&ask()).unwrap().producer_epoch;
            assert!(epoch > written && given.insert(epoch), "{epoch} after {given:?}");
        }
        written = *given.iter().max().unwrap();
        write(&events, batch(written, 0, &["x"])).await;
        cluster.restart().await;
    }
    let results = cluster.leader(RESULTS).await;
    let anonymous = wire::Produce { producer_id: vec![0; 16].into(), ..produce_to(EVENTS) };
    let events = cluster.leader(EVENTS).await;
    for failure in [events.open_producer(&anonymous), results.open_producer(&ask())] {
        assert_eq!(failure.unwrap_err().field, "producer_id");
    }
    write(&events, batch(u32::MAX, 0, &["last"])).await;
    assert_eq!(code(events.open_producer(&ask())), ErrorCode::ValidationError);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_recognized_after_its_records_were_trimmed() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    events.configure(&PartitionSpec { strict_retention: true, ..facts(topic(EVENTS)) });
    for stored in [batch(0, 0, &["a"]), batch(1, 0, &["b", "c"]), batch(1, 2, &["d"])] {
        write(&events, stored).await;
    }
    assert_eq!(events.trim(TrimBefore::Offset(Offset(4)), false).await.unwrap(), Offset(4));
    assert_eq!(answer(&events, batch(0, 0, &["a"])).await, (ErrorCode::Duplicate, vec![Some(0)]));
    assert_eq!(answer(&events, batch(1, 0, &["b", "c"])).await, (ErrorCode::Duplicate, vec![Some(1), Some(2)]));
    assert_eq!(answer(&events, batch(1, 2, &["d"])).await, (ErrorCode::Duplicate, vec![Some(3)]));
    for other in [batch(1, 2, &["e"]), batch(1, 0, &["a"]), batch(0, 0, &["d"])] {
        assert_eq!(answer(&events, other).await, (ErrorCode::UnknownOutcome, vec![]));
    }
}
