//! The nemesis: injects faults from a seed, one or several at a time, and heals everything at the end.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Fault, FaultSet,
    active::{Active, Undo},
    damage::OldChunk,
    schedule::Pending,
    script::{Script, Variant},
    upgrade::Binaries,
};
use crate::{
    cluster::{Cluster, Error},
    history::{Kind, Line, Writer},
    report,
};

/// Maximum pause between two faults, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_000;
/// Maximum extra injections after the time limit, for faults that are not yet proven.
const LATE_COUNT_MAX: usize = 8;

/// Which faults to inject, and for how long.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed for all random choices.
    pub seed: u64,
    /// The selected faults.
    pub choice: FaultSet,
    /// How long to keep starting new faults.
    pub time: Duration,
    /// The replication factor.
    pub replication: u32,
    /// Topics of the workloads.
    pub topics: Vec<String>,
    /// Keys of the workloads.
    pub keys: Vec<String>,
    /// Whether packets can be dropped.
    pub may_partition: bool,
    /// The two versions for rolling upgrades.
    pub binaries: Option<Binaries>,
    /// A fixed sequence to inject instead of random faults from `choice`.
    pub script: Option<Script>,
    /// The binary with crash points.
    pub planted: Option<PathBuf>,
    /// Crash points to choose from; empty means all.
    pub points: Vec<String>,
    /// Suppresses progress output.
    pub quiet: bool,
}

/// Injects faults into a cluster and records them.
pub struct Nemesis<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) history: Arc<Writer>,
    pub(super) random: StdRng,
    pub(super) plan: Plan,
    /// Nodes whose files may be corrupted: a minority of every partition's replicas.
    pub(super) damaged: Vec<u64>,
    /// A copy of a file, saved during an earlier fault.
    pub(super) old: Option<OldChunk>,
    /// The scratch topic of the last crash point. It is kept until the next one, so that the node must recover what the
    /// crash left of it.
    pub(super) scratch: Option<String>,
    /// The variant of the fault being started.
    pub(super) variant: Variant,
    /// For each injected fault, how often it is proven.
    pub(super) proven: BTreeMap<Fault, u64>,
    pub(super) active: Vec<Active>,
    /// When to stop starting random faults.
    pub(super) end: Instant,
    pub(super) first: Pending,
    /// An exclusive fault that is waiting for the active ones to end.
    pub(super) waiting: Option<Fault>,
    /// The current subset of a mix, and when it changes.
    pub(super) part: (Vec<Fault>, Instant),
    /// Total duration of the pauses longer than a few seconds.
    pub(super) paused: Duration,
}

impl<'a> Nemesis<'a> {
    /// Creates a nemesis. It does nothing until [`Nemesis::run`].
    #[must_use]
    pub fn new(cluster: &'a mut Cluster, history: Arc<Writer>, plan: Plan) -> Self {
        let mut random = StdRng::seed_from_u64(plan.seed);
        let nodes = cluster.nodes();
        // Size the minority by the replication factor: two of five nodes could hold two of three replicas.
        let damaged = nodes.sample(&mut random, plan.replication.saturating_sub(1) as usize / 2).copied().collect();
        let first = Pending::of(&plan.choice, &mut random);
        let now = Instant::now();
        Self {
            cluster,
            history,
            random,
            plan,
            damaged,
            old: None,
            scratch: None,
            variant: Variant::Any,
            proven: BTreeMap::new(),
            active: Vec::new(),
            end: now,
            first,
            waiting: None,
            part: (Vec::new(), now),
            paused: Duration::ZERO,
        }
    }

    /// Injects faults until the time limit, then heals everything and records `heal`. If a node does not recover or
    /// exits unexpectedly, injection stops and `not-ready` is recorded.
    ///
    /// # Errors
    /// A fault could not be injected or healed.
    pub async fn run(&mut self) -> Result<(), Error> {
        let has_faults = !self.plan.choice.faults.is_empty();
        let is_healthy = match self.plan.script {
            Some(script) => self.follow(&script).await?,
            None => self.inject_random().await?,
        };
        self.end_all().await?;
        let is_healthy = is_healthy && self.settle().await;
        self.prove_all(is_healthy).await?;
        if has_faults {
            self.history.record(Line { nodes: self.cluster.nodes(), ..Line::nemesis("heal") });
        }
        Ok(())
    }

