//! Reads and scores results for the canary monitor. Payloads stay on the partition's leader.

use std::time::Duration;

use arqon_expressions::Score;
use arqon_proto::{
    Batch, DecodeError, LARGE_PAYLOAD_HEADER, Outcome, RecordCursor, RecordRef, StampView, TopicClass, decode_stamps,
    wire::{Canary, CanaryResult, CanaryResults, CanaryResultsRequest},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use tokio::time::Instant;

use super::{
    Replica, Trail,
    canary::{comparable_count, compared_side, splits},
    log::scan::Scanner,
};

/// Records that one request looks at.
const RECORD_COUNT_MAX: u64 = 512;
/// Older results are skipped, so that the figures of a busy queue stay current.
const LAG_MAX: u64 = 4_096;
const STEP_SIZE: usize = 256 << 10;
/// A request ends early after this time.
const READ_TIME_MAX: Duration = Duration::from_millis(100);

/// See [`CanaryResultsRequest`].
pub(super) async fn read(replica: &Replica, request: &CanaryResultsRequest) -> Result<CanaryResults, Error> {
    replica.confirm_leader().await?;
    let canary = request.canary.as_ref().ok_or_else(|| invalid("canary", "the canary is missing"))?;
    if replica.class == TopicClass::Jobs {
        return Ok(CanaryResults { results: comparable(replica, canary, &request.results), ..Default::default() });
    }
    let score = canary.own_score().map(|score| Score::compile(&score.expression)).transpose();
    let score = score.map_err(|problem| invalid("score", problem))?;
    let start = replica.log_start().0;
    let end = replica.group.readable().borrow().next_offset.0;
    let mut found = CanaryResults { end_offset: end, ..Default::default() };
    let mut offsets = request.offsets.clone();
    if offsets.is_empty() {
        let asked = match request.next_offset {
            Some(offset) => offset,
            None => replica.offset_at_time(canary.promotion().time_ms).await?.0,
        };
        // A restored log can end before the cursor.
        let first = asked.max(start).max(end.saturating_sub(LAG_MAX)).min(end);
        found.skipped = first.saturating_sub(asked);
        found.next_offset = end.min(first + RECORD_COUNT_MAX);
        offsets.extend(first..found.next_offset);
    } else {
        found.next_offset = u64::MAX;
        offsets.retain(|offset| (start..end).contains(offset));
    }
    offsets.reverse();
    let mut reader =
        Reader { request, canary, score, offsets, results: Vec::new(), handover_count: 0, started_at: None };
    while let Some(offset) = reader.next_offset() {
        for batch in Scanner::new(replica, 1).read_from(offset, STEP_SIZE).await? {
            reader.read_batch(&batch).await.map_err(|cause| error(ErrorKind::Internal, cause))?;
        }
        if reader.offsets.last() == Some(&offset) {
            break;
        }
    }
    let next_offset = reader.offsets.last().copied().unwrap_or(found.next_offset);
    Ok(CanaryResults { results: reader.results, next_offset, ..found })
}

fn comparable(replica: &Replica, canary: &Canary, results: &[CanaryResult]) -> Vec<CanaryResult> {
    let shared = replica.machine.lock();
    let jobs = shared.state.jobs();
    results.iter().filter(|it| comparable_count(canary, &it.group, jobs, it.job..=it.job) > 0).cloned().collect()
}

struct Reader<'a> {
    request: &'a CanaryResultsRequest,
    canary: &'a Canary,
    score: Option<Score>,
    /// Still to be read, in descending order.
    offsets: Vec<u64>,
    results: Vec<CanaryResult>,
    handover_count: u32,
    /// Set at the first record, so that every request makes progress.
    started_at: Option<Instant>,
}

impl Reader<'_> {
    fn next_offset(&self) -> Option<u64> {
        let is_in_time = self.started_at.is_none_or(|at| at.elapsed() < READ_TIME_MAX);
        self.offsets.last().copied().filter(|_| is_in_time && self.handover_count < self.request.handover_count_max)
    }

    async fn read_batch(&mut self, batch: &Batch) -> Result<(), DecodeError> {
        let base = batch.header.base_offset.0;
        let end = batch.header.next_offset().0;
        if self.next_offset().is_none_or(|offset| offset >= end) {
            return Ok(());
        }
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?.unwrap_or_default();
        let mut records = RecordCursor::new(batch)?;
        let mut next = base;
        while let Some(offset) = self.next_offset().filter(|offset| *offset < end) {
            self.offsets.pop();
            self.started_at.get_or_insert_with(Instant::now);
            if offset < next {
                continue;
            }
            for _ in next..offset {
                records.skip()?;
            }
            next = offset + 1;
            if let Some((record, _)) = records.read()?
                && let Some(stamp) = stamps.at(offset - base)
                && let Some(result) = self.summarize(offset, &stamp, &record)
            {
                self.handover_count += u32::from(result.link.is_some());
                self.results.push(result);
            }
            if self.score.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn summarize(&self, offset: u64, stamp: &StampView<'_>, record: &RecordRef<'_>) -> Option<CanaryResult> {
        let source = stamp.source;
        let side = compared_side(self.canary, &source.operator, &source.operator_id);
        let is_compared = side.is_some()
            && stamp.attempt == 1
            && source.topic == self.canary.promotion().topic
            && source.replay_id.is_empty()
            && splits(self.canary, &source.group);
        if !is_compared && self.request.offsets.is_empty() {
            return None;
        }
        let failed = match Outcome::of(stamp.outcome, record.schema, record.payload) {
            Outcome::Cancelled | Outcome::Expired => return None,
            outcome => !outcome.is_success(),
        };
        let link = Trail::link_in(source, record).filter(|_| !failed);
        let has_value = !failed && link.is_none() && record.header(LARGE_PAYLOAD_HEADER).is_none();
        let score = self.score.as_ref().filter(|_| has_value).and_then(|score| score.of(record.payload));
        Some(CanaryResult {
            offset,
            job: stamp.offset,
            group: source.group.clone(),
            canary: side == Some(true),
            failed,
            link,
            score: score.map(|score| (score * 1e6).round() as u32),
        })
    }
}
