//! A consumer group that reads the log while its members leave, rejoin and crash.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_sdk::{GroupOptions, Next};
use tokio::time::{Instant, sleep, timeout};

use super::{Stop, append::LOG_TOPIC};
use crate::{cluster::Access, history::decode, random::Random};

const GROUP: &str = "sim";
const RETRY_DELAY: Duration = Duration::from_millis(200);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time that a member stays in the group, in ms.
const STAY_MS: u64 = 15_000;

/// The values that members have read.
#[derive(Clone, Default)]
pub struct Seen(Arc<Mutex<BTreeSet<u64>>>);

impl Seen {
    /// Locks and returns the values so far.
    pub fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock()
    }
}

/// Joins the group, reads and leaves, repeatedly, until `stop` is set.
pub async fn follow(access: Access, seen: Seen, stop: Stop, mut random: Random) {
    while !stop.is_set() {
        let connection = access.client();
        let options = GroupOptions {
            session: Duration::from_secs(4),
            commit_interval: Some(Duration::from_secs(1)),
            ..GroupOptions::default()
        };
        let Ok(mut consumer) = connection.group_consumer(LOG_TOPIC, GROUP, options).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let leaves_at = Instant::now() + Duration::from_millis(random.range(STAY_MS / 10..STAY_MS));
        while !stop.is_set() && Instant::now() < leaves_at {
            match timeout(POLL_TIMEOUT, consumer.next()).await {
                // Corrupt payloads are reported by the per-partition readers.
                Ok(Ok(Next::Event(event))) => seen.lock().extend(decode(&event.payload)),
                Ok(Ok(_)) | Err(_) => {}
                Ok(Err(error)) => {
                    tracing::debug!("a group member failed: {error}");
                    break;
                }
            }
        }
        // If closing times out, the member still leaves the group a little later.
        drop(timeout(POLL_TIMEOUT, consumer.close()).await);
    }
}
