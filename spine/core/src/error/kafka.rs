//! Native errors as Kafka's codes. Clients decide by the code whether to retry, so that matters more than its name.

use arqon_kafka::{Code, Refusal};
use arqon_proto::QuotaKind;

use super::{Error, ErrorKind};

impl From<&Error> for Code {
    fn from(error: &Error) -> Self {
        match error.kind {
            ErrorKind::Invalid | ErrorKind::Unready(_) | ErrorKind::UpgradeUnfinished => Self::InvalidRequest,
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
