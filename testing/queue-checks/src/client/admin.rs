//! Admin clients: one pauses and resumes the queue, and one retries dead letters.

use std::sync::Arc;

use arqon_proto::wire::{self, DeadLetters};
use rand::{RngExt, rngs::StdRng};
use tokio::time::sleep;

use super::{GROUP, RETRY_DELAY, Shared};
use crate::Fact;

const DEAD_LETTER_COUNT_MAX: usize = 8;
/// Percentage of dead letter requests that drop the dead letters instead of retrying them.
const DROPPED_PERCENT: u32 = 10;

/// Pauses and resumes the queue until submission stops. Requests are retried until they succeed, so the queue is never
/// left paused.
pub(super) async fn pause(shared: Arc<Shared>, mut random: StdRng) {
    let client = shared.new_client();
    // An empty name means all groups.
    let group = if random.random() { GROUP } else { "" };
    while !shared.stop_flag.is_set() {
        shared.pause(&mut random, 2_000..9_000).await;
        for paused in [true, false] {
            while !set(&shared, &mut random, client, group, paused).await {
                sleep(RETRY_DELAY).await;
            }
            shared.pause(&mut random, 300..2_500).await;
        }
    }
}

pub(super) async fn set(shared: &Shared, random: &mut StdRng, client: u64, group: &str, paused: bool) -> bool {
    let all =
        |fact: Fact| (0..shared.setup.partitions).for_each(|partition| shared.note(client, partition, fact.clone()));
    all(Fact::Pauses { paused });
    let request = wire::PauseQueueRequest { topic: shared.jobs.clone(), group: group.to_owned(), paused };
    match shared.call(random, request, async |mut control, request| control.pause_queue(request).await).await {
        Ok(_) => all(Fact::Paused { paused }),
        Err(status) => {
            tracing::debug!("pausing or resuming {} may have failed: {}", shared.jobs, status.message());
            return false;
        }
    }
    true
}

/// Retries or drops dead letters until submission stops.
pub(super) async fn retry_dead_letters(shared: Arc<Shared>, mut random: StdRng) {
    let client = shared.new_client();
    while !shared.stop_flag.is_set() {
        shared.pause(&mut random, 500..4_000).await;
        let request = wire::ListDeadLettersRequest { topic: shared.jobs.clone() };
        let listed = shared
            .call(&mut random, request, async |mut control, request| control.list_dead_letters(request).await)
            .await;
        for known in listed.map(|listed| listed.partitions).unwrap_or_default() {
            let letters: Vec<u64> = open(&known).take(DEAD_LETTER_COUNT_MAX).collect();
            let retry = random.random_range(0..100) >= DROPPED_PERCENT;
            if letters.is_empty() {
                continue;
            }
            // Repeat the request after a failure, and sometimes after a success to test idempotence.
            for _ in 0..random.random_range(1..=2) {
                while !handle(&shared, &mut random, (client, known.partition), &letters, retry).await
                    && !shared.stop_flag.is_set()
                {
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn handle(
    shared: &Shared,
    random: &mut StdRng,
    (client, partition): (u64, u32),
    letters: &[u64],
    retry: bool,
) -> bool {
    shared.note(client, partition, Fact::Handles { letters: letters.to_vec(), retry });
    let request = wire::HandleDeadLettersRequest {
        topic: shared.jobs.clone(),
        partition,
        offsets: letters.to_vec(),
        retry,
        lists_refusals: false,
    };
    match shared.call(random, request, async |mut control, request| control.handle_dead_letters(request).await).await {
        Ok(_) => {
            shared.note(client, partition, Fact::Handled { letters: letters.to_vec(), retry });
            true
        }
        Err(status) => {
            tracing::debug!("handling the dead letters of {} may have failed: {}", shared.jobs, status.message());
            false
        }
    }
}

/// Returns the dead letters that were neither retried nor dropped.
fn open(known: &DeadLetters) -> impl Iterator<Item = u64> {
    let is_handled = |offset: &u64| {
        let holds = |range: &wire::OffsetRange| (range.first..range.first + u64::from(range.count)).contains(offset);
        known.handled.iter().any(holds)
    };
    (known.log_start..known.end).filter(move |offset| !is_handled(offset))
}
