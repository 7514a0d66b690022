//! Reports the nodes that have not confirmed a change of settings.

use arqon_proto::{UNCONFIRMED_HEADER, changes_settings, wire};
use bytes::Bytes;
use prost::Message;
use tonic::codegen::http::{self, HeaderMap, HeaderValue};

/// Stands in for the header that nodes up to 0.4.0 do not send.
const UNKNOWN: &str = "unknown";
/// The flag and length before a gRPC message.
const GRPC_PREFIX_SIZE: usize = 5;

/// The nodes that may not act on a change yet. `None` if that is unknown, because a node of 0.4.0 or earlier responded.
#[must_use]
pub fn unconfirmed_nodes<T>(response: &tonic::Response<T>) -> Option<Vec<u64>> {
    let ids = response.metadata().get(UNCONFIRMED_HEADER)?.to_str().ok()?;
    ids.split_terminator(',').map(|id| id.parse().ok()).collect()
}

/// The warning about [`unconfirmed_nodes`], which every [`crate::Control`] also logs.
#[must_use]
pub fn unconfirmed_warning<T>(response: &tonic::Response<T>) -> Option<String> {
    describe(response.metadata().get(UNCONFIRMED_HEADER)?.to_str().ok()?)
}

fn describe(ids: &str) -> Option<String> {
    let doubt = match ids {
        "" => return None,
        UNKNOWN => {
            "the node that responded is older than 0.5.0, and does not check whether all nodes enforce it".to_owned()
        }
        _ => format!(
            "{} {} did not confirm it, and may use the old settings until in contact with the others",
            if ids.contains(',') { "nodes" } else { "node" },
            ids.replace(',', ", ")
        ),
    };
    Some(format!("the change is stored, but {doubt}; see `arqon cluster status`"))
}

/// Whether all nodes should confirm `request`.
pub(crate) fn is_expected(request: &http::Request<Bytes>) -> bool {
    let message = request.body().get(GRPC_PREFIX_SIZE..).unwrap_or_default();
    match request.uri().path().rsplit('/').next().unwrap_or_default() {
        "ApplyCircuit" => wire::ApplyCircuitRequest::decode(message).is_ok_and(|request| !request.dry_run),
        "ChangeApp" => wire::ChangeAppRequest::decode(message).is_ok_and(|request| !request.dry_run),
        method => changes_settings(method),
    }
}

/// Logs a warning unless the response with these headers is an error, or shows that all nodes have confirmed.
pub(crate) fn check(headers: &mut HeaderMap) {
    let is_grpc = headers.get("content-type").is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    // A success has its status in the trailers.
    if !is_grpc || headers.contains_key("grpc-status") {
        return;
    }
    let ids = headers.entry(UNCONFIRMED_HEADER).or_insert(HeaderValue::from_static(UNKNOWN));
    if let Some(warning) = ids.to_str().ok().and_then(describe) {
        tracing::warn!("{warning}");
    }
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;

    use super::*;

    fn checked(header: Option<(&'static str, &'static str)>) -> (Option<Vec<u64>>, String) {
        let mut headers = HeaderMap::new();
        for (name, value) in header.into_iter().chain([("content-type", "application/grpc")]) {
            headers.insert(name, HeaderValue::from_static(value));
        }
        check(&mut headers);
        let response = tonic::Response::from_parts(MetadataMap::from_headers(headers), (), Default::default());
        (unconfirmed_nodes(&response), unconfirmed_warning(&response).unwrap_or_default())
    }

    #[test]
    fn only_an_empty_list_counts_as_confirmed() {
        assert_eq!(checked(Some((UNCONFIRMED_HEADER, ""))), (Some(Vec::new()), String::new()));
        let (nodes, warning) = checked(Some((UNCONFIRMED_HEADER, "2,3")));
        assert!(nodes == Some(vec![2, 3]) && warning.contains("nodes 2, 3 did not confirm"), "{warning}");
        let (nodes, warning) = checked(None);
        assert!(nodes.is_none() && warning.contains("older than 0.5.0"), "{warning}");
        assert_eq!(checked(Some(("grpc-status", "7"))), (None, String::new()));
    }

    #[test]
    fn a_dry_run_needs_no_confirmation() {
        for dry_run in [false, true] {
            let message = wire::ApplyCircuitRequest { dry_run, ..Default::default() }.encode_to_vec();
            let body = Bytes::from([&[0; GRPC_PREFIX_SIZE][..], &message].concat());
            assert_eq!(is_expected(&http::Request::post("/Control/ApplyCircuit").body(body).unwrap()), !dry_run);
        }
    }
}
