//! Counts the final outcomes of a canary's jobs: reads its queue's results, and has their handovers followed.
//!
//! Counts and cursors change together, between two awaits, and are stored together. A cancelled round or a new
//! metadata leader therefore neither loses an outcome nor counts one twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::wire::{
    self, Canary, CanaryCursor, CanaryOutcomes, CanaryResult, CanaryResults, CanaryResultsRequest, PipelineState,
};
use arqon_spine_partition::{Follower, Trail};
use futures_util::future::join_all;

use super::{ask, outcomes::Outcomes, score::may_read};
use crate::routing::{Router, leader_requests::ReadCanaryResults};

/// Open pipelines of one queue. At the limit, reading pauses for both versions, so that their samples stay comparable.
const OPEN_COUNT_MAX: usize = 1_024;
/// A full partition's pipelines become unknown if this many times as many have ended. Stuck ones would block it forever.
const EVICTION_RATIO: u64 = 50;
const FOLLOW_TIME: Duration = Duration::from_millis(500);

/// The queue, partition and offset of a result.
type ResultPosition = (String, u32, u64);

struct OpenPipeline {
    is_canary: bool,
    /// `None` until a new metadata leader has read the handover again.
    trail: Option<Trail>,
}

impl OpenPipeline {
    fn state(&self) -> PipelineState {
        self.trail.as_ref().and_then(|trail| trail.state()).unwrap_or(PipelineState::Open)
    }

    fn awaits_answer(&self) -> bool {
        self.trail.as_ref().and_then(Trail::last).is_some_and(|step| step.awaits_answer)
    }

    /// Whether other pipelines may end in the same step.
    fn is_shared(&self) -> bool {
        self.trail.as_ref().and_then(|trail| trail.describe().steps.pop()).is_none_or(|step| step.shared)
    }

    fn last_result(&self) -> Option<ResultPosition> {
        let step = self.trail.as_ref()?.last()?;
        Some((step.topic.clone(), step.partition, step.result.as_ref()?.offset))
    }
}

/// The progress in one results partition.
#[derive(Default)]
struct Cursor {
    next_offset: Option<u64>,
    /// By the offset of the handover.
    open: BTreeMap<u64, OpenPipeline>,
    /// Records that were read in this term.
    read_count: u64,
}

/// The outcomes of one canary, and its open pipelines.
pub(super) struct Pipelines {
    counts: Outcomes,
    cursors: Vec<Cursor>,
    skipped: u64,
    /// The final results of this round.
    counted: BTreeSet<ResultPosition>,
}

impl Pipelines {
    pub(super) fn new(canary: &Canary) -> Self {
        let stored = canary.counts.as_ref().and_then(|counts| counts.outcomes.clone()).unwrap_or_default();
        let cursor = |stored: &CanaryCursor| {
            let mut open = BTreeMap::new();
            for (is_canary, offsets) in [(false, &stored.old_open), (true, &stored.canary_open)] {
                open.extend(offsets.iter().map(|offset| (*offset, OpenPipeline { is_canary, trail: None })));
            }
            Cursor { next_offset: stored.next_offset, open, read_count: 0 }
        };
        Self {
            counts: [stored.old, stored.canary].map(Option::unwrap_or_default),
            cursors: stored.cursors.iter().map(cursor).collect(),
            skipped: stored.skipped,
            counted: BTreeSet::new(),
        }
    }

    /// Starts again, `count` results earlier in each partition. `None` if one of them has never answered.
    pub(super) fn rewound(self, count: u64) -> Option<Self> {
        let mut cursors = Vec::new();
        for cursor in self.cursors {
            cursors.push(Cursor { next_offset: Some(cursor.next_offset?.saturating_sub(count)), ..Default::default() });
        }
        Some(Self { cursors, ..Self::new(&Canary::default()) })
    }

    pub(super) fn counts(&self) -> Outcomes {
        let mut counts = self.counts.map(|side| wire::OutcomeCounts { open: 0, ..side });
        for open in self.cursors.iter().flat_map(|cursor| cursor.open.values()) {
            counts[usize::from(open.is_canary)].open += 1;
        }
        counts
    }

