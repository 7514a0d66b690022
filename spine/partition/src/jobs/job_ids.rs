//! Job ids on the leader: what their stamps need, why jobs are refused for them, and when they are forgotten.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    ARRAY_HEADERS, ArtifactName, Batch, DTYPE_HEADER, DecodeError, JOB_ID_HEADER, JoinedJobs, LARGE_PAYLOAD_HEADER,
    MEMBERS_HEADER, RecordRef, is_derived_id, is_sweep_id, limits, named_artifacts,
    provenance::{JobLink, PARENT_HEADER},
    records,
    wire::{self, JobStamp},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, job_ids_refused},
    state::{DueIds, IdRefusal, Parents, to_bytes},
};
use bytes::Bytes;
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use roaring::RoaringTreemap;
use tokio::time::{sleep, timeout};

use super::json_digest::json_digest;
use crate::{Replica, term::Leading};

const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
/// A parent whose partition does not answer in this time counts as open.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The key of a partition's payload digests. Readers see the digests, and without a key they could guess what a policy
/// has redacted.
pub(super) struct PayloadKey(hmac::Key);

impl PayloadKey {
    /// `None` before format 20.
    pub(super) fn of(replica: &Replica) -> Option<Self> {
        let secret = replica.machine.lock().state.jobs().ids().secret()?.clone();
        Some(Self(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// Adds the payload digest to the stamp of a client's job if a caller gave its id, or else any parent.
    pub(super) fn stamp(&self, record: &RecordRef<'_>, stamp: &mut JobStamp) {
        let id = id_of(record);
        if is_derived_id(id) || is_sweep_id(id) {
            let parent = record.header(PARENT_HEADER).and_then(JobLink::parse);
            stamp.id_parent = parent.map(|JobLink { topic, partition, offset, .. }| wire::JobParent {
                topic: topic.to_owned(),
                partition,
                offset,
            });
        } else {
            stamp.payload_digest = Some(self.digest(record, &stamp.id));
        }
    }

    /// Covers the payload with its schema or array type, the content of attached artifacts, and a join's members. Where
    /// they are stored does not count, nor do the spacing and key order of JSON in the record.
    fn digest(&self, record: &RecordRef<'_>, id: &[u8]) -> u32 {
        let mut mac = hmac::Context::with_key(&self.0);
        mac.update(id);
        for text in ARRAY_HEADERS.map(|name| record.header(name).unwrap_or_default()).into_iter().chain([record.schema])
        {
            mac.update(&(text.len() as u64).to_le_bytes());
            mac.update(text.as_bytes());
        }
        let mut artifacts = named_artifacts(record.headers()).unwrap_or_default();
        match record.header(LARGE_PAYLOAD_HEADER).and_then(|name| name.parse::<ArtifactName>().ok()) {
            Some(payload) => {
                mac.update(&payload.digest);
                artifacts.retain(|artifact| *artifact != payload);
            }
            None => match record.header(DTYPE_HEADER).map_or_else(|| json_digest(record.payload), |_| None) {
                Some(json) => mac.update(&json.to_le_bytes()),
                None => mac.update(digest(&SHA256, record.payload).as_ref()),
            },
        }
        artifacts.sort_by_key(|artifact| artifact.digest);
        artifacts.iter().for_each(|artifact| mac.update(&artifact.digest));
        if let Ok(Some(joined)) = JoinedJobs::from_headers(record.headers()) {
            let members = record.header(MEMBERS_HEADER).unwrap_or_default();
            mac.update(format!("{} {} {members}", joined.topic, joined.jobs.len()).as_bytes());
        }
        mac.sign().as_ref().first_chunk().copied().map_or(0, u32::from_le_bytes)
    }
}

/// The last header counts, as in the stamp.
fn id_of<'a>(record: &RecordRef<'a>) -> &'a str {
    record.headers().filter(|(name, _)| *name == JOB_ID_HEADER).last().map_or("", |(_, id)| id)
}

/// How many ids of callers a partition accepts now.
pub(crate) struct IdLimit {
    pub count_max: usize,
    /// Why a node has no memory for more.
    node_problem: Option<String>,
}

impl IdLimit {
    /// The limit of the queue. Its setting can only raise it.
    pub(crate) fn of_queue(replica: &Replica) -> usize {
        limits::JOB_ID_COUNT_MAX.max(replica.settings().queue.job_ids as usize)
    }

