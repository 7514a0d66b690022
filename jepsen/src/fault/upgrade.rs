//! Rolling upgrades and rollbacks: the nodes are restarted one at a time with the other version.
//!
//! In a mix, other faults happen between the steps, so they also hit a mixed-version cluster.

use std::{path::Path, time::Duration};

use rand::{RngExt, seq::SliceRandom};
use tokio::time::{Instant, sleep};

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
};
use crate::{
    cluster::{Binary, Error},
    history::Line,
};

/// Time between two nodes, in milliseconds.
const STEP_MS: (u64, u64) = (200, 3_000);
/// Poll interval while another fault blocks the next node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Probability that an upgrade is rolled back before its last node.
const ROLLBACK_CHANCE: f64 = 0.3;

/// The two versions in a run with upgrades.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binaries {
    /// The earlier release, on which the cluster starts.
    pub before: Binary,
    /// The new version.
    pub after: Binary,
}

/// Restarts one node with the given binary.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Step {
    node: u64,
    binary: Binary,
}

/// An upgrade in progress.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// The remaining steps, in reverse order.
    steps: Vec<Step>,
    /// The step whose node is not yet known to be ready, and that node's previous version.
    begun: Option<(Step, Option<String>)>,
    is_proven: bool,
    details: Vec<String>,
}

/// The steps to upgrade the first `upto` of `nodes`, followed by a rollback unless that is all of them.
fn steps(nodes: &[u64], upto: usize, to: &Binary, from: &Binary) -> Vec<Step> {
    let step = |binary: &Binary| {
        let binary = binary.clone();
        move |node: &u64| Step { node: *node, binary: binary.clone() }
    };
    let mut all: Vec<Step> = nodes.iter().take(upto).map(step(to)).collect();
    if upto < nodes.len() {
        all.extend(nodes.iter().take(upto).rev().map(step(from)));
    }
    all.reverse();
    all
}

/// Whether a node that reported version `was`, now reports `is` and runs from `file` has switched to `binary`.
fn has_changed(was: Option<&str>, is: Option<&str>, file: Option<&Path>, binary: &Binary) -> bool {
    let (Some(was), Some(is)) = (was, is) else { return false };
    // Binaries with peer protocol 1 do not report a version.
    was != is && (is.is_empty() || is == binary.version) && file == Some(binary.path.as_path())
}

fn shown(version: Option<&str>) -> &str {
    match version {
        Some("") => "no version",
        Some(version) => version,
        None => "nothing",
    }
}

