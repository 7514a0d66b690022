//! Process and file statistics from the kernel, and page cache control.

use std::{
    fs::File,
    io,
    path::Path,
    time::{Duration, Instant},
};

use rustix::{
    fs::{Advice, fadvise},
    process::{Pid, Signal, kill_process},
};

/// Timeout for a node to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Anonymous resident memory of each process, in MiB (2^20 bytes): `RssAnon` of proc_pid_status(5).
///
/// # Errors
/// A process has exited.
pub fn rss_anon_mib(pids: &[u32]) -> Result<Vec<f64>, String> {
    let mib = |pid: &u32| {
        let path = format!("/proc/{pid}/status");
        let text = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
        kib_of(&text, "RssAnon:").map(|kib| kib as f64 / 1024.0).ok_or_else(|| format!("{path}: no RssAnon"))
    };
    pids.iter().map(mib).collect()
}

fn kib_of(status: &str, field: &str) -> Option<u64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(field))?;
    rest.trim().strip_suffix("kB")?.trim().parse().ok()
}

/// Calls `work` for every file under `dir`.
fn each_file(dir: &Path, work: &mut impl FnMut(&Path, &std::fs::Metadata) -> io::Result<()>) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        // A node may delete the file concurrently.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            each_file(&entry.path(), work)?;
        } else {
            work(&entry.path(), &metadata)?;
        }
    }
    Ok(())
}

/// Returns the bytes allocated by the files under `dir`.
///
/// # Errors
/// A directory cannot be read.
pub fn allocated_size(dir: &Path) -> Result<u64, String> {
    use std::os::unix::fs::MetadataExt;
    let mut size = 0;
    let mut add = |_: &Path, metadata: &std::fs::Metadata| {
        size += metadata.blocks() * 512;
        Ok(())
    };
    each_file(dir, &mut add).map_err(|error| format!("{}: {error}", dir.display()))?;
    Ok(size)
}

/// Evicts the files under `dir` from the page cache, so that the next read goes to the disk.
///
/// # Errors
/// A file cannot be opened.
pub fn drop_page_cache(dir: &Path) -> Result<(), String> {
    let mut drop_file = |path: &Path, _: &std::fs::Metadata| {
        let file = File::open(path)?;
        // Dirty pages are not evicted, so sync first.
        file.sync_all()?;
        Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
    };
    each_file(dir, &mut drop_file).map_err(|error| format!("{}: {error}", dir.display()))
}

/// Sends SIGTERM and returns the time until the process has exited. Does not reap it.
///
/// # Errors
/// The process does not exist, or does not exit in time.
pub async fn terminate(pid: u32) -> Result<Duration, String> {
    let begin = Instant::now();
    let handle = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or("no such process")?;
    kill_process(handle, Signal::TERM).map_err(|error| format!("cannot send SIGTERM to process {pid}: {error}"))?;
    while is_running(pid) {
        if begin.elapsed() > EXIT_TIMEOUT {
            return Err(format!("process {pid} is still running {} s after SIGTERM", EXIT_TIMEOUT.as_secs()));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(begin.elapsed())
}

/// Whether the process exists and is not a zombie.
pub fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.trim_start().chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_this_process_is_found() {
        assert!(rss_anon_mib(&[std::process::id()]).unwrap()[0] > 0.1);
        assert_eq!(kib_of("Name:\tx\nRssAnon:\t    2048 kB\n", "RssAnon:"), Some(2048));
        assert_eq!(kib_of("RssAnon: many", "RssAnon:"), None);
    }

    #[tokio::test]
    async fn terminate_waits_for_the_process_to_exit() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        assert!(is_running(child.id()));
        terminate(child.id()).await.unwrap();
        assert!(!is_running(child.id()));
        child.wait().unwrap();
    }

    #[test]
    fn files_are_measured_and_evicted_from_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("a/b"), vec![1; 100_000]).unwrap();
        drop_page_cache(dir.path()).unwrap();
        assert!(allocated_size(dir.path()).unwrap() >= 100_000);
    }
}
