//! Watches the tasks that a whole node depends on.

use std::{fmt::Display, panic::AssertUnwindSafe};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{sync::watch, task::JoinHandle};

use crate::panic_guard::panic_message;

/// Records the first failure of a node-wide task. It does not end the process itself, since tests and the simulation run
/// several nodes in one. Clones share the record.
#[derive(Clone, Debug, Default)]
pub struct Supervisor {
    failure: watch::Sender<Option<String>>,
}

impl Supervisor {
    /// Spawns a task whose panic is a failure of the node. Returning or being aborted is not.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(name, Box::pin(task))
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let supervisor = self.clone();
        tokio::spawn(async move {
            if let Err(payload) = AssertUnwindSafe(task).catch_unwind().await {
                supervisor.fail(format_args!("background task {name:?} panicked: {}", panic_message(&*payload)));
            }
        })
    }

    /// Records a failure that the node cannot recover from.
    pub fn fail(&self, reason: impl Display) {
        tracing::error!("{reason}");
        self.failure.send_modify(|failure| _ = failure.get_or_insert_with(|| reason.to_string()));
    }

    /// The first failure, in one line.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Waits for the first failure.
    pub async fn failed(&self) -> String {
        // `self` holds a sender, so the channel stays open.
        let _ = self.failure.subscribe().wait_for(Option::is_some).await;
        self.failure().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panic_is_a_failure() {
        let supervisor = Supervisor::default();
        supervisor.spawn("short", async {}).await.unwrap();
        let endless = supervisor.spawn("endless", std::future::pending());
        endless.abort();
        assert!(endless.await.unwrap_err().is_cancelled());
        assert_eq!(supervisor.failure(), None);
        supervisor.spawn("health", async { panic!("index {} is out of range", 7) });
        assert_eq!(supervisor.failed().await, "background task \"health\" panicked: index 7 is out of range");
    }
}
