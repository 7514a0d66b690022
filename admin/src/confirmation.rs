//! Reports the nodes that have not confirmed a change of settings.

use arqon_proto::UNCONFIRMED_HEADER;
use tonic::codegen::http::HeaderMap;

/// The nodes that may not act on a change yet.
#[must_use]
pub fn unconfirmed_nodes<T>(response: &tonic::Response<T>) -> Vec<u64> {
    let ids = response.metadata().get(UNCONFIRMED_HEADER).and_then(|ids| ids.to_str().ok());
    ids.unwrap_or_default().split(',').filter_map(|id| id.parse().ok()).collect()
}

/// The warning about [`unconfirmed_nodes`], which every [`crate::Control`] also logs.
#[must_use]
pub fn unconfirmed_warning<T>(response: &tonic::Response<T>) -> Option<String> {
    describe(response.metadata().get(UNCONFIRMED_HEADER)?.to_str().ok()?)
}

fn describe(ids: &str) -> Option<String> {
    if ids.is_empty() {
        return None;
    }
    Some(format!(
        "the change is stored, but {} {} did not confirm it, and may use the old settings until in contact with the \
         others; see `arqon cluster status`",
        if ids.contains(',') { "nodes" } else { "node" },
        ids.replace(',', ", ")
    ))
}

/// Logs a warning if the response with these headers lists nodes that have not confirmed.
pub(crate) fn log(headers: &HeaderMap) {
    if let Some(warning) = headers.get(UNCONFIRMED_HEADER).and_then(|ids| describe(ids.to_str().ok()?)) {
        tracing::warn!("{warning}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(ids: &str) -> tonic::Response<()> {
        let mut response = tonic::Response::new(());
        response.metadata_mut().insert(UNCONFIRMED_HEADER, ids.parse().unwrap());
        response
    }

    #[test]
    fn nodes_that_have_not_confirmed_are_named() {
        assert_eq!((unconfirmed_nodes(&response("")), unconfirmed_warning(&response(""))), (Vec::new(), None));
        assert_eq!(unconfirmed_nodes(&response("2,3")), [2, 3]);
        let warning = unconfirmed_warning(&response("2,3")).unwrap();
        assert!(warning.contains("nodes 2, 3 did not confirm"), "{warning}");
    }
}
