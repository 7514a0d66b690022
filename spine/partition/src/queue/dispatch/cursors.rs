//! One group's position in each lane, and the order in which the lanes are served.
//!
//! A round visits only the lanes that have new jobs, and those that it serves. A job may be cancelled while its lane is
//! queued, so [`Cursors::head`] checks it again when the lane's turn comes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
    sync::Arc,
};

use arqon_spine_core::state::{LaneKey, iter_from};
use roaring::RoaringTreemap;

use super::{
    View,
    classes::{Class, ClassQueue},
    split::Side,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub key: LaneKey,
    /// Whose part of the lane this is.
    pub side: Side,
    /// For the part that is set aside: the schema of its jobs.
    pub schema: Option<Arc<str>>,
}

/// The order in which lanes are served.
pub(super) type Turn = (Reverse<i32>, u64, Lane);

impl Lane {
    pub(super) fn class(&self) -> Class {
        let schema = self.schema.clone().unwrap_or_default();
        Class { side: self.side, needs: self.key.needs.clone(), schema }
    }

    fn at(&self, turn: u64) -> Turn {
        (Reverse(self.key.priority), turn, self.clone())
    }
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// The lane's jobs before this offset are delivered, held or throttled.
    next: u64,
    /// The value of `turn_count` when the lane was last served, or first seen.
    turn: u64,
    /// The cursor is dropped when the group's floor reaches this offset.
    end: u64,
    /// Whether the lane is in `ready`.
    is_ready: bool,
}

#[derive(Debug, Default)]
pub(super) struct Cursors {
    by_lane: BTreeMap<Lane, Cursor>,
    by_end: BTreeSet<(u64, Lane)>,
    /// The lanes that had a fresh job when they were last visited.
    ready: ClassQueue<Turn>,
    /// The jobs of the lanes that have a schema. None is empty.
    set_aside: BTreeMap<Lane, RoaringTreemap>,
    /// The last of those lanes that was checked for ended jobs.
    swept: Lane,
    /// The offsets that may hold undelivered jobs, as of the last refresh.
    offsets: Range<u64>,
    /// If the group had no queue at the last refresh: the end of the merged lanes then.
    merged_end: Option<u64>,
    turn_count: u64,
    #[cfg(test)]
    pub visit_count: usize,
}

impl Cursors {
    /// Whether undelivered jobs have moved to another lane. Merges do not wait for a group that has no queue yet.
    pub(super) fn is_outdated(&self, view: &View<'_>, floor: u64) -> bool {
        self.merged_end.is_some_and(|known| view.jobs.lanes().merged_end() > known.max(floor))
    }

    /// Starts a round: queues the lanes that have new jobs, and forgets those that the floor has passed.
    pub(super) fn refresh(&mut self, view: &View<'_>, offsets: Range<u64>, other_sides: &[Side]) {
        let floor = offsets.start;
        let listed = view.jobs.lanes().with_jobs_from(self.offsets.end.max(floor));
        self.offsets = offsets;
        self.merged_end = view.queue.is_none().then(|| view.jobs.lanes().merged_end());
        let priorities = view.jobs.by_priority().iter();
        let priorities = priorities.map(|(priority, jobs)| (*priority, jobs.max().map_or(0, |last| last + 1)));
        let plain = priorities.chain([(0, u64::MAX)]);
        let plain = plain.map(|(priority, end)| (LaneKey { priority, ..LaneKey::default() }, end));
        for (key, end) in plain.chain(listed.map(|(key, end)| (key.clone(), end))) {
            for &side in other_sides {
                self.open(view, &Lane { key: key.clone(), side, schema: None }, end, self.turn_count);
            }
            // A new lane queues behind those that are waiting. Otherwise a stream of new keys would starve them.
            self.open(view, &Lane { key, side: Side::Live, schema: None }, end, self.turn_count);
        }
        while let Some((_, lane)) = self.by_end.first().filter(|(end, _)| *end <= floor).cloned() {
            self.remove(&lane);
        }
        self.sweep_set_aside(view);
    }

