//! Reads of old data, with read-ahead: the next chunk of the log is read while a client processes the current one.
//!
//! Consumer reads for all partitions run on a few low-priority threads, so that they use spare disk and CPU capacity
//! and do not slow down producers. Sending the data still takes normal-priority threads. A reader thread that had to
//! wait for a CPU during appends therefore also pauses, for a multiple of that wait.
//! Reads for workers and circuits run immediately, because others are waiting for their results.

use std::{
    collections::VecDeque,
    io,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Batch, GroupId, Offset, RaftIndex};
use arqon_storage::{Log, ReadError};
use tokio::{sync::oneshot, task::spawn_blocking};

/// Maximum number of read-ahead chunks per node. The oldest is evicted first, so a consumer that has left does not
/// hold one for long.
const CHUNK_COUNT_MAX: usize = 8;
/// Maximum total size of the chunks in bytes, unless a single chunk is larger.
const CACHE_SIZE_MAX: usize = 32 << 20;
/// Read at a time by [`read_more`], in bytes.
const STEP_SIZE: usize = 1 << 20;
/// Number of reader threads. One or two nearly saturate a disk.
const THREAD_COUNT: usize = 2;
/// The `nice` value of the reader threads.
const THREAD_NICENESS: i32 = 10;
/// A thread pauses for this multiple of the time it waited for a CPU during a read.
const PAUSE_FACTOR: u32 = 64;
/// Shorter pauses are left out.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A pending disk read. The receiver returns an error when the node is stopping.
pub(crate) type PendingRead = oneshot::Receiver<Result<Vec<Batch>, ReadError>>;

/// A read that waits for a read-ahead thread.
struct ReadTask {
    read: Box<dyn FnOnce() + Send>,
    log: Log,
}

/// The Raft group and first offset of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChunkKey {
    pub group: GroupId,
    pub offset: Offset,
}

/// A read-ahead chunk that has not been requested yet.
#[derive(Debug)]
struct Chunk {
    key: ChunkKey,
    size_max: usize,
    reading: PendingRead,
}

/// The read-ahead cache and reader threads, shared by all partitions of a node.
#[derive(Debug)]
pub struct ReadAhead {
    chunks: Mutex<VecDeque<Chunk>>,
    /// Channel to the reader threads, which exit when it is dropped. `None`: callers read inline.
    tasks: Option<mpsc::Sender<ReadTask>>,
}

impl ReadAhead {
    /// Starts the reader threads if `has_threads` is set. Otherwise reads run on the caller's thread.
    ///
    /// # Errors
    /// A thread cannot be started.
    #[expect(clippy::disallowed_methods, reason = "no thread is started under simulation, where the store has none")]
    pub fn start(has_threads: bool) -> io::Result<Self> {
        if !has_threads {
            return Ok(Self { chunks: Mutex::default(), tasks: None });
        }
        let (tasks, queue) = mpsc::channel::<ReadTask>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..THREAD_COUNT {
            let queue = Arc::clone(&queue);
            thread::Builder::new().name("log-reader".to_owned()).spawn(move || run(&queue))?;
        }
        Ok(Self { chunks: Mutex::default(), tasks: Some(tasks) })
    }

    /// Reads committed batches from `offset` on, for a consumer.
    pub(crate) fn read(&self, log: &Log, offset: Offset, through: RaftIndex, size_max: usize) -> PendingRead {
        let reader = log.clone();
        let (read, reading) = read_task(move || reader.read_data(offset, through, size_max));
        match &self.tasks {
            // If the threads have exited, the receiver returns an error.
            Some(tasks) => drop(tasks.send(ReadTask { read, log: log.clone() })),
            None => read(),
        }
        reading
    }

    /// Takes the chunk at `key`, whatever its size, if it was read ahead or is being read.
    pub(crate) fn take(&self, key: ChunkKey) -> Option<PendingRead> {
        let mut chunks = self.chunks.lock();
        let at = chunks.iter().position(|chunk| chunk.key == key)?;
        chunks.remove(at).map(|chunk| chunk.reading)
    }

    /// Caches a chunk of about `size_max` bytes until it is taken or evicted.
    pub(crate) fn keep(&self, key: ChunkKey, size_max: usize, reading: PendingRead) {
        let mut chunks = self.chunks.lock();
        chunks.retain(|chunk| chunk.key != key);
        chunks.push_back(Chunk { key, size_max, reading });
        let mut size: usize = chunks.iter().map(|chunk| chunk.size_max).sum();
        while chunks.len() > CHUNK_COUNT_MAX || size > CACHE_SIZE_MAX && chunks.len() > 1 {
            size -= chunks.pop_front().map_or(0, |chunk| chunk.size_max);
        }
    }
}

/// Reads committed batches from `offset` on, for a worker or a circuit.
pub(crate) fn read_jobs(log: &Log, offset: Offset, through: RaftIndex, size_max: usize) -> PendingRead {
    read_more(Vec::new(), log, offset, through, size_max)
}

/// Appends about `size_max` bytes of batches from `offset` on to `loaded`. Reads in steps, so that one retained
/// batch does not pin the memory of the entire read.
pub(crate) fn read_more(
    loaded: Vec<Batch>,
    log: &Log,
    offset: Offset,
    through: RaftIndex,
    size_max: usize,
) -> PendingRead {
    read_range(loaded, log, offset..Offset(u64::MAX), through, size_max)
}

