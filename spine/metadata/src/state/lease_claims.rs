//! Checks that the topic and the replay named in a lease token still accept the job's result.

use arqon_proto::wire::{self, ReplayPhase};
use arqon_spine_core::error::{Error, ErrorKind, error};

use super::{ExpectedTopic, MetadataState, topic_identity::RETRY_AFTER_MS};

impl MetadataState {
    /// Checks that a result may still be written for the job in a lease token.
    ///
    /// # Errors
    /// LEASE_LOST if its topic was deleted, its partition was unsafely recovered, or its replay was cancelled or
    /// deleted; OVERLOADED if this node's metadata is too far behind to decide.
    pub fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        // Until the cluster has `Feature::TopicIds`, topics are known by name only: nothing is checked.
        if self.identified_from == 0 {
            return Ok(());
        }
        self.check_replay(claims)?;
        let tenant = &claims.tenant;
        let name = &claims.topic;
        if claims.topic_id.is_empty() {
            // The token predates topic ids, so it refers to a topic from that time.
            return match self.topic(tenant, name) {
                Some(topic) if !topic.is_identified => Ok(()),
                _ => Err(lease_lost(claims, "its topic was deleted")),
            };
        }
        let expected =
            ExpectedTopic { topic_id: &claims.topic_id, partition: claims.partition, recoveries: claims.recoveries };
        self.check_expected(tenant, name, expected).map_err(|error| match error.kind {
            ErrorKind::TopicRecreated => lease_lost(claims, &error.message),
            _ => error,
        })
    }

    /// A replay that was cancelled or deleted accepts no more results.
    fn check_replay(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        if claims.replay_id.is_empty() {
            return Ok(());
        }
        let (name, number) = claims.replay_id.rsplit_once('@').unwrap_or_default();
        let number = number.parse::<u64>().unwrap_or(0);
        if number >= self.next_replay() {
            let message = "this node does not know the replay yet; retry shortly";
            return Err(error(ErrorKind::Overloaded, message).retry_after(RETRY_AFTER_MS));
        }
        let accepts_results =
            |replay: &wire::ReplayState| replay.number == number && replay.phase() != ReplayPhase::Cancelled;
        match self.replay(&claims.tenant, name) {
            Ok(replay) if accepts_results(replay) => Ok(()),
            _ => Err(lease_lost(claims, "its replay was cancelled or deleted")),
        }
    }
}

fn lease_lost(claims: &wire::LeaseClaims, reason: &str) -> Error {
    let message =
        format!("the lease of job {} of {}/{} is lost: {reason}", claims.offset, claims.topic, claims.partition);
    error(ErrorKind::LeaseLost, message).about("lease_tokens")
}
