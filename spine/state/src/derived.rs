//! Deduplicates the outputs that circuit edges write to this partition, by tracking the source offset reached for each
//! edge and source partition. Edges are deterministic, so this is enough to store every output exactly once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use arqon_proto::{
    DecodeError, Feature,
    limits::REMOVED_EDGE_COUNT_MAX,
    wire::{self, StampSource, Stamps},
};
use roaring::RoaringTreemap;

/// One edge on one partition of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The edge.
    pub edge: u64,
    partition: u32,
    recoveries: u32,
}

impl Origin {
    /// The origin of a batch, or `None` if no edge produced it.
    pub fn of(stamps: &Stamps) -> Option<Self> {
        stamps.sources.first().filter(|source| source.edge_id > 0).map(Self::from)
    }
}

impl From<&StampSource> for Origin {
    fn from(source: &StampSource) -> Self {
        Self { edge: source.edge_id, partition: source.partition, recoveries: source.recoveries }
    }
}

/// The sender's view of what the target already has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// The source offset after the last event with an output in the target, or the edge's cursor.
    pub previous: u64,
    /// Whether `previous` is the cursor.
    pub is_first: bool,
}

/// Why outputs are rejected. Offsets are source offsets, and exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutOfSequence {
    /// The target already has outputs up to this offset, including some of this batch.
    Known(u64),
    /// The target is missing earlier outputs; it has them up to this offset.
    Lost(u64),
    /// The target has an output for an event for which the batch has none: two evaluations disagree.
    Differs(u64),
    /// The edge may no longer write to this partition.
    Closed,
}

/// Checks that outputs for the sorted source `offsets` directly follow the existing ones, which end at `next`.
fn check_sequence(next: u64, predecessor: Predecessor, offsets: &[u64]) -> Result<(), OutOfSequence> {
    let is_new = offsets.first().is_none_or(|first| *first >= next);
    if is_new && (next == predecessor.previous || (predecessor.is_first && next < predecessor.previous)) {
        return Ok(());
    }
    if next < predecessor.previous {
        return Err(OutOfSequence::Lost(next));
    }
    let last = next - 1;
    let is_known = offsets.last().is_none_or(|newest| *newest <= last) || offsets.binary_search(&last).is_ok();
    Err(if is_known { OutOfSequence::Known(next) } else { OutOfSequence::Differs(next) })
}

/// Source offsets of all outputs of a batch.
fn offsets(stamps: &Stamps) -> Vec<u64> {
    stamps.stamps.iter().map(|stamp| stamp.offset).collect()
}

/// Outputs that are proposed but not yet applied: the source offset reached and the batch count, per origin.
#[derive(Debug, Default)]
pub(crate) struct DerivedInFlight(HashMap<Origin, (u64, usize)>);

impl DerivedInFlight {
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Counts a batch as in flight and returns the source offset reached before it.
    pub(crate) fn admit(&mut self, origin: Origin, stamps: &Stamps) -> u64 {
        let flight = self.0.entry(origin).or_default();
        let next = stamps.stamps.last().map_or(flight.0, |stamp| stamp.offset + 1);
        flight.1 += 1;
        std::mem::replace(&mut flight.0, next)
    }

    /// Rolls back to `before`, because the last admitted batch was not proposed.
    pub(crate) fn withdraw(&mut self, origin: Origin, before: u64) {
        if let Some(flight) = self.0.get_mut(&origin) {
            flight.0 = before;
        }
    }

    /// A batch was applied, or withdrawn.
    pub(crate) fn settle(&mut self, origin: Origin) {
        if let Some(flight) = self.0.get_mut(&origin) {
            flight.1 -= 1;
            if flight.1 == 0 {
                self.0.remove(&origin);
            }
        }
    }
}

/// The source offset that each edge's applied outputs have reached, and the edges that may no longer write here.
#[derive(Debug, Default)]
pub struct Derived {
    next: BTreeMap<Origin, u64>,
    closed: RoaringTreemap,
}

