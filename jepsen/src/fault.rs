//! The faults, their requirements, and the nemesis that injects them.
//!
//! ```text
//!   nemesis   injects faults from a seed, and heals everything at the end
//!     ├─ schedule     chooses the next fault
//!     ├─ process      kill, pause, rolling restart
//!     ├─ clock        clock jumps and strobing
//!     ├─ upgrade      rolling upgrade and rollback
//!     ├─ network      partitions, packet loss, slow links
//!     ├─ storage      power cuts, and full, failing and slow disks
//!     ├─ quorum_loss  disk faults that leave no quorum to acknowledge writes
//!     ├─ crash_point  crashes during segment roll, retention, snapshot, truncation or recovery
//!     ├─ damage       flipped bits, and truncated, deleted and zeroed files
//!     ├─ membership   replica moves, and nodes that join and leave
//!     ├─ misconfig    misconfigured nodes and replaced disks
//!     └─ script       named, fixed sequences of these
//! ```
//!
//! Each fault writes three history lines: when it begins, whether it is proven to have taken effect, and when it ends.

mod active;
mod bad_sector;
mod clock;
mod crash_point;
mod damage;
mod membership;
mod misconfig;
mod nemesis;
mod network;
mod process;
mod quorum_loss;
mod schedule;
mod script;
mod storage;
mod upgrade;

use std::fmt;

use crate::{
    disk::DiskKind,
    host::{Machine, Requirement},
    workload::Kind,
};

pub use crash_point::parse_point;
pub use nemesis::{Nemesis, Plan};
pub use script::{SCRIPTS, Script};
pub use upgrade::Binaries;

macro_rules! faults {
    ($($variant:ident, $name:literal, $row:literal, [$($need:ident),*], $about:literal;)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Fault {
            $(#[doc = $about] $variant,)*
        }

        impl Fault {
            /// All faults.
            pub const ALL: &[Fault] = &[$(Fault::$variant,)*];

            /// The name used in histories and on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Fault::$variant => $name,)* }
            }

            /// The scorecard row; 0 for faults that count only towards row 20.
            #[must_use]
            pub fn row(self) -> u32 {
                match self { $(Fault::$variant => $row,)* }
            }

            /// A one-line description.
            #[must_use]
            pub fn about(self) -> &'static str {
                match self { $(Fault::$variant => $about,)* }
            }

            /// What the fault requires of the machine.
            #[must_use]
            pub fn needs(self) -> &'static [Requirement] {
                match self { $(Fault::$variant => &[$(Requirement::$need),*],)* }
            }
        }
    };
}

