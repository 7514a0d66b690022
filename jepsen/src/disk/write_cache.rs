//! ext4 on a device with a volatile write cache, which is what the shared flush of ADR 4 runs on in production.
//!
//! ```text
//!   node ── direct write, fdatasync ──> ext4 ── write, flush ──> loop device ── write, fsync ──> file on a FUSE disk
//! ```
//!
//! A power cut returns the file to its last fsync, which is the device's last flush.

use std::{fs, io, path::Path};

use rustix::mount::UnmountFlags;

use super::{client::FuseClient, ext4::Ext4};
use crate::{cluster::Error, host::unmount_everywhere};

/// A mounted file system and its device.
pub struct WriteCache {
    pub file_system: Ext4,
    pub device: FuseClient,
}

impl WriteCache {
    /// Creates the device in `dir`, served by `binary`, and mounts it with the ext4 `options`.
    ///
    /// # Errors
    /// The device or the file system cannot be created.
    pub async fn create(binary: &Path, dir: &Path, mount: &Path, options: &'static str) -> Result<Self, Error> {
        let folder = dir.join("device");
        let failed = |error: io::Error| Error::new(format!("disk {}: {error}", folder.display()));
        fs::create_dir_all(&folder).map_err(failed)?;
        let device = FuseClient::start(binary, &dir.join("store"), &folder).await?;
        let disk = Self { file_system: Ext4::create(&folder.join("disk.img"), mount, options).await?, device };
        // mkfs has synced the image, but not its name.
        fs::File::open(&folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
        Ok(disk)
    }

    /// Restores power once the device is off. Returns the number of bytes that its cache lost.
    ///
    /// # Errors
    /// The disk is in use or cannot be mounted.
    pub async fn restore(&mut self) -> Result<u64, Error> {
        self.file_system.detach().await?;
        let lost = self.device.cut(None).await?;
        self.file_system.attach().await?;
        Ok(lost.bytes)
    }
}

impl Drop for WriteCache {
    /// Unmounts the file system before its device disappears.
    fn drop(&mut self) {
        // The run's cleanup may have unmounted it already.
        let _ = unmount_everywhere(&self.file_system.mount, UnmountFlags::DETACH);
    }
}