/// What this partition has from the predecessors of a restored edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inherited {
    /// The outputs of all events before this source offset.
    Before(u64),
    /// A predecessor is not closed here yet, and may still write.
    Pending,
    /// A predecessor has written here, but its offsets were evicted.
    Forgotten,
}

/// The offset before which a source partition of `edge` still has the events that it had with `recoveries`.
pub fn surviving_end(edge: &wire::CircuitEdge, partition: u32, recoveries: u32) -> u64 {
    let rewinds = edge.history.iter().flat_map(|history| &history.rewinds);
    let later = rewinds.filter(|rewind| rewind.topic_id == edge.from_topic && rewind.recoveries > recoveries);
    later.map(|rewind| rewind.ends.get(partition as usize).copied().unwrap_or(0)).min().unwrap_or(u64::MAX)
}

/// The result of checking a batch of outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    /// The outputs are next in sequence.
    Next,
    /// The outputs are rejected.
    Rejected(OutOfSequence),
    /// The answer depends on a batch in flight.
    Undecided,
}

impl Derived {
    pub(crate) fn check(
        &self,
        stamps: &Stamps,
        predecessor: Predecessor,
        in_flight: &DerivedInFlight,
    ) -> SequenceCheck {
        let Some(origin) = Origin::of(stamps) else { return SequenceCheck::Next };
        if self.closed.contains(origin.edge) {
            return SequenceCheck::Rejected(OutOfSequence::Closed);
        }
        let applied = self.next.get(&origin).copied().unwrap_or(0);
        let Some((next, _)) = in_flight.0.get(&origin) else {
            return check_sequence(applied, predecessor, &offsets(stamps))
                .map_or_else(SequenceCheck::Rejected, |()| SequenceCheck::Next);
        };
        check_sequence(*next, predecessor, &offsets(stamps)).map_or(SequenceCheck::Undecided, |()| SequenceCheck::Next)
    }

    /// Records committed outputs. The leader has checked their sequence. It is not checked again, because the entry is
    /// already in the log and halting the replica would not help.
    pub(crate) fn record(&mut self, stamps: &Stamps) {
        let Some(origin) = Origin::of(stamps) else { return };
        let next = self.next.entry(origin).or_default();
        *next = stamps.stamps.last().map_or(*next, |stamp| (stamp.offset + 1).max(*next));
    }

    /// Rejects all further outputs from these edges. Their offsets are kept for the edges that may continue them.
    pub(crate) fn close(&mut self, edges: &[u64], format: u32) {
        if edges.is_empty() {
            return;
        }
        let mut kept = BTreeSet::new();
        if format >= Feature::TopicRestores.format() {
            kept.extend(self.next.keys().map(|origin| origin.edge).filter(|edge| self.closed.contains(*edge)));
            let count = REMOVED_EDGE_COUNT_MAX.saturating_sub(edges.len());
            kept = kept.into_iter().rev().take(count).chain(edges.iter().copied()).collect();
        }
        self.closed.extend(edges.iter().copied());
        self.next.retain(|origin, _| !self.closed.contains(origin.edge) || kept.contains(&origin.edge));
    }

    /// The edges that have written here, and may still.
    pub fn edges(&self) -> impl Iterator<Item = u64> {
        let mut last = None;
        let all = self.next.keys().map(|origin| origin.edge).filter(move |edge| last.replace(*edge) != Some(*edge));
        all.filter(|edge| !self.closed.contains(*edge))
    }

    /// Whether the edge of `source` has written here from that partition.
    pub fn has_outputs(&self, source: &StampSource) -> bool {
        self.next.contains_key(&Origin::from(source))
    }

