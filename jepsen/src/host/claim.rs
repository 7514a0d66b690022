//! A claim records a run's system resources before they are created, so that they can be cleaned up however the run
//! ends.
//!
//! ```text
//!   run ── pipe ──> reaper (a separate process)
//!    │                 the pipe closes when the run exits, for any reason
//!    └── claim file <──┘ releases the resources in the claim, and deletes it
//! ```
//!
//! Every resource has the run's id in its name: namespaces `ajID-1`, the bridge `ajID`, interfaces `ajIDv1`. Mounts and
//! loop devices are under the run's directory. So the claim of a dead process identifies everything that it may have
//! left behind, and concurrent runs do not interfere. Cleanup holds a lock on the claim, because a run's reaper and
//! `clean` can run at the same time.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rustix::{
    mount::UnmountFlags,
    process::{Pid, Signal, kill_process},
};
use serde::{Deserialize, Serialize};

use super::{tool, unmount_everywhere};
use crate::cluster::Error;

/// Timeout for killed processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Poll interval while waiting for resources to disappear.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies the system resources of one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The run's process id.
    pub pid: u32,
    /// The process's start time in clock ticks since boot, because process ids are reused.
    pub started: u64,
    /// The id that appears in every resource name.
    pub id: String,
    /// The directory that contains the run's mounts and loop device files.
    pub dir: PathBuf,
}

/// The directory of claim files.
fn folder() -> PathBuf {
    let uid = rustix::process::geteuid();
    if uid.is_root() { "/run/arqon-jepsen".into() } else { std::env::temp_dir().join(format!("arqon-jepsen-{uid:?}")) }
}

/// The start time of process `pid`; `None` if it does not exist or is a zombie.
fn process_start(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain anything. It is followed by the state and then by numbers.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?;
    // Field 22 of proc_pid_stat(5), counting from 1. Three fields are already consumed.
    let started = fields.nth(18)?.parse().ok()?;
    (state != "Z").then_some(started)
}

impl Claim {
    /// Creates this process's claim for the resources under `dir`.
    ///
    /// # Errors
    /// /proc cannot be read.
    pub fn own(dir: &Path) -> Result<Self, Error> {
        let pid = std::process::id();
        let Some(started) = process_start(pid) else {
            return Err(Error::new(format!("cannot read /proc/{pid}/stat")));
        };
        let dir = fs::canonicalize(dir).map_err(|error| Error::new(format!("{}: {error}", dir.display())))?;
        Ok(Self { pid, started, id: format!("{pid:x}"), dir })
    }

    /// The namespace of a node.
    #[must_use]
    pub fn namespace(&self, node: u64) -> String {
        format!("aj{}-{node}", self.id)
    }

    /// The bridge of the run.
    #[must_use]
    pub fn bridge(&self) -> String {
        format!("aj{}", self.id)
    }

    /// The bridge side of a node's veth pair.
    #[must_use]
    pub fn veth(&self, node: u64) -> String {
        format!("aj{}v{node}", self.id)
    }

    fn path(&self) -> PathBuf {
        folder().join(format!("{}.json", self.id))
    }

    fn is_dead(&self) -> bool {
        process_start(self.pid) != Some(self.started)
    }

    /// Locks the claim, releases its resources and deletes it. Resources that are already gone are not an error.
    /// Returns one line per resource that could not be released, in which case the claim is kept.
    #[must_use]
    pub fn release(&self) -> Vec<String> {
        let path = self.path();
        match lock(&path) {
            Ok(Some(_lock)) => self.release_resources(),
            Ok(None) => Vec::new(),
            Err(error) => vec![format!("cannot lock {}: {error}", path.display())],
        }
    }

    fn release_resources(&self) -> Vec<String> {
        let mut left = Vec::new();
        let namespaces = self.namespaces();
        for name in &namespaces {
            left.extend(kill_processes(name).err());
        }
        left.extend(self.unmount_all());
        left.extend(self.detach_loops());
        left.extend(namespaces.iter().filter_map(|name| delete_namespace(name).err()));
        for name in self.interfaces() {
            let deleted = tool::run_blocking("ip", &["link", "delete", &name], "");
            // The kernel may already have removed it along with its namespace.
            let exists = Path::new("/sys/class/net").join(&name).exists();
            left.extend(deleted.err().filter(|_| exists).map(|error| error.to_string()));
        }
        if left.is_empty() {
            // Only another completed cleanup can have deleted it already.
            let _ = fs::remove_file(self.path());
        }
        left
    }

