//! The operator stops that this node knows of.
//!
//! An emergency stop cannot wait for an election. So the node that receives it announces it to all others at once. Each
//! acts on it, saves it to its disk, and tries to commit it until the metadata has it. Gateways keep a signed copy, and
//! return it to nodes that have missed it.

use std::{io, sync::Arc, time::Duration};

use arqon_proto::{
    limits::STOPPED_TYPE_COUNT_MAX,
    wire::{OperatorStop, PendingStops, StopLatch, metadata_command::Command},
};
use arqon_raft::run_blocking;
use arqon_spine_core::peer::{call_all, requests::AnnounceStop};
use arqon_spine_metadata::MetadataGroup;
use arqon_storage::Store;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use ring::{digest::SHA256_OUTPUT_LEN, hmac};
use tokio::{sync::watch, time::sleep};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const SAVE_PAUSE: Duration = Duration::from_secs(5);

/// Committed and announced stops.
pub struct Stops {
    metadata: MetadataGroup,
    store: Store,
    /// Signs latches, so that a gateway cannot invent a stop.
    key: hmac::Key,
    /// Verifies the latches that other nodes sign while the cluster secret is rotated.
    alternate_key: Option<hmac::Key>,
    /// Oldest first. A stop is removed soon after it is committed.
    announced: watch::Sender<Vec<OperatorStop>>,
}

