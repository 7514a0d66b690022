//! Clock faults: one node's clock jumps by an hour, or flips back and forth. Only `clock-majority` skews several clocks
//! at a time, because the majority of clocks defines the cluster's time and so the age of its records.
//!
//! Other faults can start and end while a clock is skewed.

use std::{path::Path, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
};
use crate::cluster::Error;

/// Size of a jump.
const JUMP_SECONDS: i64 = 3_600;
/// Time between two clock changes. It must exceed libfaketime's cache duration.
const STEP_INTERVAL: Duration = Duration::from_millis(2_500);
/// Number of changes in a strobe.
const STROBE_COUNT: usize = 6;

/// A skewed clock.
#[derive(Clone, Debug)]
pub struct Skew {
    /// The remaining offsets from true time, in seconds, in reverse order. The final offset is 0.
    steps: Vec<i64>,
    /// The largest skew that all affected nodes reported together, in seconds.
    skew_max: u64,
}

/// The offsets for a fault, in reverse order.
fn steps(fault: Fault) -> Vec<i64> {
    let count = if fault == Fault::ClockStrobe { STROBE_COUNT } else { 2 };
    let skew = (0..count).map(|step| if step % 2 == 0 { JUMP_SECONDS } else { -JUMP_SECONDS });
    skew.chain([0]).rev().collect()
}

fn set(file: &Path, seconds: i64) -> Result<(), Error> {
    let written = std::fs::write(file, format!("{seconds:+}"));
    written.map_err(|error| Error::new(format!("cannot write {}: {error}", file.display())))
}

impl Nemesis<'_> {
    pub(super) async fn clock(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let Some(node) = self.pick(&self.cluster.nodes()) else { return Ok(None) };
        let (label, nodes) = match fault {
            Fault::ClockMajority => {
                (0, self.cluster.nodes().into_iter().filter(|other| *other != node).collect::<Vec<_>>())
            }
            _ => (node, vec![node]),
        };
        self.begins(fault, label, &nodes).await;
        self.next_offset(&Active { nodes, ..Self::over(fault, label) }, Skew { steps: steps(fault), skew_max: 0 })
    }

    /// Applies the next offset; `None` if there is none left.
    fn next_offset(&self, active: &Active, mut skew: Skew) -> Result<Option<Active>, Error> {
        let Some(seconds) = skew.steps.pop() else { return Ok(None) };
        for node in &active.nodes {
            set(&self.cluster.clock(*node)?, seconds)?;
        }
        Ok(Some(Active { until: Instant::now() + STEP_INTERVAL, undo: Undo::Clock(skew), ..active.clone() }))
    }

    /// Samples the node's clock and applies the next offset. Returns `None` once the clock has been correct again for
    /// one step.
    pub(super) async fn advance_clock(&mut self, active: &Active, mut skew: Skew) -> Result<Option<Active>, Error> {
        let fault = active.fault;
        let node = active.label;
        // Wait even when the run is ending, so that the node sees this offset.
        sleep_until(active.until).await;
        if !skew.steps.is_empty() {
            let mut off = u64::MAX;
            for skewed in &active.nodes {
                off = off.min(self.cluster.time_of(*skewed).await.map_or(0, |seconds| seconds.abs_diff(now())));
            }
            skew.skew_max = skew.skew_max.max(off);
            if Instant::now() >= self.end {
                skew.steps.truncate(1);
            }
            return self.next_offset(active, skew);
        }
        let is_proven = skew.skew_max > JUMP_SECONDS as u64 / 2;
        self.record_proof(fault, node, is_proven, format!("the time was off by {} s", skew.skew_max));
        Ok(None)
    }
}

/// This machine's time in Unix seconds.
fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jumps_forward_then_back_and_ends_correct() {
        let order = |fault| steps(fault).into_iter().rev().collect::<Vec<_>>();
        assert_eq!(order(Fault::ClockJump), [3_600, -3_600, 0]);
        let strobe = order(Fault::ClockStrobe);
        assert_eq!((strobe.len(), strobe.last()), (STROBE_COUNT + 1, Some(&0)));
        // When cut short, the clock returns to the true time at once.
        let mut left = steps(Fault::ClockStrobe);
        left.truncate(1);
        assert_eq!(left, [0]);
    }
}
