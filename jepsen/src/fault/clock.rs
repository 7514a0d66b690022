//! Clock faults: clocks jump by an hour, flip back and forth, or are wrong at boot. Only `clock-majority`, `clock-all`
//! and `clock-boot` skew several clocks at a time.
//!
//! Other faults can start and end while a clock is skewed.

use std::{path::Path, time::Duration};

use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
};
use crate::cluster::Error;

/// Size of a jump.
const JUMP_SECONDS: i64 = 3_600;
/// A node takes a shorter gap at boot for its own downtime.
const GAP_SECONDS: i64 = 4_000;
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
    let seconds = if fault == Fault::ClockBoot { GAP_SECONDS } else { JUMP_SECONDS };
    let skew = (0..count).map(|step| if step % 2 == 0 { seconds } else { -seconds });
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
            Fault::ClockAll => (0, self.cluster.nodes()),
            Fault::ClockBoot if self.random.random_bool(0.7) => (0, self.cluster.nodes()),
            _ => (node, vec![node]),
        };
        self.begins(fault, label, &nodes).await;
        self.next_offset(&Active { nodes, ..Self::over(fault, label) }, Skew { steps: steps(fault), skew_max: 0 }).await
    }

    /// Applies the next offset; `None` if there is none left.
    async fn next_offset(&mut self, active: &Active, mut skew: Skew) -> Result<Option<Active>, Error> {
        let Some(seconds) = skew.steps.pop() else { return Ok(None) };
        let booting = if active.fault == Fault::ClockBoot && seconds != 0 { &*active.nodes } else { &[] };
        for node in booting {
            self.cluster.kill(*node).await?;
        }
        for node in &active.nodes {
            set(&self.cluster.clock(*node)?, seconds)?;
        }
        if !booting.is_empty() {
            self.restart_nodes(active).await?;
            self.settle().await;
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
            return self.next_offset(active, skew).await;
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