    fn namespaces(&self) -> Vec<String> {
        let prefix = format!("aj{}-", self.id);
        let entries = fs::read_dir("/run/netns").into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(&prefix)).collect()
    }

    /// The bridge and the veth interfaces. An interface outlives its namespace's name while a killed node's connections
    /// are still closing.
    fn interfaces(&self) -> Vec<String> {
        let veth = format!("aj{}v", self.id);
        let entries = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(&veth) || *name == self.bridge()).collect()
    }

    /// Unmounts everything under the directory, newest first. Busy mounts are detached lazily.
    fn unmount_all(&self) -> Vec<String> {
        for path in mounts_below(&self.dir).iter().rev() {
            // A FUSE server may unmount its own disk first. Remaining mounts are reported below.
            let _ = unmount_everywhere(path, UnmountFlags::empty())
                .or_else(|_| unmount_everywhere(path, UnmountFlags::DETACH));
        }
        mounts_below(&self.dir).iter().map(|path| format!("cannot unmount {}", path.display())).collect()
    }

    fn detach_loops(&self) -> Vec<String> {
        let of_run = || {
            let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
            let ours = devices.filter(|device| {
                let file = fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
                Path::new(file.trim_end()).starts_with(&self.dir)
            });
            ours.map(|device| format!("/dev/{}", device.file_name().to_string_lossy())).collect::<Vec<_>>()
        };
        for device in of_run() {
            // A device detaches itself when its file system is unmounted, so this may fail harmlessly.
            let _ = tool::run_blocking("losetup", &["--detach", &device], "");
        }
        let end = Instant::now() + EXIT_TIMEOUT;
        loop {
            let left = of_run();
            if left.is_empty() || Instant::now() > end {
                return left.iter().map(|device| format!("cannot detach {device}")).collect();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Waits for an exclusive lock on the claim at `path`, held while the returned file is open. Returns `None` if another
/// process has already released and deleted the claim.
fn lock(path: &Path) -> io::Result<Option<File>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    file.lock()?;
    // The previous lock owner may have deleted the file.
    Ok((file.metadata()?.nlink() > 0).then_some(file))
}

fn namespace_exists(namespace: &str) -> bool {
    Path::new("/run/netns").join(namespace).exists()
}

/// Deletes a namespace unless it is gone already.
fn delete_namespace(namespace: &str) -> Result<(), String> {
    let deleted = tool::run_blocking("ip", &["netns", "delete", namespace], "");
    deleted.map(|_| ()).or_else(|error| if namespace_exists(namespace) { Err(error.to_string()) } else { Ok(()) })
}

/// Kills all processes in a namespace and waits for them to exit.
fn kill_processes(namespace: &str) -> Result<(), String> {
    let end = Instant::now() + EXIT_TIMEOUT;
    loop {
        let listed = match tool::run_blocking("ip", &["netns", "pids", namespace], "") {
            Ok(listed) => listed,
            Err(error) if namespace_exists(namespace) => return Err(error.to_string()),
            // A namespace is deleted only after its processes have exited.
            Err(_) => return Ok(()),
        };
        let pids: Vec<u32> = listed.split_whitespace().filter_map(|pid| pid.parse().ok()).collect();
        let alive: Vec<u32> = pids.into_iter().filter(|pid| process_start(*pid).is_some()).collect();
        if alive.is_empty() {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(format!("processes {alive:?} in namespace {namespace} did not exit"));
        }
        for pid in alive.iter().filter_map(|pid| i32::try_from(*pid).ok()).filter_map(Pid::from_raw) {
            // It may have exited already.
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The mount points under `dir`, in mount order.
pub(crate) fn mounts_below(dir: &Path) -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape);
    points.filter(|point| point.starts_with(dir) && point != dir).collect()
}

/// Decodes the octal escapes, such as for spaces, in the mount table.
fn unescape(text: &str) -> PathBuf {
    let mut out = text.to_owned();
    for (from, to) in [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")] {
        out = out.replace(from, to);
    }
    out.into()
}

/// An active claim, released on drop.
pub struct ClaimGuard {
    claim: Claim,
    /// Exits when its standard input closes, at the latest when this process exits.
    reaper: Child,
}

impl ClaimGuard {
    /// Writes this process's claim and starts its reaper, `program reap FILE`.
    ///
    /// # Errors
    /// The file cannot be written or the reaper does not start.
    pub fn take(dir: &Path, program: &Path) -> Result<Self, Error> {
        let claim = Claim::own(dir)?;
        let path = claim.path();
        let to_error = |error: io::Error| Error::new(format!("claim {}: {error}", path.display()));
        fs::create_dir_all(folder()).map_err(to_error)?;
        let text = serde_json::to_string(&claim).map_err(|error| to_error(error.into()))?;
        // Write and rename, because `clean` may read the claim at any time.
        let draft = path.with_extension("draft");
        fs::write(&draft, text).and_then(|()| fs::rename(&draft, &path)).map_err(to_error)?;
        let mut command = Command::new(program);
        command.arg("reap").arg(&path).stdin(Stdio::piped()).stdout(Stdio::null());
        tool::detach(&mut command);
        let reaper = command.spawn().map_err(|error| Error::new(format!("cannot start the reaper: {error}")))?;
        Ok(Self { claim, reaper })
    }

    /// The claim, which provides the resource names.
    #[must_use]
    pub fn claim(&self) -> &Claim {
        &self.claim
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let left = {
            // Release the resources even if the claim file has been deleted.
            let _lock = lock(&self.claim.path());
            self.claim.release_resources()
        };
        for line in left {
            eprintln!("warning: {line}");
        }
        drop(self.reaper.stdin.take());
        // The reaper either finds nothing to do or retries the cleanup.
        let _ = self.reaper.wait();
    }
}

/// Waits for the run at the other end of standard input to exit, then cleans up after it.
///
/// # Errors
/// The resources that could not be released.
pub fn reap(file: &Path) -> Result<(), String> {
    // Both end of input and an error mean that the run has exited.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    match fs::read_to_string(file) {
        Ok(text) => {
            let claim: Claim = serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
            let left = claim.release();
            if left.is_empty() { Ok(()) } else { Err(left.join("; ")) }
        }
        // The run cleaned up after itself.
        Err(_) => Ok(()),
    }
}

/// Releases the resources of runs that have exited, leaving active runs alone. Returns the ids of the cleaned runs.
///
/// # Errors
/// One line per resource that could not be released.
pub fn clean() -> Result<Vec<String>, String> {
    let mut cleaned = Vec::new();
    let mut left = Vec::new();
    for entry in fs::read_dir(folder()).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            // The claim is still being written, so its run has no resources yet.
            continue;
        }
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            // The run or its reaper has just finished cleaning up.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                left.push(format!("{}: {error}", path.display()));
                continue;
            }
        };
        let Ok(claim) = serde_json::from_str::<Claim>(&text) else {
            left.push(format!("{}: not a valid claim file", path.display()));
            continue;
        };
        if claim.is_dead() {
            left.extend(claim.release());
            cleaned.push(claim.id);
        }
    }
    left.extend(clean_probes());
    if left.is_empty() { Ok(cleaned) } else { Err(left.join("\n")) }
}

