//! Rewrites the headers of restored jobs so that they mean in the new topic what they meant in the old one.
//!
//! | in the backup | in the restored topic |
//! |---|---|
//! | a delay or TTL, relative to when the job was published | an absolute due or expiry time |
//! | a scheduled job, and the copies written when it came due | one job id for all, and the copies are expired, so it runs once |
//! | a cancelled job | expired, so that no worker starts it before the restore has cancelled it |
//! | a job that has ended | an expiry time that says so, unless the restore is to run all jobs |
//! | a job with an open dead letter | expired and with the reason, so that the broker dead-letters it |
//! | a job that may have fired | expired, unless the restore is to fire it again |
//! | a job id that was used again after its deduplication window | the id with a suffix, so the job is not taken for a duplicate |
//! | a job of a fair queue that takes its submitter's turns | a fairness key for that submitter |
//!
//! `references.rs` then rewrites what refers to artifacts and other jobs.

use std::collections::{HashMap, VecDeque};

use arqon_proto::{
    Batch, BatchBuilder, DEAD_REASON_HEADER, DELAY_HEADER, DUE_HEADER, DecodeError, EXPIRES_HEADER,
    FAIRNESS_KEY_HEADER, JOB_ID_HEADER, JobOption, JobOptionSpec, OUTCOME_HEADER, Outcome, RESTORED_ENDED_MS,
    RESTORED_EXPIRED_MS, RESTORED_ID_PREFIX, Record, RecordLimit, StampView, TTL_HEADER, decode_stamps, job_id_stamp,
    job_stamp_of, limits, records,
    wire::{self, JobStamp},
};

use super::timestamps::set_timestamp;
use crate::backup::manifest::Partition;

/// Rewrites the batches of one partition. It must be given all of them, in order.
pub(super) struct Rewriter<'a> {
    saved: &'a Partition,
    /// Whether the new topic is a queue. Other topics ignore job headers.
    is_queue: bool,
    ids: RecentJobIds,
}

impl<'a> Rewriter<'a> {
    pub(super) fn new(saved: &'a Partition, is_queue: bool) -> Self {
        Self { saved, is_queue, ids: RecentJobIds::default() }
    }

    /// # Errors
    /// The batch is malformed, or a job has no room for a header that it needs.
    pub(super) fn rewrite(&mut self, batch: Batch) -> Result<Vec<Batch>, String> {
        let header = &batch.header;
        let stamps = decode_stamps(&batch.stamps, header.record_count).map_err(|error| error.to_string())?;
        let append_time_ms = header.log_append_time_ms();
        if stamps.is_none() && !self.is_queue && append_time_ms.is_none() {
            return Ok(vec![batch]);
        }
        let mut rewritten = Vec::new();
        let mut is_changed = false;
        let read = records::<DecodeError>(&batch, |index, original| {
            let offset = header.base_offset.0 + u64::from(index);
            let mut record = original.to_record();
            let stamp = stamps.as_ref().and_then(|stamps| stamps.at(index.into()));
            self.rewrite_record(&mut record, offset, header.time_ms, stamp);
            is_changed |= !original.headers().eq(record.headers.iter().map(|(name, value)| (&**name, &**value)));
            if let Some(time_ms) = append_time_ms {
                set_timestamp(&mut record, time_ms);
                is_changed = true;
            }
            rewritten.push((offset, record));
            Ok(())
        });
        read.map_err(|error| error.to_string())?;
        self.ids.end_batch();
        if !is_changed {
            return Ok(vec![batch]);
        }
        let limit = if self.is_queue { RecordLimit::DEFAULT } else { RecordLimit::LARGEST };
        // Longer headers can push a full batch over its limit.
        let mut batches = Vec::new();
        let mut builder = BatchBuilder::new();
        for (offset, record) in rewritten {
            if builder.record_count() > 0 && !builder.fits(&record) {
                batches.push(std::mem::take(&mut builder).build(header.compression, None));
            }
            builder.push_within(&record, limit).map_err(|error| {
                format!(
                    "the job at offset {offset} has no room for the headers that preserve its schedule and state \
                     ({error}); restore to an events topic with --as"
                )
            })?;
        }
        batches.push(builder.build(header.compression, None));
        Ok(batches)
    }

