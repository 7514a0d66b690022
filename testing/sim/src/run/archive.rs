//! The steps of a run with an archive, and the loss and restore of the whole cluster.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{CONVERGE_TIMEOUT, Run, SECOND_NS, Settings, is_written, until_read};
use crate::{
    faults::Faults,
    history::{Event, Fact},
    object_store::ObjectStores,
    system::now_ns,
    trace,
    workload::{
        Stop,
        archive::{self, Backups},
        queue::JOBS,
    },
};

const URL: &str = "memory://original";
const RESTORED_URL: &str = "memory://restored";
/// First client id of the readers of old events.
const READER_CLIENT: u64 = 800;
/// The clients of the restored cluster have higher ids than this, so that their values are new.
const RESTORED_CLIENT: u64 = 100;

impl Run {
    /// Gives the stopped cluster an archive.
    pub(super) fn enable_archive(&mut self, fault_percent: Option<u64>) {
        let backups = Backups::new(ObjectStores::new(self.random.fork(), fault_percent), URL);
        self.cluster.set_archive(&backups.stores, URL, &mut self.random);
        self.backups = Some(backups);
    }

    /// Starts the archive's clients, and its faults until `end_ns`.
    pub(super) fn start_archive(&mut self, stop: &Stop, end_ns: u64) {
        let Some(backups) = &self.backups else { return };
        backups.stores.plan(&self.cluster.hosts(), end_ns);
        let written = self.topic_partitions.iter().filter(|topic_partition| is_written(topic_partition));
        for owner in (READER_CLIENT..).zip(written.cloned()) {
            let access = self.cluster.access.clone();
            let history = self.history.clone();
            self.world.spawn(self.clients, archive::reread(access, history, stop.clone(), owner, self.random.fork()));
        }
    }

    /// Starts the clients' machine, with the checker of the backups if there are any.
    pub(super) fn boot_clients(&mut self) {
        match &self.backups {
            Some(backups) => self.world.boot(self.clients, backups.clone().watch()),
            None => self.world.boot(self.clients, async {}),
        }
    }

    /// Checks that a new backup completes, and that the archive becomes healthy.
    pub(super) fn finish_archive(&mut self) {
        let Some(backups) = self.backups.clone() else { return };
        let access = self.cluster.access.clone();
        let count = Arc::new(AtomicU64::new(0));
        let out = count.clone();
        let in_time = self.run_client(now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64, async move {
            backups.verify_next().await;
            out.store(archive::healthy_remote_count(&access).await, Relaxed);
        });
        if !in_time {
            self.late("no complete backup was taken in time, or the archive still reports a problem");
        }
        self.remote_count = count.load(Relaxed);
    }

    /// Runs the workload with faults, destroys every node and client, and restores the last consistent backup into a new
    /// cluster. Returns whether that cluster serves.
    pub(super) fn destroy_and_restore(&mut self, settings: &Settings) -> bool {
        // There must be a backup with the topics, whatever the faults prevent later.
        self.finish_archive();
        let never = Stop::default();
        self.start_clients(&never, &never);
        self.inject_faults(settings.length, &never, &never);
        let Some(original) = self.backups.take() else { return false };
        trace::event("all nodes are destroyed");
        // Healing resets the network, the clocks and the disks' limits. No time passes until the nodes are gone.
        self.faults.heal(&mut self.world, &mut self.cluster);
        for host in
            self.workers.iter().map(|worker| worker.host).chain([self.clients]).chain(self.faults.gateways.clone())
        {
            self.world.destroy(host);
        }
        let node_count = settings.node_count.unwrap_or(*self.random.pick(&[3, 3, 5]));
        self.cluster.replace(node_count, &mut self.world);
        self.cluster.set_archive(&original.stores, RESTORED_URL, &mut self.random);
        let injected = std::mem::take(&mut self.faults.injected);
        let capacity = self.cluster.machines.len();
        self.faults = Faults::new(usize::from(node_count), capacity, settings.kinds.as_deref(), self.random.fork());
        self.faults.injected = injected;
        self.faults.skew_one_clock_only = !self.queues.is_empty();

        original.stores.heal();
        self.backups = Some(Backups::new(original.stores.clone(), RESTORED_URL));
        self.observations.backup_problems.extend(original.problems());
        let complete_ns = original.complete_ns();
        self.forget_since(complete_ns);
        self.first_client = RESTORED_CLIENT;
        let serves = self.restore_nodes() && self.expect_results();
        self.queues.iter_mut().for_each(|queue| queue.restore(&self.cluster.access, complete_ns));
        serves
    }

    /// Reduces the history to what must hold after a restore of everything before `complete_ns`.
    fn forget_since(&mut self, complete_ns: u64) {
        let mut history = self.history.lock();
        history.retain(|event| match event.fact {
            Fact::Sent | Fact::Rejected(_) | Fact::ReadGarbage(_) | Fact::ReaderFailed(_) => true,
            Fact::Acked(_) => event.at_ns < complete_ns,
            _ => false,
        });
        let sent = history.iter().filter(|event| event.fact == Fact::Sent);
        let unknown = |event: &Event| Event { fact: Fact::Unknown("the cluster was lost".to_owned()), ..event.clone() };
        let outcomes: Vec<Event> = sent.map(unknown).collect();
        history.extend(outcomes);
        self.resend_pool = Default::default();
    }

    /// Restores all nodes at the same time, cuts their power, and starts them.
    fn restore_nodes(&mut self) -> bool {
        let members: Vec<usize> = self.cluster.members.iter().copied().collect();
        members.iter().for_each(|index| self.cluster.machines[*index].restore(URL, &mut self.world));
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        while now_ns() < until_ns && !members.iter().all(|index| self.cluster.machines[*index].has_stopped()) {
            self.world.run_until(now_ns() + SECOND_NS / 10, &mut |_, _| false);
        }
        for index in members {
            let machine = &mut self.cluster.machines[index];
            if let Some(problem) = machine.failed().or_else(|| (!machine.has_stopped()).then(|| "timeout".to_owned())) {
                self.late(format!("the restore failed on node {}: {problem}", index + 1));
                return false;
            }
            machine.cut_power(&mut self.world);
        }
        self.cluster.boot_all(&mut self.world);
        self.boot_clients();
        true
    }

    /// Records every restored job as acknowledged, so that it must end with exactly one result.
    fn expect_results(&mut self) -> bool {
        let access = self.cluster.access.clone();
        let history = self.history.clone();
        let topic_partitions = self.topic_partitions.clone();
        let in_time = self.run_client(now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64, async move {
            for jobs in topic_partitions.iter().filter(|topic_partition| topic_partition.topic == JOBS) {
                let records = until_read(&access, jobs, None).await.unwrap_or_default();
                for (offset, value) in records.into_iter().filter_map(|(offset, value)| Some((offset, value?))) {
                    // A value starts with its producer's id.
                    history.record(value >> 32, jobs, value, Fact::Acked(offset));
                }
            }
        });
        if !in_time {
            self.late("the restored cluster did not serve its jobs in time");
        }
        in_time
    }
}
