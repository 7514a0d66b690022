//! The circuit edges that read from this partition: the cursor of each, and which definition applies to which offsets.
//!
//! ```text
//!   offsets   ...... c .......... b .............. end of the log
//!                    '-cursor     '-boundary: a new definition was written here
//!                    [ old ------)[ new ------------->
//! ```
//!
//! A command has no effect if it is repeated, or arrives late from a former leader.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{
    DecodeError, Feature, is_fence_closed,
    wire::{self, EdgeBoundary, EdgeDefinition, EdgeStart, edge_command::Command},
};

use crate::layouts::partition_count_at;

/// The replicated state of one edge.
#[derive(Clone, Debug, PartialEq)]
pub struct Edge {
    /// The outputs of all events below this offset are written.
    cursor: u64,
    /// Never empty; the first one applies at the cursor.
    boundaries: Vec<EdgeBoundary>,
    /// The target's partition counts by source offset, also behind the cursor. Empty until the target grows.
    target_layouts: Vec<wire::Layout>,
    fenced_from: Option<u64>,
    resumes: u64,
    losses: u64,
    stopped: Option<wire::EdgeStop>,
}

impl Edge {
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// The definitions and the offsets from which they apply, in order.
    pub fn boundaries(&self) -> &[EdgeBoundary] {
        &self.boundaries
    }

    /// The newest definition.
    pub fn definition(&self) -> &EdgeDefinition {
        let newest = self.boundaries.last().and_then(|boundary| boundary.definition.as_ref());
        newest.expect("an edge is created and decoded only with a definition")
    }

    /// While the target tries to spread its keys: the first event whose target partition count is undecided.
    pub fn fenced_from(&self) -> Option<u64> {
        self.fenced_from
    }

    /// How often it was resumed.
    pub fn resumes(&self) -> u64 {
        self.resumes
    }

    /// How often the source and target had permanently lost their quorum when the edge was started or resumed.
    pub fn losses(&self) -> u64 {
        self.losses
    }

    /// Why the edge is stopped, if it is. It stays stopped until it is resumed.
    pub fn stopped(&self) -> Option<&wire::EdgeStop> {
        self.stopped.as_ref()
    }

    fn advance(&mut self, offset: u64) {
        self.cursor = self.cursor.max(offset);
        let current = self.boundaries.iter().rposition(|boundary| boundary.offset <= self.cursor).unwrap_or(0);
        self.boundaries.drain(..current);
    }

    fn resume(&mut self, resume: &wire::EdgeResume, log_start: u64, end: u64) {
        if resume.resumes <= self.resumes {
            return;
        }
        self.resumes = resume.resumes;
        self.losses = resume.losses;
        // The cursor is past the event that stopped the edge, so the remaining events use the corrected definition.
        if self.stopped.take().is_some_and(|stopped| stopped.offset < self.cursor) {
            self.boundaries.drain(..self.boundaries.len() - 1);
            self.boundaries[0].offset = self.cursor;
        }
        match resume.from() {
            EdgeStart::Cursor => {}
            EdgeStart::Latest => self.advance(end),
            EdgeStart::Earliest => {
                self.cursor = log_start;
                // The definition that applied to those events is no longer known, so use the oldest known one.
                self.boundaries[0].offset = self.boundaries[0].offset.min(log_start);
            }
        }
        self.restore_target_layouts();
    }

    /// Follows the fence of the newest definition. When it opens, the events that waited get that definition's count.
    fn update_fence(&mut self, end: u64) {
        if is_fence_closed(edge_fence(self.definition())) {
            self.fenced_from.get_or_insert(end);
        } else if let Some(from) = self.fenced_from.take() {
            self.target_layouts.iter_mut().for_each(|layout| layout.offset = layout.offset.min(from));
            self.restore_target_layouts();
        }
    }

    /// Remembers where the target's partition count changes, before the cursor passes those boundaries.
    fn record_target_layouts(&mut self) {
        for EdgeBoundary { offset, definition } in &self.boundaries {
            let Some(target) = definition.as_ref().and_then(|definition| definition.target.as_ref()) else { continue };
            if target.partition_count > partition_count_at(&self.target_layouts, u64::MAX) {
                self.target_layouts.push(wire::Layout { partition_count: target.partition_count, offset: *offset });
            }
        }
        if self.target_layouts.len() == 1 {
            self.target_layouts.clear();
        }
    }

