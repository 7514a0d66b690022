//! Conversion between broker errors and the wire errors sent to clients and peers.

use arqon_proto::wire::{self, ErrorCode};

use super::{Error, Why};

/// An unrecognized wire error, minus the fields that [`Error`] already holds.
#[derive(Clone, Debug, PartialEq)]
pub struct Foreign(Box<wire::Error>);

impl From<Error> for wire::Error {
    fn from(Error { why, message, field, retry_after_ms }: Error) -> Self {
        let of = |code: ErrorCode| Self { code: code.into(), ..Self::default() };
        let coded = match why {
            Why::Invalid => of(ErrorCode::ValidationError),
            Why::Denied => of(ErrorCode::AuthorizationDenied),
            Why::NotFound => of(ErrorCode::TargetNotFound),
            Why::Internal | Why::Halted { .. } => of(ErrorCode::InternalError),
            Why::AlreadyExists => of(ErrorCode::AlreadyExists),
            Why::TopicRecreated => of(ErrorCode::TopicRecreated),
            Why::PartitionsAdded => of(ErrorCode::PartitionsAdded),
            Why::Overloaded => of(ErrorCode::Overloaded),
            Why::UnknownOutcome => of(ErrorCode::UnknownOutcome),
            Why::TopicFull => of(ErrorCode::TopicFull),
            Why::StorageFull => of(ErrorCode::StorageFull),
            Why::OutOfOrder => of(ErrorCode::OutOfOrder),
            Why::UnknownProducer => of(ErrorCode::UnknownProducer),
            Why::ProducerFenced => of(ErrorCode::ProducerFenced),
            Why::LeaseLost => of(ErrorCode::LeaseLost),
            Why::UpgradeUnfinished => of(ErrorCode::UpgradeUnfinished),
            Why::Damaged => of(ErrorCode::Damaged),
            Why::Blocked(blocked) => Self { blocked, ..of(ErrorCode::PolicyBlocked) },
            Why::NotLeader(address) => Self { leader_address: address.unwrap_or_default(), ..of(ErrorCode::NotLeader) },
            Why::Duplicate(duplicates) => Self { duplicates, ..of(ErrorCode::Duplicate) },
            Why::OutOfRange { log_start } => Self { log_start, ..of(ErrorCode::OffsetOutOfRange) },
            Why::Foreign(Foreign(wire_error)) => *wire_error,
        };
        Self { message, field, retry_after_ms, ..coded }
    }
}

impl From<wire::Error> for Error {
    fn from(mut wire_error: wire::Error) -> Self {
        let (message, field) = (std::mem::take(&mut wire_error.message), std::mem::take(&mut wire_error.field));
        let retry_after_ms = wire_error.retry_after_ms;
        let why = match wire_error.code() {
            ErrorCode::ValidationError => Why::Invalid,
            ErrorCode::AuthorizationDenied => Why::Denied,
            ErrorCode::TargetNotFound => Why::NotFound,
            ErrorCode::InternalError => Why::Internal,
            ErrorCode::AlreadyExists => Why::AlreadyExists,
            ErrorCode::TopicRecreated => Why::TopicRecreated,
            ErrorCode::PartitionsAdded => Why::PartitionsAdded,
            ErrorCode::Overloaded => Why::Overloaded,
            ErrorCode::UnknownOutcome => Why::UnknownOutcome,
            ErrorCode::TopicFull => Why::TopicFull,
            ErrorCode::StorageFull => Why::StorageFull,
            ErrorCode::OutOfOrder => Why::OutOfOrder,
            ErrorCode::UnknownProducer => Why::UnknownProducer,
            ErrorCode::ProducerFenced => Why::ProducerFenced,
            ErrorCode::LeaseLost => Why::LeaseLost,
            ErrorCode::UpgradeUnfinished => Why::UpgradeUnfinished,
            ErrorCode::Damaged => Why::Damaged,
            ErrorCode::PolicyBlocked => Why::Blocked(wire_error.blocked),
            ErrorCode::NotLeader => {
                Why::NotLeader(Some(wire_error.leader_address).filter(|address| !address.is_empty()))
            }
            ErrorCode::Duplicate => Why::Duplicate(wire_error.duplicates),
            ErrorCode::OffsetOutOfRange => Why::OutOfRange { log_start: wire_error.log_start },
            _ => Why::Foreign(Foreign(Box::new(wire_error))),
        };
        Self { why, message, field, retry_after_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_from_other_nodes_reach_the_client_unchanged() {
        let of = |code| wire::Error {
            code,
            message: "m".into(),
            field: "f".into(),
            retry_after_ms: 7,
            ..Default::default()
        };
        let with_more = [
            wire::Error { blocked: vec![Default::default()], ..of(ErrorCode::PolicyBlocked.into()) },
            wire::Error { leader_address: "a:1".into(), ..of(ErrorCode::NotLeader.into()) },
            wire::Error { duplicates: vec![Default::default()], ..of(ErrorCode::Duplicate.into()) },
            wire::Error { log_start: 9, ..of(ErrorCode::OffsetOutOfRange.into()) },
            wire::Error { log_start: 9, exact: 100, ..of(99) },
        ];
        // Includes codes that only later releases know.
        for wire_error in (0..64).map(of).chain(with_more) {
            assert_eq!(wire::Error::from(Error::from(wire_error.clone())), wire_error);
        }
    }
}