    /// Records where a lane ends, and queues it if it has a fresh job. `turn` applies if the lane is new.
    fn open(&mut self, view: &View<'_>, lane: &Lane, end: u64, turn: u64) {
        if end <= self.offsets.start {
            return self.remove(lane);
        }
        let cursor = self.by_lane.entry(lane.clone()).or_insert(Cursor { next: 0, turn, end: 0, is_ready: false });
        if cursor.end != end {
            self.by_end.remove(&(cursor.end, lane.clone()));
            self.by_end.insert((end, lane.clone()));
            cursor.end = end;
        }
        self.head(view, lane);
    }

    fn remove(&mut self, lane: &Lane) {
        let Some(cursor) = self.by_lane.remove(lane) else { return };
        self.by_end.remove(&(cursor.end, lane.clone()));
        self.ready.remove(&lane.class(), &lane.at(cursor.turn));
        self.set_aside.remove(lane);
    }

    /// No worker may ever visit a lane that is set aside, so each round checks the next ones, up to one that has a job.
    fn sweep_set_aside(&mut self, view: &View<'_>) {
        loop {
            let next = self.set_aside.range::<Lane, _>((Bound::Excluded(&self.swept), Bound::Unbounded)).next();
            let Some((lane, _)) = next.or(self.set_aside.first_key_value()) else { return };
            let lane = lane.clone();
            if self.head(view, &lane).is_some() {
                self.swept = lane;
                return;
            }
        }
    }

    /// The next lane to serve among the classes that `accepts` selects. Within a round, lanes only move back in the
    /// order, so `from` may be the last result for the same classes.
    pub(super) fn first(&self, from: Option<&Turn>, accepts: impl Fn(&Class) -> bool) -> Option<Turn> {
        self.ready.first(from, accepts)
    }

    /// Moves a lane's cursor to its first fresh job, and returns that. The lane is queued only if there is one.
    pub(super) fn head(&mut self, view: &View<'_>, lane: &Lane) -> Option<u64> {
        #[cfg(test)]
        {
            self.visit_count += 1;
        }
        let cursor = self.by_lane.get_mut(lane)?;
        let from = cursor.next.max(self.offsets.start);
        let head = match self.set_aside.get_mut(lane) {
            None => view.head(&lane.key, from, self.offsets.end),
            Some(jobs) => {
                let head = iter_from(jobs, from).find(|offset| view.is_fresh(*offset));
                jobs.remove_range(..head.unwrap_or(from));
                head
            }
        };
        cursor.next = head.unwrap_or(self.offsets.end.max(from));
        let was_ready = std::mem::replace(&mut cursor.is_ready, head.is_some());
        let turn = cursor.turn;
        match head {
            Some(_) if !was_ready => self.ready.insert(lane.class(), lane.at(turn)),
            None if lane.schema.is_some() => self.remove(lane),
            None if was_ready => self.ready.remove(&lane.class(), &lane.at(turn)),
            _ => {}
        }
        head
    }

    /// Moves a lane past its head, and behind the other lanes of its priority.
    pub(super) fn end_turn(&mut self, view: &View<'_>, lane: &Lane) {
        let Some(cursor) = self.by_lane.get_mut(lane) else { return };
        self.ready.remove(&lane.class(), &lane.at(cursor.turn));
        self.turn_count += 1;
        cursor.turn = self.turn_count;
        cursor.is_ready = false;
        self.pass_head(view, lane);
    }

    /// Moves a lane past its head without ending its turn.
    pub(super) fn pass_head(&mut self, view: &View<'_>, lane: &Lane) {
        let Some(cursor) = self.by_lane.get_mut(lane) else { return };
        cursor.next += 1;
        self.head(view, lane);
    }

    /// The jobs of the lanes that have a schema.
    pub(super) fn set_aside(&self) -> &BTreeMap<Lane, RoaringTreemap> {
        &self.set_aside
    }

    /// Adds a job to a lane that has a schema. `turn` applies if the lane is new.
    pub(super) fn add_set_aside(&mut self, view: &View<'_>, lane: &Lane, offset: u64, turn: u64) {
        self.set_aside.entry(lane.clone()).or_default().insert(offset);
        self.open(view, lane, u64::MAX, turn);
    }
}
