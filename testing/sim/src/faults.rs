//! Plans faults from the seed and injects them.

mod clocks;
mod corruption;
mod crashes;
mod links;
mod members;
mod swap;

use std::{collections::BTreeSet, time::Duration};

use arqon_storage::Operation;

use self::{
    crashes::{CrashKind, PendingCrash, SOON_OPERATIONS},
    members::{Change, MEMBERS_POLL_NS},
    swap::Swap,
};
use crate::{
    cluster::Cluster,
    invariants::REPLICA_COUNT,
    random::Random,
    system::{self, now_ns, set_skew_ms},
    trace,
    world::World,
};

/// Fault kinds. Each run uses a subset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A process is killed, possibly mid-write. Its writes survive, synced or not.
    Kill,
    /// The processes of a majority or of all nodes are killed mid-write. Often all nodes lose power soon after they
    /// restart.
    KillOfMany,
    /// A node shuts down cleanly and restarts.
    Restart,
    /// A node loses power, possibly mid-write. Unsynced writes are lost, torn or intact.
    Power,
    /// All nodes lose power at once.
    PowerOfAll,
    /// A minority is isolated while another node is killed mid-write, restarts and loses power. Then the minority
    /// rejoins and other nodes are isolated.
    MajoritySwap,
    /// The network is partitioned.
    Partition,
    /// A link between two hosts is cut in one direction.
    OneWay,
    /// Packets are dropped and delayed.
    Loss,
    /// Connections are reset.
    Reset,
    /// A process is paused, as with SIGSTOP.
    Pause,
    /// Every disk operation is slow.
    SlowDisk,
    /// Disk writes or syncs fail.
    FailingDisk,
    /// A disk is full.
    FullDisk,
    /// A wall clock jumps.
    Clock,
    /// Bits flip on the disks of a minority.
    Rot,
    /// A file on a minority node is truncated, zeroed or deleted while the node is down.
    Files,
    /// Old entries on a minority node are zeroed while it is down. Later entries stay intact.
    Hole,
    /// A node joins the cluster, or is drained and removed.
    Members,
    /// A node loses entries that an isolated minority lacks, and then forms the only majority with that minority.
    CorruptSwap,
    /// All wall clocks jump together, by up to a month in either direction.
    ClockOfAll,
    /// One node or all are killed, and boot with such a clock.
    BootClock,
}

/// All kinds.
pub const KINDS: [Kind; 22] = [
    Kind::Kill,
    Kind::KillOfMany,
    Kind::Restart,
    Kind::Power,
    Kind::PowerOfAll,
    Kind::MajoritySwap,
    Kind::Partition,
    Kind::OneWay,
    Kind::Loss,
    Kind::Reset,
    Kind::Pause,
    Kind::SlowDisk,
    Kind::FailingDisk,
    Kind::FullDisk,
    Kind::Clock,
    Kind::Rot,
    Kind::Files,
    Kind::Hole,
    Kind::Members,
    Kind::CorruptSwap,
    Kind::ClockOfAll,
    Kind::BootClock,
];

const SECOND_NS: u64 = 1_000_000_000;
/// A node trusts its own clock if the skew is below this.
const TOLERATED_SKEW_MS: i64 = 10_000;
/// Time after a boot or a network heal within which all reachable nodes have compared clocks.
const CLOCKS_NS: u64 = 3 * SECOND_NS;
/// Duration of one fault mix, in runs where the mix changes.
const MIX_NS: std::ops::Range<u64> = 4 * SECOND_NS..12 * SECOND_NS;
/// Percentage of runs in which the mix changes.
const SHIFT_PERCENT: u64 = 50;

/// A scheduled action.
#[derive(Clone, Debug)]
enum Step {
    Begin(Kind),
    Boot(usize),
    /// Crashes a machine now if its disk has not yet reached the planned operation.
    Crash(usize),
    /// Checks whether a machine has shut down. Fields: machine index, boot count and deadline in ns.
    Restart(usize, u64, u64),
    /// Checks the progress of a membership change.
    Members,
    /// The second phase of a majority swap.
    Swap(Swap),
    CrashInSwap(usize),
    /// The second phase of a swap in which the victim's logs are corrupted.
    CorruptSwap(Swap),
    HealLinks,
    HealClocks,
    HealDisk(usize),
}

