//! A submitter that tries to starve a backlog, with a stream of jobs that each have a new fairness key.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use rand::{RngExt, rngs::StdRng};

use super::{Shared, submit::publish};
use crate::{JobOptions, check::OVERTAKE_COUNT_MAX};

const BACKLOG_COUNT: usize = 10;
/// Jobs of the stream that wait at a time: more than the worker leases at once, and far fewer than may overtake a job.
const WAITING_COUNT: usize = 8;

/// Submits one backlog and stream after another, until submission stops.
pub(super) async fn submit(shared: Arc<Shared>, partition: u32, mut random: StdRng) {
    let (Some(connection), client) = (shared.connect(), shared.new_client()) else { return };
    let next_job = || shared.next_job.fetch_add(1, Relaxed);
    let keyed = |fairness_key| JobOptions { fairness_key, ..JobOptions::default() };
    while !shared.stop_flag.is_set() {
        let options = keyed(random.random_bool(0.5).then(|| "backlog".to_owned()));
        let backlog = (0..BACKLOG_COUNT).map(|_| (next_job(), options.clone())).collect();
        publish(&shared, &connection, (client, partition), backlog, &mut random).await;
        let mut stream = Vec::new();
        while stream.len() < 2 * OVERTAKE_COUNT_MAX && !shared.stop_flag.is_set() {
            let waiting_count = stream.iter().filter(|job| !shared.leased.lock().contains(*job)).count();
            let new: Vec<u64> = (waiting_count..WAITING_COUNT).map(|_| next_job()).collect();
            let jobs = new.iter().map(|job| (*job, keyed(Some(job.to_string())))).collect();
            if !new.is_empty() && publish(&shared, &connection, (client, partition), jobs, &mut random).await {
                stream.extend(new);
            }
            shared.pause(&mut random, 10..30).await;
        }
        shared.pause(&mut random, 4_000..12_000).await;
    }
}
