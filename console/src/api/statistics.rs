//! Sizes, backlogs and rates. The console keeps no history: the number of events in a period is the difference between
//! two offsets, which the log's time index provides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::{TopicClass, limits::JOB_LIST_COUNT_MAX, quantity::parse_span, wire};
use arqon_sdk::{DeadLetters, From, JobFilter};
use futures_util::future::{FutureExt, try_join_all};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::documents::{int64, optional};
use super::topics;
use crate::call::{Call, control};
use crate::error::Error;

const WINDOW_DEFAULT: Duration = Duration::from_secs(900);
const WINDOW_MAX: Duration = Duration::from_secs(3_650 * 86_400);
/// Topics that have no figures by then are left out.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(8);
/// A client retries a partition that has just lost its leader for much longer.
const OFFSET_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENCY: usize = 64;
/// About how many bytes of a queue are scanned to count its jobs.
const COUNTED_SIZE_MAX: u64 = 4 << 20;
const BUCKET_COUNT: usize = 60;
const ACTIVITY_TOPIC_COUNT_MAX: usize = 10;

/// The start and the length of the window that ends now.
pub(super) fn window_ms(call: &Call) -> Result<(u64, u64), Error> {
    let window = call.parse("window", parse_span)?.unwrap_or(WINDOW_DEFAULT).min(WINDOW_MAX);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok((now.saturating_sub(window).as_millis() as u64, window.as_millis() as u64))
}

pub(super) async fn statistics(call: Call) -> Result<Value, Error> {
    let (since_ms, _) = window_ms(&call)?;
    let named: BTreeSet<_> = call.all("topic").collect();
    let is_wanted = |topic: &wire::TopicDescription| {
        (named.is_empty() || named.contains(&*topic.topic))
            && call.get("class").is_none_or(|class| topic.class == class)
    };
    let topics = topics::all(&call).await?;
    let rows =
        Vec::from_iter(topics.iter().filter(|topic| is_wanted(topic)).map(|it| row(&call, it, since_ms).boxed()));
    let count = rows.len();
    let rows: Vec<_> =
        stream::iter(rows).buffer_unordered(CONCURRENCY).take_until(sleep(STATISTICS_TIMEOUT)).collect().await;
    let rows = Vec::from_iter(rows.into_iter().flatten());
    if rows.len() < count {
        call.warnings.add(format_args!("the figures of {} of {count} topics are unavailable", count - rows.len()));
    }
    Ok(json!({ "topics": rows }))
}

async fn row(call: &Call, topic: &wire::TopicDescription, since_ms: u64) -> Result<Value, Error> {
    let leaders = topics::status(call, &topic.topic).await?.leaders;
    let sum = |of: fn(&wire::PartitionStatus) -> u64| leaders.iter().map(of).sum::<u64>();
    let recent = leaders.iter().filter(|leader| leader.committed > leader.log_start).map(async |leader| {
        let first = call.client().list_offsets(&topic.topic, leader.partition, From::Time(since_ms)).await;
        first.map(|first| leader.committed.saturating_sub(first))
    });
    let recent = timeout(OFFSET_TIMEOUT, try_join_all(Vec::from_iter(recent))).await.ok().and_then(Result::ok);
    let recent = recent.map(|counts| counts.iter().sum::<u64>());
    let events = sum(arqon_admin::event_count);
    let size = sum(|leader| leader.size);
    let mut row = json!({
        "topic": topic.topic,
        "events": int64(events),
        "size": int64(size),
        "recent_events": recent.map(int64),
        "unavailable_partitions": topic.partitions.len().saturating_sub(leaders.len()),
        "refuses": optional(leaders.iter().map(|leader| &*leader.refuses).max().unwrap_or_default()),
    });
    if topic.class == TopicClass::Jobs.name() {
        let listed =
            control!(call, list_dead_letters, wire::ListDeadLettersRequest { topic: topic.topic.clone() }).await;
        let (ready, running) = backlog(&leaders);
        let submitted = match recent {
            Some(0) => Some(0),
            Some(count) if count <= JOB_LIST_COUNT_MAX.into() && size / events.max(1) * count <= COUNTED_SIZE_MAX => {
                job_count(call, &topic.topic, since_ms).await
            }
            _ => None,
        };
        row["queue"] = json!({
            "submitted": submitted.map(int64),
            "has_questions": topic.has_questions(),
            "ready": int64(ready),
            "running": int64(running),
            "scheduled": int64(sum(|leader| leader.scheduled)),
            "open_pulses": leaders.iter().find_map(|leader| leader.rig.as_ref()).map(|rig| rig.open.len()),
            "paused": BTreeSet::from_iter(leaders.iter().flat_map(|leader| &leader.paused)),
            "dead_letters": listed.ok().map(|listed| int64(DeadLetters::new(call.client().clone(), listed).count())),
        });
    }
    Ok(row)
}

