//! A memory cgroup (v1 or v2) for one process.

use std::path::{Path, PathBuf};

/// A cgroup with a memory limit. Removed on drop if it is empty.
pub struct Cgroup {
    dir: PathBuf,
    unified: bool,
}

impl Cgroup {
    /// Creates the cgroup `name` with a limit of `memory_max` bytes.
    ///
    /// # Errors
    /// No memory controller is mounted, or creating cgroups is not permitted.
    pub fn create(name: &str, memory_max: u64) -> Result<Self, String> {
        let (root, unified) = memory_root()?;
        if unified {
            // systemd or a similar manager may have enabled the controller already.
            let _ = std::fs::write(root.join("cgroup.subtree_control"), "+memory");
        }
        // Nest it, so that the caller's own limit still applies. Version 2 forbids that below a cgroup with processes.
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = own.lines().find_map(|line| Some(root.join(line.split_once(":memory:/")?.1)));
        let dir = own.filter(|own| own.is_dir()).unwrap_or(root).join(name);
        std::fs::create_dir(&dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
        let group = Self { dir, unified };
        let limit = if unified { "memory.max" } else { "memory.limit_in_bytes" };
        group.write(limit, &memory_max.to_string())?;
        Ok(group)
    }

    /// Moves a process into the cgroup. Memory that it already uses stays charged to its old cgroup.
    pub fn add(&self, pid: u32) -> Result<(), String> {
        self.write("cgroup.procs", &pid.to_string())
    }

    /// Returns the number of OOM kills in the cgroup.
    pub fn oom_kill_count(&self) -> Result<u64, String> {
        let file = if self.unified { "memory.events" } else { "memory.oom_control" };
        let text = self.read(file)?;
        count_of(&text, "oom_kill").ok_or_else(|| format!("{}: no oom_kill", self.dir.join(file).display()))
    }

    /// Returns the peak charged memory including page cache, in MiB.
    pub fn peak_mib(&self) -> Option<f64> {
        let file = if self.unified { "memory.peak" } else { "memory.max_usage_in_bytes" };
        let bytes: u64 = self.read(file).ok()?.trim().parse().ok()?;
        Some(bytes as f64 / f64::from(1 << 20))
    }

    fn read(&self, file: &str) -> Result<String, String> {
        let path = self.dir.join(file);
        std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn write(&self, file: &str, value: &str) -> Result<(), String> {
        let path = self.dir.join(file);
        std::fs::write(&path, value).map_err(|error| format!("{}: {error}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Removal fails while a process remains. A reboot cleans up at the latest.
        let _ = std::fs::remove_dir(&self.dir);
    }
}

fn count_of(text: &str, field: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(name, _)| *name == field)?.1.trim().parse().ok()
}

/// Returns the mount point of the memory controller, and whether it is cgroup v2.
fn memory_root() -> Result<(PathBuf, bool), String> {
    let mounts = std::fs::read_to_string("/proc/mounts").map_err(|error| format!("/proc/mounts: {error}"))?;
    let mut fields = mounts.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>());
    let found = fields.find_map(|fields| match fields[..] {
        [_, mount_point, "cgroup2", ..] => {
            let controllers = std::fs::read_to_string(Path::new(mount_point).join("cgroup.controllers")).ok()?;
            controllers
                .split_ascii_whitespace()
                .any(|name| name == "memory")
                .then(|| (PathBuf::from(mount_point), true))
        }
        [_, mount_point, "cgroup", options, ..] => {
            options.split(',').any(|option| option == "memory").then(|| (PathBuf::from(mount_point), false))
        }
        _ => None,
    });
    found.ok_or_else(|| "no cgroup with the memory controller is mounted".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_parsed_for_cgroup_v1_and_v2() {
        assert_eq!(count_of("low 0\nhigh 0\nmax 5\noom 1\noom_kill 2\noom_group_kill 0\n", "oom_kill"), Some(2));
        assert_eq!(count_of("oom_kill_disable 0\nunder_oom 0\noom_kill 3\n", "oom_kill"), Some(3));
        assert_eq!(count_of("oom 1\n", "oom_kill"), None);
    }
}
