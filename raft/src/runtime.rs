//! openraft's async runtime: tokio, with channels that suit many small groups.
//!
//! An entry passes through about twenty of openraft's channels, and with many groups their memory is not in the CPU
//! cache. tokio's channels are built for contention: a watch channel has eight waiter lists, and a queue cycles through
//! blocks of 32 messages. Here a channel has one lock and stays within a few cache lines.

mod mpsc;
mod watch;

use std::{
    cell::Cell,
    future::{Future, Ready, ready},
    time::Duration,
};

use futures_util::future::Either;
use openraft::{AsyncRuntime, Instant as _, impls::TokioRuntime};

/// Shorter sleeps end at once. openraft sleeps for a microsecond between two flush notifications, which tokio's timer
/// would round up to the next millisecond.
const SLEEP_MIN: Duration = Duration::from_micros(2);

type Instant = <TokioRuntime as AsyncRuntime>::Instant;

thread_local! {
    /// The deadline of the last sleep that ended early.
    static SKIPPED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: Send + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = Either<Ready<()>, tokio::time::Sleep>;
    type Instant = Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = mpsc::Channel;
    type Watch = watch::Channel;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Either::Right(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        match may_skip(Instant::now(), deadline) {
            true => Either::Left(ready(())),
            false => Either::Right(TokioRuntime::sleep_until(deadline)),
        }
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// Whether a sleep may end at once. A loop must not spin, so a deadline that has passed goes to tokio, whose timer makes
/// the task yield. So does one that was just skipped: openraft's tick loop asks again for a deadline it has not reached.
fn may_skip(now: Instant, deadline: Instant) -> bool {
    now < deadline && deadline < now + SLEEP_MIN && SKIPPED.replace(Some(deadline)) != Some(deadline)
}

#[cfg(test)]
mod tests {
    use openraft::rt::testing::Suite;

    use super::*;

    /// The timing tests of openraft's suite are left out: timers are tokio's.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn channels_pass_the_contract_tests_of_openraft() {
        type Tests = Suite<Runtime>;
        Tests::test_mpsc_recv_empty().await;
        Tests::test_mpsc_recv_channel_closed().await;
        Tests::test_mpsc_weak_sender_wont_prevent_channel_close().await;
        Tests::test_mpsc_weak_sender_upgrade().await;
        Tests::test_mpsc_send().await;
        Tests::test_mpsc_send_to_closed_channel().await;
        Tests::test_mpsc_backpressure().await;
        Tests::test_watch_init_value().await;
        Tests::test_watch_overwrite_init_value().await;
        Tests::test_watch_send_error_no_receiver().await;
        Tests::test_watch_send_if_modified().await;
        Tests::test_watch_wait_until_ge().await;
        Tests::test_watch_wait_until().await;
        Tests::test_watch_changed_marks_as_seen().await;
        Tests::test_watch_borrow_and_update_marks_seen().await;
        Tests::test_watch_changed_returns_immediately_when_unseen().await;
        Tests::test_watch_multiple_borrow_then_changed().await;
        Tests::test_watch_wait_loop_pattern().await;
        Tests::test_watch_multiple_receivers().await;
        Tests::test_watch_subscribe().await;
    }

    #[test]
    fn a_short_sleep_is_skipped_only_once() {
        let now = Instant::now();
        let deadline = now + SLEEP_MIN / 2;
        assert!(may_skip(now, deadline));
        assert!(!may_skip(now, deadline));
        assert!(!may_skip(now, now) && !may_skip(now, now + SLEEP_MIN));
    }

    /// A lost wakeup hangs this test.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn concurrent_senders_lose_no_message_and_no_wakeup() {
        use openraft::rt::{Mpsc, MpscReceiver, MpscSender, Watch, WatchReceiver, WatchSender};
        const SENDER_COUNT: usize = 4;
        const MESSAGE_COUNT: usize = 5_000;

        let (sender, mut receiver) = mpsc::Channel::channel(2);
        let (progress, watcher) = watch::Channel::channel([0; SENDER_COUNT]);
        let tasks = (0..SENDER_COUNT).map(|id| {
            let sender = sender.clone();
            let mut watcher = watcher.clone();
            tokio::spawn(async move {
                for number in 0..MESSAGE_COUNT {
                    sender.send((id, number)).await.unwrap();
                    if number % 3 == 0 {
                        watcher.wait_until(|counts| counts[id] > number).await.unwrap();
                    }
                }
            })
        });
        let tasks: Vec<_> = tasks.collect();
        drop(sender);
        let mut counts = [0; SENDER_COUNT];
        while let Some((id, number)) = receiver.recv().await {
            assert_eq!(number, counts[id]);
            counts[id] += 1;
            progress.send(counts).unwrap();
        }
        assert_eq!(counts, [MESSAGE_COUNT; SENDER_COUNT]);
        futures_util::future::try_join_all(tasks).await.unwrap();
    }
}
