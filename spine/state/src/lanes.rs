//! Jobs that have needs or a fairness key, indexed so that the leader finds those for a worker without reading the log.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    DecodeError, limits,
    wire::{JobStamp, LaneState},
};
use roaring::RoaringTreemap;

use super::offsets::{to_bytes, to_offsets};

/// The share of the lanes into which settled fairness keys are merged.
const MERGED_SHARE: u32 = 1;

/// The options that the jobs of a lane have in common. Within a lane, jobs are delivered in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneKey {
    pub priority: i32,
    /// Hash of the fairness key; 0 if there is none.
    pub share: u32,
    /// As in [`JobStamp::needs`].
    pub needs: Arc<str>,
}

/// What a lane's share stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    NoKey,
    Merged,
    FairnessKey,
}

impl LaneKey {
    fn kind(&self) -> Kind {
        match self.share {
            0 => Kind::NoKey,
            MERGED_SHARE => Kind::Merged,
            _ => Kind::FairnessKey,
        }
    }
}

/// The retained jobs of a partition that have needs or a share.
#[derive(Debug, Default, PartialEq)]
pub struct Lanes {
    by_key: BTreeMap<LaneKey, RoaringTreemap>,
    /// The lanes by the offset of their last job. Derived from `by_key`, and not part of a checkpoint.
    by_last: BTreeMap<(Kind, u64), LaneKey>,
    /// The same jobs by their needs alone, if they have any.
    routes: BTreeMap<Arc<str>, RoaringTreemap>,
    all: RoaringTreemap,
}

impl Lanes {
    /// Adds a job to its lane. Returns `false` if it belongs in none.
    pub(crate) fn record(&mut self, offset: u64, job: &JobStamp) -> bool {
        if job.share == 0 && job.needs.is_empty() {
            return false;
        }
        let mut key = LaneKey { priority: job.priority, share: job.share, needs: Arc::default() };
        if !job.needs.is_empty() {
            let known = self.routes.get_key_value(&*job.needs).map(|(needs, _)| needs.clone());
            key.needs = known.unwrap_or_else(|| job.needs.as_str().into());
            self.routes.entry(key.needs.clone()).or_default().insert(offset);
        }
        if self.by_key.len() >= limits::LANE_COUNT_MAX && !self.by_key.contains_key(&key) {
            if key.needs.is_empty() {
                return false;
            }
            key.share = 0;
        }
        self.update(key, |jobs| _ = jobs.insert(offset));
        self.all.insert(offset);
        true
    }

    /// Changes the jobs of a lane, which is created if needed.
    fn update(&mut self, key: LaneKey, change: impl FnOnce(&mut RoaringTreemap)) {
        let jobs = self.by_key.entry(key.clone()).or_default();
        if let Some(last) = jobs.max() {
            self.by_last.remove(&(key.kind(), last));
        }
        change(jobs);
        if let Some(last) = jobs.max() {
            self.by_last.insert((key.kind(), last), key);
        }
    }

    /// Makes room for new fairness keys: the lanes that are settled below `floor` share one turn from now on.
    pub(crate) fn merge_settled(&mut self, floor: u64) {
        if self.by_key.len() < limits::LANE_COUNT_MAX / 16 {
            return;
        }
        let settled = (Kind::FairnessKey, 0)..(Kind::FairnessKey, floor);
        for (_, key) in self.by_last.extract_if(settled, |_, _| true).collect::<Vec<_>>() {
            let offsets = self.by_key.remove(&key).unwrap_or_default();
            self.update(LaneKey { share: MERGED_SHARE, ..key }, |jobs| *jobs |= offsets);
        }
    }