/// Offsets do not count jobs: a delayed job is appended again when it is due, and a duplicate takes an offset too.
async fn job_count(call: &Call, topic: &str, since_ms: u64) -> Option<u64> {
    let filter = JobFilter {
        since: Some(UNIX_EPOCH + Duration::from_millis(since_ms)),
        ignores_handovers: true,
        ..Default::default()
    };
    let page = timeout(OFFSET_TIMEOUT, call.client().list_jobs(topic, &filter, JOB_LIST_COUNT_MAX, None)).await;
    page.ok()?.ok().filter(|page| page.cursor.is_none()).map(|page| page.jobs.len() as u64)
}

/// The ready jobs of the group that is furthest behind, and the leased jobs of all groups.
fn backlog(leaders: &[wire::PartitionStatus]) -> (u64, u64) {
    let named = leaders.iter().flat_map(|leader| &leader.backlogs).filter(|backlog| !backlog.group.is_empty());
    let mut groups = BTreeSet::new();
    let mut running = 0;
    for backlog in named {
        groups.insert(backlog.group.as_str());
        running += backlog.leased;
    }
    // The entry without a name applies to every group that has not worked on that partition.
    let ready = |group: &str| -> u64 {
        let of = |leader: &wire::PartitionStatus, group: &str| {
            leader.backlogs.iter().find(|backlog| backlog.group == group).map(|backlog| backlog.ready)
        };
        leaders.iter().filter_map(|leader| of(leader, group).or(of(leader, ""))).sum()
    };
    (groups.into_iter().map(ready).max().unwrap_or_else(|| ready("")), running)
}

pub(super) async fn activity(call: Call) -> Result<Value, Error> {
    let (since_ms, window_ms) = window_ms(&call)?;
    let step_ms = (window_ms / BUCKET_COUNT as u64).max(1);
    // Buckets start at multiples of the step, so that their counts do not change between requests.
    let start_ms = (since_ms / step_ms + 1) * step_ms;
    let named = BTreeSet::from_iter(call.all("topic"));
    if named.len() > ACTIVITY_TOPIC_COUNT_MAX {
        return Err(Error::invalid("topic", format_args!("the limit is {ACTIVITY_TOPIC_COUNT_MAX} topics")));
    }
    let mut counts = BTreeMap::new();
    let mut partitions = Vec::new();
    for topic in named {
        counts.insert(topic, vec![0; BUCKET_COUNT]);
        for leader in topics::status(&call, topic).await?.leaders {
            let offsets = boundaries(&call, topic, leader, start_ms, step_ms);
            partitions.push(async move { Ok::<_, Error>((topic, offsets.await?)) }.boxed());
        }
    }
    let mut partitions = stream::iter(partitions).buffer_unordered(CONCURRENCY);
    while let Some((topic, offsets)) = partitions.try_next().await? {
        for (count, pair) in counts.entry(topic).or_default().iter_mut().zip(offsets.windows(2)) {
            *count += pair[1] - pair[0];
        }
    }
    let series = Vec::from_iter(counts.iter().map(|(topic, counts)| json!({ "topic": topic, "counts": counts })));
    Ok(json!({ "start_ms": int64(start_ms), "step_ms": int64(step_ms), "series": series }))
}

/// The offset at the start of each bucket, and the end. It bisects, so that an idle period costs one request.
async fn boundaries(
    call: &Call,
    topic: &str,
    leader: wire::PartitionStatus,
    start_ms: u64,
    step_ms: u64,
) -> Result<Vec<u64>, Error> {
    let offset_at = |bucket: usize| {
        call.client().list_offsets(topic, leader.partition, From::Time(start_ms + bucket as u64 * step_ms))
    };
    let mut offsets = vec![leader.committed; BUCKET_COUNT + 1];
    offsets[0] = offset_at(0).await?.min(leader.committed);
    let mut ranges = vec![(0, BUCKET_COUNT)];
    while let Some((low, high)) = ranges.pop() {
        let first = offsets[low];
        let last = offsets[high];
        if first == last {
            offsets[low..high].fill(first);
        } else if high - low > 1 {
            let middle = low.midpoint(high);
            offsets[middle] = offset_at(middle).await?.clamp(first, last);
            ranges.extend([(low, middle), (middle, high)]);
        }
    }
    Ok(offsets)
}