faults! {
    Kill, "kill", 0, [], "a node is killed with SIGKILL and restarted";
    PowerCutAll, "power-cut-all", 1, [Power], "all nodes lose power at once, and with it unsynced writes";
    PowerCutOne, "power-cut-one", 1, [Power], "one node loses power, and with it unsynced writes";
    MajoritySwap, "majority-swap", 2, [Network, Filter, Power], "one node is isolated or paused and a second loses power; then the first returns and the third is taken out";
    BitFlip, "bit-flip", 3, [], "one bit is flipped in a file on a minority node, while it is running or stopped";
    FileDamage, "file-damage", 4, [], "a file on a minority node is truncated, deleted, zeroed or partly rolled back";
    BadRecordAll, "bad-record-all", 5, [], "the same record is corrupted on every replica";
    DiskFull, "disk-full", 6, [Power], "a disk runs out of space";
    EioWrite, "eio-write", 6, [FuseDisk], "writes fail with EIO";
    EioFsync, "eio-fsync", 6, [FuseDisk], "fsyncs fail with EIO and lose their data";
    SlowDisk, "slow-disk", 7, [FuseDisk], "a disk takes 50 ms to 5 s for each request";
    PartitionHalves, "partition-halves", 8, [Network, Filter], "the network is split into a minority and a majority";
    PartitionOneWay, "partition-one-way", 8, [Network, Filter], "one node can send but not receive, or the reverse";
    PartitionBridge, "partition-bridge", 8, [Network, Filter], "two halves of the cluster are connected only through one node";
    PartitionRing, "partition-ring", 8, [Network, Filter], "each node receives packets from only one neighbour";
    Loss, "loss", 9, [Network, Filter], "1 to 20 % of the packets between nodes are lost";
    Delay, "delay", 9, [Network, Shaper], "each node's outgoing traffic queues behind a slow link";
    PauseLeader, "pause-leader", 10, [], "a leader is paused with SIGSTOP for 1 to 60 s";
    Pause, "pause", 10, [], "a random node is paused with SIGSTOP";
    FailPoint, "fail-point", 11, [FailPoints], "a node crashes at a chosen point during segment roll, retention, snapshot, truncation, checkpoint or \
     recovery, and may also lose power";
    Membership, "membership", 12, [], "replicas move and nodes join or leave, while nodes are killed or isolated";
    Roll, "roll", 13, [], "rolling restart of all nodes";
    Upgrade, "upgrade", 13, [Previous], "rolling upgrade or downgrade, sometimes rolled back halfway";
    WrongNode, "wrong-node", 0, [], "a second node starts with a running node's configuration and an empty disk";
    ForeignCa, "foreign-ca", 0, [], "a node gets certificates from an untrusted CA (enables TLS on all nodes)";
    Refill, "refill", 0, [], "a node's disk is wiped, and another node is killed as soon as the first reports ready";
    ClockJump, "clock-jump", 14, [Clock], "a node's clock jumps an hour ahead, then an hour behind";
    ClockStrobe, "clock-strobe", 14, [Clock], "a node's clock flips repeatedly between an hour ahead and an hour behind";
    KillShield, "kill-shield", 0, [], "the Shield and a node are killed together and restarted";
    FsyncPowerCut, "fsync-power-cut", 0, [FuseDisk], "an fsync fails on a leader, and then all nodes lose power";
    EioRead, "eio-read", 0, [FuseDisk], "some reads fail with EIO while a minority node recovers from a power cut";
    CorruptRead, "corrupt-read", 0, [FuseDisk], "some reads return a flipped bit while a minority node recovers from a power cut";
    Join, "join", 0, [], "a member is killed or isolated while another node joins";
    ClockMajority, "clock-majority", 0, [Clock], "the clocks of all nodes but one jump an hour ahead together, then an hour behind";
    Reorder, "reorder", 0, [Network, Reorder], "a tenth of the packets between nodes are duplicated, and a tenth are held back";
    BadSector, "bad-sector", 0, [FuseDisk], "one sector of each segment on a running minority node becomes unreadable for good";
    ClockAll, "clock-all", 0, [Clock], "the clocks of all nodes jump an hour ahead together, then an hour behind";
    ClockBoot, "clock-boot", 0, [Clock], "one node or all are killed and start with a clock that is over an hour ahead, then again with one that is behind";
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// The faults selected for a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultSet {
    /// In the order of [`Fault::ALL`].
    pub faults: Vec<Fault>,
    /// Maximum number of concurrent faults.
    pub width: usize,
    /// Every fault must be proven, and is injected once before any is repeated.
    pub requires_each: bool,
}

