//! Raises a cluster with an older format to [`FORMAT_MIN`]. Until then, this node serves no client and opens no partition.
//!
//! A quorum is enough, so that a dead node does not keep the cluster down. An older binary that returns stops at the
//! entry. The format goes no higher than it must, so that the cluster can still be rolled back to 0.6.0.

use std::time::Duration;

use arqon_proto::{
    FORMAT_MIN, Feature, NodeId,
    wire::{self, metadata_command::Command},
};
use arqon_spine_core::peer::{call_all, requests::GetReport, status::Report};
use tokio::time::sleep;

use super::{MetadataGroup, MetadataState};

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The format to raise it to.
    Raise(u32),
    AwaitQuorum,
    /// The reason why this node cannot run beside another.
    Exit(String),
}

impl MetadataGroup {
    /// Call it once this node has caught up. Returns when the cluster has [`FORMAT_MIN`].
    ///
    /// # Errors
    /// Another node runs a version with which the format cannot be raised. This node has changed nothing.
    pub(super) async fn migrate(&self) -> Result<(), String> {
        // A new cluster chooses its format first.
        let _ = self.watch().wait_for(|published| !published.state.is_bootstrapping()).await;
        let mut has_warned = false;
        while !self.published().state.may_serve() {
            let nodes = Vec::from_iter(self.published().state.nodes().iter().map(|info| NodeId(info.node)));
            let reports = call_all::<GetReport>(REPORT_TIMEOUT, self.host(), nodes, &()).await;
            let state = &self.published().state;
            if state.may_serve() {
                break;
            }
            match next_step(state, &self.group().status().voters, &reports) {
                Step::Raise(format) => {
                    // It is rejected if another node was faster.
                    if self.submit(Command::RaiseFormat(wire::RaiseFormatCommand { format })).await.is_ok() {
                        tracing::info!(from = state.format(), to = format, "raised the cluster format");
                    }
                }
                Step::AwaitQuorum if !has_warned => {
                    tracing::warn!("cannot raise the cluster format until most nodes run this version and respond");
                    has_warned = true;
                }
                Step::AwaitQuorum => {}
                Step::Exit(reason) => return Err(reason),
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

/// Whether the leader accepts `command` before the cluster has [`FORMAT_MIN`]: only those that form it or keep its quorum.
pub(super) fn precedes_migration(command: &wire::MetadataCommand) -> bool {
    matches!(
        command.command,
        Some(
            Command::FormCluster(_)
                | Command::RecordSettings(_)
                | Command::RaiseFormat(_)
                | Command::AddLeaseKey(_)
                | Command::NodeSeen(_)
        )
    )
}

/// `voters` are those of the metadata group, and `reports` come from the nodes that respond.
fn next_step(state: &MetadataState, voters: &[NodeId], reports: &[(NodeId, Report)]) -> Step {
    let format = state.format();
    // These formats do not record whether a rig is on. Each rig's log is raised after the metadata, at any later time,
    // and 0.6.0 would do that without opening a pulse. So such a cluster gets a format that 0.6.0 refuses.
    let has_unrecorded_rig =
        format < Feature::OpenPulses.format() && state.topics().any(|topic| topic.config.exclusive);
    let target = if has_unrecorded_rig { Feature::UnrecordedPulses.format() } else { FORMAT_MIN };
    if let Some((node, report)) = reports.iter().find(|(_, report)| report.format_max < target) {
        let (version, alternative) = match report.format_max < FORMAT_MIN {
            true => ("a version older than 0.6.0", "upgrade the cluster to 0.6.0"),
            false => (
                "0.6.0, which would assume that the rigs are off",
                "check the hardware and run `arqon cluster finish-upgrade` with 0.6.0",
            ),
        };
        return Step::Exit(format!(
            "cannot raise the cluster format from {format} to {target}: node {node} runs {version}; stop all nodes and \
             upgrade them together, or {alternative} first"
        ));
    }
    let responding = reports.iter().filter(|(node, _)| voters.contains(node)).count();
    if responding > voters.len() / 2 { Step::Raise(target) } else { Step::AwaitQuorum }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    /// The highest format that each release reports.
    const CURRENT: u32 = arqon_proto::FORMAT_NEWEST;
    const RELEASE_0_6: u32 = 19;
    const RELEASE_0_5: u32 = 18;

    /// Three nodes at this format, and a rig with this replication factor.
    fn cluster(format: u32, rig_replication: Option<u32>) -> MetadataState {
        let nodes = VOTERS.iter().map(|node| wire::NodeInfo { node: node.0, ..Default::default() }).collect();
        let rig = rig_replication.map(|replication| {
            let config = wire::TopicConfig {
                tenant: "lab".into(),
                name: "lamp.jobs".into(),
                exclusive: true,
                replication,
                retention_ms: 1,
                ..Default::default()
            };
            Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() })
        });
        let commands = [
            Command::FormCluster(wire::FormClusterCommand { nodes }),
            Command::RaiseFormat(wire::RaiseFormatCommand { format }),
        ];
        let mut state = MetadataState::default();
        for command in commands.into_iter().chain(rig) {
            state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
        }
        state
    }

    fn step(state: &MetadataState, responding: &[(u64, u32)]) -> Step {
        let report = |&(node, format_max)| (NodeId(node), Report { format_max, ..Report::default() });
        next_step(state, &VOTERS, &Vec::from_iter(responding.iter().map(report)))
    }

    #[test]
    fn a_quorum_raises_the_format_unless_an_older_node_runs() {
        let state = cluster(18, Some(3));
        assert_eq!(step(&state, &[(1, CURRENT)]), Step::AwaitQuorum);
        assert_eq!(step(&state, &[(1, CURRENT), (3, CURRENT)]), Step::Raise(19));
        assert_eq!(step(&state, &[(1, CURRENT), (2, RELEASE_0_6), (3, RELEASE_0_6)]), Step::Raise(19));
        let beside_older = step(&state, &[(1, CURRENT), (2, CURRENT), (3, RELEASE_0_5)]);
        assert!(
            matches!(&beside_older, Step::Exit(it) if it.contains("node 3 runs a version older")),
            "{beside_older:?}"
        );
    }

    #[test]
    fn only_this_version_raises_a_rig_whose_format_has_no_open_pulses() {
        let mixed = [(1, CURRENT), (2, CURRENT), (3, RELEASE_0_6)];
        assert_eq!(step(&cluster(11, None), &mixed), Step::Raise(19));
        assert!(matches!(step(&cluster(11, Some(3)), &mixed), Step::Exit(it) if it.contains("rigs are off")));

        // The node with a rig's only replica may be lost.
        let state = cluster(11, Some(1));
        let holder = state.topic("lab", "lamp.jobs").unwrap().partitions[0].replicas[0].node;
        let others = Vec::from_iter((1..=3).filter(|node| *node != holder).map(|node| (node, CURRENT)));
        assert_eq!(step(&state, &others), Step::Raise(20));
    }
}
