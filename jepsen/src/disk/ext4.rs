//! ext4 on a loop device backed by a file.
//!
//! A power cut shuts ext4 down without flushing its journal or data (`EXT4_IOC_SHUTDOWN` with
//! `EXT4_GOING_FLAGS_NOLOGFLUSH`). The next mount replays the journal, as it would after a real power cut.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use rustix::{fs::statvfs, ioctl, mount::UnmountFlags};

use crate::{
    cluster::Error,
    host::{run_tool, unmount_everywhere},
};

/// Size of the disk. The backing file is sparse.
const CAPACITY: u64 = 3 << 30;
/// `_IOR('X', 125, __u32)`, from linux/ext4.h.
const SHUTDOWN: ioctl::Opcode = ioctl::opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const NO_LOG_FLUSH: u32 = 2;
/// The file that fills the disk.
const BALLAST: &str = "ballast";

/// A mounted ext4 file system.
pub struct Ext4 {
    image: PathBuf,
    pub mount: PathBuf,
    options: &'static str,
}

fn to_error(path: &Path) -> impl Fn(std::io::Error) -> Error {
    let path = path.display().to_string();
    move |error| Error::new(format!("disk {path}: {error}"))
}

impl Ext4 {
    /// Creates a file system in the file `image` and mounts it with `options`.
    ///
    /// # Errors
    /// mkfs or mount fails.
    pub async fn create(image: &Path, mount: &Path, options: &'static str) -> Result<Self, Error> {
        let file = File::create(image).map_err(to_error(image))?;
        file.set_len(CAPACITY).map_err(to_error(image))?;
        let text = image.display().to_string();
        // A new sparse file reads as zeros, so skip initializing it.
        let mkfs_options = "lazy_itable_init=1,lazy_journal_init=1,nodiscard";
        run_tool("mkfs.ext4", &["-q", "-F", "-m", "0", "-E", mkfs_options, &text], "").await?;
        let disk = Self { image: image.to_owned(), mount: mount.to_owned(), options };
        disk.attach().await?;
        Ok(disk)
    }

    /// Mounts the disk, which replays its journal.
    ///
    /// # Errors
    /// mount fails.
    pub async fn attach(&self) -> Result<(), Error> {
        let image = self.image.display().to_string();
        let mount = self.mount.display().to_string();
        let options = format!("loop,noatime,noinit_itable,{}", self.options);
        run_tool("mount", &["-t", "ext4", "-o", &options, &image, &mount], "").await.map(|_| ())
    }

    /// Cuts the power, losing everything that is not yet on disk.
    ///
    /// # Errors
    /// The disk is not mounted.
    pub fn off(&self) -> Result<(), Error> {
        let root = File::open(&self.mount).map_err(to_error(&self.mount))?;
        shut_down(&root).map_err(|error| to_error(&self.mount)(error.into()))
    }

    /// Unmounts the disk. No process may still be using it.
    ///
    /// # Errors
    /// It is in use.
    pub async fn detach(&self) -> Result<(), Error> {
        let mount = self.mount.clone();
        let unmounted = tokio::task::spawn_blocking(move || unmount_everywhere(&mount, UnmountFlags::empty())).await;
        unmounted.expect("unmounting does not panic").map_err(|error| to_error(&self.mount)(error.into()))
    }

    /// Fills the disk. Returns the number of bytes still free.
    ///
    /// # Errors
    /// The disk is not mounted.
    pub fn fill(&self) -> Result<u64, Error> {
        let path = self.mount.join(BALLAST);
        let ballast = File::create(&path).map_err(to_error(&path))?;
        let mut size = 0;
        for step in [256 << 20, 16 << 20, 1 << 20, 4096] {
            let take = rustix::fs::FallocateFlags::empty();
            while rustix::fs::fallocate(&ballast, take, size, step).is_ok() {
                size += step;
            }
        }
        let left = statvfs(&self.mount).map_err(|error| to_error(&path)(error.into()))?;
        Ok(left.f_bavail * left.f_frsize)
    }

    /// Frees the space used by [`Ext4::fill`].
    ///
    /// # Errors
    /// The disk is not mounted.
    pub fn unfill(&self) -> Result<(), Error> {
        fs::remove_file(self.mount.join(BALLAST)).map_err(to_error(&self.mount))
    }
}

fn shut_down(root: &File) -> rustix::io::Result<()> {
    // SAFETY: the operation reads one u32 from the pointer that it is given, which is what `Setter` passes,
    // and writes nothing to memory of this process.
    unsafe { ioctl::ioctl(root, ioctl::Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }
}
