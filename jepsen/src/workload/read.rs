//! Readers that poll during the faults.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{Client, Consumer, ConsumerOptions, Error, From, wire::ErrorCode};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{Shared, error_text, key};
use crate::history::{Kind, Line, Value};

/// Maximum values per poll.
pub(super) const POLL_COUNT_MAX: usize = 500;
/// Duration of one poll.
const POLL_TIME: Duration = Duration::from_millis(250);
/// Delay before a reader starts from the beginning again.
const REWIND_PAUSE: Duration = Duration::from_secs(3);
/// Delay before a reader retries after an error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Classifies a read error. It is `fail` only if the server responded or the client rejected the request. A timeout or
/// lost connection is unknown, even though reads have no effect.
pub(super) fn kind_of(error: &Error) -> Kind {
    match error {
        Error::Server { code: ErrorCode::UnknownOutcome, .. } => Kind::Info,
        Error::Server { .. } | Error::Invalid { .. } | Error::Gap { .. } | Error::BadData { .. } => Kind::Fail,
        _ => Kind::Info,
    }
}

/// Starts a reader at the leader of a partition and one at each of its replicas.
pub(super) fn start(shared: &Arc<Shared>, topic: &str, partition: u32, tasks: &mut JoinSet<()>) -> Result<(), Error> {
    let replicas = shared.setup.nodes.iter().map(|node| Some(*node));
    for node in [None].into_iter().chain(replicas) {
        let client = if node.is_some() { shared.setup.client("reader")? } else { shared.leader_client("reader")? };
        tasks.spawn(run(shared.clone(), client, topic.to_owned(), partition, node, u64::MAX));
    }
    Ok(())
}

/// Polls one partition, from the leader or from the replica on `node`, until the workload stops. After an error, a new
/// process resumes from the same offset. At offset `end`, a new process starts from the beginning.
pub(super) async fn run(
    shared: Arc<Shared>,
    client: Client,
    topic: String,
    partition: u32,
    node: Option<u64>,
    end: u64,
) {
    let key = key(&topic, partition);
    let mut next = 0;
    while !shared.stops() {
        let process = shared.history.new_process();
        let line = |kind| Line { node, ..Line::client(process, kind, "read", &key) };
        let from = if next == 0 { From::Earliest } else { From::Offset(next) };
        let options = ConsumerOptions {
            from,
            partitions: Some(vec![partition]),
            any_replica_of: node,
            wait: POLL_TIME,
            ..ConsumerOptions::default()
        };
        let Ok(mut consumer) = client.consumer(&topic, options).await else {
            shared.pause(RETRY_PAUSE).await;
            continue;
        };
        while !shared.stops() {
            shared.history.record(Line { offset: Some(next), ..line(Kind::Invoke) });
            let (values, error) = poll(&mut consumer, &key, Instant::now() + POLL_TIME).await;
            let begin = next;
            next = values.last().map_or(next, |(offset, _)| offset + 1);
            if let Some(error) = error {
                // The next process rereads the values that arrived before the error.
                next = begin;
                shared.history.record(Line { error: Some(error_text(&error)), ..line(kind_of(&error)) });
                break;
            }
            shared.history.record(Line { offset: Some(begin), value: Some(Value::Many(values)), ..line(Kind::Ok) });
            if next >= end {
                next = 0;
                shared.pause(REWIND_PAUSE).await;
                break;
            }
        }
        shared.pause(RETRY_PAUSE).await;
    }
}

/// Collects values until `end` or the first error.
async fn poll(consumer: &mut Consumer, key: &str, end: Instant) -> (Vec<(u64, Option<u64>)>, Option<Error>) {
    let mut values = Vec::new();
    while values.len() < POLL_COUNT_MAX {
        match timeout_at(end, consumer.next()).await {
            Ok(Ok(Some(event))) => values.push((event.offset, super::value(key, &event))),
            Ok(Ok(None)) | Err(_) => break,
            Ok(Err(error)) => return (values, Some(error)),
        }
    }
    (values, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arqon_sdk::wire;

    #[test]
    fn read_without_a_response_is_unknown() {
        let server = |code: ErrorCode| -> Error { wire::Error { code: code.into(), ..Default::default() }.into() };
        let timed_out = Error::TimedOut { what: "fetch".into(), reason: "no answer".into() };
        let lost = Error::Lost { server: "a:1".into(), reason: "reset".into() };
        let unreachable = Error::Unreachable { servers: "a:1".into(), reason: "refused".into() };
        for error in [timed_out, lost, unreachable, Error::Closed, server(ErrorCode::UnknownOutcome)] {
            assert_eq!(kind_of(&error), Kind::Info, "{error}");
        }
        for code in [ErrorCode::Damaged, ErrorCode::NotLeader, ErrorCode::OffsetOutOfRange] {
            assert_eq!(kind_of(&server(code)), Kind::Fail, "{code:?}");
        }
    }
}
