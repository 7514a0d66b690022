//! The resource limits of this process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What the operating system allows a process. `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessLimits {
    /// Open files and sockets (`ulimit -n`).
    pub file_count: u64,
    /// Address space in bytes (`ulimit -v`).
    pub address_size: u64,
    /// Memory mappings (`vm.max_map_count`).
    pub map_count: u64,
}

impl ProcessLimits {
    /// No limit on anything.
    pub const NONE: Self = Self { file_count: u64::MAX, address_size: u64::MAX, map_count: u64::MAX };

    /// Raises the soft open-file limit to the hard one, and returns the limits that apply then.
    #[must_use]
    pub fn raise() -> Self {
        let limit = getrlimit(Resource::Nofile);
        if limit.current != limit.maximum {
            // macOS has no hard limit, but may refuse a soft one above its OPEN_MAX.
            let raised = Rlimit { current: limit.maximum.or(limit.current.max(Some(10_240))), maximum: limit.maximum };
            if let Err(error) = setrlimit(Resource::Nofile, raised) {
                tracing::warn!("raising the limit of open files from {:?} failed: {error}", limit.current);
            }
        }
        let map_count = std::fs::read_to_string("/proc/sys/vm/max_map_count").ok();
        Self {
            file_count: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            address_size: getrlimit(Resource::As).current.unwrap_or(u64::MAX),
            map_count: map_count.and_then(|text| text.trim().parse().ok()).unwrap_or(u64::MAX),
        }
    }
}