    pub(super) fn to_wire(&self) -> CanaryOutcomes {
        let cursor = |cursor: &Cursor| {
            let [old_open, canary_open] = [false, true].map(|side| {
                cursor.open.iter().filter(|(_, it)| it.is_canary == side).map(|(offset, _)| *offset).collect::<Vec<_>>()
            });
            CanaryCursor { next_offset: cursor.next_offset, old_open, canary_open }
        };
        let [old, canary] = self.counts().map(Some);
        CanaryOutcomes { old, canary, cursors: self.cursors.iter().map(cursor).collect(), skipped: self.skipped }
    }

    /// The open pipelines that one partition may have.
    fn capacity(&self) -> usize {
        OPEN_COUNT_MAX.div_ceil(self.cursors.len().max(1))
    }

    /// Why the canary must not get more jobs, if the old version's open pipelines may hide its own.
    pub(super) fn objection(&self, limits: &wire::CanaryLimits) -> Option<String> {
        let is_paused = self.cursors.iter().any(|cursor| cursor.open.len() >= self.capacity());
        let ended = self.counts[1].succeeded + self.counts[1].failed;
        (is_paused && ended < limits.min_jobs() && limits.extra_failures() < Canary::SHARE_ALL).then(|| {
            format!("it has {ended} final outcomes, and too many handovers are open to follow more (--canary-min-jobs)")
        })
    }

    /// Runs one round. Returns whether the counts are current.
    pub(super) async fn collect(&mut self, router: &Router, canary: &Canary) -> bool {
        let topic = &canary.promotion().topic;
        let Ok(jobs) = router.topic_of(&canary.tenant, topic) else { return false };
        if jobs.config.results_topic.is_empty() {
            return true;
        }
        let source = Source { router, canary: Canary { counts: None, ..canary.clone() } };
        self.cursors.resize_with(jobs.partitions.len().max(self.cursors.len()), Cursor::default);
        self.counted.clear();
        self.restore_trails(&source).await;
        let capacity = self.capacity();
        let mut reads = Vec::new();
        for (index, (cursor, placement)) in self.cursors.iter().zip(&jobs.partitions).enumerate() {
            let free_count = capacity.saturating_sub(cursor.open.len()) as u32;
            reads.push(source.read_next(index as u32, placement, cursor.next_offset, free_count));
        }
        let mut is_current = true;
        for (index, page) in join_all(reads).await.into_iter().enumerate() {
            is_current &= page.is_some_and(|page| self.add_page(topic, index, page, capacity));
        }
        let mut trails = Vec::new();
        for cursor in &mut self.cursors {
            trails.extend(cursor.open.values_mut().filter_map(|open| open.trail.as_mut()));
        }
        Follower::new(router, &canary.tenant).advance(trails, FOLLOW_TIME).await;
        let scores = source.score(self.successes()).await;
        self.count_ended(canary, &scores);
        self.evict(capacity);
        is_current
    }

    async fn restore_trails(&mut self, source: &Source<'_>) {
        let topic = &source.canary.promotion().topic;
        let mut wanted = BTreeSet::new();
        for (index, cursor) in self.cursors.iter().enumerate() {
            let lost = cursor.open.iter().filter(|(_, open)| open.trail.is_none());
            wanted.extend(lost.map(|(offset, _)| (topic.clone(), index as u32, *offset)));
        }
        for ((_, partition, offset), result) in source.read_at(wanted).await {
            if let Some(open) = self.cursors[partition as usize].open.get_mut(&offset) {
                // Without a link, the pipeline is unknown.
                open.trail = Some(Trail::from_link(topic, &result.link.unwrap_or_default()));
            }
        }
    }

