//! Hedged requests, which reach a new leader before the connection to a frozen one has timed out.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire::{self, frame::Body};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::Router;
use crate::{error::Error, options::Address};

/// Keeps a gateway from polling in a tight loop while a server fails, or servers disagree about a stop.
const POLL_PAUSE: Duration = Duration::from_millis(200);

impl Router {
    /// The configured servers and the replicas of a topic, without duplicates.
    pub(crate) fn servers_of(&self, topic: &wire::TopicDescription) -> Vec<Address> {
        let replicas = topic.partitions.iter().flat_map(|partition| &partition.replica_addresses);
        let mut servers = self.seeds().to_vec();
        for replica in replicas.filter(|_| !self.is_websocket()).map(|address| Address::Tcp(address.clone())) {
            if !servers.contains(&replica) {
                servers.push(replica);
            }
        }
        servers
    }

    /// Forwards a gateway's poll to all servers, as a Shield must, so that a frozen one delays no emergency stop.
    pub(crate) async fn watch_stop_hedged(&self, watch: &wire::WatchStop) -> Result<(Body, Bytes), Error> {
        let until = Instant::now() + Duration::from_millis(watch.wait_ms.into());
        let mut polls: FuturesUnordered<_> =
            self.seeds().iter().map(|it| self.watch_stop_at(it, watch, until)).collect();
        let mut response = Err(Error::Closed);
        while response.is_err()
            && let Some(next) = polls.next().await
        {
            response = next;
        }
        response
    }

    async fn watch_stop_at(
        &self,
        server: &Address,
        watch: &wire::WatchStop,
        until: Instant,
    ) -> Result<(Body, Bytes), Error> {
        let is_new = |stop: &wire::OperatorStop| stop.now && watch.latches.iter().all(|latch| latch.id != stop.id);
        loop {
            let request = Body::WatchStop(watch.clone().into());
            let deadline = until + self.options.attempt_timeout;
            let response = match async { self.connection(server).await?.exchange(request, &[], deadline).await }.await {
                Ok((Body::Error(error), _)) => Err(error.into()),
                response => response,
            };
            if !matches!(&response, Ok((Body::StopStatus(status), _)) if status.stop.as_ref().is_some_and(is_new)) {
                sleep(POLL_PAUSE).await;
            }
            if response.is_ok() || Instant::now() >= until {
                return response;
            }
        }
    }

    /// Dispatches a renewal. While it has no response, also sends it to each of `servers` at `interval`.
    pub(crate) async fn renew_hedged(
        self: &Arc<Self>,
        renew: wire::Renew,
        servers: &[Address],
        interval: Duration,
    ) -> Result<(Body, Bytes), Error> {
        let mut hedges: FuturesUnordered<_> = servers.iter().map(|it| self.renew_at(it, &renew, interval)).collect();
        tokio::select! {
            biased;
            response = self.dispatch(Body::Renew(renew.clone()), &[]) => response,
            Some(response) = hedges.next() => Ok(response),
        }
    }

    /// Returns once `server` has committed the renewal, which makes it the known leader.
    async fn renew_at(&self, server: &Address, renew: &wire::Renew, interval: Duration) -> (Body, Bytes) {
        loop {
            sleep(interval).await;
            let Ok(connection) = self.connection(server).await else { continue };
            let deadline = Instant::now() + self.options.attempt_timeout;
            let response = connection.exchange(Body::Renew(renew.clone()), &[], deadline).await;
            if let Ok(response @ (Body::Settled(_), _)) = response {
                if let Address::Tcp(leader) = server {
                    self.topic_slot(&renew.topic).leaders.lock().insert(renew.partition, leader.clone());
                }
                return response;
            }
        }
    }
}
