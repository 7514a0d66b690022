//! Claims on ALSA, whose shared devices do not list their users. A claim is a shared lock on an empty file.
//!
//! The file is never removed, because two processes could then lock different files of the same name.

use std::{
    fs::{File, Permissions, TryLockError},
    io::{self, ErrorKind},
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
};

/// Unlike `/tmp`, this is shared by systemd services.
const DIRECTORY: &str = "/dev/shm";

pub(super) fn claim(name: &str) -> Result<OwnedFd, String> {
    let path = path_of(name);
    let file = open(&path).map_err(|error| describe(&path, &error))?;
    file.lock_shared().map_err(|error| describe(&path, &error))?;
    Ok(file.into())
}

pub(super) fn is_claimed(name: &str) -> Result<bool, String> {
    let path = path_of(name);
    let file = open(&path).map_err(|error| describe(&path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(describe(&path, &error)),
    }
}

fn path_of(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name.replace(['/', ' '], "-") + ".lock")
}

/// A lock needs only read access, which gateways of other users get whatever the umask.
fn open(path: &Path) -> io::Result<File> {
    match File::create_new(path) {
        Ok(file) => file.set_permissions(Permissions::from_mode(0o644)).map(|()| file),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => File::open(path),
        Err(error) => Err(error),
    }
}

fn describe(path: &Path, error: &io::Error) -> String {
    format!("cannot lock {}: {error}", path.display())
}
