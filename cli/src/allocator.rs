//! Tunes glibc's allocator for a node.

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
