//! The clients of a run. Except for the workers, they run on a machine that never fails.

pub mod append;
pub mod archive;
pub mod circuit;
pub mod group;
pub mod leases;
pub mod members;
pub mod metadata;
pub mod no_retry;
pub mod queue;
pub mod queue_checks;
pub mod quotas;
pub mod resend;
pub mod service;
pub mod tail;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_proto::wire::{self, control_client::ControlClient};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, transport::Endpoint};

use crate::{cluster::Access, random::Random};

/// Timeout of a control plane request.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// Signals the clients of a run to stop.
#[derive(Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Sets the flag. Clients start no new work.
    pub fn set(&self) {
        self.0.store(true, Relaxed);
    }

    /// Whether the flag is set.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Percentage of runs with light load.
const LIGHT_PERCENT: u64 = 25;
/// Percentage of runs with light or heavy load.
const HEAVY_PERCENT: u64 = 35;

/// The producers' load level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadLevel {
    /// Many requests are always in flight. These runs cost the most CPU, so they are rare.
    Heavy,
    /// Writes are continuous.
    Steady,
    /// Partitions are idle for seconds, so the state after a write persists for a while.
    Light,
}

impl LoadLevel {
    /// Draws a load level.
    pub(crate) fn draw(random: &mut Random) -> Self {
        match random.range(0..100) {
            0..LIGHT_PERCENT => Self::Light,
            LIGHT_PERCENT..HEAVY_PERCENT => Self::Heavy,
            _ => Self::Steady,
        }
    }

    /// Mean time between two sends, in ms.
    pub(crate) fn gap_ms(self, random: &mut Random) -> u64 {
        *random.pick(match self {
            Self::Heavy => &[20, 60, 200],
            Self::Steady => &[80, 250, 600],
            Self::Light => &[400, 1_500, 1_500],
        })
    }
}

pub(crate) async fn pause(random: &mut Random, ms: std::ops::Range<u64>) {
    sleep(Duration::from_millis(random.range(ms))).await;
}

pub(crate) type Control = ControlClient<tonic::transport::Channel>;

/// Sends one request to the control plane of the node at `index`.
pub(crate) async fn call_control<T>(
    access: &Access,
    index: usize,
    request: impl AsyncFnOnce(Control) -> Result<T, Status>,
) -> Result<T, Status> {
    let unreachable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
    let call = async {
        let endpoint = Endpoint::from_shared(access.control(index)).map_err(unreachable)?;
        request(ControlClient::new(endpoint.connect().await.map_err(unreachable)?)).await
    };
    timeout(CONTROL_TIMEOUT, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")))
}

/// Wraps `message` in a request with the token.
pub(crate) fn authorized<T>(access: &Access, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Ok(value) = access.bearer().parse() {
        request.metadata_mut().insert("authorization", value);
    }
    request
}

/// Creates a topic, trying each node in turn until it exists.
pub async fn create_topic(access: &Access, config: wire::TopicConfig) {
    for index in 0.. {
        let request = wire::CreateTopicRequest { config: Some(config.clone()) };
        let created =
            call_control(access, index, async |mut control| control.create_topic(authorized(access, request)).await)
                .await;
        match created {
            Ok(_) => return,
            Err(status) if status.code() == Code::AlreadyExists => return,
            Err(status) => tracing::debug!("cannot create {}: {}", config.name, status.message()),
        }
        sleep(Duration::from_millis(300)).await;
    }
}