/// Deletes the empty namespaces that dead processes created to probe the machine.
fn clean_probes() -> Vec<String> {
    let entries = fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let is_dead = |name: &String| {
        let id = name.strip_prefix("aj").and_then(|rest| rest.strip_suffix("-trial"));
        id.and_then(|id| u32::from_str_radix(id, 16).ok()).is_some_and(|pid| process_start(pid).is_none())
    };
    names.filter(is_dead).filter_map(|name| delete_namespace(&name).err()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_is_dead_if_its_process_exited_or_the_pid_was_reused() {
        let dir = tempfile::tempdir().unwrap();
        let claim = Claim::own(dir.path()).unwrap();
        assert!(!claim.is_dead());
        assert!(
            Claim { started: claim.started + 1, ..claim.clone() }.is_dead(),
            "a different process with the same id"
        );
        let mut child = Command::new("true").spawn().unwrap();
        let dead = Claim { pid: child.id(), ..claim };
        child.wait().unwrap();
        assert!(dead.is_dead());
    }

    #[test]
    fn lock_waiter_sees_that_the_claim_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("claim.json");
        fs::write(&path, "{}").unwrap();
        let guard = lock(&path).unwrap().unwrap();
        let other = path.clone();
        let waiting = std::thread::spawn(move || lock(&other).unwrap().is_some());
        fs::remove_file(&path).unwrap();
        drop(guard);
        assert!(!waiting.join().unwrap());
        assert!(lock(&path).unwrap().is_none());
    }

    #[test]
    fn missing_namespace_is_not_an_error() {
        assert_eq!(kill_processes("aj-not-there"), Ok(()));
        assert_eq!(delete_namespace("aj-not-there"), Ok(()));
    }

    #[test]
    fn names_fit_into_an_interface_name() {
        let dir = tempfile::tempdir().unwrap();
        let claim = Claim { id: format!("{:x}", 1 << 22), ..Claim::own(dir.path()).unwrap() };
        assert!(claim.veth(99).len() < 16 && claim.bridge().len() < 16, "{}", claim.veth(99));
    }

    #[test]
    fn mount_table_escapes_are_decoded() {
        assert_eq!(unescape("/a\\040b\\134c"), Path::new("/a b\\c"));
    }
}
