//! Passes over the jobs that are for other workers: those of another version, and those of another schema.

use arqon_proto::limits;

use super::{Round, Source, cursors::Lane};
use crate::{
    canary,
    queue::delivery::{candidates::Route, job_batch::JobBatch},
};

impl Round<'_> {
    pub(super) fn route_by_version(&mut self, batch: &JobBatch, is_ordered: bool) -> Route {
        let split = &self.dispatcher.split;
        let Some((job, source)) = self.current.as_ref().filter(|_| split.is_active()) else { return Route::Here };
        let needs = match source {
            Source::Urgent => &self.urgent[&job.offset].needs,
            // It was assigned before it was set aside.
            Source::Lane((.., Lane { schema: Some(_), .. })) => return Route::Here,
            Source::Lane((.., lane)) => &lane.key.needs,
        };
        let running = split.canary.as_deref();
        let by_schema = running.is_some_and(|it| canary::changes_schemas(it, self.group));
        let routing = self.routing;
        let schema = if by_schema { routing.resolve(batch.schema(job.offset)) } else { "" };
        let pinned = split.target_of(self.replica.machine.lock().state.jobs(), job.offset).map(|target| target.side);
        let side = pinned.unwrap_or_else(|| {
            let is_in_share = job.started == 1
                && running.is_some_and(|it| {
                    canary::is_in_share(it, batch.key_hash(job.offset), self.replica.partition.0, job.offset)
                });
            split.side_of_unpinned(self.group, needs, schema, is_in_share)
        });
        if side == self.labels.side {
            return Route::Here;
        }
        // Otherwise all jobs of a key go to the same version.
        if is_ordered && (by_schema || split.has_pins()) {
            return Route::Hold;
        }
        if let (Source::Urgent, Some(urgent)) = (source, self.urgent.get_mut(&job.offset)) {
            urgent.side = Some(side);
            self.dispatcher.assigned.entry(side).or_default().insert(job.offset);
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
        if is_allowed && self.dispatcher.cursors.set_aside().is_empty() {
            return Route::Here;
        }
        let schema = routing.resolve(batch.schema(offset));
        match source {
            Source::Urgent if is_allowed => return Route::Here,
            Source::Urgent => {}
            Source::Lane((.., Lane { schema: Some(_), .. })) => return Route::Here,
            Source::Lane((_, turn, lane)) => {
                let turn = *turn;
                let lane = Lane { schema: Some(schema.into()), ..lane.clone() };
                let set_aside = self.dispatcher.cursors.set_aside();
                // An allowed job joins an existing lane too, so that the jobs of one schema keep their order.
                let is_new = !set_aside.contains_key(&lane);
                if is_new && is_allowed {
                    return Route::Here;
                }
                if is_new && set_aside.len() >= limits::LANE_COUNT_MAX {
                    return Route::Stop;
                }
                self.with_cursors(|cursors, view| cursors.add_set_aside(view, &lane, offset, turn));
            }
        }
        self.pass_over(schema);
        Route::Elsewhere
    }

    /// Moves on from the current job without ending its lane's turn.
    fn pass_over(&mut self, schema: &str) {
        let Some((job, source)) = self.current.take() else { return };
        if let Source::Lane((.., lane)) = source {
            self.position = Some(job.offset + 1);
            return self.with_cursors(|cursors, view| cursors.pass_head(view, &lane));
        }
        let Some(urgent) = self.urgent.get_mut(&job.offset) else { return };
        if !schema.is_empty() {
            urgent.schema = schema.into();
            self.dispatcher.urgent_schemas.entry(urgent.schema.clone()).or_default().insert(job.offset);
        }
        if let Some(key) = urgent.throttled_key {
            // Its class has changed.
            let throttled = &mut self.dispatcher.keys.throttled;
            throttled.remove(key, job.offset);
            throttled.insert(key, urgent.class(self.labels.side), job.offset);
        }
    }
}
