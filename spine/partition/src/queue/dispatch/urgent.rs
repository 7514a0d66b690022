//! The jobs that go before the lanes: retries, and jobs that their key's order or limit allows again.

use std::{collections::BTreeMap, sync::Arc};

use super::{Dispatcher, Round, View, classes::Class, split::Side};
use crate::queue::{
    delivery::{candidates::Candidate, schema_routing::SchemaRouting},
    requests::Labels,
};

/// Extra urgent jobs that a round considers once some have turned out to be for another schema.
const URGENT_LOOK_AHEAD: usize = 256;

pub(super) struct Urgent {
    job: Candidate,
    pub needs: Arc<str>,
    /// Empty until it has kept the job from a worker.
    pub schema: Arc<str>,
    /// Its key, if it is throttled.
    pub throttled_key: Option<u64>,
    /// `None` until its key has been read.
    pub side: Option<Side>,
}

impl Urgent {
    fn is_for(&self, labels: &Labels, routing: &SchemaRouting<'_>) -> bool {
        self.side.is_none_or(|side| side == labels.side)
            && labels.meet(&self.needs)
            && routing.allows(labels, &self.schema)
    }

    /// Its class, after it was routed for a worker of `side`.
    pub(super) fn class(&self, side: Side) -> Class {
        let side = self.side.unwrap_or(side);
        Class { side, needs: self.needs.clone(), schema: self.schema.clone() }
    }
}

impl Dispatcher {
    /// Forgets the versions and schemas of urgent jobs that are settled.
    pub(super) fn forget_settled(&mut self, view: &View<'_>, floor: u64) {
        self.assigned.values_mut().for_each(|jobs| _ = jobs.remove_range(..floor));
        self.urgent_schemas.retain(|_, jobs| {
            // The floor may stay behind for long, and the leader sets a timer for as long as any job is listed.
            let is_open = |job: &u64| *job >= floor && !view.queue.is_some_and(|queue| queue.is_settled(*job));
            let Some(first) = jobs.iter().find(is_open) else { return false };
            jobs.remove_range(..first);
            true
        });
    }
}

impl Round<'_> {
    /// The first retries and unblocked jobs that are not throttled, and that a waiting worker can take.
    pub(super) fn find_returning(&self, view: &View<'_>) -> BTreeMap<u64, Urgent> {
        let Dispatcher { keys, split, assigned, urgent_schemas, .. } = &*self.dispatcher;
        let wanted = |job: Candidate| {
            let needs = view.jobs.lanes().needs_of(job.offset);
            let known = urgent_schemas.iter().find(|(_, jobs)| jobs.contains(job.offset));
            let schema = known.map(|(schema, _)| schema.clone()).unwrap_or_default();
            let side = match split.target_of(view.jobs, job.offset) {
                Some(target) => Some(target.side),
                // A job that has failed gets its other attempts from the old version.
                None if split.canary.is_none() || job.started > 1 => {
                    Some(split.side_of_unpinned(self.group, &needs, &schema, false))
                }
                None => assigned.iter().find(|(_, jobs)| jobs.contains(job.offset)).map(|(side, _)| *side),
            };
            let urgent = Urgent { job, needs, schema, throttled_key: None, side };
            self.workers.iter().any(|labels| urgent.is_for(labels, self.routing)).then_some((job.offset, urgent))
        };
        let throttled = keys.throttled.offsets();
        let unblocked = view.queue.into_iter().flat_map(|queue| queue.order().free_except(throttled));
        let returning = self.ready.iter().copied().filter(|offset| !throttled.contains(*offset)).chain(unblocked);
        let is_unwanted =
            |(schema, _): &(&Arc<str>, _)| !self.workers.iter().any(|labels| self.routing.allows(labels, schema));
        let unwanted = Vec::from_iter(urgent_schemas.iter().filter(is_unwanted).map(|(_, jobs)| jobs));
        let returning = returning.filter(|offset| !unwanted.iter().any(|jobs| jobs.contains(*offset)));
        let count_max = self.wanted_count + if unwanted.is_empty() { 0 } else { URGENT_LOOK_AHEAD };
        returning.filter_map(|offset| view.candidate(offset, self.ready)).filter_map(wanted).take(count_max).collect()
    }

    /// The oldest urgent job for the current worker.
    pub(super) fn first_urgent(&mut self) -> Option<Candidate> {
        let mut from = 0;
        loop {
            let next = self.dispatcher.keys.throttled.first_ready(|class| class.is_for(&self.labels, self.routing));
            let end = next.map_or(u64::MAX, |(offset, _)| offset);
            let found = self.urgent.range(from..end).find(|(_, urgent)| {
                (self.free_count > 0 || urgent.job.attempt > 1) && urgent.is_for(&self.labels, self.routing)
            });
            if let Some((_, urgent)) = found {
                return Some(urgent.job);
            }
            let (_, key) = next?;
            self.add_throttled(key);
            from = end;
        }
    }

    /// Makes as many throttled jobs of a key urgent as its limit allows, unless this round has done so already.
    pub(super) fn add_throttled(&mut self, key: u64) {
        let Self { replica, group, routing, ready, workers, .. } = *self;
        let keys = &mut self.dispatcher.keys;
        let count_max = keys.allowance(&self.limits.key, key, self.now).min(self.wanted_count);
        let is_wanted = |class: &Class| workers.iter().any(|labels| class.is_for(labels, routing));
        let candidate = |offset: u64| View::new(&replica.machine.lock().state, group).candidate(offset, ready);
        for (job, Class { side, needs, schema }) in keys.throttled.offer(key, count_max, is_wanted, candidate) {
            let urgent = Urgent { job, needs, schema, throttled_key: Some(key), side: Some(side) };
            self.urgent.insert(job.offset, urgent);
        }
    }
}
