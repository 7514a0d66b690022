//! Runs the gateways of the `rig` workload. Each process is a runtime on a thread of its own, and dies by dropping that
//! runtime: its connections close, and nothing that its destructors queue is sent.

use arqon_queue_checks::{Gateway, Setup};
use tokio::{runtime::Builder, sync::watch, task::JoinSet};

use super::finish;

/// The running gateways. Dropping this ends them.
pub(super) struct Gateways {
    threads: JoinSet<()>,
    running: watch::Sender<()>,
}

impl Gateways {
    pub(super) fn start(setup: &Setup) -> Self {
        let mut threads = JoinSet::new();
        let running = watch::Sender::new(());
        for gateway in Gateway::all(setup) {
            let running = running.subscribe();
            threads.spawn_blocking(move || supervise(gateway, running));
        }
        Self { threads, running }
    }

    /// Ends the gateways, and propagates their panics.
    pub(super) async fn finish(mut self) {
        drop(self.running);
        finish(&mut self.threads).await;
    }
}

/// Restarts the gateway until the sender of `running` is dropped.
fn supervise(mut gateway: Gateway, mut running: watch::Receiver<()>) {
    while running.has_changed().is_ok() {
        let runtime = Builder::new_current_thread().enable_all().build().expect("cannot create a runtime");
        let _orphan = runtime.block_on(async {
            tokio::select! {
                orphan = gateway.start() => orphan,
                _ = running.changed() => None,
            }
        });
        drop(runtime);
    }
}
