//! Code common to all shims. A shim is an operator that forwards jobs to a service that does not know about the bus.
//!
//! ```text
//!   genesis.jobs ── lease ──► shim ── request ──► worker
//!   genesis.results ◄─ result + token ─┘ ◄─ answer ──┘
//! ```

pub(crate) mod client;
pub(crate) mod compression;
pub(crate) mod config;
pub(crate) mod delivery;
pub(crate) mod extra_keys;
pub(crate) mod headers;
pub(crate) mod message;
pub(crate) mod operator;
pub(crate) mod outages;
mod rejections;
mod rig;
pub(crate) mod rig_keys;
pub(crate) mod statuses;

use std::{net::SocketAddr, pin::pin};

use arqon_proto::{limits, wire};
use arqon_sdk::{Client, Credentials, Options};

use crate::{Error, ExtraKeys, Metrics, RigKeys, admin::Admin, check_registration, framework};
use operator::{ShimOperator, Worker};
use rig::ShimRig;

/// A shim whose configuration has been checked and whose admin address is bound.
pub struct Shim<W: Worker> {
    config: W::Config,
    rig: RigKeys,
    registration: wire::OperatorRegistration,
    credentials: Credentials,
    operator: ShimOperator<W>,
    metrics: Metrics,
    admin: Option<Admin>,
}

impl<W: Worker> std::fmt::Debug for Shim<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}Shim({:?})", W::PROTOCOL, self.config)
    }
}

impl<W: Worker> Shim<W> {
    /// Validates `config`, reads the files it names and binds the admin address. Does not contact the bus or an HTTP
    /// worker. A gRPC service, if reachable, is asked to describe its method.
    ///
    /// # Errors
    /// A key is invalid, there is no token, the admin address cannot be bound, or the service does not match `config`.
    pub async fn bind(config: W::Config) -> Result<Self, Error> {
        Self::bind_with_rig(config, RigKeys::default()).await
    }

    /// Like [`Self::bind`], with the keys for an exclusive queue.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub async fn bind_with_rig(config: W::Config, rig: RigKeys) -> Result<Self, Error> {
        Self::bind_with_extra(config, ExtraKeys { app: None, rig }).await
    }

    /// Like [`Self::bind`], with all keys of a file.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub async fn bind_with_extra(config: W::Config, extra: ExtraKeys) -> Result<Self, Error> {
        let ExtraKeys { app, rig } = extra;
        let mut operator = ShimOperator::<W>::new(&config)?;
        let shared = config.as_ref();
        rig.check(shared)?;
        let registration = wire::OperatorRegistration { app: app.unwrap_or_default(), ..shared.registration() };
        check_registration(&registration)?;
        operator.worker.set_hook(&rig).await?;
        let credentials = shared.credentials()?;
        let metrics = operator.metrics.clone();
        let admin = shared.admin_keys().bind(metrics.clone()).await?;
        operator.worker.check().await?;
        Ok(Self { config, rig, registration, credentials, operator, metrics, admin })
    }

    /// The bound address of the metrics and health endpoints.
    #[must_use]
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(|admin| admin.address)
    }

    /// The shim's metrics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    /// Processes jobs until `shutdown` resolves, then drains running jobs.
    ///
    /// # Errors
    /// No server is reachable at startup, a topic does not exist, or the bus permanently rejects this operator.
    pub async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
        tracing::info!(config = ?self.config, "{} shim", W::PROTOCOL);
        let config = self.config.as_ref();
        let mut sdk = Options::new(config.servers.clone(), "");
        let protocol = W::PROTOCOL.to_ascii_lowercase();
        sdk.client_name = format!("arqon-{protocol}-shim/{} {}", env!("CARGO_PKG_VERSION"), config.operator_id);
        let registration = self.registration;
        let mut options = config.options(self.metrics);
        let work = async {
            let mut shutdown = pin!(shutdown);
            let connect = async {
                let client = Client::connect_with(sdk, self.credentials).await?;
                client.describe_topic(&config.jobs_topic).await.map(|queue| (client, queue))
            };
            let (client, queue) = tokio::select! {
                () = &mut shutdown => return Ok(()),
                connected = connect => connected?,
            };
            if config.results_topic.is_none() && !queue.results_topic.is_empty() {
                options.results_topic = queue.results_topic;
            }
            if !queue.queue.is_some_and(|settings| settings.large_payloads) {
                self.operator.worker.limit_responses(limits::PAYLOAD_SIZE_MAX);
            }
            if !queue.exclusive {
                self.rig.check_unset(&config.jobs_topic)?;
                return framework::run(&client, registration, options, self.operator, shutdown).await;
            }
            self.operator.worker.set_exclusive()?;
            // Readiness is then checked after each job, and not during it.
            options.parallelism = 1;
            let rig = ShimRig::new(self.operator, config, &self.rig);
            framework::run_rig(&client, registration, options, rig, shutdown).await
        };
        let mut work = pin!(work);
        let Some(admin) = self.admin else { return work.await };
        tokio::select! {
            ended = &mut work => ended,
            // The admin listener has stopped. Keep processing jobs without it.
            () = admin.serve() => work.await,
        }
    }
}