impl Stops {
    pub fn new(metadata: MetadataGroup, store: Store, cluster_secret: &[u8], alternate: Option<&[u8]>) -> Self {
        let derive = |secret: &[u8]| {
            let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"arqonbus stop latch");
            hmac::Key::new(hmac::HMAC_SHA256, key.as_ref())
        };
        let saved = store.pending_stops().and_then(|bytes| PendingStops::decode(&*bytes).map_err(io::Error::other));
        let saved = saved.inspect_err(|error| tracing::error!(%error, "cannot read the uncommitted emergency stops"));
        let announced = watch::Sender::new(saved.unwrap_or_default().stops);
        Self { metadata, store, key: derive(cluster_secret), alternate_key: alternate.map(derive), announced }
    }

    /// Acts on a stop that may not be committed yet.
    pub fn announce(&self, stop: &OperatorStop) {
        let is_committed = self.metadata.published().state.has_operator_stop(stop);
        self.announced.send_if_modified(|announced| {
            let of_tenant = announced.iter().filter(|known| known.tenant == stop.tenant);
            let mut of_type = of_tenant.clone().filter(|known| known.operator_type == stop.operator_type);
            // Repeated stops of one type must leave room for the first stop of another.
            let count_max = STOPPED_TYPE_COUNT_MAX * if of_type.clone().any(|known| known.now) { 1 } else { 2 };
            let is_new = !is_committed && of_type.all(|known| known.id != stop.id) && of_tenant.count() < count_max;
            announced.extend(is_new.then(|| stop.clone()));
            is_new
        });
    }

    /// The stops that are in effect for a tenant, one for each name, oldest first.
    pub fn of_tenant(&self, tenant: &str) -> Vec<OperatorStop> {
        // In this order, because a stop is committed before its announcement is removed.
        let announced = self.announced.borrow().clone();
        let state = &self.metadata.published().state;
        let mut stops: Vec<_> = state.operator_stops().filter(|stop| stop.tenant == tenant).cloned().collect();
        for mut stop in announced.into_iter().filter(|stop| stop.tenant == tenant && !state.has_operator_stop(stop)) {
            if let Some(index) = stops.iter().position(|last| last.operator_type == stop.operator_type) {
                let last = stops.remove(index);
                stop.now |= last.now;
                stop.hold(last.queues);
            }
            stops.push(stop);
        }
        stops
    }

    /// The stops that apply to a gateway of this type on these exclusive queues, oldest first.
    pub fn of_gateway(&self, tenant: &str, operator_type: &str, queues: &[String]) -> Vec<OperatorStop> {
        let mut stops = self.of_tenant(tenant);
        stops.retain(|stop| stop.names(operator_type) || queues.iter().any(|queue| stop.holds(queue)));
        stops
    }

    /// `stop` with the queues that are committed under its name, once it is committed itself.
    pub fn with_queues(&self, stop: &OperatorStop) -> OperatorStop {
        let state = &self.metadata.published().state;
        let mut of_tenant = state.operator_stops().filter(|known| known.tenant == stop.tenant);
        let current =
            of_tenant.find(|known| known.operator_type == stop.operator_type && state.has_operator_stop(stop));
        OperatorStop { queues: current.unwrap_or(stop).queues.clone(), ..stop.clone() }
    }

    /// The stop with this name that is in effect.
    pub fn current(&self, tenant: &str, operator_type: &str) -> Option<OperatorStop> {
        self.of_tenant(tenant).into_iter().find(|stop| stop.operator_type == operator_type)
    }

    /// How many stops this node has yet to see committed.
    pub fn uncommitted_count(&self) -> usize {
        self.announced.borrow().len()
    }

    /// The token for a gateway's latch: a MAC, and the encoded stop.
    pub fn sign(&self, stop: &OperatorStop) -> Bytes {
        let encoded = stop.encode_to_vec();
        [hmac::sign(&self.key, &encoded).as_ref(), &encoded].concat().into()
    }

    /// Acts on the stop in a gateway's latch, if a node has signed it.
    pub fn adopt(&self, latch: &StopLatch) {
        if let Some((mac, encoded)) = latch.token.split_at_checked(SHA256_OUTPUT_LEN)
            && self.alternate_key.iter().chain([&self.key]).any(|key| hmac::verify(key, encoded, mac).is_ok())
            && let Ok(stop) = OperatorStop::decode(encoded)
        {
            self.announce(&stop);
        }
    }

    /// Waits until `holds`, which depends on the stops.
    pub async fn wait_until(&self, holds: impl Fn() -> bool) {
        let mut metadata = self.metadata.watch();
        let mut announced = self.announced.subscribe();
        while !holds() {
            tokio::select! {
                Ok(()) = metadata.changed() => {}
                _ = announced.changed() => {}
            }
        }
    }

    /// Saves, spreads and commits the announced stops. Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let commit = async {
            loop {
                self.await_retry().await;
                self.commit_announced().await;
            }
        };
        // A node that returns must hear of a stop before it serves a queue, which may be before the stop is committed.
        let spread = async {
            loop {
                self.await_retry().await;
                let stops = self.announced.borrow().clone();
                let published = self.metadata.published();
                let others =
                    published.nodes.iter().map(|info| info.node.into()).filter(|node| *node != self.metadata.node());
                let others: Vec<_> = others.collect();
                let announce = |stop| call_all::<AnnounceStop>(RETRY_PAUSE, self.metadata.host(), others.clone(), stop);
                join_all(stops.iter().map(announce)).await;
            }
        };
        tokio::join!(self.save(), commit, spread);
    }

    async fn await_retry(&self) {
        self.wait_until(|| !self.announced.borrow().is_empty()).await;
        sleep(RETRY_PAUSE).await;
    }

    /// Makes one attempt to commit each announced stop.
    pub async fn commit_announced(&self) {
        let is_committed = |stop: &OperatorStop| self.metadata.published().state.has_operator_stop(stop);
        let stops = self.announced.borrow().clone();
        let commits = stops
            .into_iter()
            .filter(|stop| !is_committed(stop))
            .map(|stop| self.metadata.submit(Command::StopOperator(stop)));
        for cause in join_all(commits).await.into_iter().filter_map(Result::err) {
            tracing::debug!(cause = cause.message, "cannot commit an operator stop; retrying");
        }
        self.announced.send_if_modified(|announced| announced.extract_if(.., |stop| is_committed(stop)).count() > 0);
    }

    async fn save(&self) {
        let mut announced = self.announced.subscribe();
        if !announced.borrow().is_empty() {
            announced.mark_changed();
        }
        while announced.changed().await.is_ok() {
            let store = self.store.clone();
            let stops = PendingStops { stops: announced.borrow_and_update().clone() };
            let saved =
                run_blocking(store.has_threads(), move || store.set_pending_stops(&stops.encode_to_vec())).await;
            if let Err(error) = saved.flatten() {
                tracing::error!(%error, "cannot save the uncommitted emergency stops");
                sleep(SAVE_PAUSE).await;
                announced.mark_changed();
            }
        }
    }
}
