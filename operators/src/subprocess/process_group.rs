//! The process group of a running command, which is terminated as a unit. That includes the groups that its children,
//! such as `timeout`, create. They are found by the session that the command leads, or else by [`GROUP_VARIABLE`].

use std::collections::HashSet;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use arqon_proto::platform::is_linux;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// A command that stays in the worker's session exports its process id in this environment variable.
pub const GROUP_VARIABLE: &str = "ARQON_PROCESS_GROUP";
/// The time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(5);
/// A process that is blocked in a driver may outlast SIGKILL.
const KILL_WAIT: Duration = Duration::from_millis(500);
/// There is no notification when the last process of a group exits, so this is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A session is the surest way to find a command's processes. But it would take the worker's terminal from them, which
/// `sudo` needs for its cached password.
static USES_SESSIONS: LazyLock<bool> = LazyLock::new(|| {
    is_linux()
        && File::open("/dev/tty").is_err()
        && env::var_os("PATH").is_some_and(|path| env::split_paths(&path).any(|folder| folder.join("setsid").is_file()))
});

/// Killed when dropped.
pub struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// A command that runs `program` as the leader of a new process group.
    pub fn leader(program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(if *USES_SESSIONS { "setsid" } else { "sh" });
        if !*USES_SESSIONS {
            command.arg("-c").arg(format!(r#"export {GROUP_VARIABLE}=$$; exec "$0" "$@""#)).process_group(0);
        }
        command.arg(program);
        command
    }

    /// The process group that `child` leads.
    pub fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }

    /// Lets the remaining background processes keep running, after the leader has exited.
    pub fn release(mut self) {
        self.0 = None;
    }

    /// Resolves when `leader` and all other processes have exited.
    pub async fn exited(&self, leader: &mut Child) {
        let _ = leader.wait().await;
        while self.0.is_some_and(|id| !running_groups(id).is_empty()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM, and SIGKILL after [`KILL_AFTER`] or as soon as `kill_now` completes. Returns whether SIGKILL was
    /// needed.
    pub async fn end(self, leader: &mut Child, kill_now: impl Future<Output = ()>) -> bool {
        if self.0.is_some_and(|id| test_kill_process_group(id).is_err()) {
            // Either it has exited, or `setsid` has yet to create the group and run the command.
            let _ = leader.start_kill();
        }
        self.signal(Signal::TERM);
        let must_kill = tokio::select! {
            biased;
            () = self.exited(leader) => false,
            _ = timeout(KILL_AFTER, kill_now) => true,
        };
        if must_kill {
            self.signal(Signal::KILL);
        }
        if !must_kill || timeout(KILL_WAIT, self.exited(leader)).await.is_ok() {
            self.release();
        }
        must_kill
    }

    fn signal(&self, signal: Signal) {
        let Some(id) = self.0 else { return };
        let mut groups = running_groups(id);
        groups.insert(id);
        for group in groups {
            // The group may already be gone.
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Of the groups of the command `id`, those with a process that is not a zombie. A zombie stays in its group until it is
/// reaped, which may be never if a container's first process is not an init.
fn running_groups(id: Pid) -> HashSet<Pid> {
    let Some(Ok(processes)) = is_linux().then(|| fs::read_dir("/proc")) else {
        return crate::platform::descendant_groups(id);
    };
    let id = id.as_raw_nonzero().get();
    let worker = group_and_session(Path::new("/proc/self"));
    let mark = format!("{GROUP_VARIABLE}={id}");
    let is_marked = |process: &Path| {
        let environment = fs::read(process.join("environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == mark.as_bytes())
    };
    let group_of = |process: &Path| {
        let (group, session) = group_and_session(process).filter(|(group, _)| *group > 0)?;
        let is_beside_worker =
            worker.is_some_and(|(own_group, own_session)| group != own_group && session == own_session);
        Pid::from_raw(group).filter(|_| group == id || session == id || (is_beside_worker && is_marked(process)))
    };
    processes.flatten().filter_map(|process| group_of(&process.path())).collect()
}

/// `None` if the process has ended.
fn group_and_session(process: &Path) -> Option<(i32, i32)> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    // The format is PID (NAME) STATE PARENT GROUP SESSION, and NAME may contain any character.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    Some((fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?))
}