    /// Gives each event its original target count, whichever definition applies to it now. With another count, its
    /// output could overtake those of other source partitions, or be stored again in another partition.
    fn restore_target_layouts(&mut self) {
        let [_, increases @ ..] = &self.target_layouts[..] else { return };
        let increases = increases.iter().map(|layout| layout.offset);
        let offsets: BTreeSet<u64> = self.boundaries.iter().map(|boundary| boundary.offset).chain(increases).collect();
        let boundary_at = |offset: u64| {
            let mut definition = self.boundaries.iter().rfind(|it| it.offset <= offset)?.definition.clone()?;
            if let Some(target) = &mut definition.target {
                target.partition_count = partition_count_at(&self.target_layouts, offset);
            }
            Some(EdgeBoundary { offset, definition: Some(definition) })
        };
        self.boundaries = offsets.into_iter().filter_map(boundary_at).collect();
        self.advance(self.cursor);
    }
}

fn edge_fence(definition: &EdgeDefinition) -> u64 {
    definition.target.as_ref().map_or(0, |target| target.edge_fence)
}

/// Whether `definition` supersedes `known`: its revision is later, partitions were added to its targets, the
/// cluster was upgraded to a newer language, or the target's size limit or fence has changed. Languages above 1 appear
/// only in logs of format 7.
pub fn is_newer(definition: &EdgeDefinition, known: &EdgeDefinition) -> bool {
    let version_of = |definition: &EdgeDefinition| {
        let count = |target: &Option<wire::EdgeTarget>| target.as_ref().map_or(0, |target| target.partition_count);
        let limit_changes = definition.target.as_ref().map_or(0, |target| target.limit_changes);
        (
            definition.revision,
            count(&definition.target),
            count(&definition.failed),
            definition.language.max(1),
            limit_changes,
            edge_fence(definition),
        )
    };
    version_of(definition) > version_of(known)
}

/// All edges that read from one partition, by id.
#[derive(Debug, Default)]
pub struct Edges {
    edges: BTreeMap<u64, Edge>,
    /// Incremented on every change except cursor moves.
    version: u64,
}

