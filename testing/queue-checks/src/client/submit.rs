//! Clients that submit jobs with random options and cancel some of them.

use super::work::{LABELS, MISSING_LABEL};
use arqon_proto::{FAIRNESS_KEY_HEADER, JoinedJobs, NEEDS_HEADER};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{SystemTime, UNIX_EPOCH},
};

use arqon_proto::{
    BatchBuilder, Compression, DELAY_HEADER, DUE_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, PRIORITY_HEADER, Record,
    TTL_HEADER,
};
use arqon_sdk::{Client, frame::Body, wire};
use bytes::BytesMut;
use rand::{RngExt, rngs::StdRng};
use tokio::time::sleep;

use super::{Kind, RETRY_DELAY, Shared};
use crate::{Fact, JobOptions, payload};

const BATCH_COUNT_MAX: usize = 3;
/// Delays and TTLs that elapse during the test, in ms.
const DELAY_MS: std::ops::Range<u64> = 200..12_000;
const TTL_MS: std::ops::Range<u64> = 300..8_000;
/// Delays and TTLs that only a clock jump of up to an hour can reach, in ms.
const FAR_MS: std::ops::Range<u64> = 1_800_000..3_500_000;
const KEY_COUNT: u32 = 3;
const CANCELLED_PERCENT: u32 = 15;

fn percent(random: &mut StdRng, percent: u32) -> bool {
    random.random_range(0..100) < percent
}

fn options(shared: &Shared, random: &mut StdRng) -> JobOptions {
    let mut options = JobOptions::default();
    if percent(random, 20) {
        // Each id is used by two consecutive jobs, possibly from different clients.
        let number = shared.next_id.fetch_add(1, Relaxed) / 2;
        // Their payloads differ, so the second is a duplicate if the id is derived, and otherwise its batch is refused.
        options.id = Some(if number % 4 == 3 { format!("id-{number}") } else { format!("child-{number:032x}") });
    }
    if percent(random, 25) {
        options.key = Some(format!("key-{}", random.random_range(0..KEY_COUNT)));
    } else if percent(random, 20) {
        options.priority = random.random_range(-9..=9);
    }
    // A job that a wrong clock has delayed by an hour must be cancelled at the end.
    if shared.setup.has_cancellations() && (shared.setup.kind != Kind::Rig || shared.setup.mix.is_some()) {
        options.delay_ms = match random.random_range(0..100) {
            0..20 => random.random_range(DELAY_MS),
            20..24 => random.random_range(FAR_MS),
            _ => 0,
        };
        options.ttl_ms = match random.random_range(0..100) {
            0..12 => random.random_range(TTL_MS),
            12..20 => random.random_range(FAR_MS),
            _ => 0,
        };
        // The SDK refuses a job that expires before it is due.
        if options.ttl_ms > 0 && options.ttl_ms < options.delay_ms + TTL_MS.start {
            options.ttl_ms += options.delay_ms;
        }
    }
    if shared.setup.kind == Kind::Composed || shared.setup.mix.is_some() {
        compose(shared, &mut options, random);
    }
    if let Some(mix) = &shared.setup.mix {
        mix.restrict(&mut options);
        if options.key.is_none() && !options.needs.is_empty() && TTL_MS.contains(&options.ttl_ms) && percent(random, 50)
        {
            options.needs = vec![MISSING_LABEL.to_owned()];
        }
    }
    options
}

fn compose(shared: &Shared, options: &mut JobOptions, random: &mut StdRng) {
    // With changing limits, the queue also gets phases in which it can grant in log order again.
    if shared.setup.kind == Kind::Composed
        && !shared.has_fixed_limits()
        && (shared.next_job.load(Relaxed) / 40).is_multiple_of(2)
    {
        return;
    }
    let needs = match &options.key {
        // Order holds only among jobs with the same needs.
        Some(key) => LABELS[usize::from(key == "key-0")],
        None => LABELS[random.random_range(0..LABELS.len())],
    };
    if options.key.is_none() || shared.has_fixed_limits() {
        options.needs = needs.iter().map(ToString::to_string).collect();
    }
    if options.key.is_none() && percent(random, 40) {
        options.limited_key = Some(format!("limited-{}", random.random_range(0..KEY_COUNT)));
    }
    if options.key.is_none() && percent(random, 30) {
        options.fairness_key = Some(random.random_range(0..KEY_COUNT).to_string());
    }
    if options.key.is_none() && options.delay_ms == 0 && percent(random, 20) {
        let mut to_join = shared.to_join.lock();
        let first = to_join.len().saturating_sub(random.random_range(0..6));
        options.after = Some(to_join.split_off(first));
    }
}

/// The headers of the options that [`compose`] sets.
fn composed_headers(options: &JobOptions, topic: &wire::TopicDescription) -> Vec<(String, String)> {
    let joined =
        |jobs: &Vec<_>| JoinedJobs { topic: topic.topic.clone(), topic_id: topic.topic_id.clone(), jobs: jobs.clone() };
    let mut headers = options.after.as_ref().map(|jobs| joined(jobs).to_headers()).unwrap_or_default();
    if !options.needs.is_empty() {
        headers.push((NEEDS_HEADER.to_owned(), options.needs.join(",")));
    }
    headers.extend(options.fairness_key.clone().map(|key| (FAIRNESS_KEY_HEADER.to_owned(), key)));
    headers
}

