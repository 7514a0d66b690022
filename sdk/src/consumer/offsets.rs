//! Start positions, and how they are resolved to offsets.

use arqon_proto::wire;
use bytes::Bytes;
use wire::{frame::Body, list_offsets::At};

use crate::{
    error::Error,
    transport::{fetch::read_target, router::Router},
};

/// A position in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum From {
    /// The earliest retained record.
    #[default]
    Earliest,
    /// After the last record.
    Latest,
    /// This offset.
    Offset(u64),
    /// The first record appended at or after this time, in ms since 1970.
    Time(u64),
}

impl From {
    /// Whether this means the oldest retained record, of all or since some time.
    pub(super) fn is_oldest(self) -> bool {
        matches!(self, Self::Earliest | Self::Time(_))
    }
}

/// The expected topic id and partition recovery count. The default matches any.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ExpectedTopic {
    pub(crate) topic_id: Bytes,
    pub(crate) recoveries: u32,
}

pub(crate) async fn list_offsets(
    router: &Router,
    topic: &str,
    partition: u32,
    from: From,
    node: Option<u64>,
    expected: ExpectedTopic,
) -> Result<u64, Error> {
    let at = match from {
        From::Earliest => At::Earliest(true),
        From::Latest => At::Latest(true),
        From::Time(time_ms) => At::TimeMs(time_ms),
        From::Offset(offset) => return Ok(offset),
    };
    let (target, any_replica) = read_target(topic, partition, node, false);
    let ExpectedTopic { topic_id, recoveries } = expected;
    let at = Some(at);
    let request = wire::ListOffsets { topic: topic.to_owned(), partition, at, any_replica, topic_id, recoveries };
    let what = format!("list offsets of {topic}/{partition}");
    match router.request(&target, &Body::ListOffsets(request), &[], 0, &what).await? {
        (Body::OffsetsListed(listed), _) => Ok(listed.offset),
        _ => Err(Error::unexpected(&what)),
    }
}
