//! Client token verification. Uses the configured keys and, if the Shield has its own token, settings from the nodes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{Session, TokenError, TokenKey, Verifier, wire};
use arqon_sdk::{Client, Credentials};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use wire::frame::Body;

use crate::server::{Shared, now_seconds};

/// Long-poll timeout for changes.
const WAIT_MS: u32 = 30_000;
/// Minimum interval between requests, since thousands of clients may present unknown keys.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a client with an unknown signing key waits for the key to be fetched from its issuer.
const KEY_FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Watches the nodes for authentication changes until shutdown. Requires the Shield to have its own token.
pub(crate) async fn run(shared: Arc<Shared>, mut stopping: watch::Receiver<bool>) {
    let Some(file) = &shared.config.spine.token_file else { return };
    let (options, credentials) = shared.tls.trust(shared.config.options("", "itself"), Credentials::token_file(file));
    match Client::lazy_with(options, credentials) {
        Ok(client) => tokio::select! {
            () = shared.verifier.watch_changes(client) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        },
        Err(error) => {
            tracing::error!(%error, "cannot create the client that fetches authentication settings from the nodes")
        }
    }
}

/// Verifies client tokens.
pub(crate) struct Identity {
    configured: Vec<TokenKey>,
    /// `None` until a node has supplied the settings, unless the configuration has keys.
    current: watch::Sender<Option<Arc<Verifier>>>,
    /// Issuers whose keys the nodes should fetch again.
    unknown: Mutex<BTreeSet<String>>,
    refresh_requested: Notify,
}

impl Identity {
    pub(crate) fn new(configured: Vec<TokenKey>, verifier: Option<Verifier>) -> Self {
        let current = watch::Sender::new(verifier.map(Arc::new));
        Self { configured, current, unknown: Mutex::default(), refresh_requested: Notify::new() }
    }

    fn verifier(&self) -> Option<Arc<Verifier>> {
        self.current.borrow().clone()
    }

    /// Whether any token can be verified yet.
    pub(crate) fn has_keys(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// Verifies `token` at `now` (Unix seconds), and returns its session.
    pub(crate) fn verify(&self, token: &str, now: u64) -> Result<Session, TokenError> {
        let Some(verifier) = self.verifier() else { return Err(TokenError::SettingsNotReceived) };
        let verified = verifier.verify(token, now);
        if let Err(reason) = &verified
            && let Some(issuer) = verifier.issuer_to_refresh(token, reason)
        {
            self.unknown.lock().insert(issuer.to_owned());
            self.refresh_requested.notify_one();
        }
        verified
    }

    /// Waits briefly if `token` may be signed with a newly rotated key.
    pub(crate) async fn wait_for_key(&self, token: &str) {
        let mut current = self.current.subscribe();
        let Some(verifier) = self.verifier().filter(|verifier| verifier.issuers().next().is_some()) else { return };
        if self.verify(token, now_seconds()).is_err_and(|reason| verifier.issuer_to_refresh(token, &reason).is_some()) {
            // Other changes may come first, such as the keys of another issuer. Either way it is verified next.
            let has_key =
                |now: &Option<Arc<Verifier>>| now.as_ref().is_some_and(|now| !now.lacks_key(token, now_seconds()));
            let _ = timeout(KEY_FETCH_TIMEOUT, current.wait_for(has_key)).await;
        }
    }

    /// Resolves when a change in the settings invalidates the token of `session`, and returns the reason.
    pub(crate) async fn invalidated(&self, session: &Session) -> TokenError {
        let mut current = self.current.subscribe();
        loop {
            let verifier = current.borrow_and_update().clone();
            if let Some(Err(error)) = verifier.map(|verifier| verifier.check(session, now_seconds())) {
                return error;
            }
            if current.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn wait_for_unknown_key(&self) {
        while self.unknown.lock().is_empty() {
            self.refresh_requested.notified().await;
        }
    }

    async fn watch_changes(&self, client: Client) {
        let mut known = 0;
        let mut is_reachable = true;
        loop {
            let unknown_keys_of = std::mem::take(&mut *self.unknown.lock());
            let watch =
                wire::WatchIdentity { known, wait_ms: WAIT_MS, unknown_keys_of: unknown_keys_of.into_iter().collect() };
            let response = tokio::select! {
                response = client.request(Body::WatchIdentity(watch), Vec::new()) => response,
                // Give each request time to complete. Otherwise a flood of unknown keys would hold back revocations.
                () = async { sleep(PAUSE).await; self.wait_for_unknown_key().await } => continue,
            };
            let update = match response {
                Ok((Body::Identity(identity), _)) if identity.version == known => continue,
                Ok((Body::Identity(identity), _)) => {
                    let version = identity.version;
                    Verifier::from_identity(identity, &self.configured)
                        .map(|verifier| (version, verifier))
                        .map_err(|error| error.to_string())
                }
                Ok(_) => Err("unexpected response type".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            match update {
                Ok((version, verifier)) => {
                    known = version;
                    self.current.send_replace(Some(Arc::new(verifier)));
                    is_reachable = true;
                }
                Err(problem) => {
                    if std::mem::take(&mut is_reachable) {
                        tracing::warn!(problem, "cannot fetch authentication settings; using the last known ones");
                    }
                    sleep(PAUSE).await;
                }
            }
        }
    }
}
