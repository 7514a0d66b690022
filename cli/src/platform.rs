//! What differs between Linux and the systems that are only for development, such as macOS.

use std::{fs, io, path::PathBuf, process::Command, time::Duration};

use arqon_proto::platform::is_linux;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};

use crate::Failure;

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What `node` and `doctor` say outside Linux.
pub(crate) fn production_warning() -> Option<&'static str> {
    (!is_linux()).then_some("this system is supported only for development; run production nodes on Linux")
}

/// Kills this process when its parent dies.
///
/// # Errors
/// `parent` is no longer the parent process, or a system call fails.
pub(crate) fn die_with_parent(parent: u32) -> Result<(), Failure> {
    let has_parent = move || getppid() == Pid::from_raw(parent.cast_signed());
    let watch = move || {
        while has_parent() {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        kill_process(getpid(), Signal::KILL)
    };
    let watching = match is_linux() {
        #[cfg(target_os = "linux")]
        true => rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from),
        _ => std::thread::Builder::new().name("parent-watch".to_owned()).spawn(watch).map(drop),
    };
    watching.map_err(|error| Failure::failed(format!("cannot watch the parent process: {error}")))?;
    // The parent may have died before that.
    if has_parent() { Ok(()) } else { Err(Failure::failed(format!("the parent process {parent} has exited"))) }
}

/// The running binary. On Linux, that holds even if the file at its path has been replaced.
pub(crate) fn running_program() -> io::Result<PathBuf> {
    if is_linux() { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// `None` if the process has ended.
pub(crate) fn parent_of(pid: u32) -> Option<u32> {
    if is_linux() {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        return status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok();
    }
    let output = Command::new("ps").args(["-o", "ppid=", "-p", &pid.to_string()]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok().filter(|parent| *parent != pid)
}
