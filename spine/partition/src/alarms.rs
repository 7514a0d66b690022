//! Deadlines on the wall clock. A timer would miss a jump of that clock, so one task per node compares it with the
//! earliest deadline.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_spine_core::clock::ERROR_MS_MAX;
use tokio::{sync::oneshot, time::sleep};

use super::Services;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The deadline in ms since 1970, and a unique number.
type Key = (u64, u64);

/// The sleeping tasks of a node's partitions.
#[derive(Default)]
pub struct Alarms {
    sleepers: Mutex<BTreeMap<Key, oneshot::Sender<()>>>,
    next_number: AtomicU64,
}

/// Removes the alarm of a cancelled sleep.
struct Registration<'a>(&'a Alarms, Key);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.sleepers.lock().remove(&self.1);
    }
}

impl Alarms {
    /// Runs until it is aborted.
    pub async fn run(services: Arc<dyn Services>) {
        let mut last_ms = 0_u64;
        loop {
            sleep(CHECK_INTERVAL).await;
            let now_ms = services.times_ms().1;
            // Deadlines from before a backward jump may be far too late.
            let has_jumped_back = last_ms.saturating_sub(now_ms) > ERROR_MS_MAX.unsigned_abs();
            services.alarms().wake_due(if has_jumped_back { u64::MAX } else { now_ms });
            last_ms = now_ms;
        }
    }

    fn wake_due(&self, now_ms: u64) {
        let mut sleepers = self.sleepers.lock();
        while let Some(first) = sleepers.first_entry().filter(|first| first.key().0 <= now_ms) {
            first.remove().send(()).ok();
        }
    }

    /// Waits until the time may have reached `due_ms`.
    pub(super) async fn sleep_until(&self, due_ms: u64) {
        let (wake, woken) = oneshot::channel();
        let key = (due_ms, self.next_number.fetch_add(1, Relaxed));
        let _registration = Registration(self, key);
        self.sleepers.lock().insert(key, wake);
        woken.await.ok();
    }

    #[cfg(test)]
    pub(super) fn sleeper_count(&self) -> usize {
        self.sleepers.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_due_sleepers_wake_and_cancelled_ones_are_removed() {
        let alarms = Alarms::default();
        let mut sleepers = Vec::from([10, 10, 11].map(|due_ms| Box::pin(alarms.sleep_until(due_ms))));
        for (now_ms, left_count) in [(0, 3), (9, 3), (10, 1)] {
            alarms.wake_due(now_ms);
            sleepers.retain_mut(|sleeper| sleeper.now_or_never().is_none());
            assert_eq!(sleepers.len(), left_count);
        }
        drop(sleepers);
        assert_eq!(alarms.sleeper_count(), 0);
    }
}
