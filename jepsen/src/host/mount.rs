//! Unmounts a disk in all mount namespaces.

use std::path::Path;

use rustix::{
    fs::{Mode, mkdir, rmdir},
    io::Result,
    mount::{UnmountFlags, unmount},
};

/// Unmounts `path`, and leaves an empty directory there.
///
/// Any process that creates a mount namespace gets a copy of the mount, which keeps the file system and its device in
/// use. The kernel detaches those copies when the mount point is removed: see mount_namespaces(7).
pub(crate) fn unmount_everywhere(path: &Path, flags: UnmountFlags) -> Result<()> {
    unmount(path, flags)?;
    rmdir(path)?;
    mkdir(path, Mode::from_raw_mode(0o755))
}
