//! Tunes glibc's allocator for a node.

use std::time::Duration;

/// A trim locks each arena for a few milliseconds, and the pages that it releases may have to be faulted in again.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);

/// Limits the allocator to one arena for each of `worker_count` runtime threads, and one for the main thread. Call it
/// before any thread is started. A limit in the environment takes precedence.
///
/// By default glibc creates up to eight arenas per core, and each keeps the memory of its own peak. A node's blocking
/// threads come and go, so they fill one arena after another, and the node grows under a steady load.
pub fn limit_arenas(worker_count: usize) {
    let is_tuned = std::env::var("GLIBC_TUNABLES").is_ok_and(|tunables| tunables.contains("glibc.malloc.arena_max"));
    if is_tuned || std::env::var_os("MALLOC_ARENA_MAX").is_some() {
        return;
    }
    let count = libc::c_int::try_from(worker_count.saturating_add(1)).unwrap_or(libc::c_int::MAX);
    // SAFETY: The call takes no pointers, and only stores a limit that the allocator reads when it needs an arena.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, count) };
}

/// Periodically returns free pages to the kernel.
///
/// On its own, glibc releases only the end of an arena. The caches' entries differ in size and lifetime, so they leave more
/// and more holes before it.
pub async fn release_free_memory() {
    // SAFETY: The call takes no pointers, and holds the allocator's locks.
    while tokio::task::spawn_blocking(|| unsafe { libc::malloc_trim(0) }).await.is_ok() {
        tokio::time::sleep(TRIM_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
    }

    #[tokio::test]
    async fn holes_between_live_allocations_are_released() {
        // 256 MiB, in blocks that are too small for mappings of their own.
        let blocks: Vec<_> = (0..4_096).map(|_| vec![1_u8; 64 << 10]).collect();
        let full_mib = resident_mib();
        let _kept: Vec<_> = blocks.into_iter().step_by(16).collect();
        tokio::spawn(release_free_memory());
        let released = async {
            while resident_mib() > full_mib - 128 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), released).await.expect("the holes are released");
    }
}
