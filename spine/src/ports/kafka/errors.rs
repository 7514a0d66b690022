//! Native errors as Kafka's codes. Clients decide by the code whether to retry, so that matters more than its name.

use arqon_kafka::{Code, Refusal};
use arqon_proto::QuotaKind;

use crate::error::{Error, ErrorKind};

impl From<&Error> for Code {
    fn from(error: &Error) -> Self {
        match error.kind {
            ErrorKind::Invalid | ErrorKind::UpgradeUnfinished => Self::InvalidRequest,
            ErrorKind::Denied | ErrorKind::NotApproved => Self::TopicAuthorizationFailed,
            ErrorKind::NotFound | ErrorKind::TopicRecreated => Self::UnknownTopicOrPartition,
            ErrorKind::AlreadyExists => Self::TopicAlreadyExists,
            // The one code that all clients retry in all requests for a partition.
            ErrorKind::NotLeader(_) | ErrorKind::Overloaded | ErrorKind::PartitionsAdded => Self::NotLeaderOrFollower,
            ErrorKind::UnknownOutcome => Self::RequestTimedOut,
            ErrorKind::QuotaExceeded { quota: QuotaKind::PublishEvents | QuotaKind::PublishBytes, .. } => {
                Self::NotEnoughReplicas
            }
            ErrorKind::QuotaExceeded { quota: QuotaKind::StoredBytes, .. }
            | ErrorKind::TopicFull
            | ErrorKind::StorageFull
            | ErrorKind::Damaged
            | ErrorKind::Halted { .. } => Self::StorageError,
            ErrorKind::Blocked(_) | ErrorKind::QuotaExceeded { .. } => Self::PolicyViolation,
            ErrorKind::OutOfOrder | ErrorKind::Duplicate(_) => Self::OutOfOrderSequenceNumber,
            ErrorKind::UnknownProducer => Self::UnknownProducerId,
            ErrorKind::ProducerFenced => Self::InvalidProducerEpoch,
            ErrorKind::OutOfRange { .. } => Self::OffsetOutOfRange,
            ErrorKind::LeaseLost => Self::InvalidRecordState,
            ErrorKind::BudgetExceeded
            | ErrorKind::OperatorStopped
            | ErrorKind::EffectUnknown
            | ErrorKind::Internal
            | ErrorKind::Foreign(_) => Self::UnknownServerError,
        }
    }
}

impl From<Error> for Code {
    fn from(error: Error) -> Self {
        Self::from(&error)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Code::from(&error).because(error.message)
    }
}

/// For a write.
pub(super) fn of_produce(error: Error) -> Refusal {
    match error.kind {
        ErrorKind::Invalid | ErrorKind::LeaseLost => Code::InvalidRecord.because(error.message),
        ErrorKind::Overloaded => Code::NotEnoughReplicas.because(error.message),
        _ => error.into(),
    }
}

/// For creating or altering a topic.
pub(super) fn of_topic_change(error: Error) -> Refusal {
    let code = match (&error.kind, &*error.field) {
        (ErrorKind::Invalid, "topic" | "name") => Code::InvalidTopic,
        (ErrorKind::Invalid, "partitions") => Code::InvalidPartitions,
        (ErrorKind::Invalid, "replication") => Code::InvalidReplicationFactor,
        (ErrorKind::Invalid, _) => Code::InvalidConfig,
        _ => Code::from(&error),
    };
    code.because(error.message)
}
