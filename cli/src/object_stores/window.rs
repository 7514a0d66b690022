//! Adapts the number of concurrent transfers to the link, so that on a slow one some finish early instead of all late.

use std::time::Duration;

use antidote::Mutex;
use tokio::{sync::Semaphore, time::Instant};

const COUNT_MIN: usize = 2;
const COUNT_INITIAL: usize = 4;
const COUNT_MAX: usize = 64;
/// A faster transfer widens a full window by one.
const FAST: Duration = Duration::from_secs(5);
/// A slower or failed transfer narrows the window by one.
const SLOW: Duration = Duration::from_secs(10);

/// Admits the transfers of one direction, in order.
pub(super) struct Window {
    permits: Semaphore,
    count: Mutex<usize>,
}

impl Default for Window {
    fn default() -> Self {
        Self { permits: Semaphore::new(COUNT_INITIAL), count: Mutex::new(COUNT_INITIAL) }
    }
}

impl Window {
    pub(super) async fn run<T, E>(&self, transfer: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let started_at = Instant::now();
        let result = transfer.await;
        let duration = if result.is_ok() { started_at.elapsed() } else { Duration::MAX };
        let mut count = self.count.lock();
        if duration > SLOW && *count > COUNT_MIN {
            *count -= 1;
            permit.forget();
        } else if duration < FAST && *count < COUNT_MAX && self.permits.available_permits() == 0 {
            *count += 1;
            self.permits.add_permits(1);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_speed_of_the_link() {
        let window = Window::default();
        for (seconds, count) in [(1, COUNT_MAX), (20, COUNT_MIN), (7, COUNT_MIN), (1, COUNT_MAX)] {
            let transfer = || async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok::<_, ()>(())
            };
            join_all((0..300).map(|_| window.run(transfer()))).await;
            assert_eq!(window.permits.available_permits(), count);
        }
    }
}