    /// Runs a script. Returns false if a node did not recover.
    async fn follow(&mut self, script: &Script) -> Result<bool, Error> {
        for step in script.sequence() {
            sleep(step.after).await;
            self.variant = step.variant;
            self.begin(step.fault).await?;
            if let Some(until) = self.active.iter().map(|active| active.until).max() {
                sleep_until(until).await;
            }
            self.end_all().await?;
            if !self.settle().await {
                return Ok(false);
            }
        }
        self.variant = Variant::Any;
        Ok(true)
    }

    /// Injects random faults until the time limit. Returns false if a node did not recover.
    async fn inject_random(&mut self) -> Result<bool, Error> {
        let end = Instant::now() + self.plan.time;
        self.end = end;
        let mut next = Instant::now();
        let mut is_healthy = true;
        while is_healthy && Instant::now() < end {
            if self.plan.choice.faults.is_empty() {
                sleep_until(end).await;
                break;
            }
            self.end_due(Instant::now()).await?;
            if self.active.is_empty() {
                is_healthy = self.settle().await;
            }
            if is_healthy && self.active.len() < self.plan.choice.width && Instant::now() >= next {
                if let Some(fault) = self.draw() {
                    let was_injected = self.begin(fault).await?;
                    self.first.tried(fault, was_injected);
                }
                next = Instant::now() + Duration::from_millis(self.random.random_range(100..=PAUSE_MS_MAX));
            }
            let due = self.active.iter().map(|active| active.until).min().unwrap_or(end);
            let wake = if self.active.len() < self.plan.choice.width { due.min(next) } else { due };
            sleep_until(wake.min(end)).await;
        }
        Ok(is_healthy)
    }

    async fn end_all(&mut self) -> Result<(), Error> {
        self.end_due(Instant::now() + Duration::from_secs(1_000_000)).await
    }

    /// Injects required faults that did not get their turn, and retries unproven ones a few times, because the run is
    /// otherwise inconclusive. For example, corrupting bytes that are never read again proves nothing.
    async fn prove_all(&mut self, mut is_healthy: bool) -> Result<(), Error> {
        for _ in 0..LATE_COUNT_MAX + self.first.count() {
            let unproven = |(fault, count): (&Fault, &u64)| (*count == 0).then_some(*fault);
            let late = self.first.pop().or_else(|| self.proven.iter().find_map(unproven));
            let Some(fault) = late.filter(|_| is_healthy) else { break };
            self.begin(fault).await?;
            if let Some(until) = self.active.iter().map(|active| active.until).max() {
                sleep_until(until).await;
            }
            self.end_all().await?;
            is_healthy = self.settle().await;
        }
        Ok(())
    }

    /// Starts a fault. Returns false if it had no eligible target.
    async fn begin(&mut self, fault: Fault) -> Result<bool, Error> {
        let begun = match fault {
            Fault::Kill | Fault::KillShield => self.kill(fault).await,
            Fault::Pause | Fault::PauseLeader => self.pause(fault).await,
            Fault::Roll => self.roll().await,
            Fault::Upgrade => self.upgrade().await,
            Fault::ClockJump | Fault::ClockStrobe | Fault::ClockMajority | Fault::ClockAll | Fault::ClockBoot => {
                self.clock(fault).await
            }
            Fault::PartitionHalves
            | Fault::PartitionOneWay
            | Fault::PartitionBridge
            | Fault::PartitionRing
            | Fault::Loss => self.drop_packets(fault).await,
            Fault::Delay => self.slow_links().await,
            Fault::PowerCutAll | Fault::PowerCutOne => self.power_cut(fault).await,
            Fault::MajoritySwap => self.majority_swap().await,
            Fault::EioFsync if matches!(self.variant, Variant::Failing | Variant::Recovered) => {
                self.fail_fsync_quorum().await
            }
            Fault::DiskFull if self.variant == Variant::Everywhere => self.fill_all_disks().await,
            Fault::DiskFull | Fault::EioWrite | Fault::EioFsync | Fault::SlowDisk => self.disk_fault(fault).await,
            Fault::BitFlip | Fault::FileDamage => self.damage(fault).await,
            Fault::BadRecordAll => self.damage_everywhere().await,
            Fault::Membership => self.change_members().await,
            Fault::WrongNode => self.wrong_node().await,
            Fault::ForeignCa => self.foreign_ca().await,
            Fault::Refill => self.refill().await,
            Fault::FailPoint => self.fail_point().await,
            Fault::FsyncPowerCut => self.fsync_power_cut().await,
            Fault::EioRead | Fault::CorruptRead => self.bad_reads(fault).await,
            Fault::BadSector => self.bad_sectors().await,
            Fault::Join => self.join().await,
            Fault::Reorder => self.reorder().await,
        };
        let begun = begun?;
        let was_injected = begun.is_some();
        self.active.extend(begun);
        Ok(was_injected)
    }