/// The fault injector of one run.
pub struct Faults {
    kinds: Vec<Kind>,
    random: Random,
    /// Scheduled steps and their times in ns.
    steps: Vec<(u64, Step)>,
    /// Whether the fault mix changes during the run.
    shifts: bool,
    /// Each machine's pending crash.
    pending_crashes: Vec<Option<PendingCrash>>,
    /// The victim of the majority swap in progress.
    swapping: Option<usize>,
    /// No swap begins before this time.
    next_swap_ns: u64,
    /// The membership change in progress.
    change: Option<Change>,
    /// The machine whose old entries are zeroed once it has shut down.
    hole_target: Option<usize>,
    /// Machines whose disks may be corrupted: the same minority for the whole run.
    corruptible: BTreeSet<usize>,
    /// Machines whose disks have been corrupted.
    pub corrupted: BTreeSet<usize>,
    /// One entry per injected fault.
    pub injected: Vec<Kind>,
    /// Skew only one clock at a time. If most clocks were skewed, they would define the cluster's time.
    pub skew_one_clock_only: bool,
    /// The hosts of the gateways, which every network fault can affect.
    pub gateways: Vec<system::HostId>,
    /// Until this time a node may know only one other clock, and cannot tell which of the two is wrong.
    clocks_known_ns: u64,
    mean_pause_ns: u64,
}

impl Faults {
    /// Draws the fault kinds of a run. `capacity` is the maximum number of nodes.
    #[must_use]
    pub fn new(node_count: usize, capacity: usize, only: Option<&[Kind]>, mut random: Random) -> Self {
        let kinds = only.map_or_else(|| draw(&mut random), <[Kind]>::to_vec);
        let shifts = only.is_none() && random.percent(SHIFT_PERCENT);
        let mean_pause_ns = random.range(1..6) * SECOND_NS;
        // A minority of any group's replicas, wherever they are placed.
        let minority = (node_count.min(REPLICA_COUNT) - 1) / 2;
        let mut corruptible = BTreeSet::new();
        while corruptible.len() < minority {
            corruptible.insert(random.range(0..node_count as u64) as usize);
        }
        Self {
            kinds,
            random,
            steps: Vec::new(),
            shifts,
            pending_crashes: vec![None; capacity],
            swapping: None,
            next_swap_ns: 0,
            hole_target: None,
            change: None,
            corruptible,
            corrupted: BTreeSet::new(),
            injected: Vec::new(),
            skew_one_clock_only: false,
            gateways: Vec::new(),
            clocks_known_ns: 0,
            mean_pause_ns,
        }
    }

    /// The initial fault mix.
    #[must_use]
    pub fn kinds(&self) -> &[Kind] {
        &self.kinds
    }

    /// Schedules faults between two times, in ns.
    pub fn plan(&mut self, from_ns: u64, to_ns: u64) {
        let mut at_ns = from_ns;
        let mut mix = self.kinds.clone();
        let mut shift_ns = if self.shifts { from_ns + self.random.range(MIX_NS) } else { u64::MAX };
        loop {
            at_ns += self.random.range(self.mean_pause_ns / 4..self.mean_pause_ns * 2);
            if at_ns >= to_ns {
                break;
            }
            if at_ns >= shift_ns {
                mix = draw(&mut self.random);
                shift_ns = at_ns + self.random.range(MIX_NS);
                trace::event(&format!("faults from {} ms on: {mix:?}", at_ns / 1_000_000));
            }
            let kind = *self.random.pick(&mix);
            self.steps.push((at_ns, Step::Begin(kind)));
        }
    }

    /// Time of the next step, in ns.
    #[must_use]
    pub fn next_ns(&self) -> Option<u64> {
        self.steps.iter().map(|(at_ns, _)| *at_ns).min()
    }

