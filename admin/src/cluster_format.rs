//! Refuses a cluster whose format is too old. Its nodes would silently ignore the fields that they do not know.

use arqon_proto::{FORMAT_MIN, wire};
use tonic::Status;

/// The methods that an upgrade needs, which work in every format.
const UPGRADE_METHODS: [&str; 4] = ["ClusterStatus", "FinishUpgrade", "BackUpMetadata", "ReadBackup"];

/// Whether the gRPC method at `path` needs [`FORMAT_MIN`].
pub(crate) fn is_required(path: &str) -> bool {
    !UPGRADE_METHODS.contains(&path.rsplit('/').next().unwrap_or_default())
}

/// Refuses the cluster if its status shows a format below [`FORMAT_MIN`].
pub(crate) fn check(status: &wire::ClusterStatusResponse) -> Result<(), Status> {
    // A node that is not ready may not have read its cluster's format yet. If it supports the format, it knows every
    // field, and refuses what it cannot serve.
    let is_ready = status.nodes.iter().any(|node| {
        node.info.as_ref().is_some_and(|info| info.node == status.answered_by) && node.not_ready.is_empty()
    });
    let format = if is_ready { status.format } else { status.format_newest };
    if format >= FORMAT_MIN {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "UPGRADE_UNFINISHED: the cluster has format {}, and this version needs {FORMAT_MIN}; upgrade the nodes to 0.6.0 \
         or later, and run `arqon cluster finish-upgrade`",
        status.format
    )))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use bytes::Bytes;
    use http_body_util::{BodyExt, Full};
    use prost::Message;
    use tokio::net::TcpListener;
    use tonic::Code;
    use tonic::codegen::http::{HeaderMap, HeaderValue, Response};
    use tonic::service::Routes;
    use tonic::transport::{Server, server::TcpIncoming};

    use super::*;
    use crate::Control;

    fn status(format: u32, format_newest: u32, not_ready: &str) -> wire::ClusterStatusResponse {
        let info = Some(wire::NodeInfo { node: 1, ..Default::default() });
        let nodes = vec![wire::NodeStatus { info, not_ready: not_ready.to_owned(), ..Default::default() }];
        wire::ClusterStatusResponse { answered_by: 1, nodes, format, format_newest, ..Default::default() }
    }

    /// Connects to a node that implements only `ClusterStatus`, and counts those calls.
    async fn connect(status: wire::ClusterStatusResponse) -> (Control, Arc<AtomicUsize>) {
        let message = status.encode_to_vec();
        let body = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
        let count = Arc::new(AtomicUsize::new(0));
        let counted = count.clone();
        let respond = move || async move {
            counted.fetch_add(1, Relaxed);
            let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from(0))]);
            Response::new(Full::new(body).with_trailers(async { Some(Ok(trailers)) }))
        };
        let router =
            Routes::default().into_axum_router().route("/{service}/ClusterStatus", axum::routing::post(respond));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(Server::builder().add_routes(router.into()).serve_with_incoming(TcpIncoming::from(listener)));
        (Control::connect(&address, None, "token", &drop).await.unwrap(), count)
    }

    #[tokio::test]
    async fn a_cluster_below_the_minimum_format_serves_only_an_upgrade() {
        for status in [status(18, 18, ""), status(18, 18, "no quorum"), status(18, FORMAT_MIN, "")] {
            let (mut control, _) = connect(status).await;
            let refusal = control.client().alter_topic(wire::AlterTopicRequest::default()).await.unwrap_err();
            let error = crate::Error::from(refusal);
            assert_eq!(error.code(), "UPGRADE_UNFINISHED");
            assert!(error.to_string().contains("has format 18"), "{error}");
            let sent = control.client().finish_upgrade(wire::FinishUpgradeRequest {}).await.unwrap_err();
            assert_eq!(sent.code(), Code::Unimplemented);
        }
    }

    #[tokio::test]
    async fn a_supported_format_is_read_once() {
        let (mut control, count) = connect(status(FORMAT_MIN, FORMAT_MIN + 1, "")).await;
        for _ in 0..2 {
            let sent = control.client().list_topics(wire::ListTopicsRequest {}).await.unwrap_err();
            assert_eq!(sent.code(), Code::Unimplemented);
        }
        assert_eq!(count.load(Relaxed), 1);
    }

    #[test]
    fn a_node_that_is_catching_up_is_not_mistaken_for_an_old_one() {
        check(&status(1, FORMAT_MIN, "it is catching up")).unwrap();
        check(&wire::ClusterStatusResponse { nodes: Vec::new(), ..status(1, FORMAT_MIN, "") }).unwrap();
    }
}
