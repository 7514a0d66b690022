//! What this node tells clients about the other nodes, so that they can leave one that has failed silently.

use arqon_proto::{NodeId, wire};

use crate::routing::Router;

/// The client addresses of the other nodes.
pub(super) fn peer_addresses(router: &Router) -> Vec<String> {
    let is_peer = |info: &&wire::NodeInfo| info.node != router.node.0 && !info.client_address.is_empty();
    router.nodes().iter().filter(is_peer).map(|info| info.client_address.clone()).collect()
}

pub(super) fn check_node(router: &Router, node: NodeId) -> wire::NodeChecked {
    let silent = router.nodes().iter().any(|info| info.node == node.0) && !router.host.peer_reachable(node);
    let mut checked = wire::NodeChecked { isolated: router.is_isolated(), silent, led_count: 0 };
    if silent {
        let published = router.metadata.published();
        let placements = published.state.topics().flat_map(|topic| &topic.partitions);
        checked.led_count = placements.filter(|placement| router.leader(placement) == Some(node)).count() as u32;
    }
    checked
}
