//! Client authentication.
//!
//! ```text
//!   configuration: keys, issuers ─┐
//!   metadata: issuer keys,        ├─► Verifier ──► every Hello, call and Attach; Shields (`WatchIdentity`)
//!     revoked tokens ─────────────┘       │
//!                                         '──► unknown key: refetch the issuer's keys
//!   providers.rs   fetches issuer keys, on the metadata leader
//!   seen.rs        remembers accepted tokens, to warn about a revocation that matches none
//! ```

mod providers;
mod seen;

pub use providers::KeyFetcher;

use std::{collections::HashMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{NodeId, Session, TokenError, Verifier, wire};
use arqon_spine_core::peer::{call_all, requests::GetIdentity};
use arqon_spine_metadata::MetadataGroup;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use self::seen::RecentTokens;
use crate::cluster::Health;

/// How long authentication waits for an unknown key to be fetched from its issuer.
const KEY_FETCH_TIMEOUT: Duration = Duration::from_secs(3);

const WATCH_MS_MAX: u32 = 60_000;

/// How often a node whose metadata replica has stopped asks the metadata leader for keys and revocations.
const COPY_INTERVAL: Duration = Duration::from_millis(500);
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// Verifies tokens against the current keys and revocations.
pub struct Identity {
    /// The verifier built from the configuration alone.
    settings: Verifier,
    current: watch::Sender<Arc<Verifier>>,
    /// Per issuer: notified when a client presents a token with an unknown key.
    refetch_signals: HashMap<String, Notify>,
    seen: Mutex<RecentTokens>,
    health: Arc<Health>,
}

impl Identity {
    pub fn new(settings: Verifier, health: Arc<Health>) -> Self {
        let refetch_signals = settings.issuers().map(|issuer| (issuer.issuer.clone(), Notify::new())).collect();
        Self {
            current: watch::Sender::new(Arc::new(settings.clone())),
            settings,
            refetch_signals,
            seen: Mutex::default(),
            health,
        }
    }

    /// Whether a token that was verified earlier has neither expired nor been revoked.
    pub fn is_valid(&self, session: &Session) -> bool {
        self.current.borrow().check(session, self.health.clock.now_seconds()).is_ok()
    }

    /// Whether this node has lately accepted a token that `revocation` names.
    pub fn has_seen(&self, revocation: &wire::Revocation) -> bool {
        self.seen.lock().has(revocation)
    }

    /// Subscribes to the current verifier and its updates.
    fn watch(&self) -> watch::Receiver<Arc<Verifier>> {
        self.current.subscribe()
    }

    pub fn request_refetch(&self, issuer: &str) {
        if let Some(refetch_signals) = self.refetch_signals.get(issuer) {
            refetch_signals.notify_one();
        }
    }

    /// Verifies `token` and returns its session. Waits briefly if the identity provider may have a new key.
    ///
    /// # Errors
    /// Why the token was rejected. The error never contains the token.
    pub async fn authenticate(&self, token: &str) -> Result<Session, TokenError> {
        let mut current = self.watch();
        let verifier = current.borrow().clone();
        let mut verified = verifier.verify(token, self.health.clock.now_seconds());
        if let Some(issuer) = verified.as_ref().err().and_then(|cause| verifier.issuer_to_refresh(token, cause)) {
            self.request_refetch(issuer);
            // Other changes may come first, such as the keys of another issuer.
            let has_key = |now: &Arc<Verifier>| !now.lacks_key(token, self.health.clock.now_seconds());
            let _ = timeout(KEY_FETCH_TIMEOUT, current.wait_for(has_key)).await;
            verified = current.borrow().verify(token, self.health.clock.now_seconds());
        }
        verified.inspect(|session| self.seen.lock().record(session))
    }

    /// Resolves when an authenticated client's latest token is revoked.
    pub async fn revoked(&self, session: impl Fn() -> Arc<Session>) -> TokenError {
        let mut current = self.watch();
        loop {
            let verifier = current.borrow_and_update().clone();
            if let Err(revoked @ TokenError::Revoked) = verifier.check(&session(), self.health.clock.now_seconds()) {
                return revoked;
            }
            if current.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Keeps the verifier in sync with the metadata while the node runs.
    pub async fn follow(self: Arc<Self>, metadata: MetadataGroup) {
        let mut published = metadata.watch();
        let mut keys = Arc::default();
        let mut revocations = Arc::default();
        loop {
            let now = published.borrow_and_update().clone();
            let keys_now = now.state.issuer_keys();
            let revocations_now = now.state.revocations();
            if !Arc::ptr_eq(&keys, keys_now) || !Arc::ptr_eq(&revocations, revocations_now) {
                (keys, revocations) = (keys_now.clone(), revocations_now.clone());
                self.current.send_replace(Arc::new(self.settings.learn(&keys, &revocations)));
            }
            metadata.verifier_progress().record(&now);
            if metadata.group().stopped().is_some() {
                self.copy_from_leader(&metadata).await;
            }
            if let Ok(Err(_)) = timeout(COPY_INTERVAL, published.changed()).await {
                return;
            }
        }
    }

    /// A node whose metadata replica has stopped still serves emergency stops, and should not do so for revoked tokens.
    async fn copy_from_leader(&self, metadata: &MetadataGroup) {
        let mut others: Vec<_> = metadata.published().nodes.iter().map(|info| NodeId(info.node)).collect();
        others.retain(|node| *node != metadata.node());
        let Some((_, copy)) = call_all::<GetIdentity>(COPY_TIMEOUT, metadata.host(), others, &()).await.pop() else {
            return;
        };
        let keys: Vec<_> = copy.issuers.into_iter().filter_map(|issuer| issuer.keys).collect();
        self.current.send_replace(Arc::new(self.settings.learn(&keys, &copy.revocations)));
    }

    /// The current keys and revocations.
    pub fn state(&self) -> wire::Identity {
        self.current.borrow().identity()
    }

    /// Long poll for Shields: returns when the identity state differs from the Shield's copy, or on timeout.
    pub async fn watch_identity(&self, request: wire::WatchIdentity) -> wire::Identity {
        request.unknown_keys_of.iter().for_each(|issuer| self.request_refetch(issuer));
        let mut current = self.watch();
        let has_changed = |verifier: &Arc<Verifier>| verifier.identity().version != request.known;
        let wait = Duration::from_millis(request.wait_ms.min(WATCH_MS_MAX).into());
        let _ = timeout(wait, current.wait_for(has_changed)).await;
        self.state()
    }
}