    /// Returns whether enough of the partition is read for a decision. A busy one is never read to its end.
    fn add_page(&mut self, topic: &str, index: usize, page: CanaryResults, capacity: usize) -> bool {
        let cursor = &mut self.cursors[index];
        for result in page.results {
            let counts = &mut self.counts[usize::from(result.canary)];
            if let Some(link) = &result.link {
                counts.handovers += 1;
                let trail = Some(Trail::from_link(topic, link));
                cursor.open.insert(result.offset, OpenPipeline { is_canary: result.canary, trail });
            } else {
                counts.add(result.failed, result.score);
                self.counted.insert((topic.to_owned(), index as u32, result.offset));
            }
        }
        let previous = cursor.next_offset.replace(page.next_offset).unwrap_or(page.next_offset);
        cursor.read_count += page.next_offset.saturating_sub(previous + page.skipped);
        self.skipped += page.skipped;
        page.end_offset <= page.next_offset + cursor.read_count || cursor.open.len() >= capacity
    }

    fn successes(&self) -> BTreeSet<ResultPosition> {
        let all = self.cursors.iter().flat_map(|cursor| cursor.open.values());
        all.filter(|open| open.state() == PipelineState::Succeeded).filter_map(OpenPipeline::last_result).collect()
    }

    fn count_ended(&mut self, canary: &Canary, scores: &BTreeMap<ResultPosition, Option<u32>>) {
        let is_pinned = !canary.promotion().app.is_empty();
        for cursor in &mut self.cursors {
            cursor.open.retain(|_, open| {
                let counts = &mut self.counts[usize::from(open.is_canary)];
                let last = open.last_result();
                let (has_failed, score) = match open.state() {
                    // An answer may take days. The job that gets it counts on its own queue.
                    PipelineState::Open if open.awaits_answer() => (false, None),
                    PipelineState::Open => return true,
                    // Cancelling a canary's stuck pipelines must not make it look healthy.
                    PipelineState::Cancelled | PipelineState::Unknown => {
                        counts.unknown += 1;
                        return false;
                    }
                    PipelineState::Failed => (true, None),
                    PipelineState::Succeeded => match last.as_ref().map(|last| scores.get(last)) {
                        // The next round tries to score it again.
                        Some(None) => return true,
                        score => (false, score.flatten().copied().flatten()),
                    },
                };
                // A pipeline that loops through this queue on one version is one outcome, not one for each pass.
                let is_own = is_pinned && !open.is_shared();
                if !is_own || last.is_none_or(|last| self.counted.insert(last)) {
                    counts.add(has_failed, score);
                }
                false
            });
        }
    }

    fn evict(&mut self, capacity: usize) {
        for cursor in self.cursors.iter_mut().filter(|cursor| cursor.open.len() >= capacity) {
            let ended: u64 = self.counts.iter().map(|side| side.succeeded + side.failed).sum();
            let unknown: u64 = self.counts.iter().map(|side| side.unknown).sum();
            if (unknown + capacity as u64) * EVICTION_RATIO <= ended {
                for open in std::mem::take(&mut cursor.open).into_values() {
                    self.counts[usize::from(open.is_canary)].unknown += 1;
                }
            }
        }
    }
}

/// Asks the partition leaders for results.
struct Source<'a> {
    router: &'a Router,
    canary: Canary,
}

