//! Lets a busy connection gather more frames before each write.

use std::time::Duration;

use tokio::time::Instant;

/// A connection whose last write is more recent than this is busy.
const BUSY_INTERVAL: Duration = Duration::from_micros(200);

/// Decides when a connection's writer waits for more frames. tokio runs a woken task next, so without this every frame
/// would get its own system call, even while other groups are about to send theirs.
#[derive(Debug, Default)]
pub struct Coalescer {
    written_at: Option<Instant>,
    /// Whether the last write had several frames.
    was_shared: bool,
}

impl Coalescer {
    /// Call with one frame to write. On a busy connection, lets the other ready tasks run first. It never waits for a
    /// timer, so an idle node answers at once.
    pub async fn gather(&self) {
        if self.was_shared || self.written_at.is_some_and(|at| at.elapsed() < BUSY_INTERVAL) {
            tokio::task::yield_now().await;
        }
    }

    /// Records a write of `frame_count` frames.
    pub fn wrote(&mut self, frame_count: usize) {
        (self.written_at, self.was_shared) = (Some(Instant::now()), frame_count > 1);
    }
}
