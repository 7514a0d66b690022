//! Producer epochs: where they come from, and how one is requested from the leader.

use arqon_proto::wire;
use bytes::Bytes;
use tokio::time::Instant;
use wire::frame::Body;

use crate::{
    error::Error,
    transport::{connection::Connection, router::Target},
};

/// The identity of a producer whose batches get sequence numbers when they are sent.
pub(crate) struct Sequencing {
    pub(crate) id: [u8; 16],
    pub(crate) epoch: u32,
    pub(crate) epoch_source: EpochSource,
    /// The first failed batch stops the producer, so that nothing is stored after a missing batch.
    pub(crate) stops_on_failure: bool,
}

/// Where a producer's epochs come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EpochSource {
    /// A local counter: no other producer uses the id.
    Local,
    /// Assigned by the broker, because other producers may use or have used the id.
    Broker {
        /// If set, a later producer fences this one, so the epoch is requested once, at startup. Otherwise this
        /// producer continues alongside the later one under a new epoch.
        stops_when_fenced: bool,
    },
}

/// Requests an epoch from the leader.
pub(super) async fn request_epoch(
    connection: &Connection,
    target: &Target,
    id: [u8; 16],
    deadline: Instant,
) -> Result<u32, Error> {
    let Target::Leader { topic, partition } = target else { return Err(Error::unexpected("the leader")) };
    let producer_id = Bytes::copy_from_slice(&id);
    let open = wire::Produce { topic: topic.clone(), partition: *partition, producer_id, ..Default::default() };
    match connection.exchange(Body::Produce(open), &[], deadline).await? {
        (Body::Produced(produced), _) => Ok(produced.producer_epoch),
        (Body::Error(error), _) => Err(error.into()),
        _ => Err(Error::unexpected("the leader")),
    }
}
