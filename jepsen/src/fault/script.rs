//! Named, fixed sequences of faults, modelled on scenarios that lost data in other systems.

use std::time::Duration;

use super::Fault;
use crate::workload::Kind;

/// Selects one variant of a fault that has several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Variant {
    /// The seed chooses.
    #[default]
    Any,
    /// The excluded node is paused.
    Pause,
    /// The excluded node is isolated.
    CutOff,
    /// Corrupt a segment.
    Segment,
    /// Corrupt a checkpoint.
    Checkpoint,
    /// A disk fails while another node is unavailable, and keeps failing.
    Failing,
    /// The same, but the disk recovers at once.
    Recovered,
    /// On all nodes.
    Everywhere,
}

/// One step of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Fault-free time before the step.
    pub after: Duration,
    /// The fault.
    pub fault: Fault,
    /// The variant of the fault.
    pub variant: Variant,
}

/// A fixed sequence of faults. The seed still chooses the nodes and what the disks lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The name used on the command line.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// The workloads to run.
    pub workloads: &'static [Kind],
    /// Operations per second of each workload.
    pub rate: u32,
    /// The steps of one round.
    pub steps: &'static [Step],
    /// Number of rounds.
    pub rounds: usize,
}

const fn step(after_seconds: u64, fault: Fault, variant: Variant) -> Step {
    Step { after: Duration::from_secs(after_seconds), fault, variant }
}

/// All scripts. The first three reproduce the ways in which NATS 2.12.1 lost acknowledged writes:
/// <https://jepsen.io/analyses/nats-2.12.1>.
pub const SCRIPTS: [Script; 4] = [
    Script {
        name: "power-cut-of-all",
        about: "all nodes lose power and unsynced writes at once, seconds after acknowledging",
        workloads: &[Kind::Append, Kind::Queue],
        rate: 500,
        steps: &[step(3, Fault::PowerCutAll, Variant::Any), step(1, Fault::PowerCutAll, Variant::Any)],
        rounds: 5,
    },
    Script {
        name: "swapped-majority",
        about: "one node is unavailable and a second loses power; then the first returns and the third is taken out",
        workloads: &[Kind::Append, Kind::Queue],
        rate: 500,
        steps: &[step(2, Fault::MajoritySwap, Variant::Pause), step(2, Fault::MajoritySwap, Variant::CutOff)],
        rounds: 5,
    },
    Script {
        name: "flipped-bits",
        about: "single bits are flipped in the segments and checkpoints of a minority",
        workloads: &[Kind::Append],
        rate: 2_000,
        // A graceful restart writes checkpoints.
        steps: &[
            step(10, Fault::Roll, Variant::Any),
            step(1, Fault::BitFlip, Variant::Segment),
            step(1, Fault::BitFlip, Variant::Checkpoint),
            step(1, Fault::BitFlip, Variant::Segment),
            step(1, Fault::BitFlip, Variant::Checkpoint),
        ],
        rounds: 4,
    },
    Script {
        name: "failing-disks",
        about: "fsyncs fail on one node while another is unavailable, then all disks are nearly full; no write may \
         be acknowledged meanwhile",
        workloads: &[Kind::Append, Kind::Queue],
        rate: 500,
        // A node that has been healthy for 30 s restarts itself after 5 s. Otherwise it backs off.
        steps: &[
            step(31, Fault::EioFsync, Variant::Failing),
            step(31, Fault::EioFsync, Variant::Recovered),
            step(3, Fault::DiskFull, Variant::Everywhere),
        ],
        rounds: 3,
    },
];

impl Script {
    /// Looks up a script by name.
    ///
    /// # Errors
    /// The name is unknown. The error lists all names.
    pub fn named(name: &str) -> Result<Self, String> {
        let names = || SCRIPTS.map(|script| script.name).join(", ");
        let found = SCRIPTS.iter().find(|script| script.name == name);
        found.copied().ok_or_else(|| format!("unknown script; expected one of {}", names()))
    }

    /// The script's distinct faults, comma-separated.
    #[must_use]
    pub fn faults(&self) -> String {
        let mut kinds: Vec<Fault> = self.steps.iter().map(|step| step.fault).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds.iter().map(|fault| fault.name()).collect::<Vec<_>>().join(",")
    }

    /// The steps of all rounds, in order.
    pub fn sequence(&self) -> impl Iterator<Item = Step> {
        std::iter::repeat_n(self.steps, self.rounds).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_found_by_name_and_expand_to_their_steps() {
        let script = Script::named("swapped-majority").unwrap();
        assert_eq!(script.faults(), "majority-swap");
        let ways: Vec<Variant> = script.sequence().map(|step| step.variant).take(3).collect();
        assert_eq!(ways, [Variant::Pause, Variant::CutOff, Variant::Pause]);
        assert_eq!(script.sequence().count(), 10);
        assert_eq!(Script::named("failing-disks").unwrap().faults(), "disk-full,eio-fsync");
        assert!(Script::named("none").unwrap_err().contains("flipped-bits"));
    }
}
