//! Process faults: kill, pause and rolling restart.

use std::time::Duration;

use rand::{
    RngExt,
    seq::{IndexedRandom, SliceRandom},
};
use rustix::process::Signal;
use tokio::time::Instant;

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
};
use crate::{cluster::Error, history::Line};

/// Longest time that a killed node stays down, in milliseconds.
const DOWN_MS_MAX: u64 = 400;
/// Ranges of pause lengths, in milliseconds: short, longer than a client timeout, and longer than every timeout. All
/// ranges that fit into the run are equally likely.
const PAUSE_MS: [(u64, u64); 3] = [(1_000, 5_000), (5_000, 20_000), (20_000, 60_000)];
/// A run of this length allows the longest pause. A shorter run allows a third of its length.
const LONG_RUN: Duration = Duration::from_secs(150);

/// The longest pause for a run of this length. Pauses are short if every fault must get a turn.
fn pause_max(run: Duration, requires_each: bool) -> Duration {
    let [short, .., longest] = PAUSE_MS.map(|(_, max)| Duration::from_millis(max));
    match requires_each {
        true => short,
        false if run >= LONG_RUN => longest,
        false => (run / 3).min(longest),
    }
}

/// The ranges for a pause that ends within `budget`. The first range is always included.
fn pauses(budget: Duration) -> Vec<(u64, u64)> {
    let budget = u64::try_from(budget.as_millis()).unwrap_or(u64::MAX).max(PAUSE_MS[0].0);
    let fits = |(min, _): &(u64, u64)| *min < budget || *min == PAUSE_MS[0].0;
    PAUSE_MS.into_iter().filter(fits).map(|(min, max)| (min, max.min(budget))).collect()
}

impl Nemesis<'_> {
    pub(super) async fn kill(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let Some(node) = self.pick(&self.cluster.nodes()) else { return Ok(None) };
        self.begins(fault, node, &[node]).await;
        if fault == Fault::KillShield
            && let Err(error) = self.cluster.kill_shield().await
        {
            self.not_ready(0, error.to_string());
        }
        let is_proven = self.cluster.runs(node) && self.cluster.kill(node).await?;
        self.record_proof(fault, node, is_proven, "killed by signal 9".to_owned());
        let until = Instant::now() + Duration::from_millis(self.random.random_range(0..=DOWN_MS_MAX));
        Ok(Some(Active { fault, label: node, nodes: vec![node], until, undo: Undo::Start }))
    }

    pub(super) async fn restart_nodes(&mut self, active: &Active) -> Result<(), Error> {
        if active.fault == Fault::KillShield {
            self.cluster.launch_shield()?;
        }
        for node in &active.nodes {
            self.history.record(Line { node: Some(*node), ..Line::nemesis("restart") });
            self.cluster.begin(*node)?;
        }
        Ok(())
    }

    pub(super) async fn pause(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let mut candidates = self.cluster.nodes();
        if fault == Fault::PauseLeader {
            let leaders = self.leaders().await;
            candidates.retain(|node| leaders.contains(node));
        }
        let Some(node) = self.pick(&candidates).filter(|node| self.cluster.runs(*node)) else { return Ok(None) };
        self.begins(fault, node, &[node]).await;
        self.cluster.signal(node, Signal::STOP)?;
        let since = Instant::now();
        let until = since + self.pause_time();
        Ok(Some(Active { fault, label: node, nodes: vec![node], until, undo: Undo::Continue { since } }))
    }

    /// The leaders of the workloads' partitions.
    pub(super) async fn leaders(&self) -> Vec<u64> {
        let mut leaders = Vec::new();
        for topic in &self.plan.topics {
            let led = self.cluster.leaders(topic, 0).await.unwrap_or_default();
            leaders.extend(led.into_iter().map(|(_, leader)| leader));
        }
        leaders
    }

    /// Chooses the next pause length. Long pauses total at most half of the run, and none extends past its end.
    fn pause_time(&mut self) -> Duration {
        let longest = pause_max(self.plan.time, self.plan.choice.requires_each);
        let left = self.end.saturating_duration_since(Instant::now());
        let [short, ..] = PAUSE_MS;
        let share = (self.plan.time / 2).saturating_sub(self.paused).max(Duration::from_millis(short.1));
        let budget = longest.min(left).min(share);
        let (min, max) = pauses(budget).choose(&mut self.random).copied().unwrap_or(short);
        let time = self.time(min, max);
        if min > short.0 {
            self.paused += time;
        }
        time
    }

    pub(super) async fn resume_node(&mut self, active: &Active, since: Instant) -> Result<(), Error> {
        let is_stopped = self.cluster.is_stopped(active.label)?;
        let seconds = since.elapsed().as_secs_f64();
        self.cluster.signal(active.label, Signal::CONT)?;
        let detail = match is_stopped {
            true => format!("the kernel reported it stopped {seconds:.1} s after SIGSTOP"),
            false => "it was not stopped".to_owned(),
        };
        self.record_proof(active.fault, active.label, is_stopped, detail);
        Ok(())
    }

    pub(super) async fn roll(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::Roll;
        let mut nodes = self.cluster.nodes();
        nodes.shuffle(&mut self.random);
        self.begins(fault, 0, &nodes).await;
        let mut is_clean = true;
        let mut details = Vec::new();
        for node in &nodes {
            let was_clean = self.cluster.stop(*node).await?;
            is_clean &= was_clean;
            if !was_clean {
                details.push(format!("node {node} did not exit cleanly"));
            }
            self.history.record(Line { node: Some(*node), ..Line::nemesis("restart") });
            self.cluster.begin(*node)?;
            if !self.settle().await {
                is_clean = false;
                break;
            }
        }
        details.push(format!("{} nodes stopped with SIGTERM and restarted", nodes.len()));
        self.record_proof(fault, 0, is_clean, details.join("; "));
        Ok(Some(Self::over(fault, 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_length_is_limited_by_run_length() {
        let seconds = Duration::from_secs;
        assert_eq!(pause_max(seconds(30), false), seconds(10));
        assert_eq!(pause_max(seconds(60), false), seconds(20));
        assert_eq!(pause_max(seconds(150), false), seconds(60));
        assert_eq!(pause_max(seconds(3_600), false), seconds(60));
        assert_eq!(pause_max(seconds(150), true), seconds(5), "every fault must get a turn");
        assert_eq!(pauses(seconds(60)), PAUSE_MS);
        assert_eq!(pauses(seconds(30)), [(1_000, 5_000), (5_000, 20_000), (20_000, 30_000)]);
        assert_eq!(pauses(seconds(8)), [(1_000, 5_000), (5_000, 8_000)]);
        assert_eq!(pauses(seconds(5)), [(1_000, 5_000)]);
        assert_eq!(pauses(Duration::ZERO), [(1_000, 1_000)]);
    }
}
