//! Edges from and into compacted topics.

use arqon_edges::{LANGUAGE, Rule, SourceEvent, Transformed};
use arqon_expressions::Event;
use arqon_proto::{
    BatchBuilder, Compression, DecodeError, LARGE_PAYLOAD_HEADER, Offset, Record, TOMBSTONE_EXTENSION, is_tombstone,
    records,
    wire::{self, EdgeDefinition},
};
use arqon_spine_core::state::{OutOfSequence, PartitionState};
use prost::Message;
use tokio::time::Instant;

use super::{
    Derived,
    edge::{Counters, Edge},
};

fn definition(partition_count: u32, is_compacted: bool) -> EdgeDefinition {
    let target = Some(wire::EdgeTarget { partition_count, is_compacted, ..Default::default() });
    EdgeDefinition { target, language: LANGUAGE, ..Default::default() }
}

fn value(payload: &'static str) -> Record {
    Record { key: "ada".into(), payload: payload.into(), ..Record::default() }
}

fn with_event<T>(offset: u64, source: &Record, mut visit: impl FnMut(&SourceEvent<'_>) -> T) -> T {
    let mut builder = BatchBuilder::new();
    let mut result = None;
    builder.push(source).unwrap();
    records(&builder.build(Compression::None, None), |_, record| {
        let is_tombstone = record.is_tombstone();
        result = Some(visit(&SourceEvent {
            identity: &[],
            offset,
            hops: 0,
            is_result: false,
            stated_outcome: wire::Outcome::Unspecified,
            payload: source.payload.clone(),
            input: Event { key: record.key, payload: record.payload, is_tombstone, ..Default::default() },
            record,
        }));
        Ok::<_, DecodeError>(())
    })
    .unwrap();
    result.unwrap()
}

#[test]
fn only_a_compacted_target_gives_tombstones_a_meaning() {
    let tombstone = Record { extension: TOMBSTONE_EXTENSION.into(), ..value("") };
    let once_a_tombstone = Record { payload: "1".into(), ..tombstone.clone() };
    let large = Record { headers: vec![(LARGE_PAYLOAD_HEADER.into(), "name".into())], ..value("") };
    // The source, [when, map, key], and the outputs for a compacted target and for another.
    for (source, [when, map, key], expected) in [
        (&tombstone, ["", "", ""], ["tombstone", "tombstone"]),
        (&tombstone, ["", "event.tombstone", ""], ["tombstone", "true"]),
        (&tombstone, ["data.ok", "data.name", ""], ["tombstone", "failed"]),
        (&tombstone, ["has(event.payload) && event.payload == b'1'", "", ""], ["tombstone", "skipped"]),
        (&tombstone, ["data.ok && event.key == 'bob'", "", ""], ["skipped", "skipped"]),
        (&tombstone, ["!event.tombstone && data.ok", "", ""], ["skipped", "skipped"]),
        (&tombstone, ["", "", "data.id"], ["failed", "failed"]),
        (&value(""), ["!event.tombstone", "", ""], ["", ""]),
        (&value("1"), ["", "data > 1 ? data : null", ""], ["tombstone", "null"]),
        (&value("1"), ["", "", "null"], ["failed", "1"]),
        (&once_a_tombstone, ["", "''", ""], ["", ""]),
        (&tombstone, ["", "''", ""], ["tombstone", ""]),
        (&Record::default(), ["", "", ""], ["failed", ""]),
        (&large, ["", "", ""], ["failed", ""]),
        (&large, ["", "1", ""], ["1", "1"]),
    ] {
        let outputs = [true, false].map(|is_compacted| {
            let when = when.into();
            let map = map.into();
            let key = key.into();
            let rule = Rule::compile(&EdgeDefinition { when, map, key, ..definition(1, is_compacted) }).unwrap();
            match with_event(0, source, |event| rule.apply(1, event)) {
                Transformed::Nothing => "skipped".to_owned(),
                Transformed::Failure { .. } => "failed".to_owned(),
                Transformed::Event { record, .. } if is_tombstone(&record.extension, &record.payload) => {
                    "tombstone".to_owned()
                }
                Transformed::Event { record, .. } => String::from_utf8(record.payload.to_vec()).unwrap(),
            }
        });
        assert_eq!(outputs, expected, "{when:?} {map:?} {key:?} on {source:?}");
    }
}

/// An edge that has been given the events at `offsets`. Its target gets a second partition at offset 10.
fn edge_after(offsets: &[u64]) -> Edge {
    let boundary = |offset, count| wire::EdgeBoundary { offset, definition: Some(definition(count, false)) };
    let boundaries = vec![boundary(0, 1), boundary(10, 2)];
    let edges = vec![wire::EdgeState { edge_id: 1, boundaries, ..Default::default() }];
    let state = PartitionState::restore(&wire::PartitionState { edges, ..Default::default() }.encode_to_vec()).unwrap();
    let mut edge = Edge::new(1, state.edges().get(1).unwrap(), 1, &wire::StampSource::default(), Counters::default());
    edge.set_buffer_size(1 << 20);
    edge.update_gate(&[]);
    for offset in offsets {
        with_event(*offset, &value("1"), |event| edge.process(event));
    }
    edge.send(Instant::now(), |_, _, _, _| {});
    edge
}

#[test]
fn a_barrier_inside_a_gap_waits_for_earlier_outputs() {
    let mut edge = edge_after(&[3, 15, 16]);
    assert_eq!((edge.wants(), edge.counters().passed), (None, 1));
    edge.on_response(((false, 0), 0), Ok(Derived::Written(Offset(0))));
    assert_eq!(edge.wants(), Some(10));
    assert_eq!(edge_after(&[15]).wants(), Some(16));
}

#[test]
fn a_rewound_edge_continues_after_the_output_of_a_removed_event() {
    for (next, stops) in [(5, false), (6, true)] {
        let mut edge = edge_after(&[3, 5, 6]);
        edge.on_response(((false, 0), 0), Ok(Derived::Rejected(OutOfSequence::Differs(next))));
        assert_eq!((edge.stopping().is_some(), edge.done()), (stops, if stops { 3 } else { 5 }));
    }
}
