//! Writes to a path that the user chose, without destroying what the path is.
//!
//! | at the path | what happens |
//! |---|---|
//! | nothing, or a regular file | a temporary file beside it is renamed over it, with the old file's mode and owner |
//! | a symlink | the same, at the link's target |
//! | a FIFO, a device, or a descriptor such as `/dev/stdout` | the bytes are streamed into it |

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
};

/// The same limit as in Linux.
const LINK_COUNT_MAX: usize = 40;

/// A file that is being written. A regular file is unchanged until [`OutputFile::commit`].
#[derive(Debug)]
pub struct OutputFile {
    file: File,
    /// The temporary file and the path that it replaces; `None` for a stream.
    rename: Option<(PathBuf, PathBuf)>,
}

impl OutputFile {
    /// Opens `path` for writing. Blocks until a FIFO has a reader.
    ///
    /// # Errors
    /// The path is a directory or cannot be written.
    pub fn create(path: &Path) -> io::Result<Self> {
        Self::open(path, &random_suffix(), false)
    }

    /// As [`Self::create`], for secrets and payloads: the mode is 600 if the file is new, or was open to all users.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_private(path: &Path) -> io::Result<Self> {
        Self::open(path, &random_suffix(), true)
    }

    /// As [`Self::create`], for a path with a single writer. The temporary file is always `PATH.tmp`, so killed runs do not
    /// accumulate leftovers.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_exclusive(path: &Path) -> io::Result<Self> {
        Self::open(path, ".tmp", false)
    }

    /// Whether bytes for `path` are streamed, so that they cannot be read back.
    #[must_use]
    pub fn is_stream(path: &Path) -> bool {
        matches!(Target::of(path), Ok(Target::Descriptor(_) | Target::Special))
    }

    #[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has file modes"))]
    fn open(path: &Path, suffix: &str, is_private: bool) -> io::Result<Self> {
        let stream = |file| Self { file, rename: None };
        let (target, existing) = match Target::of(path)? {
            Target::Descriptor(link) => return open_descriptor(&link).map(stream),
            Target::Special => return OpenOptions::new().write(true).open(path).map(stream),
            Target::Regular(target, existing) => (target, existing),
        };
        let mut temporary = target.clone().into_os_string();
        temporary.push(suffix);
        // If a leftover cannot be removed, creating the file fails and says so.
        let _ = fs::remove_file(&temporary);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        // Other users must not open it before it has the permissions of the file that it replaces.
        #[cfg(unix)]
        if is_private || existing.is_some() {
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        }
        let output = Self { file: options.open(&temporary)?, rename: Some((temporary.into(), target)) };
        if let Some(existing) = existing {
            #[cfg(unix)]
            keep_owner(&output.file, &existing);
            #[cfg(unix)]
            if is_private && std::os::unix::fs::MetadataExt::mode(&existing) & 0o007 != 0 {
                return Ok(output);
            }
            // Some file systems have one fixed mode and refuse to set any.
            if output.file.metadata()?.permissions() != existing.permissions() {
                output.file.set_permissions(existing.permissions())?;
            }
        }
        Ok(output)
    }

    /// Replaces a regular file atomically and durably. A stream is just closed.
    ///
    /// # Errors
    /// The file cannot be synced or renamed.
    pub fn commit(mut self) -> io::Result<()> {
        let Some((temporary, target)) = &self.rename else { return Ok(()) };
        self.file.sync_all()?;
        fs::rename(temporary, target)?;
        // A directory that can be written but not read cannot be synced.
        let directory = File::open(directory_of(target));
        self.rename = None;
        directory.map_or(Ok(()), |directory| directory.sync_all())
    }

    /// Writes `bytes` and commits.
    ///
    /// # Errors
    /// The file cannot be written, or as [`Self::commit`].
    pub fn commit_with(mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)?;
        self.commit()
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some((temporary, _)) = &self.rename {
            // A leftover is harmless.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// What a path leads to after following symlinks.
enum Target {
    /// A regular file, or none yet.
    Regular(PathBuf, Option<Metadata>),
    /// An open descriptor, as `/proc/PID/fd/N`. Its file must not be replaced, because the shell has it open.
    Descriptor(PathBuf),
    /// A FIFO or a device.
    Special,
}

impl Target {
    fn of(path: &Path) -> io::Result<Self> {
        let mut path = path.to_owned();
        for _ in 0..LINK_COUNT_MAX {
            let metadata = match fs::symlink_metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::Regular(path, None)),
                metadata => metadata?,
            };
            if metadata.is_dir() {
                return Err(io::Error::new(ErrorKind::IsADirectory, "it is a directory"));
            }
            if !metadata.is_symlink() {
                return Ok(if metadata.is_file() { Self::Regular(path, Some(metadata)) } else { Self::Special });
            }
            let directory = directory_of(&path).canonicalize()?;
            if directory.starts_with("/proc") && directory.ends_with("fd") {
                return Ok(Self::Descriptor(directory.join(path.file_name().unwrap_or_default())));
            }
            path = directory.join(fs::read_link(&path)?);
        }
        Err(io::Error::other("too many levels of symbolic links"))
    }
}

fn open_descriptor(link: &Path) -> io::Result<File> {
    // A duplicate shares the shell's file position, and also works for sockets, which cannot be opened again.
    #[cfg(unix)]
    {
        use std::os::fd::AsFd;
        match link.strip_prefix(format!("/proc/{}/fd", std::process::id())).ok().and_then(Path::to_str) {
            Some("1") => return io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Some("2") => return io::stderr().as_fd().try_clone_to_owned().map(File::from),
            _ => {}
        }
    }
    OpenOptions::new().append(true).open(link)
}

/// Only root can change the user, and others only to their own groups, so this keeps as much as is allowed.
#[cfg(unix)]
fn keep_owner(file: &File, existing: &Metadata) {
    use std::os::unix::fs::{MetadataExt, fchown};
    let _ =
        fchown(file, Some(existing.uid()), Some(existing.gid())).or_else(|_| fchown(file, None, Some(existing.gid())));
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn random_suffix() -> String {
    format!(".{:08x}.part", rand::random::<u32>())
}
