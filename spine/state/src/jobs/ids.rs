//! The job ids that a partition remembers.
//!
//! | the job's stamp has | the id comes from | it is kept |
//! |---|---|---|
//! | a payload digest | a caller | for a day; the leader refuses new ids at the limit, and other payloads |
//! | a parent | a handler, which derives it | like the next kind, and while the parent is open |
//! | neither | an edge, a retry, a named map, a restore, or format 19 | for a day, while it is among the most recent |

mod derived;
mod table;
#[cfg(test)]
mod tests;

use arqon_proto::{
    DecodeError, limits,
    wire::{JobIdRelease, JobStamp, JobsState},
};
use bytes::{Buf, BufMut, Bytes};

use self::derived::DerivedIds;
pub use self::derived::{DueIds, Parents};
pub(crate) use self::table::Id;
use self::table::{Entry, Table, Value};
use crate::to_offsets;

/// The time of the job's batch, in milliseconds.
impl Value for u64 {
    const SIZE: usize = 8;

    fn write(self, out: &mut Vec<u8>) {
        out.put_u64_le(self);
    }

    fn read(mut bytes: &[u8]) -> Self {
        bytes.get_u64_le()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Given {
    payload_digest: u32,
    time_s: u32,
}

impl Value for Given {
    const SIZE: usize = 8;

    fn write(self, out: &mut Vec<u8>) {
        out.put_u32_le(self.payload_digest);
        out.put_u32_le(self.time_s);
    }

    fn read(mut bytes: &[u8]) -> Self {
        Self { payload_digest: bytes.get_u32_le(), time_s: bytes.get_u32_le() }
    }
}

/// Rounds up, so that no id expires early.
fn seconds(time_ms: u64) -> u32 {
    u32::try_from(time_ms.div_ceil(1_000)).unwrap_or(u32::MAX)
}

fn expiry_ms(time_s: u32) -> u64 {
    u64::from(time_s) * 1_000 + limits::JOB_ID_EXPIRY_MS
}

/// Index of jobs by id. An id is in at most one table.
#[derive(Debug, Default, PartialEq)]
pub struct Ids {
    given: Table<Given>,
    derived: DerivedIds,
    recent: Table<u64>,
    /// Raises the limit of `recent`; 0 for the default.
    count_max: u32,
    /// When `recent` became complete under its limit. Only checkpoints use it, which must equal those of format 19.
    complete_from_ms: u64,
    secret: Bytes,
}

impl Ids {
    /// The key of payload digests. The log has one from format 20 on.
    pub fn secret(&self) -> Option<&Bytes> {
        (!self.secret.is_empty()).then_some(&self.secret)
    }

    /// The number of ids that callers gave.
    pub fn given_count(&self) -> usize {
        self.given.len()
    }

    /// The bytes that all ids take in memory.
    pub fn size(&self) -> usize {
        self.given.size() + self.derived.size() + self.recent.size()
    }

    /// When all ids are a day old; 0 if there are none.
    pub fn last_expiry_ms(&self) -> u64 {
        let given = self.given.iter().next_back().map(|entry| expiry_ms(entry.value.time_s));
        let recent = self.recent.iter().next_back().map(|entry| entry.value.saturating_add(limits::JOB_ID_EXPIRY_MS));
        given.max(recent).max(self.derived.last_expiry_ms()).unwrap_or(0)
    }

    /// Whether an id without a parent is a day old at `time_ms`.
    pub fn has_expired(&self, time_ms: u64) -> bool {
        self.given.iter().next().is_some_and(|entry| expiry_ms(entry.value.time_s) <= time_ms)
            || self.recent.iter().next().is_some_and(|entry| is_expired(&entry, time_ms))
    }

    /// The derived ids that only their parents keep at `time_ms`.
    pub fn due(&self, time_ms: u64) -> DueIds {
        self.derived.due(time_ms, self.recent_count_max())
    }

    pub(super) fn offset_of(&self, id: &Id) -> Option<u64> {
        self.find(id).map(|(offset, _)| offset)
    }

    /// The offset of the job with this id, and the digest of its payload if a caller gave the id.
    pub(crate) fn find(&self, id: &Id) -> Option<(u64, Option<u32>)> {
        if let Some(entry) = self.given.get(id) {
            return Some((entry.offset, Some(entry.value.payload_digest)));
        }
        let offset = self.derived.offset_of(id).or_else(|| self.recent.get(id).map(|entry| entry.offset))?;
        Some((offset, None))
    }

    /// Returns the job that already has the id of `job`, or else registers any id for `offset`.
    pub(super) fn register(&mut self, job: &JobStamp, offset: u64, time_ms: u64) -> Option<u64> {
        let id = Id::try_from(&job.id[..]).ok()?;
        if let Some(first) = self.offset_of(&id) {
            return Some(first);
        }
        if let Some(payload_digest) = job.payload_digest {
            self.given.push(Entry { id, offset, value: Given { payload_digest, time_s: seconds(time_ms) } });
        } else if !job.id_parent.as_ref().is_some_and(|parent| self.derived.insert(id, offset, time_ms, parent)) {
            self.recent.push(Entry { id, offset, value: time_ms });
        }
        None
    }

    /// Counts the ids of the jobs from `offset` on as registered at `time_ms`.
    pub(crate) fn renew(&mut self, offset: u64, time_ms: u64) {
        self.given.update_from(offset, |old| Given { time_s: old.time_s.max(seconds(time_ms)), ..old });
        self.derived.renew(offset, time_ms);
        self.recent.update_from(offset, |old_ms| old_ms.max(time_ms));
    }

    pub(super) fn set_recent_count_max(&mut self, count_max: u32) {
        if count_max != self.count_max {
            let oldest = self.recent.iter().next().filter(|_| self.recent.len() >= self.recent_count_max());
            self.complete_from_ms = self.complete_from_ms.max(oldest.map_or(0, |entry| entry.value));
            self.count_max = count_max;
        }
    }

    fn recent_count_max(&self) -> usize {
        (self.count_max as usize).max(limits::RECENT_JOB_ID_COUNT)
    }

    /// The first secret stays, because stored digests depend on it.
    pub(crate) fn set_secret(&mut self, secret: &[u8]) {
        if self.secret.is_empty() {
            self.secret = Bytes::copy_from_slice(secret);
        }
    }

    pub(super) fn expire(&mut self, time_ms: u64) {
        while self.given.pop_if(|entry| expiry_ms(entry.value.time_s) <= time_ms).is_some() {}
        self.recent.keep_newest(self.recent_count_max());
        while self.recent.pop_if(|entry| is_expired(entry, time_ms)).is_some() {}
    }

    pub(crate) fn release(&mut self, release: &JobIdRelease) {
        self.expire(release.time_ms);
        if let Ok(open) = to_offsets(&release.open_parents, "parents of job ids") {
            self.derived.release(release.derived_end, &open);
        }
    }

    /// Sets only the fields of ids.
    pub(super) fn encode(&self) -> JobsState {
        JobsState {
            ids: self.recent.encode(),
            id_count_max: self.count_max,
            ids_complete_from_ms: self.complete_from_ms,
            given_ids: self.given.encode(),
            derived_ids: self.derived.encode(),
            id_secret: self.secret.clone(),
            ..JobsState::default()
        }
    }

    pub(super) fn decode(state: &JobsState) -> Result<Self, DecodeError> {
        Ok(Self {
            given: Table::decode(&state.given_ids)?,
            derived: state.derived_ids.as_ref().map(DerivedIds::decode).transpose()?.unwrap_or_default(),
            recent: Table::decode(&state.ids)?,
            count_max: state.id_count_max,
            complete_from_ms: state.ids_complete_from_ms,
            secret: Bytes::copy_from_slice(&state.id_secret),
        })
    }
}

fn is_expired(recent: &Entry<u64>, time_ms: u64) -> bool {
    recent.value.saturating_add(limits::JOB_ID_EXPIRY_MS) <= time_ms
}
