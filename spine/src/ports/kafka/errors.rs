//! The Kafka codes that depend on the request. The others follow from the error alone.

use arqon_kafka::{Code, Refusal};
use arqon_spine_core::error::{Error, ErrorKind};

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
