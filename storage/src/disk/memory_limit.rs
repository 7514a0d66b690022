//! How much memory this process may use.

use std::{fs, path::Path};

/// The machine's memory in bytes, or the limit of the process's cgroup if that is lower. `None` except on Linux.
#[must_use]
pub fn memory_size() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().trim_end_matches(" kB").parse().ok()?;
    Some(cgroup_memory_limit().unwrap_or(u64::MAX).min(kib << 10))
}

/// The lowest limit of the process's cgroup and its ancestors, in cgroup v1 or v2.
#[must_use]
pub fn cgroup_memory_limit() -> Option<u64> {
    lowest_limit(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// `groups` is `/proc/self/cgroup`. In a container, `root` may be that cgroup itself.
fn lowest_limit(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit_of = |group: &Path| fs::read_to_string(mount.join(group).join(file)).ok()?.trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit_of).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_memory_limit_above_a_cgroup_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in
            [("a/memory.max", "700\n"), ("a/b/memory.max", "max\n"), ("memory/memory.limit_in_bytes", "900")]
        {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        let limits = ["0::/a/b", "4:memory:/docker/1\n0::/", "0::/"].map(|groups| lowest_limit(root.path(), groups));
        assert_eq!(limits, [Some(700), Some(900), None]);
    }
}
