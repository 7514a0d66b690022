//! Passes over the jobs that are for other workers: those of a canary's other version, and those of another schema.

use std::sync::Arc;

use arqon_proto::limits;

use super::{Cursor, Dispatcher, Lane, Round, Source, View};
use crate::{
    partition::{
        canary,
        queue::delivery::{candidates::Route, job_batch::JobBatch},
    },
    state::iter_from,
};

impl Dispatcher {
    /// The first fresh job of a lane that is set aside, from `from` on. Forgets those before it.
    pub(super) fn first_set_aside(&mut self, view: &View<'_>, lane: &Lane, from: u64) -> Option<u64> {
        let jobs = self.set_aside.get_mut(lane)?;
        let first = iter_from(jobs, from).find(|offset| view.is_fresh(*offset));
        match first {
            Some(first) => _ = jobs.remove_range(..first),
            None => _ = self.set_aside.remove(lane),
        }
        first
    }
}

impl Round<'_> {
    pub(super) fn route_by_canary(&mut self, batch: &JobBatch, is_ordered: bool) -> Route {
        let (Some(canary), Some((job, source))) = (&self.dispatcher.canary, &self.current) else { return Route::Here };
        let needs = match source {
            Source::Urgent(index) => &self.urgent[*index].needs,
            // It was assigned before it was set aside.
            Source::Lane((.., Lane { schema: Some(_), .. })) => return Route::Here,
            Source::Lane((.., lane)) => &lane.key.needs,
        };
        let by_schema = canary::changes_schemas(canary, self.group);
        let routing = self.routing;
        let schema = if by_schema { routing.resolve(batch.schema(job.offset)) } else { "" };
        let is_preferred = job.started == 1
            && canary::is_in_share(canary, batch.key_hash(job.offset), self.replica.partition.0, job.offset);
        let is_for_canary = canary::gets_job(canary, self.group, needs, schema, is_preferred);
        if is_for_canary == self.labels.is_canary {
            return Route::Here;
        }
        // Otherwise all jobs of a key go to the same version.
        if is_ordered && by_schema {
            return Route::Hold;
        }
        if let Source::Urgent(index) = source {
            self.urgent[*index].is_for_canary = Some(is_for_canary);
            self.dispatcher.assigned[usize::from(is_for_canary)].insert(job.offset);
        }
        self.pass_over(schema);
        Route::Elsewhere
    }

    pub(super) fn route_by_schema(&mut self, batch: &JobBatch, is_ordered: bool) -> Route {
        let Some((job, source)) = &self.current else { return Route::Here };
        let offset = job.offset;
        let routing = self.routing;
        let is_allowed = routing.allows_job(&self.labels, batch, offset);
        if is_ordered {
            return if is_allowed { Route::Here } else { Route::Hold };
        }
        if is_allowed && self.dispatcher.set_aside.is_empty() {
            return Route::Here;
        }
        let schema = routing.resolve(batch.schema(offset));
        match source {
            Source::Urgent(_) if is_allowed => return Route::Here,
            Source::Urgent(_) => {}
            Source::Lane((.., Lane { schema: Some(_), .. })) => return Route::Here,
            Source::Lane((_, turn, lane)) => {
                let cursor = Cursor { next: offset, turn: *turn };
                let lane = Lane { schema: Some(schema.into()), ..lane.clone() };
                let set_aside = &mut self.dispatcher.set_aside;
                // An allowed job joins too, so that the jobs of one schema keep their order.
                if let Some(jobs) = set_aside.get_mut(&lane) {
                    jobs.insert(offset);
                } else if is_allowed {
                    return Route::Here;
                } else if set_aside.len() >= limits::LANE_COUNT_MAX {
                    return Route::Stop;
                } else {
                    set_aside.entry(lane.clone()).or_default().insert(offset);
                    self.move_cursor(lane, cursor);
                }
            }
        }
        self.pass_over(schema);
        Route::Elsewhere
    }

    /// Moves on from the current job without ending its lane's turn.
    fn pass_over(&mut self, schema: &str) {
        match self.current.take() {
            Some((job, Source::Urgent(index))) if !schema.is_empty() => {
                let schema = Arc::<str>::from(schema);
                self.dispatcher.urgent_schemas.entry(schema.clone()).or_default().insert(job.offset);
                self.urgent[index].schema = schema;
            }
            Some((job, Source::Lane(turn))) => {
                self.lanes.remove(&turn);
                self.position = Some(job.offset + 1);
                self.move_cursor(turn.2, Cursor { next: job.offset + 1, turn: turn.1 });
            }
            _ => {}
        }
    }

    fn move_cursor(&mut self, lane: Lane, cursor: Cursor) {
        let replica = self.replica;
        self.advance(&View::new(&replica.machine.lock().state, self.group), lane, cursor);
    }
}
