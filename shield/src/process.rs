//! The process's open-file limit and memory usage.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors reserved for other uses than clients, including connections to the nodes.
const OTHER_FILE_COUNT: u64 = 200;

/// Raises the open-file limit to its hard maximum, and returns how many of `connections` fit within it. Each client
/// needs one descriptor. If clients used them all, the Shield could not connect to any node.
pub(crate) fn raise_file_limit(connections: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        // macOS has no hard limit, but may refuse a soft one above its OPEN_MAX.
        let raised = Rlimit { current: limit.maximum.or(limit.current.max(Some(10_240))), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!("cannot raise the open-file limit from {:?}: {error}", limit.current);
        }
    }
    let limit = getrlimit(Resource::Nofile).current;
    let count = connection_capacity(connections, limit);
    if count < connections {
        tracing::warn!(
            "the open-file limit is {limit:?}, so at most {count} clients are accepted instead of \
         {connections}; raise it with ulimit -n"
        );
    }
    count
}

fn connection_capacity(connections: usize, file_limit: Option<u64>) -> usize {
    let available = file_limit.map_or(u64::MAX, |limit| limit.saturating_sub(OTHER_FILE_COUNT).max(limit / 2));
    connections.min(usize::try_from(available).unwrap_or(usize::MAX))
}

/// The process's memory usage in bytes, or 0 if the system does not report it.
pub(crate) fn memory_size() -> u64 {
    parse_rss(&std::fs::read_to_string("/proc/self/status").unwrap_or_default()).unwrap_or_default()
}

fn parse_rss(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_node_connections() {
        assert_eq!(connection_capacity(10_000, None), 10_000);
        assert_eq!(connection_capacity(10_000, Some(20_000)), 10_000);
        assert_eq!(connection_capacity(10_000, Some(1_024)), 824);
        assert_eq!(connection_capacity(10_000, Some(256)), 128);
    }

    #[test]
    fn memory_size_is_read_from_vmrss() {
        assert_eq!(parse_rss("VmHWM:\t  9000 kB\nVmRSS:\t  1234 kB\n"), Some(1_234 << 10));
        assert_eq!(parse_rss("Name:\tarqon\n"), None);
    }
}
