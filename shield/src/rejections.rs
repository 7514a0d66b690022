//! Keeps a flood of rejected requests from delaying other clients.
//!
//! A rejection waits for no broker, so a session that sends only bad requests is always ready to run. The runtime polls
//! ready tasks in order, and every step of a valid request would wait behind thousands of such sessions.

use tokio::{sync::Semaphore, task::yield_now};

/// How many sessions may be in the run queue with a rejection.
const READY_COUNT_MAX: usize = 32;

/// The queue in which all other sessions wait to send their rejections.
pub(crate) struct RejectionQueue(Semaphore);

impl RejectionQueue {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(READY_COUNT_MAX))
    }

    /// Waits until other tasks have run. No permit is held afterwards, so a client that does not read blocks no other.
    pub(crate) async fn wait(&self) {
        let _permit = self.0.acquire().await;
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    #[tokio::test]
    async fn a_flood_of_rejections_delays_other_tasks_by_a_bounded_number_of_them() {
        const SESSION_COUNT: usize = 2_000;
        let queue = Arc::new(RejectionQueue::new());
        let rejected = Arc::new(AtomicUsize::new(0));
        for _ in 0..SESSION_COUNT {
            let queue = queue.clone();
            let rejected = rejected.clone();
            tokio::spawn(async move {
                loop {
                    queue.wait().await;
                    rejected.fetch_add(1, Relaxed);
                }
            });
        }
        while rejected.load(Relaxed) < 3 * SESSION_COUNT {
            let before = rejected.load(Relaxed);
            tokio::spawn(async {}).await.unwrap();
            let meanwhile = rejected.load(Relaxed) - before;
            assert!(meanwhile < SESSION_COUNT / 10, "a task waited for {meanwhile} rejections");
        }
    }
}