    /// Drops the jobs below `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        let trim = |offsets: &mut RoaringTreemap| {
            offsets.remove_range(..offset);
            !offsets.is_empty()
        };
        self.by_key.retain(|_, offsets| trim(offsets));
        self.by_last.retain(|(_, last), _| *last >= offset);
        self.routes.retain(|_, offsets| trim(offsets));
        trim(&mut self.all);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&LaneKey, &RoaringTreemap)> {
        self.by_key.iter()
    }

    /// The lanes that have a job at or after `offset`, each with the offset after its last job. Visits no others.
    pub fn with_jobs_from(&self, offset: u64) -> impl Iterator<Item = (&LaneKey, u64)> {
        let kinds = [Kind::NoKey, Kind::Merged, Kind::FairnessKey].into_iter();
        let lanes = kinds.flat_map(move |kind| self.by_last.range((kind, offset)..(kind, u64::MAX)));
        lanes.map(|((_, last), key)| (key, last + 1))
    }

    /// The offset after the last job whose lane was merged, or 0. Each merge raises it.
    pub fn merged_end(&self) -> u64 {
        let mut merged = self.by_last.range((Kind::Merged, 0)..(Kind::Merged, u64::MAX));
        merged.next_back().map_or(0, |((_, last), _)| last + 1)
    }

    pub fn get(&self, key: &LaneKey) -> Option<&RoaringTreemap> {
        self.by_key.get(key)
    }

    /// The jobs of all lanes.
    pub fn all(&self) -> &RoaringTreemap {
        &self.all
    }

    /// The needs of a job; empty if it has none.
    pub fn needs_of(&self, offset: u64) -> Arc<str> {
        let route = self.routes.iter().find(|(_, offsets)| offsets.contains(offset));
        route.map(|(needs, _)| needs.clone()).unwrap_or_default()
    }

    /// The different sets of needs.
    pub fn routes(&self) -> &BTreeMap<Arc<str>, RoaringTreemap> {
        &self.routes
    }

    pub(crate) fn encode(&self) -> Vec<LaneState> {
        let encode = |(key, offsets): (&LaneKey, _)| LaneState {
            needs: key.needs.to_string(),
            priority: key.priority,
            share: key.share,
            offsets: to_bytes(offsets),
        };
        self.iter().map(encode).collect()
    }

    pub(crate) fn decode(states: Vec<LaneState>) -> Result<Self, DecodeError> {
        let mut lanes = Self::default();
        for LaneState { needs, priority, share, offsets } in states {
            let needs = Arc::<str>::from(needs);
            let offsets = to_offsets(&offsets, "jobs of a lane")?;
            if !needs.is_empty() {
                *lanes.routes.entry(needs.clone()).or_default() |= &offsets;
            }
            lanes.all |= &offsets;
            lanes.update(LaneKey { priority, share, needs }, |jobs| *jobs = offsets);
        }
        Ok(lanes)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn the_index_by_last_job_matches_a_scan_after_merges_trims_and_checkpoints() {
        let mut random = StdRng::seed_from_u64(1);
        let mut lanes = Lanes::default();
        for end in (1..=20u64).map(|step| step * 500) {
            for offset in end - 500..end {
                let share = if offset % 50 == 1 { 0 } else { random.random_range(2..2_000) };
                let needs = if random.random_bool(0.5) { "gpu" } else { "" };
                lanes.record(offset, &JobStamp { share, needs: needs.into(), ..Default::default() });
            }
            let floor = random.random_range(end / 2..end);
            let mut merged = BTreeMap::<LaneKey, RoaringTreemap>::new();
            for (key, jobs) in lanes.iter() {
                let is_settled = lanes.by_key.len() >= 1_024 && key.share > 1 && jobs.max() < Some(floor);
                let share = if is_settled { 1 } else { key.share };
                *merged.entry(LaneKey { share, ..key.clone() }).or_default() |= jobs;
            }
            let is_changed = merged != lanes.by_key;
            let merged_end = lanes.merged_end();
            lanes.merge_settled(floor);
            assert_eq!(lanes.by_key, merged);
            assert_eq!(lanes.merged_end() > merged_end, is_changed);

            lanes.trim(end / 3);
            let from = random.random_range(0..end);
            let ends = lanes.iter().map(|(key, jobs)| (key, jobs.max().unwrap() + 1));
            let expected = BTreeMap::from_iter(ends.filter(|(_, end)| *end > from));
            assert_eq!(BTreeMap::from_iter(lanes.with_jobs_from(from)), expected);
            assert_eq!(Lanes::decode(lanes.encode()).unwrap(), lanes);
        }
        assert!(lanes.merged_end() > 0);
    }
}