    /// What the predecessors of `edge` have written from a source partition, since it had `recoveries_min`.
    pub fn inherited(&self, edge: &wire::CircuitEdge, partition: u32, recoveries_min: u32) -> Inherited {
        let mut end = 0;
        for id in edge.history.iter().flat_map(|history| &history.predecessors) {
            let first = Origin { edge: *id, partition: 0, recoveries: 0 };
            let mut own = self.next.range(first..).take_while(|(origin, _)| origin.edge == *id).peekable();
            match (own.peek().is_some(), self.closed.contains(*id)) {
                (true, false) => return Inherited::Pending,
                (false, true) => return Inherited::Forgotten,
                _ => {}
            }
            for (origin, next) in own.filter(|(it, _)| it.partition == partition && it.recoveries >= recoveries_min) {
                end = surviving_end(edge, partition, origin.recoveries).min(*next).max(end);
            }
        }
        Inherited::Before(end)
    }

    /// The offsets of all edges, and the serialized ids of the closed ones.
    pub fn encode(&self) -> (Vec<wire::DerivedState>, Vec<u8>) {
        let state = |(origin, next): (&Origin, &u64)| wire::DerivedState {
            edge_id: origin.edge,
            partition: origin.partition,
            recoveries: origin.recoveries,
            next: *next,
        };
        let mut closed = Vec::new();
        if !self.closed.is_empty() {
            self.closed.serialize_into(&mut closed).expect("writing into memory does not fail");
        }
        (self.next.iter().map(state).collect(), closed)
    }

    /// Whether an edge that no longer exists has written here.
    pub fn has_closed_edges(&self) -> bool {
        !self.closed.is_empty()
    }

