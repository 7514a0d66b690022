//! A client that may only publish to a queue lists and cancels only the jobs of its own subject.
//!
//! Only its jobs record their submitter, so that those of other clients need no stamps.

use arqon_proto::{Feature, Need, Session, TopicClass, Verb, submitter_of};
use arqon_spine_core::error::Error;

use super::job_stamps::read_job_stamp;
use crate::Replica;

/// The submitter to whose jobs `session` is limited, or `None` if it has access to all.
pub(crate) fn limited_to(replica: &Replica, session: &Session) -> Option<u64> {
    let topic = &replica.topic;
    let is_limited = replica.class == TopicClass::Jobs
        && !session.executes_any()
        && !session.allows_some_group(Verb::Admin, &topic.name)
        && !Need::Read(&topic.name).is_met_by(session)
        && !Need::Read(&topic.results_topic).is_met_by(session)
        && replica.settings().format >= Feature::JobSubmitters.format();
    is_limited.then(|| submitter_of(&session.subject))
}

/// Whether the job with the original offset `first` is retained, and `submitter` did not submit it.
pub(crate) async fn is_foreign(replica: &Replica, first: u64, submitter: u64) -> Result<bool, Error> {
    let current = replica.machine.lock().state.jobs().current_offset(first);
    Ok(current >= replica.log_start().0 && read_job_stamp(replica, current).await?.submitter != submitter)
}
