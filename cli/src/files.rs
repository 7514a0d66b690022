//! Files that commands write and read.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use arqon_sdk::{OutputFile, warn_if_public};
use rustix::fs::Mode;

use crate::Failure;

/// Keeps other users from reading any file or directory that this process or its children create from now on. For commands
/// that store events, whose files are written by several layers and libraries.
pub(crate) fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Writes a file that only its owner may read.
pub(crate) fn write_secret(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let file = fs::OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(bytes)).map_err(|error| file_failed(path, &error))
}

/// Replaces a secret atomically. Only the owner can read a new file; an existing one keeps its mode.
pub(crate) fn replace_secret(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    OutputFile::create_private(path)
        .and_then(|file| file.commit_with(bytes))
        .map_err(|error| file_failed(path, &error))?;
    if !OutputFile::is_stream(path) {
        warn_if_public(path);
    }
    Ok(())
}

/// Reads a file that the user has named, or standard input for `-`. An error is prefixed with the path.
pub(crate) fn read_input<T>(path: &Path, read: impl FnOnce(Box<dyn Read>) -> Result<T, String>) -> Result<T, Failure> {
    let file: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(fs::File::open(path).map_err(|error| file_failed(path, &error))?),
    };
    read(file).map_err(|problem| Failure::failed(problem).at(path.display()))
}

/// An I/O error, prefixed with the path.
pub(crate) fn file_failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(error).at(path.display())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};

    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_regular_file_is_replaced_atomically_through_symlinks_and_keeps_its_mode() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        let link = folder.path().join("link");
        symlink("file", &link).unwrap();
        replace_secret(&link, b"one").unwrap();
        assert_eq!(mode(&file), 0o600, "a dangling link gets its target");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();

        let mut abandoned = OutputFile::create(&link).unwrap();
        abandoned.write_all(b"part").unwrap();
        drop(abandoned);
        assert_eq!(fs::read(&file).unwrap(), b"one");

        OutputFile::create(&link).unwrap().commit_with(b"two").unwrap();
        assert_eq!((fs::read(&file).unwrap(), mode(&file), link.is_symlink()), (b"two".to_vec(), 0o640, true));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "no temporary file is left");
        assert!(replace_secret(folder.path(), b"").unwrap_err().to_string().contains("directory"));
    }

    #[test]
    fn a_fifo_and_an_open_descriptor_are_streamed_into() {
        let folder = tempfile::tempdir().unwrap();
        let fifo = folder.path().join("fifo");
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU).unwrap();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| fs::read(&fifo).unwrap());
            replace_secret(&fifo, b"token").unwrap();
            assert_eq!(reader.join().unwrap(), b"token");
        });
        assert!(fifo.metadata().unwrap().file_type().is_fifo());

        // As in `arqon ... --out /dev/fd/3 3>>log`.
        let log = folder.path().join("log");
        let mut open = fs::File::create(&log).unwrap();
        open.write_all(b"before ").unwrap();
        replace_secret(Path::new(&format!("/dev/fd/{}", open.as_raw_fd())), b"token").unwrap();
        assert_eq!(fs::read(&log).unwrap(), b"before token");
    }
}
