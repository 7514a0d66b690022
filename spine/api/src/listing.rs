//! Responses that a node builds from its own replicas. Without a quorum they are still useful, but marked as stale.

use std::time::Duration;

use arqon_spine_cluster::routing::Router;
use tokio::time::timeout;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A response built from local state, and whether that state is known to be current.
pub struct Listing<T> {
    pub response: T,
    /// False if the response may be out of date.
    pub is_current: bool,
}

/// Whether a quorum confirms that this node has the current metadata.
pub(super) async fn has_current_metadata(router: &Router) -> bool {
    timeout(CONFIRM_TIMEOUT, router.metadata.refresh()).await.unwrap_or(false)
}
