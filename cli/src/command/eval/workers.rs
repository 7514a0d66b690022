//! The processes of `--worker`.

use std::collections::HashSet;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use arqon_proto::wire::OperatorRegistration;
use futures_util::future::{join_all, select_all};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use super::bus::Bus;
use crate::Failure;
use crate::platform::parent_of;

/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Workers(Vec<Worker>);

struct Worker {
    script: String,
    child: Child,
    /// Leads the worker's process group, and kills it when its input closes, even if this process is killed.
    watchdog: Child,
}

impl Workers {
    pub(super) fn start(scripts: &[String], bus: &Bus) -> Result<Self, Failure> {
        let workers = scripts.iter().map(|script| {
            Worker::start(script, bus).map_err(|error| Failure::failed(format!("cannot start `{script}`: {error}")))
        });
        Ok(Self(workers.collect::<Result<_, Failure>>()?))
    }

    /// Waits until any worker exits. Cancel-safe.
    pub(super) async fn exited(&mut self) -> Failure {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        let (status, index, _) = select_all(self.0.iter_mut().map(|worker| Box::pin(worker.child.wait()))).await;
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let script = &self.0[index].script;
        Failure::failed(format!("the worker `{script}` exited before the run ended ({status}); see its output above"))
    }

    pub(super) async fn stop(mut self) {
        for group in self.0.iter().filter_map(|worker| pid_of(worker.watchdog.id()?)) {
            let _may_have_exited = kill_process_group(group, Signal::TERM);
        }
        let exits = join_all(self.0.iter_mut().map(|worker| worker.child.wait()));
        drop(tokio::time::timeout(STOP_TIMEOUT, exits).await);
        // Waiting closes a watchdog's input.
        join_all(self.0.iter_mut().map(|worker| worker.watchdog.wait())).await;
    }
}

impl Worker {
    fn start(script: &str, bus: &Bus) -> io::Result<Self> {
        let watchdog = shell("trap '' TERM; read -r _; kill -KILL 0", 0).stdin(Stdio::piped()).spawn()?;
        // Without the trap, SIGTERM would end the shell before the worker has stopped.
        let trapped = format!("trap exit TERM; {script}");
        let mut command = shell(&trapped, watchdog.id().ok_or(io::ErrorKind::NotFound)?.cast_signed());
        command.env("ARQON_SERVER", &bus.servers).env("ARQONBUS_URL", &bus.servers);
        command.env("ARQON_TOKEN", &bus.token).env("ARQONBUS_TOKEN", &bus.token);
        command.env_remove("ARQON_TOKEN_FILE").env_remove("ARQON_CA").env_remove("ARQON_CONTROL");
        // Silences the worker's warning that its version is not promoted.
        command.env("ARQON_EVAL", "1");
        Ok(Self { script: script.to_owned(), child: command.spawn()?, watchdog })
    }
}

fn shell(script: &str, process_group: i32) -> Command {
    let mut command = Command::new("sh");
    // Standard output is for the report.
    command.args(["-c", script]).process_group(process_group).stdin(Stdio::null()).stdout(io::stderr());
    command
}

fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}

/// The number of commands that run these operators. A command may have several processes.
pub(super) fn command_count<'a>(operators: impl Iterator<Item = &'a OperatorRegistration>) -> usize {
    let commands = operators.map(|operator| {
        let mut ancestors = std::iter::successors(Some(operator.pid), |pid| parent_of(*pid));
        // A process in a container does not descend from its command.
        let command = ancestors.find(|pid| parent_of(*pid) == Some(std::process::id()));
        command.ok_or((&operator.host, operator.pid, &operator.version))
    });
    commands.collect::<HashSet<_>>().len()
}
