//! What this node tells clients about the other nodes and itself, so that they can leave one that has failed or is outdated.

use arqon_proto::{
    NodeId,
    wire::{self, frame::Body},
};
use arqon_spine_api::Credentials;
use arqon_spine_cluster::routing::Router;
use arqon_spine_core::error::{Error, ErrorKind};

/// The client addresses of the other nodes.
pub(super) fn peer_addresses(router: &Router) -> Vec<String> {
    let is_peer = |info: &&wire::NodeInfo| info.node != router.node.0 && !info.client_address.is_empty();
    router.nodes().iter().filter(is_peer).map(|info| info.client_address.clone()).collect()
}

pub(super) fn check_node(router: &Router, node: NodeId) -> wire::NodeChecked {
    let silent = router.nodes().iter().any(|info| info.node == node.0) && !router.host.peer_reachable(node);
    let mut checked = wire::NodeChecked { isolated: router.may_be_stale(), silent, led_count: 0 };
    if silent {
        let published = router.metadata.published();
        let placements = published.state.topics().flat_map(|topic| &topic.partitions);
        checked.led_count = placements.filter(|placement| router.leader(placement) == Some(node)).count() as u32;
    }
    checked
}

/// Refuses a request unless this node's metadata is usable, or an emergency stop depends on the request.
pub(super) fn check_metadata(router: &Router, credentials: &Credentials, request: &Body) -> Result<(), Error> {
    let Err(cause) = router.metadata.require_usable() else { return Ok(()) };
    match request {
        Body::StopOperator(request) if request.stop.as_ref().is_some_and(|stop| !stop.lifted) => Ok(()),
        Body::WatchStop(_) | Body::ReportPulse(_) | Body::SilenceRig(_) => Ok(()),
        Body::DescribeTopic(_) | Body::CreateTopic(_) | Body::WatchIdentity(_) | Body::WatchPolicies(_) => Err(cause),
        // A starting node cannot say that another one leads a topic that it does not know.
        Body::Produce(wire::Produce { topic, .. })
        | Body::Fetch(wire::Fetch { topic, .. })
        | Body::Work(wire::Work { topic, .. })
            if !router.metadata.is_outdated() && router.topic(&credentials.session(), topic).is_err() =>
        {
            Err(cause)
        }
        _ => Err(redirect(cause)),
    }
}

/// Makes the client look for the leader again.
pub(super) fn redirect(cause: Error) -> Error {
    Error { kind: ErrorKind::NotLeader(None), ..cause }
}
