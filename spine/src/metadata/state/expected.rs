//! Checks a client's expected topic id, to detect that a topic was deleted and re-created under the same name.

use arqon_proto::wire::{self, ReplayPhase};

use super::{MetadataState, Topic};
use crate::error::{Error, Why, error};

/// Retry delay, in milliseconds, when this node does not know the client's expected topic yet.
const RETRY_AFTER_MS: u32 = 50;

/// The identity of a topic partition as a client last saw it.
#[derive(Clone, Copy, Debug)]
pub struct Meant<'a> {
    /// See [`super::Topic::uuid`]; empty if the sender does not know topic ids.
    pub topic_id: &'a [u8],
    /// The partition index.
    pub partition: u32,
    /// How often the partition had permanently lost its quorum.
    pub recoveries: u32,
}

impl Topic {
    /// Whether this topic matches the expected identity, if one was given.
    #[must_use]
    pub fn is_expected(&self, expected: Meant<'_>) -> bool {
        let recoveries = || self.partitions.get(expected.partition as usize).map_or(0, |at| at.recoveries);
        expected.topic_id.is_empty() || (self.uuid() == expected.topic_id && recoveries() == expected.recoveries)
    }
}

impl MetadataState {
    /// Checks that the topic `name` has the expected id and that the partition has lost no data since.
    ///
    /// # Errors
    /// TOPIC_RECREATED; OVERLOADED if this node's metadata is too far behind to decide.
    pub fn check_expected(&self, tenant: &str, name: &str, expected: Meant<'_>) -> Result<(), Error> {
        if expected.topic_id.is_empty() {
            return Ok(());
        }
        let behind = || {
            error(Why::Overloaded, format!("this node does not know the current topic {name:?} yet; retry shortly"))
                .retry_after(RETRY_AFTER_MS)
        };
        let gone = |message: String| error(Why::TopicRecreated, message).about(name);
        let topic = self.topic(tenant, name);
        if topic.is_some_and(|topic| topic.is_expected(expected)) {
            return Ok(());
        }
        let Some(topic) = topic.filter(|topic| topic.uuid() == expected.topic_id) else {
            let number = expected.topic_id.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            return Err(match self.topic(tenant, name) {
                _ if number >= self.next_topic => behind(),
                Some(_) => gone(format!("topic {name:?} was deleted and re-created, and its offsets have restarted")),
                None => gone(format!("topic {name:?} was deleted")),
            });
        };
        let known = topic.partitions.get(expected.partition as usize).map_or(0, |at| at.recoveries);
        if known < expected.recoveries {
            return Err(behind());
        }
        let partition = expected.partition;
        let message = format!(
            "partition {partition} of {name:?} permanently lost its quorum and was recovered; offsets may \
             have been reused"
        );
        Err(gone(message))
    }

    /// Checks that a result may still be written for the job in a lease token.
    ///
    /// # Errors
    /// LEASE_LOST if its topic was deleted; OVERLOADED if this node's metadata is too far behind to decide.
    pub fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        if self.identified_from == 0 {
            return Ok(());
        }
        self.check_replay(claims)?;
        let (tenant, name) = (&claims.tenant, &claims.topic);
        if claims.topic_id.is_empty() {
            // The token predates topic ids, so it refers to a topic from that time.
            return match self.topic(tenant, name) {
                Some(topic) if !topic.is_identified => Ok(()),
                _ => Err(lost(claims, "its topic was deleted")),
            };
        }
        let expected = Meant { topic_id: &claims.topic_id, partition: claims.partition, recoveries: claims.recoveries };
        self.check_expected(tenant, name, expected).map_err(|error| match error.why {
            Why::TopicRecreated => lost(claims, &error.message),
            _ => error,
        })
    }
}

impl MetadataState {
    /// A replay that was cancelled or deleted takes no more results.
    fn check_replay(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        if claims.replay_id.is_empty() {
            return Ok(());
        }
        let (name, number) = claims.replay_id.rsplit_once('@').unwrap_or_default();
        let number = number.parse::<u64>().unwrap_or(0);
        if number >= self.next_replay() {
            let message = "this node does not know the replay yet; retry shortly";
            return Err(error(Why::Overloaded, message).retry_after(RETRY_AFTER_MS));
        }
        let is_there = |replay: &wire::ReplayState| replay.number == number && replay.phase() != ReplayPhase::Cancelled;
        match self.replay(&claims.tenant, name) {
            Ok(replay) if is_there(replay) => Ok(()),
            _ => Err(lost(claims, "its replay has ended")),
        }
    }
}

fn lost(claims: &wire::LeaseClaims, reason: &str) -> Error {
    let message =
        format!("the lease of job {} of {}/{} is lost: {reason}", claims.offset, claims.topic, claims.partition);
    error(Why::LeaseLost, message).about("lease_tokens")
}
