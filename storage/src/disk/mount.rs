//! File systems on which fdatasync can leave data in the device's write cache.

use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::SystemTime;
use std::{fs, io};

use antidote::Mutex;

use super::platform::is_ext4;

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

/// An fdatasync that always flushes the device's write cache.
pub(super) fn sync_data(file: &fs::File) -> io::Result<()> {
    if flushes_only_dirty_inodes(file)? {
        // Any change of an attribute makes the inode dirty.
        file.set_times(fs::FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH))?;
    }
    file.sync_data()
}

/// Whether fdatasync sends no flush after an overwrite of `file`. That is so on ext4 without a journal from Linux 5.5 to
/// 6.4: see `ext4_fsync_nojournal` in fs/ext4/fsync.c.
pub(super) fn flushes_only_dirty_inodes(file: &fs::File) -> io::Result<bool> {
    static IS_AFFECTED: LazyLock<bool> =
        LazyLock::new(|| is_affected_kernel(&rustix::system::uname().release().to_string_lossy()));
    static BY_DEVICE: LazyLock<Mutex<BTreeMap<u64, bool>>> = LazyLock::new(Mutex::default);
    if !*IS_AFFECTED || !is_ext4(file)? {
        return Ok(false);
    }
    let device = file.metadata()?.dev();
    Ok(*BY_DEVICE.lock().entry(device).or_insert_with(|| !has_journal(Path::new("/sys"), device)))
}

/// A release that cannot be parsed counts as affected.
fn is_affected_kernel(release: &str) -> bool {
    let mut numbers = release.split(['.', '-']).map(|number| number.parse::<u32>().ok());
    let version = numbers.next().flatten().zip(numbers.next().flatten());
    version.is_none_or(|version| ((5, 5)..(6, 5)).contains(&version))
}

/// Whether sysfs, which is mounted at `sys`, shows a journal for the ext4 on `device`.
fn has_journal(sys: &Path, device: u64) -> bool {
    let journal_task = || {
        let id = device as rustix::fs::Dev;
        let link = sys.join(format!("dev/block/{}:{}", rustix::fs::major(id), rustix::fs::minor(id)));
        let device = fs::read_link(link).ok()?;
        fs::read_to_string(sys.join("fs/ext4").join(device.file_name()?).join("journal_task")).ok()
    };
    journal_task().is_some_and(|task| task.trim() != "<none>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_kernels_omit_the_flush() {
        let releases = ["5.4.0-200-generic", "5.5.0", "6.1.0-28-amd64", "6.4-rc1", "6.5.0", "6.12.1", "unknown"];
        assert_eq!(releases.map(is_affected_kernel), [false, true, true, true, false, false, true]);
    }

    #[test]
    fn a_journal_counts_only_if_sysfs_shows_it() {
        let folder = tempfile::tempdir().unwrap();
        let sys = folder.path();
        assert!(!has_journal(sys, 0));
        fs::create_dir_all(sys.join("dev/block")).unwrap();
        fs::create_dir_all(sys.join("fs/ext4/vdb1")).unwrap();
        std::os::unix::fs::symlink("../../devices/block/vdb/vdb1", sys.join("dev/block/0:0")).unwrap();
        for (task, expected) in [("<none>\n", false), ("412\n", true)] {
            fs::write(sys.join("fs/ext4/vdb1/journal_task"), task).unwrap();
            assert_eq!(has_journal(sys, 0), expected);
        }
    }

    #[test]
    fn only_the_options_of_the_given_mount_count() {
        let table = "32 3 7:0 / /data rw shared:1 - ext4 /dev/loop0 rw,nobarrier,data=ordered\n\
                     3 2 254:0 / /nobarrier rw - ext4 /dev/vda rw,barrier\n";
        assert_eq!(no_flush_option(table, "32").unwrap(), Some("nobarrier"));
        assert_eq!(no_flush_option(table, "3").unwrap(), None);
        assert!(no_flush_option(table, "2").is_err());
    }
}
