//! The nodes' disks. The faults that a disk supports depend on its kind:
//!
//! | kind | power cut | EIO | full | slow | needs |
//! |---|---|---|---|---|---|
//! | `fuse` | loses or tears unsynced writes, chosen by a seed | yes | yes | yes | root, /dev/fuse |
//! | `ext4` | loses what its journal and fsync did not save | no | yes | no | root, loop devices |
//! | `write-cache` | as `ext4`, and loses what the device has not flushed | no | yes | no | both of the above |
//! | `nobarrier` | loses everything: the positive control of `write-cache` | no | yes | no | the same |
//! | `plain` (a directory) | no | no | no | no | nothing |

mod client;
mod ext4;
mod fuse;
mod write_cache;

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::cluster::Error;
use client::FuseClient;
use ext4::Ext4;
use write_cache::WriteCache;

pub use fuse::{Counters, DiskFaults, Sector, serve};

/// A file written before each power cut and never synced. Its missing bytes prove that the cut lost data.
const CANARY: &str = "canary";
const CANARY_SIZE: usize = 65_536;
const CANARY_BYTE: u8 = 0xa5;

/// The kinds of disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum DiskKind {
    /// A plain directory.
    Plain,
    /// ext4 on a loop device.
    Ext4,
    /// A FUSE file system that can inject faults.
    Fuse,
    /// ext4 on a device that loses its write cache in a power cut.
    WriteCache,
    /// The same, mounted so that it never flushes the cache. A run that cuts all power must fail.
    #[value(name = "nobarrier")]
    NoBarrier,
}

/// The effect of a power cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Number of bytes and directory entries lost, which proves that the cut took effect.
    pub bytes: u64,
    /// A human-readable summary.
    pub detail: String,
}

enum Body {
    Plain,
    Ext4(Ext4),
    Fuse(Box<FuseClient>),
    WriteCache(Box<WriteCache>),
}

/// The disk of one host.
pub struct Disk {
    mount: PathBuf,
    kind: DiskKind,
    body: Body,
}

impl Disk {
    /// Creates an empty disk in `dir`. `binary` serves FUSE disks.
    ///
    /// # Errors
    /// The disk cannot be created or mounted.
    pub async fn create(kind: DiskKind, dir: &Path, binary: &Path) -> Result<Self, Error> {
        let mount = if kind == DiskKind::Plain { dir.to_owned() } else { dir.join("disk") };
        fs::create_dir_all(&mount)
            .map_err(|error| Error::new(format!("cannot create {}: {error}", mount.display())))?;
        let body = match kind {
            DiskKind::Plain => Body::Plain,
            DiskKind::Ext4 => Body::Ext4(Ext4::create(&dir.join("disk.img"), &mount, "barrier").await?),
            DiskKind::Fuse => Body::Fuse(Box::new(FuseClient::start(binary, &dir.join("store"), &mount).await?)),
            DiskKind::WriteCache | DiskKind::NoBarrier => {
                let options = if kind == DiskKind::NoBarrier { "nobarrier" } else { "barrier" };
                Body::WriteCache(Box::new(WriteCache::create(binary, dir, &mount, options).await?))
            }
        };
        Ok(Self { mount, kind, body })
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// The node's data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        // The root of a mounted disk also holds files that are not the node's.
        if self.kind() == DiskKind::Plain { self.mount.clone() } else { self.mount.join("data") }
    }

    /// The kind of disk.
    #[must_use]
    pub fn kind(&self) -> DiskKind {
        self.kind
    }

    /// Cuts the power. All further I/O fails.
    ///
    /// # Errors
    /// The disk is unavailable or is a plain directory.
    pub async fn off(&mut self) -> Result<(), Error> {
        let canary = self.mount.join(CANARY);
        // A full or failing disk rejects the canary. Then only the node's own writes can prove the cut.
        let _ = tokio::task::spawn_blocking(move || fs::write(canary, [CANARY_BYTE; CANARY_SIZE])).await;
        match &mut self.body {
            Body::Plain => {
                Err(Error::new("a plain directory does not support power cuts; use --disk ext4 or --disk fuse"))
            }
            Body::Ext4(disk) => disk.off(),
            Body::Fuse(disk) => disk.off().await,
            Body::WriteCache(disk) => disk.device.off().await,
        }
    }

    /// Restores power after [`Disk::off`]. No process may still be using the disk.
    ///
    /// # Errors
    /// The disk is in use or cannot be remounted.
    pub async fn restore(&mut self, seed: u64) -> Result<Cut, Error> {
        match &mut self.body {
            Body::Plain => {
                Err(Error::new("a plain directory does not support power cuts; use --disk ext4 or --disk fuse"))
            }
            Body::Ext4(disk) => {
                disk.detach().await?;
                disk.attach().await?;
                Ok(self.canary_loss())
            }
            Body::WriteCache(disk) => {
                let cached = disk.restore().await?;
                let Cut { bytes, detail } = self.canary_loss();
                Ok(Cut { bytes: bytes + cached, detail: format!("{cached} bytes of the write cache and {detail}") })
            }
            Body::Fuse(disk) => {
                let lost = disk.cut(Some(seed)).await?;
                let detail = format!(
                    "{} bytes lost, {} pages torn, {} directory changes lost",
                    lost.bytes, lost.torn, lost.names
                );
                Ok(Cut { bytes: lost.bytes + lost.names, detail })
            }
        }
    }

    fn canary_loss(&self) -> Cut {
        let kept = fs::read(self.mount.join(CANARY)).unwrap_or_default();
        let lost = CANARY_SIZE - kept.iter().filter(|byte| **byte == CANARY_BYTE).count().min(CANARY_SIZE);
        Cut { bytes: lost as u64, detail: format!("{lost} of {CANARY_SIZE} canary bytes lost") }
    }

    /// Injects the faults in [`DiskFaults`]. An ext4 disk supports only `full`, and a plain directory none.
    ///
    /// # Errors
    /// The disk does not support these faults.
    pub async fn inject_faults(&mut self, faults: DiskFaults) -> Result<(), Error> {
        let ext4 = match &mut self.body {
            Body::Fuse(disk) => return disk.inject_faults(faults).await,
            Body::Ext4(disk) => Some(&*disk),
            Body::WriteCache(disk) => Some(&disk.file_system),
            Body::Plain => None,
        };
        match ext4 {
            Some(disk) if faults == DiskFaults::default() => disk.unfill(),
            Some(disk) if faults == (DiskFaults { full: true, seed: faults.seed, ..DiskFaults::default() }) => {
                match disk.fill()? {
                    0..4096 => Ok(()),
                    left => Err(Error::new(format!("{left} bytes are still free after filling the disk"))),
                }
            }
            _ => Err(Error::new("this fault needs --disk fuse")),
        }
    }

    /// The counters since the last [`Disk::inject_faults`]; `None` unless this is a FUSE disk.
    ///
    /// # Errors
    /// The disk does not respond.
    pub async fn count(&mut self) -> Result<Option<Counters>, Error> {
        match &mut self.body {
            Body::Fuse(disk) => disk.count().await.map(Some),
            Body::Plain | Body::Ext4(_) | Body::WriteCache(_) => Ok(None),
        }
    }
}
