//! An authenticated client of the gRPC control plane.

use std::sync::Arc;

use arqon_proto::wire::{self, control_client::ControlClient};
use arqon_proto::{Permission, Session};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

use crate::failover::{ControlNodes, FailoverChannel};

/// The warning for a response for which [`is_stale`] is true.
pub const STALE_WARNING: &str =
    "the node cannot reach a quorum; the current state is unknown, and this list may be stale";

/// A connection to the control plane, and the token to send with each request.
///
/// Below [`arqon_proto::FORMAT_MIN`], every call that an upgrade does not need fails with `UPGRADE_UNFINISHED`.
#[derive(Clone, Debug)]
pub struct Control {
    client: ControlClient<FailoverChannel>,
    authorization: MetadataValue<Ascii>,
}

impl Control {
    /// A client of one node. `authorization` is the value of the header of that name: `Bearer TOKEN`.
    #[must_use]
    pub fn new(channel: Channel, authorization: MetadataValue<Ascii>) -> Self {
        Self::with_failover(ControlNodes::of_channels(vec![(String::new(), channel)]), authorization)
    }

    /// Like [`Control::new`], but moves to another of `nodes` when the current one fails. There must be at least one.
    #[must_use]
    pub fn with_failover(nodes: Arc<ControlNodes>, authorization: MetadataValue<Ascii>) -> Self {
        let channel = FailoverChannel { nodes, authorization: authorization.clone() };
        Self { client: ControlClient::new(channel), authorization }
    }

    /// The generated gRPC client. Build its requests with [`Control::request`].
    pub fn client(&mut self) -> &mut ControlClient<FailoverChannel> {
        &mut self.client
    }

    /// Wraps `message` in a request that carries the token.
    pub fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("authorization", self.authorization.clone());
        request
    }
}

/// The tenant, role and permissions of the token that asked for `status`.
#[must_use]
pub fn caller_session(status: &wire::ClusterStatusResponse) -> Session {
    let wire::Caller { tenant, admin, permissions } = status.caller.clone().unwrap_or_default();
    let permissions = permissions.iter().filter_map(|text| Permission::parse(text)).collect();
    Session { tenant, admin, permissions, ..Session::default() }
}

/// Whether the node marked a listing as possibly out of date.
pub fn is_stale<T>(response: &tonic::Response<T>) -> bool {
    response.metadata().contains_key("arqonbus-stale")
}

/// The cluster's warning that a request which succeeded may not do what the caller expects.
#[must_use]
pub fn warning_of<T>(response: &tonic::Response<T>) -> Option<String> {
    response.metadata().get("arqonbus-warning").and_then(|text| text.to_str().ok()).map(str::to_owned)
}
