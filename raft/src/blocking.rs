//! Runs blocking disk work off the async worker threads.

use std::io;

/// Runs `work` on a blocking thread, or inline if the store has no threads (simulation).
///
/// # Errors
/// `work` panicked.
#[expect(clippy::disallowed_methods, reason = "a simulated store has no threads, so none is spawned in simulation")]
pub async fn run_blocking<T: Send + 'static>(
    has_threads: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if has_threads { tokio::task::spawn_blocking(work).await.map_err(io::Error::other) } else { Ok(work()) }
}