    fn later(&mut self, delay_ns: std::ops::Range<u64>, step: Step) {
        let at_ns = now_ns() + self.random.range(delay_ns);
        self.steps.push((at_ns, step));
    }

    /// Picks a random member.
    fn machine(&mut self, cluster: &Cluster) -> usize {
        let members: Vec<usize> = cluster.members.iter().copied().collect();
        *self.random.pick(&members)
    }

    /// Picks a member other than `index`, unless that is the only one.
    fn another(&mut self, index: usize, cluster: &Cluster) -> usize {
        let others: Vec<usize> = cluster.members.iter().copied().filter(|other| *other != index).collect();
        if others.is_empty() { index } else { *self.random.pick(&others) }
    }

    /// Executes the steps that are due.
    pub fn act(&mut self, world: &mut World, cluster: &mut Cluster) {
        while let Some(at) = self.steps.iter().position(|(at_ns, _)| *at_ns <= now_ns()) {
            let (_, step) = self.steps.remove(at);
            if !matches!(step, Step::Begin(Kind::Clock)) {
                self.clocks_known_ns = now_ns() + CLOCKS_NS;
            }
            match step {
                Step::Begin(kind) => self.begin(kind, world, cluster),
                Step::Boot(index) => self.boot(index, world, cluster),
                Step::Crash(index) => self.crash(index, world, cluster),
                Step::Restart(index, boot_count, until_ns) => {
                    self.poll_restart(index, boot_count, until_ns, world, cluster);
                }
                Step::Members => {
                    if !self.finish_member_change(world, cluster) {
                        self.later(MEMBERS_POLL_NS, Step::Members);
                    }
                }
                Step::Swap(swap) => self.swap(&swap, world, cluster),
                Step::CorruptSwap(swap) => self.corrupt_swap(&swap, world, cluster),
                Step::CrashInSwap(victim) => self.crash_in_swap(victim, cluster),
                Step::HealLinks => {
                    trace::event("the network is healed");
                    system::with_network(|network| network.links.heal());
                }
                Step::HealClocks => clocks::set_all(cluster, 0),
                Step::HealDisk(index) => self.heal_disk(index, world, cluster),
            }
        }
    }