    fn rewrite_record(&mut self, record: &mut Record, offset: u64, time_ms: u64, stamp: Option<StampView<'_>>) {
        let job = stamp.and_then(|stamp| stamp.job);
        if self.is_queue {
            return self.rewrite_job(record, offset, time_ms, job);
        }
        // Only the Spine writes stamps, so a restored result has its outcome in a header.
        if let Some(outcome) = stamp.map(|stamp| stamp.outcome).filter(|outcome| *outcome != wire::Outcome::Unspecified)
            // A record with more headers is wide, and has room.
            && record.headers.len() != limits::HEADER_COUNT_MAX
        {
            set(record, OUTCOME_HEADER, &Outcome::of(outcome, "", &[]));
        }
    }

    fn rewrite_job(&mut self, record: &mut Record, offset: u64, time_ms: u64, stamp: Option<&JobStamp>) {
        let origin = stamp.and_then(|stamp| stamp.origin.as_ref());
        let mut has_due = false;
        let mut has_expiry = false;
        let mut has_fairness_key = false;
        for spec in record.headers.iter().filter_map(|(name, _)| JobOptionSpec::of(name)) {
            match spec.option {
                JobOption::Delay | JobOption::Due => has_due = true,
                JobOption::Ttl | JobOption::Expires => has_expiry = true,
                JobOption::FairnessKey => has_fairness_key = true,
                // The id is rewritten below, and the others by `references.rs`.
                JobOption::Id | JobOption::After | JobOption::RetryOf => {}
                // The timeout starts over, like the jobs that the follow-up waits for.
                JobOption::AfterTimeout => {}
                // These mean the same in any queue.
                JobOption::Priority
                | JobOption::InOrder
                | JobOption::Needs
                | JobOption::AppVersion
                | JobOption::RerunSteps => {}
            }
        }
        if let Some(stamp) = stamp.filter(|stamp| stamp.share != 0 && !has_fairness_key) {
            set(record, FAIRNESS_KEY_HEADER, &format_args!("{RESTORED_ID_PREFIX}{}", stamp.share));
        }
        // Events and dead letters have no job stamp, so their headers are relative to their own timestamp.
        let headers = record.headers.iter().map(|(name, value)| (&**name, &**value));
        let from_headers = job_stamp_of(&record.key, headers, time_ms).ok().flatten().unwrap_or_default();
        let times = stamp.filter(|stamp| stamp.due_ms > 0 || stamp.expires_ms > 0 || origin.is_some());
        let JobStamp { due_ms, mut expires_ms, .. } = *times.unwrap_or(&from_headers);
        let due_ms = origin.map_or(due_ms, |origin| origin.due_ms);
        if has_due && due_ms > 0 {
            record.headers.retain(|(name, _)| name != DELAY_HEADER);
            set(record, DUE_HEADER, &due_ms);
        }

        let first = origin.map_or(offset, |origin| origin.first);
        if let Some(stamp) = stamp.filter(|stamp| stamp.id_count_max > 0 && origin.is_none()) {
            self.ids.count_max = stamp.id_count_max as usize;
        }
        let mut is_distant_duplicate = false;
        let own_id = record.headers.iter().rfind(|(name, _)| name == JOB_ID_HEADER).map(|(_, id)| id.clone());
        match own_id {
            None if due_ms > 0 => set(record, JOB_ID_HEADER, &format_args!("{RESTORED_ID_PREFIX}{first}")),
            None => {}
            // An id from an earlier restore must not collide with those of this one.
            Some(id) if id.starts_with(RESTORED_ID_PREFIX) => set(record, JOB_ID_HEADER, &format_args!("{id}+")),
            // A run has one retry, however late a second one was submitted.
            Some(_) if stamp.is_some_and(|stamp| stamp.retry_of.is_some()) => {}
            Some(id) => {
                let owner = self.ids.owner_of(&id, first, time_ms, stamp);
                // The new topic may remember fewer ids than the old one did at that time.
                is_distant_duplicate = first > owner.offset && owner.number < self.ids.beyond_default_count;
                if owner.is_reuse && first >= owner.offset {
                    let suffix = format!("-restored-{}", owner.offset);
                    let kept = id.floor_char_boundary(limits::JOB_ID_SIZE_MAX - suffix.len());
                    set(record, JOB_ID_HEADER, &format_args!("{}{suffix}", &id[..kept]));
                }
            }
        }

        // The id alone does not stop a copy that a later restore adds after the id was forgotten.
        let is_copy = origin.is_some_and(|origin| origin.offset >= self.saved.first_offset());
        if expires_ms == RESTORED_EXPIRED_MS {
            // An earlier restore may have added it.
            record.headers.retain(|(name, _)| name != DEAD_REASON_HEADER);
        }
        let is_withheld = is_copy || is_distant_duplicate || self.saved.cancelled.contains(&offset);
        if let Some(reason) = self.saved.dead_letters.get(&first).filter(|_| !is_withheld) {
            set(record, DEAD_REASON_HEADER, reason);
            expires_ms = RESTORED_EXPIRED_MS;
        } else if is_withheld || self.saved.fired.contains(&offset) {
            expires_ms = RESTORED_EXPIRED_MS;
        } else if self.saved.has_ended(first) {
            expires_ms = RESTORED_ENDED_MS;
        }
        if matches!(expires_ms, RESTORED_EXPIRED_MS | RESTORED_ENDED_MS) || (has_expiry && expires_ms > 0) {
            record.headers.retain(|(name, _)| name != TTL_HEADER);
            set(record, EXPIRES_HEADER, &expires_ms);
        }
    }
}

