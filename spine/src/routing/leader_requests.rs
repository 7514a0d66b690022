//! The requests that a partition leader serves, whichever node it is on. `Router::at_leader` sends them.

use arqon_proto::{GroupId, Offset, wire};
use futures_util::future::BoxFuture;
use wire::{dead_letters_answer::Answer as LettersAnswer, trim_request};

use crate::{
    error::{Error, invalid},
    partition::{Partition, TrimBefore},
    peer::Request,
};

/// An RPC served by a partition leader. It may be delivered twice, so it must be idempotent.
pub(crate) trait LeaderRequest: Request<Question: Sync> {
    /// The result on success.
    type Outcome: Send;

    /// The partition.
    fn group(question: &Self::Question) -> GroupId;

    /// Executes the request on the local replica.
    fn carry_out<'a>(
        partition: &'a Partition,
        question: &'a Self::Question,
    ) -> BoxFuture<'a, Result<Self::Outcome, Error>>;

    fn to_answer(outcome: Result<Self::Outcome, wire::Error>) -> Self::Answer;

    /// Returns `None` if the response has neither an outcome nor an error.
    fn from_answer(answer: Self::Answer) -> Option<Result<Self::Outcome, wire::Error>>;
}

/// Defines requests whose response is either one variant that holds the outcome, or an error.
macro_rules! leader_requests {
    ($(
        $(#[$doc:meta])*
        $name:ident = $kind:literal: $request:ident => $response:ident, $module:ident::$variant:ident($outcome:ty)
        = $handler:path;
    )*) => {$(
        $(#[$doc])*
        pub(crate) enum $name {}

        impl Request for $name {
            const KIND: &'static str = $kind;
            type Question = wire::$request;
            type Answer = wire::$response;
        }

        impl LeaderRequest for $name {
            type Outcome = $outcome;

            fn group(question: &Self::Question) -> GroupId {
                GroupId(question.group)
            }

            fn carry_out<'a>(
                partition: &'a Partition,
                question: &'a Self::Question,
            ) -> BoxFuture<'a, Result<Self::Outcome, Error>> {
                Box::pin($handler(partition, question))
            }

            fn to_answer(outcome: Result<Self::Outcome, wire::Error>) -> Self::Answer {
                let answer = outcome.map_or_else(wire::$module::Answer::Error, wire::$module::Answer::$variant);
                wire::$response { answer: Some(answer) }
            }

            fn from_answer(answer: Self::Answer) -> Option<Result<Self::Outcome, wire::Error>> {
                answer.answer.map(|answer| match answer {
                    wire::$module::Answer::$variant(outcome) => Ok(outcome),
                    wire::$module::Answer::Error(error) => Err(error),
                })
            }
        }
    )*};
}

leader_requests! {
    /// Drops old segments and returns the new log start.
    Trim = "trim": TrimRequest => TrimAnswer, trim_answer::LogStart(u64) = trim;
    /// Deletes a worker group and returns whether the partition had it.
    ForgetGroup = "delete-group": ForgetGroupRequest => ForgetGroupAnswer, forget_group_answer::Known(bool)
        = delete_group;
    /// Pauses or resumes a queue. The outcome is always true.
    PauseQueue = "queue-pause": PauseRequest => PauseAnswer, pause_answer::Done(bool) = pause;
    /// Looks up an offset by time, or the first or last one.
    FindOffset = "offsets": FindOffsetRequest => FindOffsetAnswer, find_offset_answer::Offset(u64)
        = Partition::find_offset;
    /// Passes a consumer's heartbeat and commits to its group coordinator, and returns its assignment.
    SyncConsumer = "consumer-sync": SyncConsumerRequest => SyncConsumerAnswer,
        sync_consumer_answer::Assignment(wire::ConsumerAssignment) = Partition::sync_consumer;
    /// Resets or deletes a consumer group.
    ChangeConsumers = "consumer-change": ChangeConsumersRequest => ChangeConsumersAnswer,
        change_consumers_answer::PartitionCount(u32) = Partition::change_consumers;
    /// Lists the consumer groups of a topic that the partition coordinates.
    ListConsumers = "consumer-groups": ListConsumersRequest => ListConsumersAnswer,
        list_consumers_answer::Groups(wire::ConsumerGroups) = Partition::list_consumers;
}

async fn trim(partition: &Partition, request: &wire::TrimRequest) -> Result<u64, Error> {
    let before = match request.before {
        Some(trim_request::Before::Offset(offset)) => TrimBefore::Offset(Offset(offset)),
        Some(trim_request::Before::TimeMs(time_ms)) => TrimBefore::TimeMs(time_ms),
        None => return Err(invalid("before", "an offset or a time is required")),
    };
    partition.trim(before, request.only_check).await.map(|log_start| log_start.0)
}

async fn delete_group(partition: &Partition, request: &wire::ForgetGroupRequest) -> Result<bool, Error> {
    partition.delete_group(&request.name, request.force, request.only_check).await
}

async fn pause(partition: &Partition, request: &wire::PauseRequest) -> Result<bool, Error> {
    partition.pause(&request.pause.clone().unwrap_or_default()).await.map(|()| true)
}

/// RPC to the leader of a dead-letter partition.
pub(crate) enum Letters {}

/// The result of listing or handling dead letters.
pub(crate) enum LettersOutcome {
    Listed(wire::DeadLetters),
    Handled(wire::HandleDeadLettersResponse),
}

impl Request for Letters {
    const KIND: &'static str = "dead-letters";
    type Question = wire::DeadLettersRequest;
    type Answer = wire::DeadLettersAnswer;
}

impl LeaderRequest for Letters {
    type Outcome = LettersOutcome;

    fn group(question: &Self::Question) -> GroupId {
        GroupId(question.group)
    }

    fn carry_out<'a>(
        partition: &'a Partition,
        question: &'a Self::Question,
    ) -> BoxFuture<'a, Result<LettersOutcome, Error>> {
        Box::pin(async move {
            if question.offsets.is_empty() {
                return partition.dead_letters().map(LettersOutcome::Listed);
            }
            let jobs_topic = question.retry.then_some(&*question.jobs_topic);
            partition.handle_letters(&question.offsets, jobs_topic).await.map(LettersOutcome::Handled)
        })
    }

    fn to_answer(outcome: Result<LettersOutcome, wire::Error>) -> wire::DeadLettersAnswer {
        let answer = match outcome {
            Ok(LettersOutcome::Listed(letters)) => LettersAnswer::Letters(letters),
            Ok(LettersOutcome::Handled(handled)) => LettersAnswer::Handled(handled),
            Err(refused) => LettersAnswer::Error(refused),
        };
        wire::DeadLettersAnswer { answer: Some(answer) }
    }

    fn from_answer(answer: wire::DeadLettersAnswer) -> Option<Result<LettersOutcome, wire::Error>> {
        answer.answer.map(|answer| match answer {
            LettersAnswer::Letters(letters) => Ok(LettersOutcome::Listed(letters)),
            LettersAnswer::Handled(handled) => Ok(LettersOutcome::Handled(handled)),
            LettersAnswer::Error(refused) => Err(refused),
        })
    }
}
