//! Checks a client's expected topic id, to detect that a topic was deleted and re-created under the same name.

use arqon_spine_core::error::{Error, ErrorKind, error};

use super::{MetadataState, Topic};

/// Retry delay, in milliseconds, when this node does not know the client's expected topic or replay yet.
pub(super) const RETRY_AFTER_MS: u32 = 50;

/// The identity of a topic partition as a client last saw it.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedTopic<'a> {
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
    pub fn is_expected(&self, expected: ExpectedTopic<'_>) -> bool {
        let recoveries = || self.partitions.get(expected.partition as usize).map_or(0, |at| at.recoveries);
        expected.topic_id.is_empty() || (self.uuid() == expected.topic_id && recoveries() == expected.recoveries)
    }
}

impl MetadataState {
    /// Checks that the topic `name` has the expected id and that the partition has lost no data since.
    ///
    /// # Errors
    /// TOPIC_RECREATED; OVERLOADED if this node's metadata is too far behind to decide.
    pub fn check_expected(&self, tenant: &str, name: &str, expected: ExpectedTopic<'_>) -> Result<(), Error> {
        if expected.topic_id.is_empty() {
            return Ok(());
        }
        let behind = || {
            error(
                ErrorKind::Overloaded,
                format!("this node does not know the current topic {name:?} yet; retry shortly"),
            )
            .retry_after(RETRY_AFTER_MS)
        };
        let gone = |message: String| error(ErrorKind::TopicRecreated, message).about(name);
        let topic = self.topic(tenant, name);
        if topic.is_some_and(|topic| topic.is_expected(expected)) {
            return Ok(());
        }
        let Some(topic) = topic.filter(|topic| topic.uuid() == expected.topic_id) else {
            // The first 8 bytes of the UUID are the topic number. Numbers are allocated in order, so a number that this
            // node has not reached belongs to a topic whose creation it has not applied yet.
            let topic_number = expected.topic_id.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            // The restore may have finished on other nodes. A check of only the id has no count to compare.
            let is_returning = self.restore_of(topic_number).is_some_and(|restore| {
                restore.tenant == tenant
                    && (expected.partition == u32::MAX || expected.recoveries >= restore.recoveries)
            });
            return Err(match self.topic(tenant, name) {
                _ if topic_number >= self.next_topic || is_returning => behind(),
                Some(_) => gone(format!("topic {name:?} was deleted and re-created, and its offsets have restarted")),
                None => gone(format!("topic {name:?} was deleted")),
            });
        };
        let known_recoveries = topic.partitions.get(expected.partition as usize).map_or(0, |at| at.recoveries);
        if known_recoveries < expected.recoveries {
            return Err(behind());
        }
        let partition = expected.partition;
        let message = format!(
            "partition {partition} of {name:?} was restored from a backup or recovered from a lost quorum; offsets may \
             have been reused"
        );
        Err(gone(message))
    }
}