/// Sets a header, in its old position if it has one.
pub(super) fn set(record: &mut Record, header: &str, value: &dyn std::fmt::Display) {
    if !record.headers.iter().any(|(name, _)| name == header) {
        record.headers.push((header.to_owned(), String::new()));
    }
    for (_, old) in record.headers.iter_mut().filter(|(name, _)| name == header) {
        *old = value.to_string();
    }
}

/// The most recent job IDs. A restore writes days of jobs within minutes, so the new topic would deduplicate IDs that
/// had already expired in the old one.
#[derive(Default)]
struct RecentJobIds {
    owners: HashMap<[u8; 16], Owner>,
    /// Ids with the offsets of their owners, oldest first.
    in_order: VecDeque<([u8; 16], u64)>,
    /// The old topic's limit at this point; 0 for the default.
    count_max: usize,
    /// All ids so far, those that the old topic had forgotten for its limit, and those beyond the default limit.
    count: usize,
    forgotten_count: usize,
    beyond_default_count: usize,
}

/// The job that the old topic ran for an id.
#[derive(Clone, Copy)]
struct Owner {
    /// Its place among all ids.
    number: usize,
    offset: u64,
    time_ms: u64,
    /// Whether an earlier job had the id too.
    is_reuse: bool,
    /// Whether the old topic kept the id however many others came.
    is_lasting: bool,
}

impl RecentJobIds {
    /// The job that owns `id`, which may be this one.
    fn owner_of(&mut self, id: &str, offset: u64, time_ms: u64, stamp: Option<&JobStamp>) -> Owner {
        let id = job_id_stamp(id);
        let known = self.owners.get(&id).copied();
        let is_remembered = |owner: &Owner| {
            (owner.is_lasting || owner.number >= self.forgotten_count)
                && time_ms < owner.time_ms + limits::JOB_ID_EXPIRY_MS
        };
        let is_lasting = stamp.is_some_and(|stamp| stamp.payload_digest.is_some() || stamp.id_parent.is_some());
        let owner = known.filter(|owner| offset <= owner.offset || is_remembered(owner)).unwrap_or_else(|| {
            self.in_order.push_back((id, offset));
            self.count += 1;
            Owner { number: self.count - 1, offset, time_ms, is_reuse: known.is_some(), is_lasting }
        });
        self.owners.insert(id, owner);
        owner
    }