    pub(crate) fn decode(states: Vec<wire::DerivedState>, closed: &[u8]) -> Result<Self, DecodeError> {
        let next = states.into_iter().map(|state| {
            let origin = Origin { edge: state.edge_id, partition: state.partition, recoveries: state.recoveries };
            (origin, state.next)
        });
        let closed =
            if closed.is_empty() { Ok(RoaringTreemap::new()) } else { RoaringTreemap::deserialize_from(closed) };
        let closed = closed.map_err(|_| DecodeError::Protobuf { what: "closed edges" })?;
        Ok(Self { next: next.collect(), closed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(previous: u64) -> Predecessor {
        Predecessor { previous, is_first: false }
    }

    fn from_cursor(previous: u64) -> Predecessor {
        Predecessor { previous, is_first: true }
    }

    /// The table of ADR 16.
    #[test]
    fn sequence_check_covers_every_case() {
        let batch = [12, 15, 20];
        assert_eq!(check_sequence(10, after(10), &batch), Ok(()));
        assert_eq!(check_sequence(7, from_cursor(10), &batch), Ok(()));
        assert_eq!(check_sequence(0, from_cursor(10), &batch), Ok(()));
        assert_eq!(check_sequence(7, after(10), &batch), Err(OutOfSequence::Lost(7)));
        assert_eq!(check_sequence(13, after(10), &batch), Err(OutOfSequence::Known(13)));
        assert_eq!(check_sequence(16, from_cursor(10), &batch), Err(OutOfSequence::Known(16)));
        assert_eq!(check_sequence(21, from_cursor(10), &batch), Err(OutOfSequence::Known(21)));
        assert_eq!(check_sequence(90, after(10), &batch), Err(OutOfSequence::Known(90)));
        assert_eq!(check_sequence(12, after(10), &batch), Err(OutOfSequence::Differs(12)));
        assert_eq!(check_sequence(15, from_cursor(10), &batch), Err(OutOfSequence::Differs(15)));
        assert_eq!(
            check_sequence(90, after(90), &batch),
            Err(OutOfSequence::Known(90)),
            "known outputs are rejected whatever predecessor they name"
        );
    }

    fn stamps(edge: u64, offsets: &[u64]) -> Stamps {
        let stamps = offsets.iter().map(|offset| wire::Stamp { offset: *offset, ..Default::default() });
        Stamps { sources: vec![StampSource { edge_id: edge, ..Default::default() }], stamps: stamps.collect() }
    }

    /// Otherwise the third batch is written, and the retry of the second is mistaken for a duplicate.
    #[test]
    fn a_rolled_back_batch_does_not_count_as_a_predecessor() {
        let derived = Derived::default();
        let mut flight = DerivedInFlight::default();
        let first = stamps(3, &[4]);
        let second = stamps(3, &[5, 6]);
        let third = stamps(3, &[9]);
        let origin = Origin::of(&first).unwrap();
        flight.admit(origin, &first);
        let before = flight.admit(origin, &second);
        flight.withdraw(origin, before);
        flight.settle(origin);
        assert_eq!(derived.check(&third, after(7), &flight), SequenceCheck::Undecided);
        assert_eq!(derived.check(&second, after(5), &flight), SequenceCheck::Next);
    }

    #[test]
    fn in_flight_outputs_are_reported_as_known_only_once_applied() {
        let mut derived = Derived::default();
        let mut flight = DerivedInFlight::default();
        let first = stamps(3, &[4, 5]);
        let second = stamps(3, &[8]);
        let origin = Origin::of(&first).unwrap();
        assert_eq!(derived.check(&first, from_cursor(2), &flight), SequenceCheck::Next);
        flight.admit(origin, &first);
        assert_eq!(derived.check(&first, from_cursor(2), &flight), SequenceCheck::Undecided);
        assert_eq!(derived.check(&second, after(6), &flight), SequenceCheck::Next);
        derived.record(&first);
        flight.settle(origin);
        assert_eq!(derived.check(&first, from_cursor(2), &flight), SequenceCheck::Rejected(OutOfSequence::Known(6)));
        assert_eq!(derived.check(&stamps(4, &[1]), from_cursor(0), &flight), SequenceCheck::Next, "another edge");
        let (states, closed) = derived.encode();
        let mut again = Derived::decode(states, &closed).unwrap();
        assert_eq!(again.check(&second, after(6), &flight), SequenceCheck::Next);
        assert!(again.edges().eq([3]));
        again.close(&[3], Feature::Circuits.format());
        let (states, closed) = again.encode();
        assert!(states.is_empty());
        let again = Derived::decode(states, &closed).unwrap();
        assert_eq!(again.check(&second, after(6), &flight), SequenceCheck::Rejected(OutOfSequence::Closed));
    }

    #[test]
    fn a_restored_edge_inherits_only_the_offsets_that_its_source_still_has() {
        let format = Feature::TopicRestores.format();
        let state = |edge_id, recoveries, next| wire::DerivedState { edge_id, partition: 0, recoveries, next };
        let rewinds = vec![wire::TopicRewind { recoveries: 1, ends: vec![5], ..Default::default() }];
        let inherited = |derived: &Derived, predecessors: &[u64], partition, recoveries_min| {
            let predecessors = predecessors.to_vec();
            let history = Some(wire::EdgeHistory { predecessors, rewinds: rewinds.clone(), ..Default::default() });
            derived.inherited(&wire::CircuitEdge { history, ..Default::default() }, partition, recoveries_min)
        };
        let mut derived = Derived::decode(vec![state(1, 0, 9), state(2, 1, 7)], &[]).unwrap();
        assert_eq!(inherited(&derived, &[1], 0, 0), Inherited::Pending);
        derived.close(&[1, 2], format);
        assert_eq!(derived.edges().count(), 0);
        assert_eq!(inherited(&derived, &[1], 0, 0), Inherited::Before(5));
        assert_eq!(inherited(&derived, &[1, 2], 0, 0), Inherited::Before(7));
        assert_eq!(inherited(&derived, &[1, 2], 1, 0), Inherited::Before(0));
        assert_eq!(inherited(&derived, &[1, 2], 0, 2), Inherited::Before(0), "the source has lost its quorum since");
        derived.close(&Vec::from_iter((3..).take(REMOVED_EDGE_COUNT_MAX - 1)), format);
        assert_eq!([1, 2].map(|id| inherited(&derived, &[id], 0, 0)), [Inherited::Forgotten, Inherited::Before(7)]);
    }
}
