//! Jobs that have needs or a fairness key, indexed so that the leader finds those for a worker without reading the log.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    DecodeError, limits,
    wire::{JobStamp, LaneState},
};
use roaring::RoaringTreemap;

use super::offsets::{to_bytes, to_offsets};

/// The options that the jobs of a lane have in common. Within a lane, jobs are delivered in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneKey {
    pub priority: i32,
    /// Hash of the fairness key; 0 if there is none.
    pub share: u32,
    /// As in [`JobStamp::needs`].
    pub needs: Arc<str>,
}

/// The retained jobs of a partition that have needs or a share.
#[derive(Debug, Default, PartialEq)]
pub struct Lanes {
    by_key: BTreeMap<LaneKey, RoaringTreemap>,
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
        self.by_key.entry(key).or_default().insert(offset);
        self.all.insert(offset);
        true
    }

    /// Makes room for new fairness keys: the lanes that are settled below `floor` share one turn from now on.
    pub(crate) fn merge_settled(&mut self, floor: u64) {
        if self.by_key.len() < limits::LANE_COUNT_MAX / 16 {
            return;
        }
        let is_settled = |key: &LaneKey, offsets: &mut RoaringTreemap| key.share > 1 && offsets.max() < Some(floor);
        for (key, offsets) in self.by_key.extract_if(.., is_settled).collect::<Vec<_>>() {
            *self.by_key.entry(LaneKey { share: 1, ..key }).or_default() |= offsets;
        }
    }

    /// Drops the jobs below `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        let trim = |offsets: &mut RoaringTreemap| {
            offsets.remove_range(..offset);
            !offsets.is_empty()
        };
        self.by_key.retain(|_, offsets| trim(offsets));
        self.routes.retain(|_, offsets| trim(offsets));
        trim(&mut self.all);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&LaneKey, &RoaringTreemap)> {
        self.by_key.iter()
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
            let (needs, offsets) = (Arc::<str>::from(needs), to_offsets(&offsets, "jobs of a lane")?);
            if !needs.is_empty() {
                *lanes.routes.entry(needs.clone()).or_default() |= &offsets;
            }
            lanes.all |= &offsets;
            lanes.by_key.insert(LaneKey { priority, share, needs }, offsets);
        }
        Ok(lanes)
    }
}
