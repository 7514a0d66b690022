//! CPU, memory and disk usage of the servers, from /proc and the file system.

use std::{
    collections::BTreeSet,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{cpu, load::Measured};

/// Unit of `st_blocks`, in bytes.
const BLOCK_SIZE: u64 = 512;
/// How long the last replica may take to reach the disk after the last acknowledgement.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// One round of one side.
#[derive(Clone, Copy, Debug, Default)]
pub struct SideRound {
    /// Client-side measurements.
    pub measured: Measured,
    /// CPU time of the servers under test, in seconds.
    pub server_seconds: f64,
    /// CPU time of the clients, in seconds.
    pub client_seconds: f64,
    /// CPU time of the other sides' idle servers, in seconds.
    pub idle_seconds: f64,
    /// Sum of the servers' peak memory during the round, in bytes.
    pub memory_size: u64,
    /// Bytes allocated during the round by the replica that allocated least; 0 for read-only rounds.
    pub disk_size: u64,
}

/// Resource counters at the start of a round.
pub struct UsageMeter<'a> {
    busy: &'a [u32],
    clients: &'a [u32],
    idle: &'a [u32],
    server_seconds: f64,
    client_seconds: f64,
    idle_seconds: f64,
}

impl<'a> UsageMeter<'a> {
    /// Starts measuring the servers under test (`busy`), their clients and the idle servers.
    ///
    /// # Errors
    /// A process has exited.
    pub fn new(busy: &'a [u32], clients: &'a [u32], idle: &'a [u32]) -> Result<Self, String> {
        for pid in busy {
            // Reset the peak RSS. Where this is not permitted, the peak covers the whole run.
            let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
        Ok(Self {
            busy,
            clients,
            idle,
            server_seconds: cpu::seconds(busy)?,
            client_seconds: cpu::seconds(clients)?,
            idle_seconds: cpu::seconds(idle)?,
        })
    }

    /// Returns the usage since [`Self::new`].
    ///
    /// # Errors
    /// A process has exited.
    pub fn after(self, measured: Measured) -> Result<SideRound, String> {
        Ok(SideRound {
            measured,
            server_seconds: cpu::seconds(self.busy)? - self.server_seconds,
            client_seconds: cpu::seconds(self.clients)? - self.client_seconds,
            idle_seconds: cpu::seconds(self.idle)? - self.idle_seconds,
            memory_size: self.busy.iter().map(|pid| peak_size(*pid)).sum::<Result<u64, String>>()?,
            disk_size: 0,
        })
    }
}

/// Returns the peak resident memory of a process, in bytes.
fn peak_size(pid: u32) -> Result<u64, String> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    peak_of(&text).ok_or_else(|| format!("{path}: no VmHWM"))
}

fn peak_of(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Bytes that the file system has allocated below a directory.
pub fn allocated(dir: &Path) -> u64 {
    // Files may be deleted concurrently; those count as empty.
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
        Ok(metadata) => metadata.blocks() * BLOCK_SIZE,
        Err(_) => 0,
    });
    sizes.sum()
}

/// A replica's log root, with the log directories that existed before the round.
#[derive(Clone, Debug)]
pub struct LogRoot {
    root: PathBuf,
    known: BTreeSet<PathBuf>,
}

impl LogRoot {
    /// Records the logs that exist now.
    pub fn new(root: PathBuf) -> Self {
        Self { known: directories(&root).collect(), root }
    }

    /// Bytes allocated by logs created since then.
    fn grown(&self) -> u64 {
        directories(&self.root).filter(|path| !self.known.contains(path)).map(|path| allocated(&path)).sum()
    }
}

fn directories(root: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Waits until every replica has allocated at least `payload_size` bytes for its new logs, and returns the smallest
/// allocation.
///
/// # Errors
/// A replica stays below that size, so its messages are compressed or missing.
pub async fn check_disk(log_roots: &[LogRoot], payload_size: u64) -> Result<u64, String> {
    let begin = std::time::Instant::now();
    loop {
        let sizes: Vec<u64> = log_roots.iter().map(LogRoot::grown).collect();
        let smallest = sizes.iter().copied().min().unwrap_or_default();
        if smallest >= payload_size {
            return Ok(smallest);
        }
        if begin.elapsed() > SETTLE_TIMEOUT {
            return Err(format!(
                "a replica has only {smallest} bytes on disk for {payload_size} bytes of payload (replicas: {sizes:?})"
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Flushes the last round's dirty pages, so that the next round does not pay for them.
///
/// # Errors
/// The directory does not exist.
pub async fn settle(dir: &Path) -> Result<(), String> {
    let dir = dir.to_owned();
    let syncing = tokio::task::spawn_blocking(move || {
        let file = std::fs::File::open(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        rustix::fs::syncfs(&file).map_err(|error| format!("{}: {error}", dir.display()))
    });
    syncing.await.map_err(|error| error.to_string())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_is_parsed() {
        assert_eq!(peak_of("VmPeak:\t 9 kB\nVmHWM:\t   1234 kB\nVmRSS:\t 1 kB"), Some(1234 << 10));
        assert_eq!(peak_of("VmHWM: many"), None);
        assert!(peak_size(std::process::id()).unwrap() > 1 << 20);
    }

    #[tokio::test]
    async fn only_new_logs_count_towards_disk_usage() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str| {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
            std::fs::write(dir.path().join(path).join("file"), vec![1; 100_000]).unwrap();
        };
        write("1/old");
        write("2/old");
        let log_roots = ["1", "2"].map(|replica| LogRoot::new(dir.path().join(replica)));
        write("1/new/deep");
        assert_eq!(log_roots.each_ref().map(|log_root| log_root.grown() >= 100_000), [true, false]);
        write("2/new");
        let smallest = check_disk(&log_roots, 100_000).await.unwrap();
        assert!((100_000..200_000).contains(&smallest), "{smallest}");
    }
}