impl Nemesis<'_> {
    pub(super) async fn upgrade(&mut self) -> Result<Option<Active>, Error> {
        let Some(Binaries { before, after }) = self.plan.binaries.clone() else { return Ok(None) };
        let mut nodes = self.cluster.nodes();
        nodes.shuffle(&mut self.random);
        let runs = |nemesis: &Self, node: u64, binary: &Binary| {
            nemesis.cluster.binary(node).is_ok_and(|path| path == binary.path)
        };
        let is_done = nodes.iter().all(|node| runs(self, *node, &after));
        let (to, from) = if is_done { (before, after) } else { (after, before) };
        nodes.retain(|node| !runs(self, *node, &to));
        let count = nodes.len();
        let is_rolled_back = count > 1 && self.random.random_bool(ROLLBACK_CHANCE);
        let upto = if is_rolled_back { self.random.random_range(1..count) } else { count };
        self.begins(Fault::Upgrade, 0, &nodes).await;
        let steps = steps(&nodes, upto, &to, &from);
        let upgrade = Upgrade { steps, begun: None, is_proven: true, details: Vec::new() };
        let undo = Undo::Upgrade(upgrade);
        Ok(Some(Active { fault: Fault::Upgrade, label: 0, nodes: Vec::new(), until: Instant::now(), undo }))
    }

    /// Checks that the previous step's node is back, and starts the next step. Returns `None` when done.
    pub(super) async fn advance_upgrade(&mut self, mut upgrade: Upgrade) -> Result<Option<Active>, Error> {
        if self.active.is_empty() && !self.settle().await {
            upgrade.details.push("not all nodes recovered".to_owned());
            self.record_proof(Fault::Upgrade, 0, false, upgrade.details.join("; "));
            return Ok(None);
        }
        if let Some((step, was)) = upgrade.begun.take() {
            if !self.cluster.is_ready(step.node).await {
                // Wait for whichever fault is keeping it down.
                let nodes = vec![step.node];
                upgrade.begun = Some((step, was));
                return Ok(Some(Self::waits(upgrade, nodes).await));
            }
            self.verify_step(&mut upgrade, &step, was.as_deref()).await;
        }
        let Some(step) = upgrade.steps.pop() else {
            self.record_proof(Fault::Upgrade, 0, upgrade.is_proven, upgrade.details.join("; "));
            return Ok(None);
        };
        let node = step.node;
        let is_busy = self.active.iter().any(|active| active.nodes.contains(&node));
        if is_busy || !self.cluster.is_ready(node).await {
            upgrade.steps.push(step);
            return Ok(Some(Self::waits(upgrade, Vec::new()).await));
        }
        let was = self.cluster.version_of(node).await;
        if !self.cluster.stop(node).await? {
            upgrade.is_proven = false;
            upgrade.details.push(format!("node {node} did not exit cleanly"));
        }
        self.cluster.set_binary(node, &step.binary.path)?;
        self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
        self.cluster.begin(node)?;
        upgrade.begun = Some((step, was));
        let until = Instant::now() + self.time(STEP_MS.0, STEP_MS.1);
        Ok(Some(Active { fault: Fault::Upgrade, label: 0, nodes: vec![node], until, undo: Undo::Upgrade(upgrade) }))
    }

    async fn waits(upgrade: Upgrade, nodes: Vec<u64>) -> Active {
        sleep(POLL_INTERVAL).await;
        Active { fault: Fault::Upgrade, label: 0, nodes, until: Instant::now(), undo: Undo::Upgrade(upgrade) }
    }

    async fn verify_step(&mut self, upgrade: &mut Upgrade, step: &Step, was: Option<&str>) {
        let is = self.cluster.version_of(step.node).await;
        let file = self.cluster.runs_from(step.node);
        let has_changed = has_changed(was, is.as_deref(), file.as_deref(), &step.binary);
        upgrade.is_proven &= has_changed;
        let not = if has_changed { "" } else { " (NOT the expected version)" };
        let node = step.node;
        let was = shown(was);
        let is = shown(is.as_deref());
        upgrade.details.push(format!("node {node} reported {was}, now {is}{not}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(name: &str) -> Binary {
        Binary { path: format!("/{name}").into(), version: name.to_owned(), is_release: true }
    }

    #[test]
    fn upgrade_covers_all_nodes_or_rolls_back_in_reverse_order() {
        let order = |upto| {
            let steps = steps(&[3, 1, 2], upto, &binary("new"), &binary("old"));
            steps.into_iter().rev().map(|step| (step.node, step.binary.version)).collect::<Vec<_>>()
        };
        let details = |node, name: &str| (node, name.to_owned());
        assert_eq!(order(3), [details(3, "new"), details(1, "new"), details(2, "new")]);
        assert_eq!(order(2), [details(3, "new"), details(1, "new"), details(1, "old"), details(3, "old")]);
    }

    #[test]
    fn upgrade_is_proven_by_a_new_version_and_a_new_executable() {
        let new = binary("new");
        let file = Some(Path::new("/new"));
        assert!(has_changed(Some(""), Some("new"), file, &new));
        assert!(has_changed(Some("old"), Some("new"), file, &new));
        assert!(has_changed(Some("new"), Some(""), Some(Path::new("/old")), &binary("old")));
        assert!(!has_changed(Some("new"), Some("new"), file, &new));
        assert!(!has_changed(Some(""), Some("new"), Some(Path::new("/old")), &new));
        assert!(!has_changed(Some(""), Some("newer"), file, &new));
        assert!(!has_changed(None, Some("new"), file, &new), "an unreachable node reports no version");
        assert!(!has_changed(Some(""), None, file, &new));
    }
}