impl FaultSet {
    /// Parses a comma-separated list. Each item is a fault name, a scorecard row number, `none`, `mix-all` (all
    /// compatible faults, several at a time), `mix` (a fixed subset of those) or `ci` (the fixed set that CI runs, each
    /// injected at least once).
    ///
    /// # Errors
    /// An item is not recognized.
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut choice = Self { faults: Vec::new(), width: 1, requires_each: false };
        for name in list.split(',').map(str::trim).filter(|name| !name.is_empty() && *name != "none") {
            let of_row = |fault: &&Fault| name.parse() == Ok(fault.row()) && fault.row() != 0;
            let found: Vec<Fault> = match name {
                "mix" => Fault::ALL.iter().copied().filter(|fault| fault.mixes() && *fault <= MIX_LAST).collect(),
                "mix-all" => Fault::ALL.iter().copied().filter(|fault| fault.mixes()).collect(),
                "ci" => CI.to_vec(),
                _ => Fault::ALL.iter().filter(|fault| fault.name() == name || of_row(fault)).copied().collect(),
            };
            if found.is_empty() {
                return Err(format!("unknown fault {name:?}; see `arqon-jepsen list`"));
            }
            if matches!(name, "mix" | "mix-all") {
                choice.width = MIX_WIDTH;
            }
            choice.requires_each |= name == "ci";
            choice.faults.extend(found);
        }
        choice.faults.sort_unstable();
        choice.faults.dedup();
        Ok(choice)
    }

    /// Chooses a disk that supports these faults: FUSE if required, otherwise by the seed.
    ///
    /// # Errors
    /// No disk on this machine supports them.
    pub fn disk(&self, machine: &Machine, seed: u64) -> Result<DiskKind, String> {
        let wants = |need| self.faults.iter().any(|fault| fault.needs().contains(&need));
        let loop_disk = machine.has(Requirement::LoopDisk);
        let fuse_disk = machine.has(Requirement::FuseDisk);
        if wants(Requirement::FuseDisk) {
            return fuse_disk.map(|()| DiskKind::Fuse);
        }
        match (loop_disk, fuse_disk) {
            (Ok(()), Ok(())) => Ok(if seed.is_multiple_of(2) { DiskKind::Ext4 } else { DiskKind::Fuse }),
            (Ok(()), Err(_)) => Ok(DiskKind::Ext4),
            (Err(_), Ok(())) => Ok(DiskKind::Fuse),
            (Err(reason), Err(_)) if wants(Requirement::Power) => Err(reason),
            (Err(_), Err(_)) => Ok(DiskKind::Plain),
        }
    }
}

/// Maximum concurrent faults in a mix.
const MIX_WIDTH: usize = 3;
/// The last fault of `mix`. Another fault in that set would change what the recorded seeds do.
const MIX_LAST: Fault = Fault::ClockStrobe;

/// The faults that CI runs.
const CI: [Fault; 13] = [
    Fault::Kill,
    Fault::PowerCutAll,
    Fault::PowerCutOne,
    Fault::BitFlip,
    Fault::PartitionHalves,
    Fault::PartitionOneWay,
    Fault::PartitionRing,
    Fault::PauseLeader,
    Fault::Membership,
    Fault::Roll,
    Fault::WrongNode,
    Fault::ForeignCa,
    Fault::Refill,
];

impl Fault {
    /// Whether the fault can be part of a mix. A record corrupted on every replica cannot. A node that must reapply it
    /// after a crash waits for it, which can leave the partition without a leader, as documented. Nodes crash
    /// constantly in a mix, so the checker could not tell such a partition from one that should have recovered, nor
    /// that record's expected `DAMAGED` error from other corruption. Bad sectors wait a minute for the scrubber, and
    /// would fail the reads of the faults that corrupt files.
    fn mixes(self) -> bool {
        !matches!(self, Self::BadRecordAll | Self::BadSector)
    }

    /// Relative frequency. Slow faults are chosen less often.
    fn weight(self) -> u32 {
        match self {
            Self::WrongNode | Self::ForeignCa | Self::Refill | Self::Join => 1,
            Self::Membership | Self::Roll | Self::Upgrade | Self::FailPoint | Self::ClockStrobe => 2,
            Self::MajoritySwap | Self::PauseLeader | Self::Pause | Self::ClockJump => 3,
            _ => 4,
        }
    }

    /// Whether it skews a clock. Only one may be active, because the majority of clocks defines the time.
    fn is_clock(self) -> bool {
        self.needs().contains(&Requirement::Clock)
    }

    /// Whether the fault of this name can skew most clocks, which changes the cluster's time.
    pub(crate) fn changes_time(name: &str) -> bool {
        [Self::ClockMajority, Self::ClockAll, Self::ClockBoot].iter().any(|fault| fault.name() == name)
    }

