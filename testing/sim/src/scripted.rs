//! A simulated cluster that a scenario drives step by step.

use std::{future::pending, path::Path, sync::mpsc};

use crate::{
    cluster::Cluster,
    network::Network,
    random::Random,
    system::{self, now_ns},
    world::World,
};

pub const MS: u64 = 1_000_000;
pub const STEP_TIMEOUT_NS: u64 = 60_000 * MS;

pub struct Run {
    pub world: World,
    pub cluster: Cluster,
}

impl Run {
    /// Boots the nodes and the clients' machine.
    pub fn start(node_count: u8, folder: &Path, random: &mut Random) -> &'static mut Self {
        system::activate(random.next(), Network::new(random.fork()));
        let cluster = Cluster::new(node_count, folder, random).expect("cannot set up the cluster");
        // Never dropped: machines that are still up need a running world to shut down.
        let run = Box::leak(Box::new(Self { world: World::default(), cluster }));
        run.cluster.boot_all(&mut run.world);
        run.world.boot(run.cluster.clients(), pending());
        run
    }

    pub fn advance(&mut self, ms: u64) {
        self.world.run_until(now_ns() + ms * MS, &mut |_, _| false);
    }

    /// Shuts a node down.
    pub fn stop(&mut self, index: usize) {
        let machine = &mut self.cluster.machines[index];
        machine.request_stop(&mut self.world);
        self.world.run_until(now_ns() + STEP_TIMEOUT_NS, &mut |_, _| machine.has_stopped());
        machine.kill(&mut self.world);
    }

    /// Runs `work` on the clients' machine.
    pub fn complete<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel();
        self.world.spawn(self.cluster.clients(), async move { drop(sender.send(work.await)) });
        let mut output = None;
        self.world.run_until(now_ns() + STEP_TIMEOUT_NS, &mut |_, _| {
            output = receiver.try_recv().ok();
            output.is_some()
        });
        output.expect("the cluster does not respond")
    }
}