impl Source<'_> {
    fn results_topic(&self, queue: &str) -> Option<String> {
        Some(self.router.topic_of(&self.canary.tenant, queue).ok()?.config.results_topic.clone())
    }

    async fn call(&self, placement: &wire::PartitionPlacement, request: CanaryResultsRequest) -> Option<CanaryResults> {
        let request = CanaryResultsRequest { group: placement.group, canary: Some(self.canary.clone()), ..request };
        ask::<ReadCanaryResults>(self.router, placement, &request).await
    }

    async fn read(&self, queue: &str, partition: u32, request: CanaryResultsRequest) -> Option<CanaryResults> {
        let results = self.router.topic_of(&self.canary.tenant, &self.results_topic(queue)?).ok()?;
        self.call(results.partitions.get(partition as usize)?, request).await
    }

    /// The next results of jobs that either version could have got.
    async fn read_next(
        &self,
        partition: u32,
        jobs: &wire::PartitionPlacement,
        next_offset: Option<u64>,
        handover_count_max: u32,
    ) -> Option<CanaryResults> {
        let request = CanaryResultsRequest { next_offset, handover_count_max, ..Default::default() };
        let mut page = self.read(&self.canary.promotion().topic, partition, request).await?;
        if !page.results.is_empty() {
            let request = CanaryResultsRequest { results: std::mem::take(&mut page.results), ..Default::default() };
            page.results = self.call(jobs, request).await?.results;
        }
        Some(page)
    }

    /// A result that is gone is empty. One that could not be read now is absent.
    async fn read_at(&self, positions: BTreeSet<ResultPosition>) -> BTreeMap<ResultPosition, CanaryResult> {
        let mut by_partition = BTreeMap::<(String, u32), Vec<u64>>::new();
        for (queue, partition, offset) in positions {
            by_partition.entry((queue, partition)).or_default().push(offset);
        }
        let mut reads = Vec::new();
        for ((queue, partition), offsets) in &by_partition {
            let request =
                CanaryResultsRequest { offsets: offsets.clone(), handover_count_max: u32::MAX, ..Default::default() };
            reads.push(self.read(queue, *partition, request));
        }
        let pages = join_all(reads).await;
        let mut found = BTreeMap::new();
        for (((queue, partition), offsets), page) in by_partition.iter().zip(pages) {
            let Some(page) = page else { continue };
            for offset in offsets.iter().filter(|offset| **offset < page.next_offset) {
                found.insert((queue.clone(), *partition, *offset), CanaryResult::default());
            }
            found.extend(page.results.into_iter().map(|result| ((queue.clone(), *partition, result.offset), result)));
        }
        found
    }

    fn is_scored(&self, queue: &str) -> bool {
        self.canary.own_score().is_some_and(|score| self.results_topic(queue).is_some_and(|it| may_read(score, &it)))
    }

    /// A result that could not be read now is absent.
    async fn score(&self, results: BTreeSet<ResultPosition>) -> BTreeMap<ResultPosition, Option<u32>> {
        let (scored, others): (BTreeSet<_>, BTreeSet<_>) = results.into_iter().partition(|at| self.is_scored(&at.0));
        let scores = self.read_at(scored).await.into_iter().map(|(at, result)| (at, result.score));
        scores.chain(others.into_iter().map(|at| (at, None))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canary_whose_results_cannot_be_read_yet_is_not_idle() {
        let objection = |open_count: usize| {
            let cursors = vec![CanaryCursor { old_open: (0..open_count as u64).collect(), ..Default::default() }];
            let outcomes = Some(CanaryOutcomes { cursors, ..Default::default() });
            let counts = Some(wire::CanaryCounts { outcomes, ..Default::default() });
            Pipelines::new(&Canary { counts, ..Default::default() })
                .objection(&arqon_spine_metadata::CANARY_LIMITS_DEFAULT)
        };
        assert_eq!(objection(OPEN_COUNT_MAX - 1), None);
        assert!(objection(OPEN_COUNT_MAX).is_some());
    }

    #[test]
    fn open_pipelines_survive_a_failover_and_stuck_ones_become_unknown() {
        let result = |offset: u64| CanaryResult {
            offset,
            canary: offset > 0,
            link: (offset < 3).then(|| format!("next.jobs/0/{offset}/id")),
            ..Default::default()
        };
        let page = |offsets: std::ops::Range<u64>| CanaryResults {
            next_offset: offsets.end,
            end_offset: 153,
            results: offsets.map(result).collect(),
            skipped: 0,
        };
        let mut first = Pipelines::new(&Canary::default());
        first.cursors.push(Cursor::default());
        assert!(!first.add_page("a.jobs", 0, page(0..9), 4), "most results are unread");

        let counts = Some(wire::CanaryCounts { outcomes: Some(first.to_wire()), ..Default::default() });
        let mut second = Pipelines::new(&Canary { counts, ..Default::default() });
        second.count_ended(&Canary::default(), &BTreeMap::new());
        second.evict(3);
        assert_eq!(second.to_wire(), first.to_wire());
        assert_eq!(second.counts().map(|side| (side.succeeded, side.open)), [(0, 1), (6, 2)]);

        assert!(second.add_page("a.jobs", 0, page(9..153), 4));
        second.evict(3);
        assert_eq!(second.counts().map(|side| (side.open, side.unknown)), [(0, 1), (0, 2)]);
    }
}
