//! Samples the memory use of running nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use tokio::time::interval;

use crate::history::{Line, Value, Writer};

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The latest process id of each node, by node number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Running(Arc<Mutex<BTreeMap<u64, u32>>>);

impl Running {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u32>> {
        self.0.lock()
    }

    /// Records a node's new process id.
    pub(crate) fn set(&self, node: u64, pid: u32) {
        self.lock().insert(node, pid);
    }
}

/// Records each node's memory use until the future is dropped.
pub(crate) async fn watch(running: Running, history: Arc<Writer>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    loop {
        ticks.tick().await;
        let processes: Vec<_> = running.lock().iter().map(|(node, pid)| (*node, *pid)).collect();
        for (node, pid) in processes {
            // A process that has exited has no status file.
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            if let Some(bytes) = own_size(&status).filter(|_| is_child(&status)) {
                history.record(Line { node: Some(node), value: Some(Value::One(bytes)), ..Line::nemesis("memory") });
            }
        }
    }
}

/// A process's anonymous resident memory in bytes, from proc(5). Mapped files are excluded because the kernel can
/// reclaim them at any time.
fn own_size(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// Whether it is a child of this process. The id of an exited node may have been reused.
fn is_child(status: &str) -> bool {
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    parent.is_some_and(|pid| pid.trim() == std::process::id().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_increases_measured_memory() {
        let own = || own_size(&std::fs::read_to_string("/proc/self/status").unwrap()).unwrap();
        assert!(own() > 0);
        // Another test may free memory at the same time, and the kernel may swap some out, so one success is enough.
        let is_seen = (0..100).any(|_| {
            let before = own();
            let taken = std::hint::black_box(vec![1_u8; 64 << 20]);
            let after = own();
            drop(std::hint::black_box(taken));
            after >= before + (16 << 20)
        });
        assert!(is_seen, "allocating 64 MiB never raised the measurement by 16 MiB");
        assert_eq!(own_size("Name:\tarqon\nState:\tZ (zombie)\n"), None);
    }
}