    fn begin(&mut self, kind: Kind, world: &mut World, cluster: &mut Cluster) {
        let index = self.machine(cluster);
        let host = cluster.machines[index].host();
        let is_up = world.is_up(host);
        trace::event(&format!("fault {kind:?}, node {} (if it targets one)", index + 1));
        match kind {
            // Crashes are counted when they happen.
            Kind::Kill if is_up => return self.kill_one(index, world, cluster),
            Kind::Power if is_up => return self.schedule_crash(index, CrashKind::Power, SOON_OPERATIONS, cluster),
            Kind::KillOfMany if !self.kill_many(world, cluster) => return,
            Kind::PowerOfAll if !self.cut_power_of_all(world, cluster) => return,
            Kind::KillOfMany | Kind::PowerOfAll => {}
            Kind::MajoritySwap => return self.begin_swap(world, cluster),
            Kind::CorruptSwap => return self.begin_corrupt_swap(cluster),
            Kind::Restart if is_up => return self.restart(index, world, cluster),
            Kind::Members => return self.change_members(world, cluster),
            Kind::Partition => self.partition(index, cluster),
            Kind::OneWay => self.one_way(index, cluster),
            Kind::Loss => self.loss(cluster),
            Kind::Reset if !self.reset(index, cluster) => return,
            Kind::Reset => {}
            Kind::Pause if is_up => {
                let until_ns = now_ns() + self.random.range(SECOND_NS / 2..15 * SECOND_NS);
                world.pause(host, until_ns);
            }
            Kind::SlowDisk => {
                let slow = Duration::from_millis(self.random.range(20..1_500));
                cluster.machines[index].set_slow(slow);
                self.later(SECOND_NS..10 * SECOND_NS, Step::HealDisk(index));
            }
            Kind::FailingDisk if is_up => {
                let operation =
                    *self.random.pick(&[Operation::Write, Operation::Sync, Operation::SyncDir, Operation::Name]);
                cluster.machines[index].disk().fail(operation, self.random.range(0..10), std::io::ErrorKind::Other);
                if operation == Operation::Sync {
                    cluster.machines[index].memory().lose_unsynced();
                }
                self.later(SECOND_NS..8 * SECOND_NS, Step::HealDisk(index));
            }
            Kind::FullDisk => {
                let used_size = corruption::used_size(index, cluster);
                let spare = self.random.range(0..64) << 10;
                cluster.machines[index].memory().set_capacity(Some(used_size + spare));
                self.later(SECOND_NS..10 * SECOND_NS, Step::HealDisk(index));
            }
            Kind::Clock => {
                let skew_ms = self.random.range(0..7_200_000) as i64 - 3_600_000;
                let is_known = now_ns() >= self.clocks_known_ns
                    && cluster.members.iter().all(|index| world.is_up(cluster.machines[*index].host()));
                let is_right = self.random.percent(30) || (self.skew_one_clock_only && !is_known);
                self.reset_clocks(cluster);
                // Nodes tolerate a small skew, so it would reveal nothing about early delivery.
                let is_tolerated = self.skew_one_clock_only && skew_ms.abs() < TOLERATED_SKEW_MS;
                set_skew_ms(host, if is_right || is_tolerated { 0 } else { skew_ms });
            }
            // The checks of deadlines need most clocks to be right.
            Kind::ClockOfAll | Kind::BootClock if self.skew_one_clock_only => return,
            Kind::ClockOfAll => self.jump_all_clocks(cluster),
            Kind::BootClock => self.boot_with_wrong_clock(index, world, cluster),
            Kind::Rot => return self.rot(world, cluster),
            Kind::Files => return self.corrupt_file(world, cluster),
            Kind::Hole => return self.begin_hole(world, cluster),
            _ => return,
        }
        self.injected.push(kind);
    }

    /// Resets all clocks, if only one may be skewed at a time.
    fn reset_clocks(&self, cluster: &Cluster) {
        if self.skew_one_clock_only {
            cluster.machines.iter().for_each(|machine| set_skew_ms(machine.host(), 0));
        }
    }

    /// Heals a disk. An I/O error closes the node's logs for writing, so the node is restarted, as an administrator
    /// would do.
    fn heal_disk(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        let machine = &mut cluster.machines[index];
        machine.set_slow(Duration::ZERO);
        machine.memory().set_capacity(None);
        machine.disk().heal();
        let has_failed = machine.take_has_failed() || machine.failed().is_some();
        if has_failed && world.is_up(machine.host()) {
            trace::event(&format!("node {} restarts with a healthy disk", index + 1));
            machine.kill(world);
            self.pending_crashes[index] = None;
            machine.boot(world);
            self.reset_clocks(cluster);
        }
    }

    /// Ends all faults: heals disks, links and clocks, and starts every member.
    pub fn heal(&mut self, world: &mut World, cluster: &mut Cluster) {
        trace::event("all faults are healed");
        system::with_network(|network| network.links.heal());
        for index in 0..cluster.machines.len() {
            self.crash(index, world, cluster);
            set_skew_ms(cluster.machines[index].host(), 0);
            world.pause(cluster.machines[index].host(), 0);
            self.heal_disk(index, world, cluster);
            // The step that waits for its shutdown is about to be discarded.
            if cluster.machines[index].is_stopping() {
                cluster.machines[index].kill(world);
            }
        }
        self.steps.clear();
        cluster.boot_all(world);
    }
}

/// Draws one to four fault kinds.
fn draw(random: &mut Random) -> Vec<Kind> {
    let mut kinds = KINDS.to_vec();
    // Later kinds run only on request, so that the seeds that found bugs keep their faults.
    kinds.retain(|kind| *kind < Kind::CorruptSwap);
    let wanted = random.range(1..5) as usize;
    while kinds.len() > wanted {
        kinds.remove(random.range(0..kinds.len() as u64) as usize);
    }
    kinds
}
