//! The FUSE disk server: `arqon-jepsen disk STORE MOUNT`. It reads one JSON command per line from standard input and
//! writes one JSON response per line to standard output. At end of input it unmounts and exits, so it cannot outlive
//! the run.

mod filesystem;
mod volume;

use std::{
    io::{self, BufRead, Write},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use fuser::{BackgroundSession, Config, MountOption, Session};
use rustix::mount::UnmountFlags;
use serde::{Deserialize, Serialize};

use crate::host::unmount_everywhere;

pub use filesystem::{Counters, DiskFaults, Sector};
use filesystem::{FuseDisk, Shared};
pub use volume::Lost;
use volume::Volume;

/// Several threads, so that a delayed request does not block the others.
const THREAD_COUNT: usize = 8;
/// How long to retry unmounting a busy disk.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// A command to the disk server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskCommand {
    /// Inject these faults from now on, and reset the counters.
    #[serde(rename = "trouble")]
    InjectFaults(DiskFaults),
    /// Report the counters.
    Count,
    /// Cut the power: fail all I/O and change nothing.
    Off,
    /// Discard unsynced changes and remount. No process may still be using the disk.
    Cut {
        /// Decides what is lost. Without a seed, every unsynced write is.
        seed: Option<u64>,
    },
}

/// A response from the disk server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// The command succeeded.
    Ready,
    /// The counters since faults were last set.
    Counted(Counters),
    /// What the power cut lost.
    Lost(Lost),
    /// The command failed.
    Failed(String),
}

/// A mounted disk.
struct Disk {
    shared: Arc<Shared>,
    mount: std::path::PathBuf,
    session: Option<BackgroundSession>,
}

impl Disk {
    fn mount(&mut self) -> io::Result<()> {
        let mut config = Config::default();
        config.mount_options =
            vec![MountOption::FSName("arqon-jepsen".into()), MountOption::NoAtime, MountOption::DefaultPermissions];
        config.n_threads = Some(THREAD_COUNT);
        config.clone_fd = true;
        let session = Session::new(FuseDisk(self.shared.clone()), &self.mount, &config)?;
        self.session = Some(session.spawn()?);
        Ok(())
    }

    fn unmount(&mut self) -> io::Result<()> {
        let Some(session) = self.session.take() else { return Ok(()) };
        let end = Instant::now() + UNMOUNT_TIMEOUT;
        while let Err(error) = unmount_everywhere(&self.mount, UnmountFlags::empty()) {
            if Instant::now() > end || error != rustix::io::Errno::BUSY {
                self.session = Some(session);
                return Err(error.into());
            }
            thread::sleep(Duration::from_millis(5));
        }
        // A thread that was just receiving a request, such as a delayed file release, sees the end of the connection as
        // this error. The other threads end normally.
        match session.join() {
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => Ok(()),
            ended => ended,
        }
    }

    fn execute(&mut self, order: DiskCommand) -> io::Result<Response> {
        match order {
            DiskCommand::InjectFaults(faults) => {
                self.shared.lock().set_faults(faults);
                Ok(Response::Ready)
            }
            DiskCommand::Count => Ok(Response::Counted(self.shared.lock().counters)),
            DiskCommand::Off => {
                self.shared.lock().is_off = true;
                Ok(Response::Ready)
            }
            DiskCommand::Cut { seed } => {
                self.unmount()?;
                let lost = {
                    let mut state = self.shared.lock();
                    state.is_off = false;
                    if seed.is_none() {
                        state.volume.fail_all_syncs();
                    }
                    state.volume.cut(seed.unwrap_or_default())?
                };
                self.mount()?;
                Ok(Response::Lost(lost))
            }
        }
    }
}

/// Serves a new disk at `mount`, backed by files in `store`, until standard input ends.
///
/// # Errors
/// The disk cannot be mounted, or standard output is closed.
pub fn serve(store: &Path, mount: &Path) -> io::Result<()> {
    let mut disk = Disk { shared: Shared::new(Volume::create(store)?), mount: mount.to_owned(), session: None };
    disk.mount()?;
    let mut out = io::stdout().lock();
    let mut say = |answer: &Response| {
        let text = serde_json::to_string(answer)?;
        writeln!(out, "{text}")?;
        out.flush()
    };
    say(&Response::Ready)?;
    for line in io::stdin().lock().lines() {
        let order = serde_json::from_str(&line?);
        let answer = match order {
            Ok(order) => disk.execute(order).unwrap_or_else(|error| Response::Failed(error.to_string())),
            Err(error) => Response::Failed(format!("invalid command: {error}")),
        };
        say(&answer)?;
    }
    // Remaining users get errors, and the mount disappears with the last of them.
    disk.shared.lock().is_off = true;
    // The run's cleanup may have unmounted it already.
    let _ = unmount_everywhere(&disk.mount, UnmountFlags::DETACH);
    Ok(())
}