    pub(crate) fn now(replica: &Replica) -> Self {
        let node_problem = node_problem(replica);
        Self { count_max: if node_problem.is_some() { 0 } else { Self::of_queue(replica) }, node_problem }
    }

    /// The error for a batch in which these jobs are refused.
    pub(crate) fn refusal(&self, replica: &Replica, batch: &Batch, refusals: &[(u64, IdRefusal)]) -> Error {
        let mut refusals = refusals.iter().peekable();
        let mut refused = Vec::new();
        // The batch has been validated.
        let _ = records::<DecodeError>(batch, |index, record| {
            if let Some((_, refusal)) = refusals.next_if(|(at, _)| *at == u64::from(index)) {
                refused.push((index, *refusal, self.reason(replica, id_of(&record), *refusal)));
            }
            Ok(())
        });
        job_ids_refused(refused)
    }

    fn reason(&self, replica: &Replica, id: &str, refusal: IdRefusal) -> String {
        let name = replica.name();
        let taken = |job: String| {
            let id: String = id.chars().take(100).collect();
            format!("the job id {id:?} belongs to {job}, which has another payload; give this job an id of its own")
        };
        match (refusal, &self.node_problem) {
            (IdRefusal::Taken(offset), _) => taken(format!("{name}/{offset}")),
            (IdRefusal::TakenInBatch, _) => taken(format!("the job submitted to {name} just before")),
            (IdRefusal::Full, Some(problem)) => {
                format!("{name} accepts no new job ids, because {problem}; add memory or nodes, or retry later")
            }
            (IdRefusal::Full, None) => format!(
                "{name} has reached its limit of {} job ids in a day; raise it with `arqon queue set {} --job-ids N`",
                self.count_max, replica.topic.name
            ),
        }
    }
}

fn node_problem(replica: &Replica) -> Option<String> {
    replica.services.job_id_rejection(&replica.status.borrow().voters)
}

/// Forgets the ids that applying a batch does not: derived ones, and all of a partition that is idle or refuses jobs.
pub(crate) async fn release_job_ids(replica: Arc<Replica>, leading: Leading) {
    let mut readable = replica.group.readable();
    loop {
        sleep(RELEASE_INTERVAL).await;
        readable.mark_unchanged();
        while release(&replica, &leading).await {}
        let is_empty = replica.machine.lock().state.jobs().ids().size() == 0;
        if is_empty && readable.changed().await.is_err() {
            return;
        }
    }
}

/// Logs a release if one is due. Returns whether many more ids may be due.
async fn release(replica: &Replica, leading: &Leading) -> bool {
    let held_ms = replica.services.held_time_ms();
    let (time_ms, has_expired, due) = {
        let state = &replica.machine.lock().state;
        let ids = state.jobs().ids();
        if ids.secret().is_none() {
            return false;
        }
        // The ids from a time hold are renewed only when its end is logged.
        let time_ms = held_ms.min(state.held_time_ms().unwrap_or(u64::MAX));
        (time_ms, ids.has_expired(time_ms), ids.due(time_ms))
    };
    let DueIds { end, parents, holding, has_more } = due;
    let mut open = RoaringTreemap::new();
    for parents in &parents {
        open.extend(open_parents(replica, parents).await.into_iter().map(|offset| parents.number_of(offset)));
    }
    if node_problem(replica).is_some() {
        open &= &holding;
    }
    if !has_expired && end == 0 && holding.is_subset(&open) {
        return false;
    }
    let release = wire::JobIdRelease { time_ms, derived_end: end, open_parents: to_bytes(&open) };
    let record = wire::ControlRecord { job_id_release: Some(release), ..Default::default() };
    leading.propose(record).await.is_ok() && has_more
}

async fn open_parents(replica: &Replica, parents: &Parents) -> RoaringTreemap {
    let tenant = replica.topic.tenant.clone();
    let open = replica.services.open_jobs(
        tenant,
        parents.topic.clone(),
        Bytes::new(),
        parents.partition,
        &parents.offsets,
        crate::JobsWait::default(),
    );
    match timeout(ANSWER_TIMEOUT, open).await {
        Ok(Ok(open)) => open,
        Ok(Err(cause)) if cause.kind == ErrorKind::NotFound => RoaringTreemap::new(),
        Ok(Err(_)) | Err(_) => parents.offsets.clone(),
    }
}