/// Encodes job options as headers.
fn headers(options: &JobOptions, random: &mut StdRng) -> Vec<(String, String)> {
    let mut headers = Vec::new();
    let mut put = |name: &str, value: String| headers.push((name.to_owned(), value));
    if options.delay_ms > 0 && percent(random, 50) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        put(DUE_HEADER, (now.as_millis() as u64 + options.delay_ms).to_string());
    } else if options.delay_ms > 0 {
        put(DELAY_HEADER, options.delay_ms.to_string());
    }
    if options.ttl_ms > 0 {
        put(TTL_HEADER, options.ttl_ms.to_string());
    }
    if options.priority != 0 {
        put(PRIORITY_HEADER, options.priority.to_string());
    }
    if let Some(id) = &options.id {
        put(JOB_ID_HEADER, id.clone());
    }
    if options.key.is_some() {
        put(IN_ORDER_HEADER, "key".to_owned());
    }
    headers
}

/// Publishes jobs to one partition until submission stops.
pub(super) async fn submit(shared: Arc<Shared>, partition: u32, mut random: StdRng) {
    let client = shared.new_client();
    let Some(connection) = shared.connect() else { return };
    let pace_ms = shared.setup.pace.as_millis() as u64;
    while !shared.stop_flag.is_set() {
        let count = random.random_range(1..=if shared.setup.kind == Kind::Rig { 1 } else { BATCH_COUNT_MAX });
        let jobs = (0..count).map(|_| (shared.next_job.fetch_add(1, Relaxed), options(&shared, &mut random))).collect();
        publish(&shared, &connection, (client, partition), jobs, &mut random).await;
        shared.pause(&mut random, 1..2 * pace_ms).await;
    }
}

/// Publishes one batch, and returns whether it was acknowledged.
pub(super) async fn publish(
    shared: &Shared,
    connection: &Client,
    (client, partition): (u64, u32),
    drawn: Vec<(u64, JobOptions)>,
    random: &mut StdRng,
) -> bool {
    let mut builder = BatchBuilder::new();
    let mut jobs = Vec::new();
    let mut topic = wire::TopicDescription::default();
    if drawn.iter().any(|(_, options)| options.after.is_some()) {
        let describe = Body::DescribeTopic(wire::DescribeTopic { topic: shared.jobs.clone() });
        let Ok((Body::TopicDescription(described), _)) = connection.request(describe, Vec::new()).await else {
            return false;
        };
        topic = described;
    }
    for (job, options) in drawn {
        let record = Record {
            id: random.random(),
            key: options.key.clone().or(options.limited_key.clone()).unwrap_or_default().into(),
            headers: [headers(&options, random), composed_headers(&options, &topic)].concat(),
            payload: payload::of_job(job).into(),
            ..Default::default()
        };
        // A small record always fits in the batch.
        let _ = builder.push(&record);
        shared.note(client, partition, Fact::Publishes { job, options });
        jobs.push(job);
    }
    let mut batch = BytesMut::new();
    builder.build(Compression::None, None).encode_into(&mut batch);
    let produce = wire::Produce { topic: shared.jobs.clone(), partition, ..Default::default() };
    match connection.request(Body::Produce(produce), vec![batch.freeze()]).await {
        Ok((Body::Produced(produced), _)) => {
            for (offset, job) in (produced.base_offset..).zip(jobs) {
                let known = produced.known.iter().find(|known| known.offset == offset).map(|known| known.first);
                shared.note(client, partition, Fact::Published { job, offset, known });
                shared.to_join.lock().push((partition, known.unwrap_or(offset)));
                if shared.setup.has_cancellations() && percent(random, CANCELLED_PERCENT) {
                    shared.to_cancel(partition).push(offset);
                }
            }
            true
        }
        Ok(_) => false,
        // The outcome is unknown. The final read shows whether the jobs were written.
        Err(error) => {
            tracing::debug!("publishing to {}/{partition} may have failed: {error}", shared.jobs);
            sleep(RETRY_DELAY).await;
            false
        }
    }
}

/// Cancels some jobs of a partition, each after a random delay.
pub(super) async fn cancel(shared: Arc<Shared>, partition: u32, mut random: StdRng) {
    let client = shared.new_client();
    let Some(connection) = shared.connect() else { return };
    while !shared.stop_flag.is_set() {
        shared.pause(&mut random, 1..1_500).await;
        let next = {
            let mut to_cancel = shared.to_cancel(partition);
            let count = to_cancel.len();
            (count > 0).then(|| to_cancel.swap_remove(random.random_range(0..count)))
        };
        let Some(offset) = next else { continue };
        // Sometimes cancel twice, to test idempotence.
        for _ in 0..random.random_range(1..=2) {
            while !cancel_one(&shared, &connection, client, partition, offset).await && !shared.stop_flag.is_set() {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Sends one cancellation and returns whether it got a response.
pub(super) async fn cancel_one(shared: &Shared, connection: &Client, client: u64, partition: u32, offset: u64) -> bool {
    shared.note(client, partition, Fact::Cancels { offset });
    let topic = shared.jobs.clone();
    let cancel = wire::CancelJob { topic, partition, offset, reason: "no more".to_owned(), ..Default::default() };
    match connection.request(Body::CancelJob(cancel), Vec::new()).await {
        Ok((Body::JobDescription(known), _)) => {
            shared.note(client, partition, Fact::Cancelled { offset: known.offset, cancelled: known.cancelled });
            true
        }
        Ok(_) => false,
        Err(error) => {
            tracing::debug!("cancelling job {offset} of {}/{partition} may have failed: {error}", shared.jobs);
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn job_options_are_encoded_as_headers() {
        let mut random = StdRng::seed_from_u64(1);
        let options = JobOptions {
            ttl_ms: 5,
            priority: -3,
            id: Some("x".into()),
            key: Some("a".into()),
            ..JobOptions::default()
        };
        let headers = headers(&options, &mut random);
        let names: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(names, [(TTL_HEADER, "5"), (PRIORITY_HEADER, "-3"), (JOB_ID_HEADER, "x"), (IN_ORDER_HEADER, "key")]);
    }
}
