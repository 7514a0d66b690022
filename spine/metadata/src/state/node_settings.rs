//! The settings that each node last started with. They are stored, so they count while that node is down.

use arqon_proto::{Feature, wire};
use arqon_spine_core::error::Error;

use super::MetadataState;

/// The key of the one setting that holds on all nodes if any node has it.
pub const REQUIRE_APPROVAL: &str = "auth.require_approval";

/// A shared setting in which a node differs from other nodes.
pub struct Difference<'a> {
    pub key: &'a str,
    /// One line. It has no values, because every tenant can read it.
    pub text: String,
}

fn setting<'a>(node: &'a wire::NodeSettings, key: &str) -> Option<&'a wire::SharedSetting> {
    node.shared.iter().find(|setting| setting.key == key)
}

/// Whether the node with these settings requires approval.
pub fn requires_approval(node: &wire::NodeSettings) -> bool {
    setting(node, REQUIRE_APPROVAL).is_some_and(|setting| setting.is_set)
}

impl MetadataState {
    /// `None` before [`Feature::NodeSettings`], and until the node has first started.
    pub fn node_settings(&self, node: u64) -> Option<&wire::NodeSettings> {
        self.node_settings.get(&node).map(|settings| &**settings)
    }

    /// Whether a member's `settings` can be recorded and are not yet.
    pub fn lacks_settings(&self, settings: &wire::NodeSettings) -> bool {
        self.format() >= Feature::NodeSettings.format()
            && self.metadata_replica_of(settings.node).is_some()
            && self.node_settings(settings.node) != Some(&self.storable(settings.clone()))
    }

    /// Leaves out what an older node would drop.
    fn storable(&self, mut settings: wire::NodeSettings) -> wire::NodeSettings {
        if self.format() < Feature::Kafka.format() {
            settings.kafka_address.clear();
        }
        settings
    }

    /// Whether any node requires approval.
    pub fn requires_approval(&self) -> bool {
        self.node_settings.values().any(|node| requires_approval(node))
    }

    /// The settings in which `node` disagrees with at least half of the nodes. Nodes that lack a key are not counted.
    pub fn differences(&self, node: u64) -> Vec<Difference<'_>> {
        let mut differences = Vec::new();
        for own in self.node_settings(node).into_iter().flat_map(|settings| &settings.shared) {
            let key = own.key.as_str();
            let all = self.node_settings.values().filter_map(|other| Some((other.node, setting(other, key)?)));
            let (same, others): (Vec<_>, Vec<_>) = all.partition(|(_, other)| *other == own);
            if same.len() > others.len() {
                continue;
            }
            let relation = match (own.is_set, others.iter().any(|(_, other)| other.is_set)) {
                (true, true) => "differs from that of",
                (true, false) => "is set here, but not on",
                (false, _) => "is not set here, but is on",
            };
            let nodes: Vec<_> = others.iter().map(|(node, _)| format!("node {node}")).collect();
            let effect = if key == REQUIRE_APPROVAL { " (all nodes enforce it)" } else { "" };
            differences.push(Difference { key, text: format!("{key} {relation} {}{effect}", nodes.join(", ")) });
        }
        differences
    }

    pub(super) fn record_settings(&mut self, nodes: Vec<wire::NodeSettings>) -> Result<(), Error> {
        // A new cluster records its zones just before it takes the format, which places the internal topics.
        if !self.lease_keys.is_empty() {
            self.require_feature(Feature::NodeSettings)?;
        }
        for settings in nodes {
            self.node_settings.insert(settings.node, self.storable(settings).into());
        }
        self.forget_removed_nodes();
        Ok(())
    }

    pub(crate) fn forget_removed_nodes(&mut self) {
        self.node_settings.retain(|node, _| self.nodes.iter().any(|info| info.node == *node));
    }
}
