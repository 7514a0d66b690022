//! Broker connections and health checks. A hung broker still accepts connections, so without the checks every new
//! session would wait for it.

use std::{fs, path::PathBuf, time::Duration};

use antidote::Mutex;
use arqon_sdk::{Client, Credentials, Error, Options, SharedConnections};
use futures_util::future::join_all;
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use crate::{Config, ConfigError, metrics::Metrics, tls::Certificates};

/// A broker that does not complete the handshake within this time is skipped.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between health checks, however many sessions start.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Brokers {
    /// Set if the Shield has its own token.
    connections: Option<SharedConnections>,
    /// Brokers that did not respond to the last check.
    unresponsive: Mutex<Vec<String>>,
    health_check: Semaphore,
}

impl Brokers {
    /// # Errors
    /// `spine.token_file` does not contain a token.
    pub(crate) fn new(config: &Config, tls: &Certificates) -> Result<Self, ConfigError> {
        let config_error = |problem: String| ConfigError { key: "spine.token_file".to_owned(), problem };
        let share = |file: &PathBuf| {
            let token =
                fs::read_to_string(file).map_err(|error| config_error(format!("{}: {error}", file.display())))?;
            if token.trim().is_empty() {
                return Err(config_error(format!("{}: the file is empty; expected a token", file.display())));
            }
            let (options, credentials) = tls.trust(config.options("", "itself"), Credentials::token_file(file));
            SharedConnections::new(&options, &credentials).map_err(|error| config_error(error.to_string()))
        };
        let connections = config.spine.token_file.as_ref().map(share).transpose()?;
        Ok(Self { connections, unresponsive: Mutex::default(), health_check: Semaphore::new(1) })
    }

    /// Creates the SDK client for a new session.
    ///
    /// # Errors
    /// The options are invalid.
    pub(crate) fn client(&self, mut options: Options, credentials: Credentials) -> Result<Client, Error> {
        self.skip_unresponsive(&mut options);
        match &self.connections {
            Some(connections) => connections.client(options, credentials),
            None => Client::lazy_with(options, credentials),
        }
    }

    /// Removes unresponsive brokers, provided that at least one broker remains.
    fn skip_unresponsive(&self, options: &mut Options) {
        let unresponsive = self.unresponsive.lock();
        if options.servers.iter().any(|server| !unresponsive.contains(server)) {
            options.servers.retain(|server| !unresponsive.contains(server));
        }
    }

    /// Checks each broker with a handshake using `options`, unless a check is running. A rejection counts as a
    /// response.
    pub(crate) async fn check_health(&self, options: Options, metrics: &Metrics) {
        let Ok(_permit) = self.health_check.try_acquire() else { return };
        let handshakes =
            options.servers.iter().map(|server| {
                let single_broker = Options { servers: vec![server.clone()], ..options.clone() };
                async move {
                    timeout(HANDSHAKE_TIMEOUT, Client::probe(single_broker)).await.is_err().then(|| server.clone())
                }
            });
        let unresponsive: Vec<_> = join_all(handshakes).await.into_iter().flatten().collect();
        metrics.silent_brokers.set(unresponsive.len() as i64);
        *self.unresponsive.lock() = unresponsive;
        sleep(CHECK_INTERVAL).await;
    }
}
