//! Clients that repeatedly replay all jobs on another version.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arqon_proto::wire::{self, ReplayChange, ReplayPhase};
use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{RETRY_DELAY, Shared};
use crate::{Fact, ProgressDeadline, check::REPLAYED_VERSION};

pub(super) const OPERATOR_TYPE: &str = "lab";
const PAUSED_PERCENT: u32 = 3;

/// Runs one full replay after another until submission stops, and waits for the last one to finish.
pub(super) async fn replay(shared: Arc<Shared>, mut random: StdRng) {
    let client = shared.new_client();
    for number in 1.. {
        if number > shared.earlier_replay_count {
            shared.pause(&mut random, 2_000..8_000).await;
            if number > 1 && shared.stop_flag.is_set() {
                return;
            }
        }
        let name = format!("again-{number}");
        let Some(state) = start(&shared, &mut random, &name).await else { return };
        let id = format!("{name}@{}", state.number);
        shared.has_replays.store(true, Relaxed);
        for range in state.spec.iter().flat_map(|spec| &spec.ranges) {
            let fact = Fact::Replays { replay: id.clone(), first: range.first, end: range.end };
            shared.note(client, range.partition, fact);
        }
        let mut deadline = None;
        loop {
            let request = wire::DescribeReplayRequest { name: name.clone(), ..Default::default() };
            let reported = shared
                .call(&mut random, request, async |mut control, request| control.describe_replay(request).await)
                .await;
            let done = |part: &wire::ReplayProgress| part.floor + part.jobs.saturating_sub(part.leased + part.pending);
            let progress = reported.iter().flat_map(|replay| &replay.progress).map(done).sum();
            let phase = reported.ok().and_then(|replay| replay.state).map(|state| state.phase());
            if phase == Some(ReplayPhase::Done) {
                (0..shared.setup.partitions)
                    .for_each(|partition| shared.note(client, partition, Fact::ReplayEnds { replay: id.clone() }));
                break;
            }
            if shared.stop_flag.is_set() {
                let deadline = deadline.get_or_insert_with(|| ProgressDeadline::new(shared.setup.timeout));
                deadline.observe(progress);
                if deadline.is_expired() {
                    return;
                }
            }
            if phase == Some(ReplayPhase::Running) && random.random_range(0..100) < PAUSED_PERCENT {
                change(&shared, &mut random, &name, ReplayChange::Pause).await;
            } else if phase == Some(ReplayPhase::Paused) {
                change(&shared, &mut random, &name, ReplayChange::Resume).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Starts a replay, with retries. Returns `None` if it still fails after the timeout and submission has stopped, for
/// example because there are no jobs.
async fn start(shared: &Shared, random: &mut StdRng, name: &str) -> Option<wire::ReplayState> {
    let spec = wire::ReplaySpec {
        name: name.to_owned(),
        source: shared.jobs.clone(),
        operator_type: OPERATOR_TYPE.to_owned(),
        version: REPLAYED_VERSION.to_string(),
        ..Default::default()
    };
    let deadline = Instant::now() + shared.setup.timeout;
    loop {
        let request = wire::StartReplayRequest { spec: Some(spec.clone()), ..Default::default() };
        let started =
            shared.call(random, request, async |mut control, request| control.start_replay(request).await).await;
        let known = match started {
            // An earlier request succeeded, but its response was lost.
            Err(status) if status.code() == Code::AlreadyExists => {
                let request = wire::DescribeReplayRequest { name: name.to_owned(), ..Default::default() };
                shared.call(random, request, async |mut control, request| control.describe_replay(request).await).await
            }
            other => other,
        };
        match known {
            Ok(replay) if replay.state.is_some() => return replay.state,
            Ok(_) => {}
            Err(status) => tracing::debug!("cannot start {name}: {}", status.message()),
        }
        if Instant::now() > deadline && shared.stop_flag.is_set() {
            return None;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn change(shared: &Shared, random: &mut StdRng, name: &str, change: ReplayChange) {
    let request = wire::ChangeReplayRequest { name: name.to_owned(), change: change.into() };
    let changed = shared.call(random, request, async |mut control, request| control.change_replay(request).await).await;
    // The next poll shows whether the change took effect.
    if let Err(status) = changed {
        tracing::debug!("changing {name} may have failed: {}", status.message());
    }
}
