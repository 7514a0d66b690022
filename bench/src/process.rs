//! What is needed to run another system's servers: ports, a cache for downloads, and child processes.

use std::{
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use tokio::signal::unix::{SignalKind, signal};

/// Waits for Ctrl-C or SIGTERM, and says which it was.
pub async fn stop_signal() -> String {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return "cannot listen for signals".to_owned();
    };
    tokio::select! {
        _ = terminate.recv() => "stopped by SIGTERM".to_owned(),
        _ = interrupt.recv() => "stopped by Ctrl-C".to_owned(),
    }
}

/// Runs blocking `work` on another thread.
///
/// # Errors
/// `work` fails or panics.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// A child process that is killed when this is dropped. The drop waits for it, so that its files can be deleted.
pub struct Process(pub Child);

impl Process {
    /// Starts `command` in its own process group, so that Ctrl-C reaches only the benchmark, which then stops it.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(command: &mut Command) -> Result<Self, String> {
        std::os::unix::process::CommandExt::process_group(command, 0);
        let child = command.spawn();
        child.map(Self).map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The directory for downloaded servers.
///
/// # Errors
/// The environment names no home directory.
pub fn cache_directory() -> Result<PathBuf, String> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = set("XDG_CACHE_HOME").or_else(|| set("HOME").map(|home| home.join(".cache")));
    cache.map(|cache| cache.join("arqonbus-bench")).ok_or_else(|| "neither XDG_CACHE_HOME nor HOME is set".to_owned())
}

/// Ports on loopback that are free now.
///
/// # Errors
/// There are not enough.
pub fn free_ports(count: usize) -> Result<Vec<u16>, String> {
    let ports = || -> std::io::Result<Vec<u16>> {
        let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        listeners.iter().map(|listener| listener.local_addr().map(|address| address.port())).collect()
    };
    ports().map_err(|error| format!("no free port: {error}"))
}

/// The last line of a log file that is neither empty nor part of a stack trace.
pub fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let is_message = |line: &&str| line.starts_with(|first: char| !first.is_whitespace());
    text.lines().rfind(is_message).unwrap_or("its log is empty").to_owned()
}
