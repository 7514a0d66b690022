//! `arqon consume --group`: consumes a topic as a member of a consumer group.

use std::pin::pin;
use std::time::Duration;

use arqon_sdk::{From, GroupConsumer, GroupOptions, Next, wire::ErrorCode};
use tokio::time::timeout;

use super::{ConsumeArgs, Stopped, open_with_retry, print};
use crate::signals::StopSignals;
use crate::{Failure, output};

/// The timeout for the final commit. If it expires, another member prints the last events again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the events of the partitions assigned to this member, until the limit or a signal.
pub(super) async fn consume(args: &ConsumeArgs, group: &str, signals: &mut StopSignals) -> Result<(), Failure> {
    let host = arqon_operators::platform::host_name();
    let name = format!("{}:{}", host.chars().take(100).collect::<String>(), std::process::id());
    let open = async |from: Option<From>| {
        let options = GroupOptions { from: from.unwrap_or(From::Earliest), name: name.clone(), ..Default::default() };
        let client = args.connect.client().await?;
        let consumer = client.group_consumer(&args.topic, group, options).await?;
        let consumer = if args.json { consumer.with_references_if_denied() } else { consumer };
        Ok(if args.payload_references { consumer.with_payload_references() } else { consumer })
    };
    let mut consumer = tokio::select! {
        consumer = open_with_retry(args, open) => consumer?,
        () = signals.wait() => return Ok(()),
        left = output::wait_closed() => return Err(left),
    };
    let printed = print_events(args, &mut consumer, signals).await;
    let committed = match &printed {
        // Commit what was printed, so that no other member prints it again.
        Ok(()) => timeout(COMMIT_TIMEOUT, consumer.commit()).await.unwrap_or(Ok(())),
        Err(_) => Ok(()),
    };
    let closed = consumer.close().await;
    printed.map_err(|stopped| with_advice(stopped, args, group))?;
    committed.and(closed).map_err(|error| Failure::failed(format!("{error}; the last events may be printed again")))
}

async fn print_events(
    args: &ConsumeArgs,
    consumer: &mut GroupConsumer,
    signals: &mut StopSignals,
) -> Result<(), Stopped> {
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut output_closed = pin!(output::wait_closed());
    while left > 0 {
        let next = tokio::select! {
            biased;
            () = signals.wait() => break,
            left = &mut output_closed => return Err(Stopped::Output(left)),
            next = consumer.next() => next.map_err(Stopped::Input)?,
        };
        match next {
            Next::Event(event) => {
                print(args, &event)?;
                left -= 1;
            }
            Next::Assigned(partitions) => tracing::info!(?partitions, "partitions assigned"),
            Next::Revoked(partitions) => tracing::info!(?partitions, "partitions revoked"),
            Next::Lost(partitions) => {
                tracing::warn!(?partitions, "the session expired; the partitions were reassigned to other members");
            }
        }
    }
    Ok(())
}

/// Adds advice to the errors that the group would otherwise hit on every restart.
fn with_advice(stopped: Stopped, args: &ConsumeArgs, group: &str) -> Failure {
    match stopped {
        Stopped::Input(error)
            if matches!(error.code(), Some(ErrorCode::OffsetOutOfRange | ErrorCode::TopicRecreated)) =>
        {
            let topic = &args.topic;
            Failure::failed(format!(
                "{error}; to continue with the retained events, run `arqon group reset {topic} {group} --to \
                 earliest`"
            ))
        }
        stopped => stopped.failure(),
    }
}
