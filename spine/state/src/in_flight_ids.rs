//! The ids that callers gave to jobs in flight, and the check of a batch against those and the applied ones.

use std::collections::{HashMap, VecDeque};

use arqon_proto::wire::JobStamp;

use crate::jobs::{Id, Jobs};

/// Why the leader refuses a job whose id a caller gave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdRefusal {
    /// The job at this offset has the id, and another payload.
    Taken(u64),
    /// So has an earlier job of the same batch.
    TakenInBatch,
    /// The id is new, and there is no room for it.
    Full,
}

#[derive(Debug, Default)]
pub(crate) struct InFlightIds {
    /// The offset and payload digest of the first job with each id.
    jobs: HashMap<Id, (u64, u32)>,
    /// The same ids, by offset.
    in_order: VecDeque<(u64, Id)>,
}

/// The index, id and payload digest of each job whose id a caller gave.
fn given(stamps: &[(u64, JobStamp)]) -> impl Iterator<Item = (u64, Id, u32)> {
    let new = stamps.iter().filter(|(_, job)| job.origin.is_none());
    new.filter_map(|(index, job)| Some((*index, Id::try_from(&job.id[..]).ok()?, job.payload_digest?)))
}

impl InFlightIds {
    /// The jobs to refuse, by their index in the batch.
    pub(crate) fn check(&self, jobs: &Jobs, stamps: &[(u64, JobStamp)], count_max: usize) -> Vec<(u64, IdRefusal)> {
        let free_count = count_max.saturating_sub(jobs.ids().given_count() + self.jobs.len());
        let mut new = HashMap::new();
        let mut refusals = Vec::new();
        for (index, id, digest) in given(stamps) {
            let in_flight = || self.jobs.get(&id).map(|(offset, digest)| (*offset, Some(*digest)));
            let refusal = if let Some((offset, known)) = jobs.ids().find(&id).or_else(in_flight) {
                known.is_some_and(|known| known != digest).then_some(IdRefusal::Taken(offset))
            } else if let Some(known) = new.get(&id) {
                (*known != digest).then_some(IdRefusal::TakenInBatch)
            } else if new.len() >= free_count {
                Some(IdRefusal::Full)
            } else {
                new.insert(id, digest);
                None
            };
            refusals.extend(refusal.map(|refusal| (index, refusal)));
        }
        refusals
    }

    /// Adds known ids too, because they may expire before this batch is applied.
    pub(crate) fn add(&mut self, base_offset: u64, stamps: &[(u64, JobStamp)]) {
        for (index, id, digest) in given(stamps) {
            self.jobs.entry(id).or_insert_with(|| {
                self.in_order.push_back((base_offset + index, id));
                (base_offset + index, digest)
            });
        }
    }

    /// The jobs before `end` were applied.
    pub(crate) fn remove_before(&mut self, end: u64) {
        while let Some((_, id)) = self.in_order.front().filter(|(offset, _)| *offset < end) {
            self.jobs.remove(id);
            self.in_order.pop_front();
        }
    }

    /// The jobs from `start` on were not proposed.
    pub(crate) fn remove_from(&mut self, start: u64) {
        while let Some((_, id)) = self.in_order.back().filter(|(offset, _)| *offset >= start) {
            self.jobs.remove(id);
            self.in_order.pop_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IdRefusal::*, *};

    /// A digest of 0 stands for an id that no caller gave.
    fn stamps(jobs: &[(u8, u32)]) -> Vec<(u64, JobStamp)> {
        let stamp = |(id, digest): &(u8, u32)| JobStamp {
            id: vec![*id; 16].into(),
            payload_digest: Some(*digest).filter(|digest| *digest > 0),
            ..Default::default()
        };
        (0..).zip(jobs.iter().map(stamp)).collect()
    }

    #[test]
    fn another_payload_is_refused_whether_the_first_job_is_applied_in_flight_or_in_the_batch() {
        let mut jobs = Jobs::default();
        jobs.record(10, 1, &stamps(&[(1, 1), (2, 0)]));
        let mut in_flight = InFlightIds::default();
        in_flight.add(12, &stamps(&[(3, 1)]));
        let batch = stamps(&[(1, 1), (1, 2), (1, 0), (2, 2), (3, 1), (3, 2), (4, 1), (4, 1), (4, 2)]);
        assert_eq!(in_flight.check(&jobs, &batch, 9), [(1, Taken(10)), (5, Taken(12)), (8, TakenInBatch)]);
        in_flight.remove_from(12);
        assert_eq!(in_flight.check(&jobs, &stamps(&[(3, 2)]), 9), []);
    }

    #[test]
    fn only_new_ids_of_callers_are_refused_at_the_limit() {
        let mut jobs = Jobs::default();
        jobs.record(0, 1, &stamps(&[(1, 1), (2, 0)]));
        let mut in_flight = InFlightIds::default();
        in_flight.add(2, &stamps(&[(3, 1)]));
        let batch = stamps(&[(4, 1), (5, 1), (1, 1), (3, 1), (4, 1), (6, 0)]);
        assert_eq!(in_flight.check(&jobs, &batch, 3), [(1, Full)]);
        assert_eq!(in_flight.check(&jobs, &batch, 4), []);
    }
}
