//! Checks that this node and its peers would still accept each other's certificates.
//!
//! Open connections are not verified again. A host that has missed a new CA would therefore look healthy until the next
//! restart cuts it off, so each node keeps opening a new connection to each peer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::NodeId;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::ready::certificate_problem;
use crate::routing::Router;

const INTERVAL: Duration = Duration::from_secs(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The peers with which a new connection fails.
pub struct Trust {
    router: Arc<Router>,
    /// Without TLS there is nothing to check: the cluster secret changes only with a restart.
    has_tls: bool,
    problems: Mutex<BTreeMap<NodeId, String>>,
}

impl Trust {
    pub fn new(router: Arc<Router>, has_tls: bool) -> Self {
        Self { router, has_tls, problems: Mutex::default() }
    }

    /// Runs until it is aborted.
    pub async fn run(self: Arc<Self>) {
        if !self.has_tls {
            return;
        }
        loop {
            sleep(INTERVAL).await;
            self.check().await;
        }
    }

    /// Dials every peer now. Returns one line for each that is rejected, or rejects this node.
    pub(super) async fn check(&self) -> BTreeMap<NodeId, String> {
        let check = async |node| {
            let reason = timeout(HANDSHAKE_TIMEOUT, self.router.host.trust_problem(node)).await.ok()??;
            let problem = format!(
                "new connections to node {node} fail, so the next restart cuts the two off ({}); give both hosts the \
                 current CA file, certificate and key, which they reload without a restart",
                certificate_problem(&reason).unwrap_or(reason)
            );
            Some((node, problem))
        };
        let peers = self.router.others().into_iter().filter(|_| self.has_tls);
        let problems: BTreeMap<_, _> = join_all(peers.map(check)).await.into_iter().flatten().collect();
        self.problems.lock().clone_from(&problems);
        problems
    }

    /// The lines of the last check.
    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.lock().values().cloned().collect()
    }
}