/// Like [`read_more`], but stops with the step that reaches the end of `offsets`.
pub(crate) fn read_range(
    mut loaded: Vec<Batch>,
    log: &Log,
    offsets: Range<Offset>,
    through: RaftIndex,
    size_max: usize,
) -> PendingRead {
    start_read(log, move |log| {
        let mut offset = offsets.start;
        let mut size = 0;
        while size < size_max && offset < offsets.end {
            match log.read_data(offset, through, STEP_SIZE.min(size_max - size)) {
                Ok(more) => {
                    let Some(last) = more.last() else { break };
                    offset = last.header.next_offset();
                    size += more.iter().map(|batch| batch.header.batch_size()).sum::<usize>();
                    loaded.extend(more);
                }
                Err(cause) if loaded.is_empty() => return Err(cause),
                // The reader that reaches this offset retries the read and reports the error.
                Err(_) => break,
            }
        }
        Ok(loaded)
    })
}

/// Reads about `size_max` bytes of entries of any kind.
pub(crate) fn read_entries(log: &Log, range: Range<RaftIndex>, size_max: usize) -> PendingRead {
    start_read(log, move |log| log.entries(range, size_max))
}

#[expect(clippy::disallowed_methods, reason = "no thread is started under simulation, where the store has none")]
fn start_read(log: &Log, read: impl FnOnce(&Log) -> Result<Vec<Batch>, ReadError> + Send + 'static) -> PendingRead {
    let has_threads = log.store_has_threads();
    let log = log.clone();
    let (read, reading) = read_task(move || read(&log));
    if has_threads {
        spawn_blocking(read);
    } else {
        read();
    }
    reading
}

/// Wraps a read as a task for a thread, and returns it with the receiver for its result.
fn read_task(
    read: impl FnOnce() -> Result<Vec<Batch>, ReadError> + Send + 'static,
) -> (Box<dyn FnOnce() + Send>, PendingRead) {
    let (sender, reading) = oneshot::channel();
    let read_task = move || {
        // Skip chunks that were evicted while queued.
        if !sender.is_closed() {
            drop(sender.send(read()));
        }
    };
    (Box::new(read_task), reading)
}

/// Runs queued reads until the channel closes.
#[expect(clippy::disallowed_methods, reason = "runs on a reader thread, which does not exist under simulation")]
fn run(queue: &Mutex<mpsc::Receiver<ReadTask>>) {
    // Elsewhere, this would apply to the whole process.
    if arqon_proto::platform::is_linux()
        && let Err(error) = rustix::process::setpriority_process(None, THREAD_NICENESS)
    {
        tracing::debug!(%error, "cannot lower the priority of a log reader thread");
    }
    let mut written_before = 0;
    loop {
        let read_task = queue.lock().recv();
        let Ok(ReadTask { read, log }) = read_task else { return };
        let waited = cpu_wait_time();
        // A panic in one read must not stop the thread.
        drop(catch_unwind(AssertUnwindSafe(read)));
        let written = log.store_written_size();
        // Do not keep a closing log open during the pause.
        drop(log);
        let has_appends = std::mem::replace(&mut written_before, written) != written;
        if let (true, Some(before), Some(after)) = (has_appends, waited, cpu_wait_time()) {
            let pause = after.saturating_sub(before) * PAUSE_FACTOR;
            if pause >= PAUSE_MIN {
                thread::sleep(pause.min(PAUSE_MAX));
            }
        }
    }
}

/// Total time that this thread has waited for a CPU; `None` if the kernel does not report it.
fn cpu_wait_time() -> Option<Duration> {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(statistics.split_whitespace().nth(1)?.parse().ok()?))
}

/// Truncates a chunk to about `size_max` bytes, keeping at least one batch.
pub(crate) fn truncate(batches: &mut Vec<Batch>, size_max: usize) {
    let mut size = 0;
    let fits = |batch: &Batch| {
        size += batch.header.batch_size();
        size <= size_max
    };
    let count = batches.iter().map(fits).take_while(|fits| *fits).count();
    batches.truncate(count.max(1));
}

#[cfg(test)]
mod tests {
    use arqon_proto::BatchKind;

    use super::*;

    fn key(offset: u64) -> ChunkKey {
        ChunkKey { group: GroupId(1), offset: Offset(offset) }
    }

    #[tokio::test]
    async fn a_chunk_is_taken_once_and_the_oldest_is_evicted() {
        let ahead = ReadAhead::start(true).unwrap();
        for offset in 0..=CHUNK_COUNT_MAX as u64 {
            let (read, reading) = read_task(|| Ok(Vec::new()));
            read();
            ahead.keep(key(offset), 1, reading);
        }
        assert!(ahead.take(key(0)).is_none());
        assert!(ahead.take(key(1)).is_some() && ahead.take(key(1)).is_none());
        assert!(ahead.take(ChunkKey { group: GroupId(2), ..key(2) }).is_none());
        assert!(ahead.take(key(2)).unwrap().await.unwrap().unwrap().is_empty());
        // Three chunks of half the cache size each.
        for offset in 20..=22 {
            ahead.keep(key(offset), CACHE_SIZE_MAX / 2, read_task(|| Ok(Vec::new())).1);
        }
        assert!(ahead.take(key(20)).is_none() && ahead.take(key(3)).is_none());
        assert!(ahead.take(key(21)).is_some() && ahead.take(key(22)).is_some());
    }

    #[test]
    fn truncate_keeps_the_requested_size_and_at_least_one_batch() {
        let batch = Batch::internal(BatchKind::Control, vec![0; 872].into());
        let size = batch.header.batch_size();
        for (size_max, count) in [(0, 1), (size, 1), (3 * size - 1, 2), (3 * size, 3), (10 * size, 4)] {
            let mut batches = vec![batch.clone(); 4];
            truncate(&mut batches, size_max);
            assert_eq!(batches.len(), count, "{size_max} bytes");
        }
    }
}
