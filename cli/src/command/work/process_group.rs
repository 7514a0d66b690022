//! The process group of a running command, which is terminated as a unit. If the command leads a session, that includes
//! the other groups in it, such as those that `timeout` creates.

use std::collections::HashSet;
use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

/// The time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(5);
/// A process that is blocked in a driver may outlast SIGKILL.
const KILL_WAIT: Duration = Duration::from_millis(500);
/// There is no notification when the last process of a group exits, so this is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Killed when dropped.
pub(super) struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// The process group that `child` leads.
    pub(super) fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }

    /// Lets the remaining background processes keep running, after the leader has exited.
    pub(super) fn release(mut self) {
        self.0 = None;
    }

    /// Resolves when `leader` and all other processes have exited.
    pub(super) async fn exited(&self, leader: &mut Child) {
        let _ = leader.wait().await;
        while self.0.is_some_and(|id| !running_groups(id).is_empty()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM, and SIGKILL after [`KILL_AFTER`] or as soon as `kill_now` completes. Returns whether SIGKILL was
    /// needed.
    pub(super) async fn end(self, leader: &mut Child, kill_now: impl Future<Output = ()>) -> bool {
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

/// Of the group `id` and the groups of the session `id`, those with a process that is not a zombie. A zombie stays in
/// its group until it is reaped, which may be never if a container's first process is not an init.
fn running_groups(id: Pid) -> HashSet<Pid> {
    let Ok(processes) = fs::read_dir("/proc") else {
        return test_kill_process_group(id).map(|()| id).into_iter().collect();
    };
    let group_of = |stat: String| {
        // The format is PID (NAME) STATE PARENT GROUP SESSION, and NAME may contain any character.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let pid = |field: &str| field.parse().ok().filter(|raw| *raw > 0).and_then(Pid::from_raw);
        let (state, group, session) = (fields.next()?, pid(fields.nth(1)?)?, pid(fields.next()?));
        (state != "Z" && (group == id || session == Some(id))).then_some(group)
    };
    processes.flatten().filter_map(|process| group_of(fs::read_to_string(process.path().join("stat")).ok()?)).collect()
}
