//! What the real disk uses only on Linux. Elsewhere, writes go through the page cache, and each file is synced on its
//! own. On macOS, the standard library's `sync_data` and `sync_all` are `F_FULLFSYNC`, which flushes the device's cache.

use std::{fs, io, path::Path};

use arqon_proto::platform::is_linux;

/// Opens a file with O_DIRECT, if its file system supports that.
pub(super) fn open_direct(path: &Path, write: bool) -> Option<fs::File> {
    match is_linux() {
        #[cfg(target_os = "linux")]
        true => linux::open_direct(path, write),
        _ => {
            let _ = (path, write);
            None
        }
    }
}

/// Loads a range of a mapping. Returns whether all of it can now be read without a fault.
pub(super) fn populate(pages: &memmap2::Mmap, from: usize, size: usize) -> bool {
    match is_linux() {
        #[cfg(target_os = "linux")]
        true => pages.advise_range(memmap2::Advice::PopulateRead, from, size).is_ok(),
        _ => {
            let _ = (pages, from, size);
            false
        }
    }
}

/// Whether `file` is on ext2, ext3 or ext4.
pub(super) fn is_ext4(file: &fs::File) -> io::Result<bool> {
    Ok(is_linux() && rustix::fs::fstatfs(file)?.f_type == 0xef53)
}

/// Whether any process has another descriptor or a mapping of `file`. Fails if that is unknown.
pub(super) fn is_in_use(file: &fs::File) -> io::Result<bool> {
    match is_linux() {
        #[cfg(target_os = "linux")]
        true => linux::is_in_use(file),
        _ => {
            let _ = file;
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::os::{fd::AsRawFd, unix::fs::OpenOptionsExt};
    use std::{fs, io, path::Path};

    use rustix::fs::{AtFlags, OFlags, StatxFlags, statx};

    use crate::disk::BLOCK_SIZE;

    pub(super) fn open_direct(path: &Path, write: bool) -> Option<fs::File> {
        let direct = i32::try_from(OFlags::DIRECT.bits()).ok()?;
        let file = fs::File::options().read(true).write(write).custom_flags(direct).open(path).ok()?;
        // Some file systems accept the flag but still use the page cache.
        let status = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let fits = |align: u32| align > 0 && BLOCK_SIZE.is_multiple_of(align as usize);
        let aligned = fits(status.stx_dio_mem_align) && fits(status.stx_dio_offset_align);
        (status.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && aligned).then_some(file)
    }

    /// Linux grants a write lease only on a file that is not in use.
    pub(super) fn is_in_use(file: &fs::File) -> io::Result<bool> {
        /// From `asm-generic/fcntl.h`.
        const F_SETSIG: libc::c_int = 10;
        let control = |command: libc::c_int, argument: libc::c_int| {
            // SAFETY: the descriptor is open, and these commands take an integer.
            let status = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
            if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
        };
        // Opening a leased file signals the lease owner. SIGURG is ignored, but the default SIGIO would end the process.
        control(F_SETSIG, libc::SIGURG)?;
        match control(libc::F_SETLEASE, libc::F_WRLCK) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            leased => leased.and_then(|()| control(libc::F_SETLEASE, libc::F_UNLCK)).map(|()| false),
        }
    }
}

/// Stands in for `ring.rs`, and cannot be created.
#[cfg(not(target_os = "linux"))]
pub(crate) mod ring {
    use std::{io, os::fd::RawFd};

    #[expect(dead_code, reason = "no ring runs them")]
    pub(crate) enum Job<'a> {
        Write(RawFd, &'a [u8], u64),
        Sync(RawFd),
    }

    pub(crate) enum Ring {}

    impl Ring {
        pub fn new(_entry_count: u32) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub fn run(&mut self, _jobs: &[Job<'_>]) -> io::Result<Vec<io::Result<usize>>> {
            match *self {}
        }
    }
}
