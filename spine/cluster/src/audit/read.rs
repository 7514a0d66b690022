//! Reads a page of the audit topic on its leader, and keeps the records that the caller asked for and may see.

use arqon_proto::{DecodeError, GroupId, records, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    peer::Rpc,
};
use arqon_spine_partition::Partition;
use futures_util::future::BoxFuture;
use serde_json::Value;
use wire::{fetch_audit_answer::Answer, list_offsets::At};

use super::record::short_name;
use crate::routing::leader_requests::LeaderRequest;

/// Bytes that are searched for one page.
const PAGE_SIZE: u32 = 256 << 10;
/// Shorter than the timeout of a request between nodes.
const WAIT_MS_MAX: u32 = 5_000;

/// RPC to the leader of the audit topic.
pub enum FetchAudit {}

impl Rpc for FetchAudit {
    const KIND: &'static str = "audit";
    type Request = wire::FetchAuditRequest;
    type Response = wire::FetchAuditAnswer;
}

impl LeaderRequest for FetchAudit {
    type Outcome = wire::ReadAuditResponse;

    fn group(request: &Self::Request) -> GroupId {
        GroupId(request.group)
    }

    fn execute<'a>(
        partition: &'a Partition,
        request: &'a Self::Request,
    ) -> BoxFuture<'a, Result<Self::Outcome, Error>> {
        Box::pin(read_page(partition, &request.tenant, request.read.clone().unwrap_or_default()))
    }

    fn to_response(outcome: Result<Self::Outcome, wire::Error>) -> Self::Response {
        wire::FetchAuditAnswer { answer: Some(outcome.map_or_else(Answer::Error, Answer::Page)) }
    }

    fn from_response(response: Self::Response) -> Option<Result<Self::Outcome, wire::Error>> {
        response.answer.map(|answer| match answer {
            Answer::Page(page) => Ok(page),
            Answer::Error(error) => Err(error),
        })
    }
}

async fn read_page(
    partition: &Partition,
    tenant: &str,
    read: wire::ReadAuditRequest,
) -> Result<wire::ReadAuditResponse, Error> {
    let offset = match read.offset {
        Some(offset) => offset,
        None => {
            let at = if read.since_ms == 0 { At::Earliest(true) } else { At::TimeMs(read.since_ms) };
            partition.list_offsets(wire::ListOffsets { at: Some(at), ..Default::default() }).await?.offset
        }
    };
    let wait_ms = read.wait_ms.min(WAIT_MS_MAX);
    let fetch = wire::Fetch { offset, bytes_max: PAGE_SIZE, wait_ms, linearizable: true, ..Default::default() };
    let (fetched, batches) = match partition.fetch(fetch).await {
        // Retention has overtaken the reader.
        Err(Error { kind: ErrorKind::OutOfRange { log_start }, .. }) if offset < log_start => {
            return Ok(wire::ReadAuditResponse { records: Vec::new(), next: log_start, end: log_start + 1 });
        }
        fetched => fetched?,
    };
    let has_subject = |payload: &[u8]| {
        serde_json::from_slice::<Value>(payload).is_ok_and(|record| record["subject"] == short_name(&read.subject))
    };
    let mut page = wire::ReadAuditResponse { records: Vec::new(), next: offset, end: fetched.committed };
    for batch in &batches {
        let visited = records(batch, |index, record| {
            if batch.header.base_offset.0 + u64::from(index) >= offset
                && (read.all || record.key == tenant.as_bytes())
                && (read.subject.is_empty() || has_subject(record.payload))
            {
                page.records.push(String::from_utf8_lossy(record.payload).into_owned());
            }
            Ok::<_, DecodeError>(())
        });
        visited.map_err(|cause| error(ErrorKind::Damaged, cause))?;
        page.next = batch.header.next_offset().0;
    }
    Ok(page)
}
