//! Detects mount options with which fsync leaves data in the device's write cache.

use std::os::fd::AsRawFd;
use std::path::Path;
use std::{fs, io};

/// As the kernel lists them for ext4, btrfs, f2fs and overlayfs.
const NO_FLUSH_OPTIONS: [&str; 5] = ["nobarrier", "barrier=0", "fsync_mode=nobarrier", "volatile", "fsync=volatile"];

/// A warning if the file system of `dir` is mounted so that it never flushes the device's write cache.
///
/// # Errors
/// The directory or its entry in the mount table cannot be read.
pub fn barrier_warning(dir: &Path) -> io::Result<Option<String>> {
    let open = fs::File::open(dir)?;
    let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", open.as_raw_fd()))?;
    let mount_id = details.lines().find_map(|line| line.strip_prefix("mnt_id:")).unwrap_or_default();
    let option = no_flush_option(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?), mount_id.trim())?;
    Ok(option.map(|option| {
        format!(
            "{} is on a file system mounted with {option}, so a power cut can lose acknowledged events; mount it \
             without that option",
            dir.display()
        )
    }))
}

/// A line of the table starts with the mount id and ends with the file system's options: proc_pid_mountinfo(5).
fn no_flush_option(table: &str, mount_id: &str) -> io::Result<Option<&'static str>> {
    let line = table.lines().find(|line| line.split(' ').next() == Some(mount_id));
    let line = line.ok_or_else(|| io::Error::other("the mount is not in /proc/self/mountinfo"))?;
    let options = line.rsplit(' ').next().unwrap_or_default();
    Ok(NO_FLUSH_OPTIONS.into_iter().find(|known| options.split(',').any(|option| option == *known)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_of_the_given_mount_count() {
        let table = "32 3 7:0 / /data rw shared:1 - ext4 /dev/loop0 rw,nobarrier,data=ordered\n\
                     3 2 254:0 / /nobarrier rw - ext4 /dev/vda rw,barrier\n";
        assert_eq!(no_flush_option(table, "32").unwrap(), Some("nobarrier"));
        assert_eq!(no_flush_option(table, "3").unwrap(), None);
        assert!(no_flush_option(table, "2").is_err());
    }
}