    /// Whether it is a network fault. Only one may be active, because each affects all nodes.
    fn is_network(self) -> bool {
        matches!(
            self,
            Self::PartitionHalves
                | Self::PartitionOneWay
                | Self::PartitionBridge
                | Self::PartitionRing
                | Self::Loss
                | Self::Delay
                | Self::Reorder
        )
    }

    /// Whether it must run with no other fault active.
    fn is_exclusive(self) -> bool {
        matches!(
            self,
            Self::PowerCutAll
                | Self::MajoritySwap
                | Self::Membership
                | Self::Roll
                | Self::WrongNode
                | Self::ForeignCa
                | Self::Refill
                | Self::BadRecordAll
                | Self::FailPoint
                | Self::ClockMajority
                | Self::ClockAll
                | Self::ClockBoot
                | Self::Join
                | Self::FsyncPowerCut
                | Self::EioRead
                | Self::CorruptRead
                | Self::BadSector
        )
    }

    /// Checks that the fault can be injected under these workloads.
    ///
    /// # Errors
    /// The workloads that it needs.
    pub fn suits(self, workloads: &[Kind], is_only_fault: bool) -> Result<(), String> {
        // These workloads check deadlines, which a mix must keep checking. For Kafka, another fault would change what
        // the recorded seeds do.
        let timed = [Kind::Jobs, Kind::Composed, Kind::Replay, Kind::Rig, Kind::Compaction, Kind::Kafka];
        match (self, workloads.iter().find(|kind| timed.contains(kind))) {
            (Self::KillShield, _) if !workloads.contains(&Kind::Shield) => Err("needs the shield workload".to_owned()),
            (Self::ClockMajority | Self::ClockAll | Self::ClockBoot, _) if workloads.contains(&Kind::Pipelines) => {
                Err("would delay the schedule of the pipelines workload by an hour".to_owned())
            }
            (Self::ClockBoot, Some(kind)) => Err(format!("would move the deadlines of the {} workload", kind.name())),
            (Self::ClockBoot, _) if workloads.contains(&Kind::Tokens) => {
                Err("would make the expired token of the tokens workload valid".to_owned())
            }
            (Self::ClockMajority | Self::ClockAll, Some(kind)) if !is_only_fault => {
                Err(format!("works with the {} workload only if it is the only fault", kind.name()))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the machine supports the fault.
    ///
    /// # Errors
    /// The missing requirement.
    pub fn possible(self, machine: &Machine) -> Result<(), String> {
        self.needs().iter().try_for_each(|need| machine.has(*need))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_accept_fault_names_rows_and_groups() {
        let names = |list: &str| FaultSet::parse(list).map(|choice| choice.faults);
        assert_eq!(names("none"), Ok(vec![]));
        assert_eq!(names("pause,kill,pause"), Ok(vec![Fault::Kill, Fault::Pause]));
        assert_eq!(names("8").map(|faults| faults.len()), Ok(4));
        assert_eq!(names("mix").map(|faults| faults.len()), Ok(27), "recorded seeds depend on this set");
        let mix = FaultSet::parse("mix-all").unwrap();
        let left_out: Vec<&Fault> = Fault::ALL.iter().filter(|fault| !mix.faults.contains(fault)).collect();
        assert_eq!(
            (left_out, mix.width, mix.requires_each),
            (vec![&Fault::BadRecordAll, &Fault::BadSector], MIX_WIDTH, false)
        );
        let ci = FaultSet::parse("ci").unwrap();
        assert_eq!((ci.faults.len(), ci.width, ci.requires_each), (CI.len(), 1, true));
        assert!(names("kill,flood").unwrap_err().contains("flood"));
        assert!(names("0").is_err(), "0 is not a row number");
    }

    #[test]
    fn every_row_up_to_14_has_a_fault_and_names_are_unique() {
        for row in 1..=14 {
            assert!(Fault::ALL.iter().any(|fault| fault.row() == row), "row {row}");
        }
        for fault in Fault::ALL {
            assert_eq!(Fault::ALL.iter().filter(|other| other.name() == fault.name()).count(), 1);
        }
    }
}