    fn end_batch(&mut self) {
        self.beyond_default_count = self.count.saturating_sub(limits::RECENT_JOB_ID_COUNT);
        self.forgotten_count =
            self.forgotten_count.max(self.beyond_default_count.min(self.count.saturating_sub(self.count_max)));
        while self.in_order.len() > limits::JOB_IDS_SETTING_MAX
            && let Some((oldest, offset)) = self.in_order.pop_front()
        {
            if self.owners.get(&oldest).is_some_and(|owner| owner.offset == offset) {
                self.owners.remove(&oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{Compression, Offset, encode_job_stamps, wire::JobOrigin};

    use super::*;

    const DAY_MS: u64 = limits::JOB_ID_EXPIRY_MS;

    /// The headers after the rewrite, as `name=value` without the common prefix.
    fn restored(
        rewriter: &mut Rewriter<'_>,
        at: (u64, u64),
        headers: &[(&str, &str)],
        job: Option<JobStamp>,
    ) -> String {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut builder = BatchBuilder::new();
        builder.push(&Record { headers, ..Record::default() }).unwrap();
        let mut batch = builder.build(Compression::None, None);
        (batch.header.base_offset, batch.header.time_ms) = (Offset(at.0), at.1);
        if job.is_some() {
            batch.set_stamps(encode_job_stamps([job]));
        }
        let mut out = Vec::new();
        records::<DecodeError>(&rewriter.rewrite(batch).unwrap()[0], |_, record| {
            out.extend(record.headers().map(|(name, value)| format!("{name}={value}").replace("arqonbus-", "")));
            Ok(())
        })
        .unwrap();
        out.join(" ")
    }

    #[test]
    fn relative_times_become_absolute_and_a_scheduled_job_runs_once() {
        let saved = Partition { cancelled: [3].into(), ..Partition::default() };
        let rewriter = &mut Rewriter::new(&saved, true);
        let headers = [(DELAY_HEADER, "500"), (TTL_HEADER, "900")];
        let stamp = JobStamp { due_ms: 1_499, expires_ms: 1_899, ..Default::default() };
        let first = restored(rewriter, (0, 1_000), &headers, Some(stamp.clone()));
        assert_eq!(first, "due-ms=1499 job-id=arqonbus:restored-0 expires-ms=1899");
        let copy = JobStamp { due_ms: 0, origin: Some(JobOrigin { first: 0, offset: 0, due_ms: 1_499 }), ..stamp };
        assert_eq!(
            restored(rewriter, (1, 1_500), &headers, Some(copy)),
            "due-ms=1499 job-id=arqonbus:restored-0 expires-ms=1"
        );
        assert_eq!(restored(rewriter, (2, 2_000), &headers[1..], None), "expires-ms=2900", "without a stamp");
        assert_eq!(restored(rewriter, (3, 2_000), &[], None), "expires-ms=1", "cancelled");
        assert_eq!(restored(rewriter, (4, 2_000), &[("a", "b")], None), "a=b");
        assert_eq!(restored(&mut Rewriter::new(&saved, false), (3, 0), &headers, None), "delay-ms=500 ttl-ms=900");
    }

    #[test]
    fn a_job_id_that_was_used_again_after_its_window_stays_a_separate_job() {
        let saved = Partition::default();
        let rewriter = &mut Rewriter::new(&saved, true);
        let ids = [(0, 0), (1, DAY_MS - 1), (2, DAY_MS), (3, DAY_MS + 1), (4, 3 * DAY_MS)]
            .map(|at| restored(rewriter, at, &[(JOB_ID_HEADER, "n")], None).replace("job-id=", ""));
        assert_eq!(ids, ["n", "n", "n-restored-2", "n-restored-2", "n-restored-4"]);
    }

    #[test]
    fn an_id_from_long_ago_makes_a_job_only_if_it_did_in_the_old_topic() {
        let saved = Partition::default();
        for (id_count_max, expected) in [(0, "job-id=a-restored-999999"), (300_000, "job-id=a expires-ms=1")] {
            let rewriter = &mut Rewriter::new(&saved, true);
            let headers = [(JOB_ID_HEADER, "a")];
            restored(rewriter, (0, 1), &headers, Some(JobStamp { id_count_max, ..Default::default() }));
            rewriter.ids.count += limits::RECENT_JOB_ID_COUNT;
            rewriter.ids.end_batch();
            assert_eq!(restored(rewriter, (999_999, 2), &headers, None), expected);
        }
    }
}
