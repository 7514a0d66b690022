//! The end of an upgrade: the cluster's format is raised when every node knows the new one.

use std::time::Duration;

use arqon_proto::{FORMAT_NEWEST, NodeId, wire};
use arqon_raft::Host;
use futures_util::future::join_all;
use wire::metadata_command::Command;

use super::GetReport;
use crate::{
    broker::Broker,
    error::{Error, Why, error},
    peers::ask_within,
};

const REPORT_PATIENCE: Duration = Duration::from_secs(2);

/// The newest format that a node knows; nothing when it does not answer.
pub(crate) async fn format_max(host: &Host, node: NodeId) -> Option<u32> {
    let report = ask_within::<GetReport>(REPORT_PATIENCE, host, node, &()).await.ok()?;
    Some(report.format_max.max(1))
}

impl Broker {
    /// Lets the cluster use and store what came with the newest format.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED, naming the nodes that run an older program or do not answer; whatever keeps a change of the
    /// metadata from being made.
    pub(crate) async fn finish_upgrade(&self) -> Result<(), Error> {
        if self.metadata.published().state.format() >= FORMAT_NEWEST {
            return Ok(());
        }
        let asked = self.others().into_iter().map(|node| async move { (node, format_max(&self.host, node).await) });
        let held_up = join_all(asked).await.into_iter().filter_map(|(node, format)| match format {
            Some(format) if format >= FORMAT_NEWEST => None,
            Some(_) => Some(format!("node {node} runs an older program")),
            None => Some(format!("node {node} does not answer")),
        });
        let held_up: Vec<_> = held_up.collect();
        if !held_up.is_empty() {
            let message = format!("the upgrade cannot be finished yet: {}", held_up.join(", "));
            return Err(error(Why::UpgradeUnfinished, message));
        }
        let raised =
            self.change_cluster(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST })).await;
        if raised.is_err() && self.metadata.refresh().await && self.metadata.published().state.format() >= FORMAT_NEWEST
        {
            // Somebody else has asked for it at the same time.
            return Ok(());
        }
        raised
    }
}
