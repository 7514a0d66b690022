//! Fetches signing keys from identity providers.
//!
//! The metadata leader fetches the keys and stores them in the metadata. If a provider is unreachable or returns no
//! usable keys, its last keys stay valid for a day.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Issuer, NodeId, limits::ISSUER_RESPONSE_SIZE_MAX, usable_keys, wire};
use arqon_spine_core::{
    extensions::Providers,
    peer::{Opaque, call, requests::RefetchKeys},
};
use arqon_spine_metadata::MetadataGroup;
use futures_util::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::metadata_command::Command;

use super::Identity;
use crate::cluster::Health;

/// Key refresh interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Retry interval after a failed fetch. Anyone can present a token with an unknown key, so such fetches that find no
/// new key are rate-limited to one per interval, with a burst of two.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum interval between unknown-key notifications to the leader.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

/// Fetches keys while this node leads the metadata, and otherwise reports unknown keys to the leader.
pub struct KeyFetcher {
    pub node: NodeId,
    pub identity: Arc<Identity>,
    pub metadata: MetadataGroup,
    pub health: Arc<Health>,
    pub providers: Option<Arc<dyn Providers>>,
}

impl KeyFetcher {
    /// Keeps the keys of all configured issuers fresh, as long as the node runs.
    pub async fn run(self) {
        let Some(providers) = &self.providers else { return };
        let issuers: Vec<_> = self.identity.settings.issuers().cloned().collect();
        join_all(issuers.iter().map(|issuer| self.follow_provider(issuer, &**providers))).await;
    }

    async fn follow_provider(&self, issuer: &Arc<Issuer>, providers: &dyn Providers) {
        let Some(unknown) = self.identity.refetch_signals.get(&issuer.issuer) else { return };
        let mut leadership = self.metadata.group().watch();
        // A token bucket: when each of the next two requests for an unknown key may be made.
        let mut retry_at = Instant::now();
        let mut unknown_at = [Instant::now(); 2];
        // Outlives changes of the leader, during which the first tokens of a new cluster arrive.
        let mut is_wanted = false;
        loop {
            let status = leadership.borrow_and_update().clone();
            if !status.ready {
                if let Some(leader) = status.leader.filter(|leader| is_wanted && *leader != self.node) {
                    is_wanted = false;
                    let request = Opaque(issuer.issuer.clone().into());
                    // If this fails, the next token with that key asks again.
                    let _ = call::<RefetchKeys>(self.metadata.host(), leader, &request).await;
                    sleep(NOTIFY_INTERVAL).await;
                }
                tokio::select! {
                    () = unknown.notified() => is_wanted = true,
                    changed = leadership.changed() => if changed.is_err() { return },
                }
                continue;
            }
            let due = self.due(issuer).max(retry_at);
            let due = if is_wanted { due.min(unknown_at[0]) } else { due };
            tokio::select! {
                () = async { self.metadata.migrated().await; sleep_until(due).await } => {}
                () = unknown.notified(), if !is_wanted => {
                    is_wanted = true;
                    continue;
                }
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    continue;
                }
            }
            let refreshed = self.refresh_keys(issuer, providers).await;
            if refreshed == Ok(true) {
                // Tokens that arrived during the request were most likely signed with the new key.
                let _ = unknown.notified().now_or_never();
            } else if is_wanted {
                unknown_at = [unknown_at[1], unknown_at[1].max(Instant::now()) + RETRY_INTERVAL];
            }
            is_wanted = false;
            match refreshed {
                Ok(_) => tracing::debug!(issuer = issuer.issuer, "fetched the keys of an identity provider"),
                Err(problem) => {
                    tracing::warn!(issuer = issuer.issuer, problem, "cannot fetch the keys of an identity provider");
                    retry_at = Instant::now() + RETRY_INTERVAL;
                }
            }
        }
    }

    /// When the next key refresh for `issuer` is due.
    fn due(&self, issuer: &Issuer) -> Instant {
        let published = self.metadata.published();
        let known = published.state.issuer_keys().iter().find(|keys| keys.issuer == issuer.issuer);
        let age = known.map_or(u64::MAX, |keys| self.health.clock.now_ms().abs_diff(keys.heard_ms));
        Instant::now() + REFRESH_INTERVAL.saturating_sub(Duration::from_millis(age))
    }

    /// Fetches and stores the keys; returns whether they have changed.
    async fn refresh_keys(&self, issuer: &Arc<Issuer>, providers: &dyn Providers) -> Result<bool, String> {
        let response = timeout(RESPONSE_TIMEOUT, providers.keys(issuer.clone())).await;
        let response = response.map_err(|_| "the request timed out".to_owned())??;
        if response.len() > ISSUER_RESPONSE_SIZE_MAX {
            return Err(format!("the response exceeds the limit of {ISSUER_RESPONSE_SIZE_MAX} bytes"));
        }
        let keys = usable_keys(&response)?.into();
        let fetched = wire::IssuerKeys { issuer: issuer.issuer.clone(), keys, heard_ms: self.health.clock.now_ms() };
        let published = self.metadata.published();
        let known = published.state.issuer_keys().iter().find(|known| known.issuer == fetched.issuer);
        let is_new = known.is_none_or(|known| known.keys != fetched.keys);
        let command = Command::SetIssuerKeys(wire::SetIssuerKeysCommand { keys: Some(fetched) });
        self.metadata.submit_once(command).await.map(|()| is_new).map_err(|error| error.message)
    }
}