impl Edges {
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Edge)> {
        self.edges.iter().map(|(id, edge)| (*id, edge))
    }

    pub fn get(&self, id: u64) -> Option<&Edge> {
        self.edges.get(&id)
    }

    /// A change counter: when it changes, callers must re-read the edges.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Applies the edge commands of an entry that precedes offset `end`. `log_start` is the first retained offset.
    pub(crate) fn apply(&mut self, record: &wire::ControlRecord, log_start: u64, end: u64, format: u32) {
        for wire::EdgeCommand { edge_id, command } in &record.edges {
            self.version += 1;
            match command {
                Some(Command::Apply(apply)) => self.apply_definition(*edge_id, apply, log_start, end, format),
                Some(Command::Stop(stop)) => {
                    if let Some(edge) = self.edges.get_mut(edge_id)
                        && edge.resumes == stop.resumes
                        && edge.stopped.is_none()
                    {
                        edge.stopped = Some(stop.clone());
                    }
                }
                Some(Command::Resume(resume)) => {
                    if let Some(edge) = self.edges.get_mut(edge_id) {
                        edge.resume(resume, log_start, end);
                    }
                }
                Some(Command::End(_)) => drop(self.edges.remove(edge_id)),
                None => {}
            }
        }
        for cursor in &record.cursors {
            if let Some(edge) = self.edges.get_mut(&cursor.edge_id) {
                edge.advance(cursor.offset.min(end));
            }
        }
    }

    fn apply_definition(&mut self, id: u64, apply: &wire::EdgeApply, log_start: u64, end: u64, format: u32) {
        let Some(definition) = &apply.definition else { return };
        let boundary = |offset| EdgeBoundary { offset, definition: Some(definition.clone()) };
        match self.edges.get_mut(&id) {
            Some(edge) if is_newer(definition, edge.definition()) => {
                edge.boundaries.push(boundary(end));
                if format >= Feature::KeyOrder.format() {
                    edge.record_target_layouts();
                }
                edge.update_fence(end);
                edge.advance(edge.cursor);
            }
            Some(_) => {}
            None => {
                let cursor = if apply.earliest { log_start } else { end };
                let cursor = apply.start.map_or(cursor, |start| start.max(log_start).min(end));
                let boundaries = vec![boundary(cursor)];
                let losses = apply.losses;
                let resumes = apply.resumes;
                let target_layouts = Vec::new();
                let fenced_from = is_fence_closed(edge_fence(definition)).then_some(cursor);
                // Nothing held the source's retention between the check of a restored edge and this entry.
                let stopped = apply.start.filter(|start| *start < log_start).map(|start| wire::EdgeStop {
                    resumes,
                    offset: cursor,
                    reason: format!("the source was trimmed from offset {start} to {log_start}: events may be missing"),
                });
                self.edges
                    .insert(id, Edge { cursor, boundaries, target_layouts, fenced_from, resumes, losses, stopped });
            }
        }
    }

    pub(crate) fn encode(&self) -> Vec<wire::EdgeState> {
        let state = |(id, edge): (&u64, &Edge)| wire::EdgeState {
            edge_id: *id,
            cursor: edge.cursor,
            boundaries: edge.boundaries.clone(),
            target_layouts: edge.target_layouts.clone(),
            fenced_from: edge.fenced_from,
            resumes: edge.resumes,
            losses: edge.losses,
            stopped: edge.stopped.clone(),
        };
        self.edges.iter().map(state).collect()
    }

    pub(crate) fn decode(states: Vec<wire::EdgeState>) -> Result<Self, DecodeError> {
        let mut edges = BTreeMap::new();
        for wire::EdgeState { edge_id, cursor, boundaries, target_layouts, fenced_from, resumes, losses, stopped } in
            states
        {
            if boundaries.is_empty() || boundaries.iter().any(|boundary| boundary.definition.is_none()) {
                return Err(DecodeError::Protobuf { what: "edge without a definition" });
            }
            edges.insert(edge_id, Edge { cursor, boundaries, target_layouts, fenced_from, resumes, losses, stopped });
        }
        Ok(Self { edges, version: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(revision: u64, partition_count: u32) -> EdgeDefinition {
        let target = Some(wire::EdgeTarget { partition_count, ..Default::default() });
        EdgeDefinition { revision, target, ..Default::default() }
    }

    fn run(edges: &mut Edges, end: u64, command: Command) {
        let edges_of = vec![wire::EdgeCommand { edge_id: 7, command: Some(command) }];
        edges.apply(&wire::ControlRecord { edges: edges_of, ..Default::default() }, 3, end, Feature::KeyOrder.format());
    }

    fn apply(edges: &mut Edges, end: u64, definition: EdgeDefinition, earliest: bool) {
        run(
            edges,
            end,
            Command::Apply(wire::EdgeApply { definition: Some(definition), earliest, ..Default::default() }),
        );
    }

    fn advance(edges: &mut Edges, offset: u64) {
        let cursors = vec![wire::Cursor { edge_id: 7, offset }];
        edges.apply(&wire::ControlRecord { cursors, ..Default::default() }, 3, 100, Feature::KeyOrder.format());
    }

    /// (cursor, offsets and revisions of the boundaries)
    fn shape(edges: &Edges) -> (u64, Vec<(u64, u64)>) {
        let edge = edges.get(7).unwrap();
        let revision = |boundary: &EdgeBoundary| boundary.definition.as_ref().unwrap().revision;
        (edge.cursor(), edge.boundaries().iter().map(|boundary| (boundary.offset, revision(boundary))).collect())
    }

    #[test]
    fn events_use_the_definition_in_effect_when_they_were_written() {
        let mut edges = Edges::default();
        apply(&mut edges, 10, definition(2, 4), false);
        assert_eq!(shape(&edges), (10, vec![(10, 2)]));
        apply(&mut edges, 20, definition(1, 9), false);
        apply(&mut edges, 20, definition(2, 4), false);
        assert_eq!(shape(&edges).1.len(), 1, "neither an older nor the same one changes anything");
        apply(&mut edges, 20, definition(3, 4), false);
        apply(&mut edges, 30, definition(3, 6), false);
        advance(&mut edges, 19);
        assert_eq!(shape(&edges), (19, vec![(10, 2), (20, 3), (30, 3)]));
        advance(&mut edges, 20);
        advance(&mut edges, 5);
        assert_eq!(shape(&edges), (20, vec![(20, 3), (30, 3)]));
        apply(&mut edges, 35, EdgeDefinition { language: 2, ..definition(3, 6) }, false);
        apply(&mut edges, 36, definition(3, 6), false);
        assert_eq!(shape(&edges).1, [(20, 3), (30, 3), (35, 3)], "a newer language applies from its entry on");
        let again = Edges::decode(edges.encode()).unwrap();
        assert_eq!(again.get(7), edges.get(7));
        run(&mut edges, 40, Command::End(wire::EdgeEnd {}));
        assert!(edges.get(7).is_none());
    }

    #[test]
    fn a_restored_edge_stops_if_its_source_was_trimmed_beyond_its_start() {
        let is_stopped = |start| {
            let mut edges = Edges::default();
            let apply =
                wire::EdgeApply { definition: Some(definition(1, 1)), start: Some(start), ..Default::default() };
            run(&mut edges, 10, Command::Apply(apply));
            edges.get(7).unwrap().stopped().is_some()
        };
        assert_eq!([2, 3].map(is_stopped), [true, false]);
    }

    #[test]
    fn events_behind_a_fence_get_the_count_with_which_it_opens() {
        let fence = |edges: &mut Edges, end, partition_count, edge_fence| {
            let target = Some(wire::EdgeTarget { partition_count, edge_fence, ..Default::default() });
            apply(edges, end, EdgeDefinition { target, ..definition(1, 0) }, false);
            *edges = Edges::decode(edges.encode()).unwrap();
            edges.get(7).unwrap().fenced_from()
        };
        let count_at = |edges: &Edges, offset| {
            let boundary = edges.get(7).unwrap().boundaries().iter().rfind(|it| it.offset <= offset).unwrap();
            boundary.definition.as_ref().unwrap().target.as_ref().unwrap().partition_count
        };
        let edges = &mut Edges::default();
        assert_eq!(fence(edges, 10, 2, 1), Some(10));
        assert_eq!(fence(edges, 20, 2, 2), None);
        assert_eq!(fence(edges, 30, 2, 3), Some(30));
        assert_eq!(fence(edges, 40, 2, 5), Some(30), "the edge has missed the end of an attempt");
        advance(edges, 30);
        assert_eq!(fence(edges, 50, 4, 6), None);
        assert_eq!([30, 45, 50].map(|offset| count_at(edges, offset)), [4, 4, 4]);
        let rewind = wire::EdgeResume { resumes: 1, from: EdgeStart::Earliest.into(), ..Default::default() };
        run(edges, 60, Command::Resume(rewind));
        assert_eq!([15, 29, 30].map(|offset| count_at(edges, offset)), [2, 2, 4]);
    }

    #[test]
    fn an_edge_that_has_stopped_waits_for_the_next_resumption() {
        let mut edges = Edges::default();
        apply(&mut edges, 10, definition(1, 1), true);
        assert_eq!(shape(&edges).0, 3);
        let stop = |resumes| Command::Stop(wire::EdgeStop { resumes, offset: 5, reason: "no".to_owned() });
        run(&mut edges, 11, stop(1));
        assert!(edges.get(7).unwrap().stopped().is_none(), "a stop with another resume count is ignored");
        run(&mut edges, 11, stop(0));
        assert!(edges.get(7).unwrap().stopped().is_some());
        let resume =
            |resumes, from: EdgeStart| Command::Resume(wire::EdgeResume { resumes, from: from.into(), losses: 2 });
        run(&mut edges, 12, resume(1, EdgeStart::Latest));
        assert_eq!((shape(&edges).0, edges.get(7).unwrap().losses()), (12, 2));
        run(&mut edges, 20, stop(0));
        run(&mut edges, 20, resume(1, EdgeStart::Earliest));
        assert!(edges.get(7).unwrap().stopped().is_none());
        assert_eq!(shape(&edges).0, 12);
        run(&mut edges, 20, resume(2, EdgeStart::Earliest));
        assert_eq!(shape(&edges), (3, vec![(3, 1)]));
    }

    #[test]
    fn a_resumed_or_rewound_edge_keeps_the_target_count_of_each_event() {
        let resume = |edges: &mut Edges, resumes, from: EdgeStart| {
            run(edges, 60, Command::Resume(wire::EdgeResume { resumes, from: from.into(), losses: 0 }));
            edges.get(7).unwrap().boundaries().to_vec()
        };
        let corrected = |offset, count| EdgeBoundary { offset, definition: Some(definition(2, count)) };
        let mut edges = Edges::default();
        apply(&mut edges, 10, definition(1, 2), false);
        apply(&mut edges, 40, definition(1, 3), false);
        advance(&mut edges, 20);
        run(&mut edges, 50, Command::Stop(wire::EdgeStop { resumes: 0, offset: 19, reason: "no".to_owned() }));
        apply(&mut edges, 50, definition(2, 3), false);
        assert_eq!(resume(&mut edges, 1, EdgeStart::Cursor), [corrected(20, 2), corrected(40, 3)]);
        advance(&mut edges, 60);
        let mut edges = Edges::decode(edges.encode()).unwrap();
        assert_eq!(resume(&mut edges, 2, EdgeStart::Earliest), [corrected(3, 2), corrected(40, 3)]);
        assert_eq!(resume(&mut edges, 3, EdgeStart::Latest), [corrected(40, 3)]);
    }

    #[test]
    fn the_backlog_after_a_stop_uses_the_corrected_definition() {
        let mut edges = Edges::default();
        apply(&mut edges, 0, definition(1, 1), false);
        run(&mut edges, 400, Command::Stop(wire::EdgeStop { resumes: 0, offset: 99, reason: "no".to_owned() }));
        advance(&mut edges, 100);
        apply(&mut edges, 400, definition(2, 1), false);
        assert_eq!(shape(&edges), (100, vec![(0, 1), (400, 2)]));
        let resume = wire::EdgeResume { resumes: 1, from: EdgeStart::Cursor.into(), losses: 0 };
        run(&mut edges, 400, Command::Resume(resume));
        assert_eq!(shape(&edges), (100, vec![(100, 2)]));
    }
}
