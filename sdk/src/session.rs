//! The state that a client shares with the workers, artifacts and streams that it opens.

use std::sync::Arc;

use arqon_proto::{Compression, JoinedJobs, wire};
use bytes::Bytes;

use crate::{
    consumer::payloads::{PayloadLoader, ResolvePayload},
    error::{Error, invalid_name},
    interlock::Interlocks,
    jobs::{handle::JobHandle, joined::JoinedOutcomes, results::Results},
    producer::{
        Producer, ProducerOptions,
        lane::{Lanes, Submitted},
    },
    silence::Silencers,
    transport::router::Router,
};

/// One client's connections, produce lanes and result readers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) router: Arc<Router>,
    pub(crate) interlocks: Arc<Interlocks>,
    pub(crate) silencers: Arc<Silencers>,
    /// Overrides the topics' default compression.
    pub(crate) compression: Option<Compression>,
    lanes: Arc<Lanes>,
    results: Arc<Results>,
}

impl Session {
    pub(crate) fn new(router: Arc<Router>, resolve_payload: ResolvePayload, resolve_result: ResolvePayload) -> Self {
        let results = Arc::new(Results::new(resolve_payload, resolve_result));
        Self {
            router,
            interlocks: Arc::default(),
            silencers: Arc::default(),
            compression: None,
            lanes: Arc::default(),
            results,
        }
    }

    pub(crate) fn resolve_payload(&self) -> ResolvePayload {
        self.results.resolve_payload
    }

    pub(crate) fn payload_loader(&self) -> Arc<PayloadLoader> {
        PayloadLoader::new(self.router.clone(), self.results.resolve_payload)
    }

    /// Opens a producer. With `stops_on_failure`, nothing is written after the first failed event.
    pub(crate) async fn producer(
        &self,
        topic: &str,
        options: ProducerOptions,
        stops_on_failure: bool,
    ) -> Result<Producer, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        let description = self.router.describe_with_retries(topic).await?;
        Producer::open(
            self.router.clone(),
            self.results.clone(),
            &description,
            options,
            self.compression,
            stops_on_failure,
        )
    }

    /// Queues one encoded batch behind the earlier ones for its partition.
    pub(crate) async fn submit(&self, produce: wire::Produce, batch: Bytes) -> Result<Submitted, Error> {
        self.lanes.submit(&self.router, produce, batch, false).await
    }

    /// Like [`Self::submit`], on behalf of a gateway's client.
    pub(crate) async fn relay(&self, produce: wire::Produce, batch: Bytes) -> Result<Submitted, Error> {
        self.lanes.submit(&self.router, produce, batch, true).await
    }

    pub(crate) fn joined_outcomes(&self, joined: JoinedJobs) -> JoinedOutcomes {
        JoinedOutcomes::new(self.router.clone(), self.results.clone(), joined)
    }

    /// A handle to a published job. `time_ms` is its append time, or 0 if unknown.
    pub(crate) fn job(&self, topic: Arc<str>, partition: u32, offset: u64, time_ms: u64) -> JobHandle {
        JobHandle::new(self.router.clone(), self.results.clone(), topic, partition, offset, time_ms)
    }
}
