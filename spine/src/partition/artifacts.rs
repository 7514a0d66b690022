//! Artifacts: what jobs and results say of them here, and how long a partition that has some must keep them.
//!
//! ```text
//!   jobs, results, dead letters: each state knows since when it needs artifacts     named
//!              '--- asked by the leaders of the artifacts' partitions ---.
//!   artifacts  | may go | needed, or put within the last 25 hours        v          run, floor
//! ```
//!
//! A record may name what was put in the 24 hours before it is written, so what was dropped can never be needed again, and a floor
//! that is not the newest one is only too low.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{
    ARTIFACTS_HEADER, ArtifactName, BadJobHeader, Batch, DecodeError, FORMAT_ARTIFACTS, Offset, RecordRef, TopicClass,
    limits, named_artifacts, records,
    wire::{JobStamp, Stamps},
};
use prost::Message;
use tokio::time::sleep;

use super::Replica;
use crate::error::{Error, bad_batch};

/// Each look asks about every partition of the jobs and their results.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// Until it is known from when on artifacts are needed.
const FIRST_INTERVAL: Duration = Duration::from_secs(5);

/// Asks from when on artifacts are needed, for as long as this replica leads.
pub(super) async fn run(replica: Arc<Replica>) {
    if replica.topic.artifacts_of.is_empty() {
        return;
    }
    let mut before_ms = None;
    loop {
        let mut pause = FIRST_INTERVAL;
        if let Some(needed_ms) = replica.artifacts_needed_ms().await {
            // A job on its way to the dead letters may be missed at both ends, but not twice.
            if let Some(before_ms) = before_ms.replace(needed_ms) {
                replica.keep_artifacts_from(needed_ms.min(before_ms));
                pause = LOOK_INTERVAL;
            }
        }
        sleep(pause).await;
    }
}

impl Replica {
    /// What was put before this time nobody needs; `None` while nobody can say.
    pub(super) async fn artifacts_needed_ms(&self) -> Option<u64> {
        let (tenant, jobs) = (self.topic.tenant.clone(), self.topic.artifacts_of.clone());
        let named_ms = match self.services.artifacts_needed_ms(tenant, jobs).await {
            Ok(named_ms) => named_ms.unwrap_or(u64::MAX),
            Err(refused) => {
                tracing::debug!(partition = self.name(), refused = refused.message, "artifacts are kept");
                return None;
            }
        };
        // By a clock that is wrong, everything may look old.
        let (now_ms, _) = self.services.times_ms();
        let recent_ms = now_ms.saturating_sub(limits::ARTIFACT_KEPT_MS_MIN);
        self.services.clock_is_sound().then_some(named_ms.min(recent_ms))
    }

    pub(super) fn keep_artifacts_from(&self, time_ms: u64) {
        let Some(through) = self.group.readable().borrow().index else { return };
        match self.group.log().offset_at_time(time_ms, through) {
            Ok(floor) => _ = self.artifacts_floor.fetch_max(floor.0, Relaxed),
            Err(error) => {
                tracing::warn!(partition = self.name(), %error, "artifacts are kept: their log cannot be read")
            }
        }
    }

    /// Where the artifacts begin that may be needed; `None` where there are none to keep.
    pub(super) fn artifacts_floor(&self) -> Option<Offset> {
        let floor = Offset(self.artifacts_floor.load(Relaxed)).max(self.log_start());
        (!self.topic.artifacts_of.is_empty()).then_some(floor)
    }

    /// When the first of the artifacts was put that a record names; 0: it names none. `is_moved`: the bus writes it once more, and
    /// has kept them meanwhile.
    pub(super) fn artifacts_ms(&self, record: &RecordRef<'_>, is_moved: bool) -> Result<u64, BadJobHeader> {
        if !matches!(self.class, TopicClass::Jobs | TopicClass::Results | TopicClass::Dead) {
            return Ok(0);
        }
        let names = named_artifacts(record.headers())?;
        if !is_moved {
            names.iter().try_for_each(|name| self.check_artifact(name))?;
        }
        Ok(names.iter().map(|name| name.time_ms.max(1)).min().unwrap_or(0))
    }

    /// As [`Self::artifacts_ms`], of jobs that a circuit has made of events: these may have waited for longer than artifacts do.
    pub(super) fn stamp_artifacts(&self, batch: &mut Batch, stamps: &mut Stamps) -> Result<(), Error> {
        if self.class != TopicClass::Jobs || self.machine.lock().state.format() < FORMAT_ARTIFACTS {
            return Ok(());
        }
        let mut names_any = false;
        let looked = records::<DecodeError>(batch, |index, record| {
            // What is no name of an artifact keeps none, and the job is made all the same.
            let artifacts_ms = self.artifacts_ms(&record, true).unwrap_or(0);
            if artifacts_ms > 0 {
                names_any = true;
                stamps.stamps[index as usize].job = Some(JobStamp { artifacts_ms, ..Default::default() });
            }
            Ok(())
        });
        looked.map_err(|cause| bad_batch(&cause))?;
        if names_any {
            self.put_stamps(batch, stamps.encode_to_vec().into())?;
        }
        Ok(())
    }

    fn check_artifact(&self, name: &ArtifactName) -> Result<(), BadJobHeader> {
        let bad = |problem: String| Err(BadJobHeader { header: ARTIFACTS_HEADER, problem });
        if !self.services.keeps_artifacts(&self.topic.tenant, &name.topic, &self.topic.name) {
            return bad(format!("names {name}, and {:?} keeps no artifacts for {:?}", name.topic, self.topic.name));
        }
        let age_ms = self.services.now_ms().saturating_sub(name.time_ms);
        if age_ms > limits::ARTIFACT_NAMED_MS_MAX {
            let (hours, hours_max) = (age_ms / 3_600_000, limits::ARTIFACT_NAMED_MS_MAX / 3_600_000);
            return bad(format!(
                "names {name}, which was put {hours} hours ago and may be gone: put it again, and name it within {hours_max} hours"
            ));
        }
        Ok(())
    }
}