    /// Ends or advances every fault that is due by `time`.
    async fn end_due(&mut self, time: Instant) -> Result<(), Error> {
        while let Some(index) = self.active.iter().position(|active| active.until <= time) {
            let active = self.active.swap_remove(index);
            match active.undo.clone() {
                Undo::Upgrade(upgrade) => {
                    if let Some(keep_going) = self.advance_upgrade(upgrade).await? {
                        self.active.push(keep_going);
                        continue;
                    }
                }
                Undo::Clock(skew) => {
                    if let Some(keep_going) = self.advance_clock(&active, skew).await? {
                        self.active.push(keep_going);
                        continue;
                    }
                }
                Undo::Start => self.restart_nodes(&active).await?,
                Undo::Continue { since } => self.resume_node(&active, since).await?,
                Undo::Packets => self.stop_dropping_packets(&active).await?,
                Undo::Speed => self.full_speed(&active).await?,
                Undo::Order(before) => self.restore_order(before).await?,
                Undo::Disk => self.heal_disk(&active).await?,
                Undo::Nothing => {}
            }
            self.history.record(Line::ended(active.fault.name(), active.label));
        }
        Ok(())
    }

    /// Waits until every node is ready. Returns false if one is not.
    pub(super) async fn settle(&mut self) -> bool {
        if let Some((node, description)) = self.cluster.unexpected_exit() {
            self.not_ready(node, description);
            return false;
        }
        for node in self.cluster.nodes() {
            if let Err(error) = self.cluster.ready(node).await {
                self.not_ready(node, error.to_string());
                return false;
            }
        }
        true
    }

    pub(super) fn not_ready(&self, node: u64, description: String) {
        report::progress(self.plan.quiet, &format!("  node {node}: {description}"));
        self.history.record(Line { node: Some(node), error: Some(description), ..Line::nemesis("not-ready") });
    }

    /// Picks a node from `of` that no active fault is using.
    pub(super) fn pick(&mut self, of: &[u64]) -> Option<u64> {
        let busy: Vec<u64> = self.active.iter().flat_map(|active| active.nodes.iter().copied()).collect();
        let free: Vec<u64> = of.iter().copied().filter(|node| !busy.contains(node)).collect();
        free.choose(&mut self.random).copied()
    }

    /// A random duration with a log-uniform distribution.
    pub(super) fn time(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        let min = min_ms.max(1) as f64;
        let max = max_ms.max(min_ms).max(1) as f64;
        let exponent = self.random.random_range(0.0..=1.0);
        Duration::from_millis((min * (max / min).powf(exponent)) as u64)
    }

    /// Records the start of a fault on `nodes`, and the partitions that they lead.
    pub(super) async fn begins(&self, fault: Fault, label: u64, nodes: &[u64]) {
        let mut leads = Vec::new();
        for topic in &self.plan.topics {
            // An unknown leader costs only a failover measurement.
            let leaders = self.cluster.leaders(topic, label).await.unwrap_or_default();
            let led = leaders.iter().filter(|(_, leader)| nodes.contains(leader));
            leads.extend(led.map(|(partition, _)| format!("{topic}/{partition}")));
        }
        let targets = if nodes.is_empty() { &[label] } else { nodes };
        let text = targets.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        report::progress(self.plan.quiet, &format!("  {fault} on {text}"));
        self.history.record(Line { leads, nodes: nodes.to_vec(), ..Line::fault(fault.name(), label) });
    }

    /// Records whether a fault is proven to have taken effect, and the evidence.
    pub(super) fn record_proof(&mut self, fault: Fault, label: u64, is_proven: bool, detail: String) {
        *self.proven.entry(fault).or_default() += u64::from(is_proven);
        let targets = if is_proven { "" } else { ", NOT PROVEN" };
        report::progress(self.plan.quiet, &format!("  {fault}: {detail}{targets}"));
        self.history.record(Line {
            kind: Kind::Info,
            proven: Some(is_proven),
            detail: Some(detail),
            ..Line::fault(fault.name(), label)
        });
    }

    /// A fault that is already over and needs no undo.
    pub(super) fn over(fault: Fault, label: u64) -> Active {
        Active { fault, label, nodes: Vec::new(), until: Instant::now(), undo: Undo::Nothing }
    }
}
