//! The members' results that a pipeline replay passes to a follow-up job, since no queue has those members.
//!
//! `arqonbus-replay-members` has them as length-delimited `Event` messages in base64, or names an artifact with these.

use std::sync::Arc;

use arqon_proto::{
    AFTER_HEADER, ArtifactName, JoinedJobs, LARGE_PAYLOAD_HEADER, limits::HEADER_VALUE_SIZE_MAX,
    provenance::REPLAY_MEMBERS_HEADER, results_topic_of, wire,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use prost::Message;

use super::results::Results;
use crate::{consumer::payloads::ResolvePayload, error::Error, event::Event, transport::router::Router};

/// No topic has this id, so the members are never mistaken for live jobs.
pub(super) const TOPIC_ID: &[u8] = &[0xff; 16];
/// Beyond any log, like the offsets of a load test's samples.
const OFFSET_FIRST: u64 = 1 << 48;

/// Encodes results whose `topic` is their queue.
pub(crate) fn encode(members: &[Event]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for member in members {
        let mut result = wire::Event { topic: results_topic_of(&member.topic), ..wire::Event::from(member.clone()) };
        result.cause.get_or_insert_default().set_outcome(member.outcome().into());
        encoded.extend_from_slice(&result.encode_length_delimited_to_vec());
    }
    encoded
}

/// The header's value, unless the results need an artifact.
pub(crate) fn inline(encoded: &[u8]) -> Option<String> {
    (encoded.len() <= HEADER_VALUE_SIZE_MAX / 4 * 3).then(|| STANDARD.encode(encoded))
}

/// Makes `job` the follow-up of `members`, whose results `header` holds or names.
pub(crate) fn attach(mut job: Event, members: &[Event], header: String) -> Event {
    let joined = JoinedJobs {
        topic: members.first().unwrap_or(&job).topic.to_string(),
        topic_id: Bytes::from_static(TOPIC_ID),
        jobs: (OFFSET_FIRST..).take(members.len()).map(|offset| (0, offset)).collect(),
    };
    job.headers.retain(|name, _| !name.starts_with(AFTER_HEADER));
    job.headers.extend(joined.to_headers());
    job.headers.insert(REPLAY_MEMBERS_HEADER.to_owned(), header);
    job
}

/// The `count` results that `header` holds or names.
pub(super) async fn load(
    router: &Arc<Router>,
    results: &Results,
    header: &str,
    count: usize,
) -> Result<Vec<Event>, Error> {
    let encoded = content_of(router, results.resolve_payload, header).await?;
    let members = encoded.and_then(decode).filter(|members| members.len() == count);
    members.ok_or_else(|| Error::invalid(REPLAY_MEMBERS_HEADER, format!("does not hold the results of {count} jobs")))
}

/// What a header holds in base64, or names as an artifact. `None` if it does neither.
pub(crate) async fn content_of(
    router: &Arc<Router>,
    resolve_payload: ResolvePayload,
    header: &str,
) -> Result<Option<Bytes>, Error> {
    if header.parse::<ArtifactName>().is_err() {
        return Ok(STANDARD.decode(header).ok().map(Bytes::from));
    }
    let headers = [(LARGE_PAYLOAD_HEADER.to_owned(), header.to_owned())].into();
    Ok(Some(resolve_payload(router.clone(), Event { headers, ..Event::default() }).await?.payload))
}

fn decode(mut encoded: Bytes) -> Option<Vec<Event>> {
    let mut members = Vec::new();
    while !encoded.is_empty() {
        members.push(Event::from(wire::Event::decode_length_delimited(&mut encoded).ok()?));
    }
    Some(members)
}

#[cfg(test)]
mod tests {
    use arqon_proto::AFTER_TIMEOUT_HEADER;

    use super::*;

    fn member(payload: &'static str) -> Event {
        Event { topic: "embed.jobs".into(), time_ms: 1, payload: payload.into(), ..Event::default() }
    }

    #[test]
    fn members_arrive_as_results_in_their_order() {
        let encoded = Bytes::from(encode(&[member("1"), member(r#"{"error":"no"}"#)]));
        let members = decode(encoded.clone()).unwrap();
        assert!(members.iter().all(Event::is_result));
        assert_eq!(Vec::from_iter(members.iter().map(Event::job_error)), [None, Some("no".to_owned())]);
        assert_eq!(decode(encoded.slice(..encoded.len() - 1)), None);
    }

    #[test]
    fn a_replayed_follow_up_names_no_live_job() {
        let live = JoinedJobs { topic: "embed.jobs".into(), topic_id: "live".into(), jobs: vec![(0, 7), (1, 9)] };
        let mut job = Event { headers: live.to_headers().into_iter().collect(), ..Event::default() };
        job.headers.insert(AFTER_TIMEOUT_HEADER.to_owned(), "1".to_owned());
        let job = attach(job, &[member("1")], String::new());
        let replayed = JoinedJobs { topic_id: Bytes::from_static(TOPIC_ID), jobs: vec![(0, OFFSET_FIRST)], ..live };
        assert_eq!(job.joined_jobs().unwrap(), Some(replayed));
        assert!(!job.headers.contains_key(AFTER_TIMEOUT_HEADER));
    }
}
