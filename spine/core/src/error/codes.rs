//! Conversion between broker errors and the wire errors sent to clients and peers.

use arqon_proto::{
    QuotaKind,
    wire::{self, ErrorCode},
};

use arqon_state::IdRefusal;

use super::{Error, ErrorKind, Unready, error};

/// How many refused jobs of a batch get a reason.
const REASON_COUNT_MAX: usize = 200;

/// An unrecognized wire error, minus the fields that [`Error`] already holds.
#[derive(Clone, Debug, PartialEq)]
pub struct Foreign(Box<wire::Error>);

/// The error for a batch in which these jobs are refused for their ids, each with its index and the reason.
///
/// It has the form of a policy's, so that producers of every release resend the batch's other jobs.
pub fn job_ids_refused(jobs: Vec<(u32, IdRefusal, String)>) -> Error {
    let message = jobs.first().map(|(.., reason)| reason.clone()).unwrap_or_default();
    let blocked = jobs.into_iter().enumerate().map(|(index, (record, refusal, reason))| {
        let code = if refusal == IdRefusal::Full { ErrorCode::TopicFull } else { ErrorCode::AlreadyExists };
        // The reasons of a large batch would not fit in a frame.
        let reasons = if index < REASON_COUNT_MAX { vec![reason] } else { Vec::new() };
        wire::BlockedRecord { record, reasons, quarantined: false, code: code.into() }
    });
    error(ErrorKind::Blocked(blocked.collect()), message).about("job_id")
}

impl From<Error> for wire::Error {
    fn from(Error { kind, message, field, retry_after_ms }: Error) -> Self {
        let of = |code: ErrorCode| Self { code: code.into(), ..Self::default() };
        let coded = match kind {
            ErrorKind::Invalid => of(ErrorCode::ValidationError),
            ErrorKind::Denied => of(ErrorCode::AuthorizationDenied),
            ErrorKind::NotFound => of(ErrorCode::TargetNotFound),
            ErrorKind::Internal | ErrorKind::Halted { .. } => of(ErrorCode::InternalError),
            ErrorKind::AlreadyExists => of(ErrorCode::AlreadyExists),
            ErrorKind::TopicRecreated => of(ErrorCode::TopicRecreated),
            ErrorKind::PartitionsAdded => of(ErrorCode::PartitionsAdded),
            ErrorKind::Overloaded => of(ErrorCode::Overloaded),
            ErrorKind::UnknownOutcome => of(ErrorCode::UnknownOutcome),
            ErrorKind::TopicFull => of(ErrorCode::TopicFull),
            ErrorKind::StorageFull => of(ErrorCode::StorageFull),
            ErrorKind::OutOfOrder => of(ErrorCode::OutOfOrder),
            ErrorKind::UnknownProducer => of(ErrorCode::UnknownProducer),
            ErrorKind::ProducerFenced => of(ErrorCode::ProducerFenced),
            ErrorKind::LeaseLost => of(ErrorCode::LeaseLost),
            ErrorKind::UpgradeUnfinished => of(ErrorCode::UpgradeUnfinished),
            ErrorKind::BudgetExceeded => of(ErrorCode::BudgetExceeded),
            ErrorKind::OperatorStopped => of(ErrorCode::OperatorStopped),
            // Gateways postpone a job for this code, without using an attempt.
            ErrorKind::NotApproved => Self { exact: ErrorCode::NotApproved.into(), ..of(ErrorCode::OperatorStopped) },
            ErrorKind::Unready(cause) => {
                let exact = match cause {
                    Unready::Refused => ErrorCode::VersionRefused,
                    Unready::CanaryJobs => ErrorCode::CanaryNeedsJobs,
                    Unready::Workers => ErrorCode::WorkersNotReady,
                };
                Self { exact: exact.into(), ..of(ErrorCode::ValidationError) }
            }
            ErrorKind::EffectUnknown => of(ErrorCode::EffectUnknown),
            ErrorKind::Damaged => of(ErrorCode::Damaged),
            ErrorKind::Blocked(blocked) => {
                let exact = blocked.first().map_or(0, |first| first.code);
                Self { blocked, exact, ..of(ErrorCode::PolicyBlocked) }
            }
            ErrorKind::NotLeader(address) => {
                Self { leader_address: address.unwrap_or_default(), ..of(ErrorCode::NotLeader) }
            }
            ErrorKind::Duplicate(duplicates) => Self { duplicates, ..of(ErrorCode::Duplicate) },
            ErrorKind::OutOfRange { log_start } => Self { log_start, ..of(ErrorCode::OffsetOutOfRange) },
            ErrorKind::QuotaExceeded { quota, .. } => {
                // Clients that do not know the exact code retry all of these but the last.
                let code = match quota {
                    QuotaKind::PublishEvents | QuotaKind::PublishBytes => ErrorCode::RateLimitExceeded,
                    QuotaKind::StoredBytes => ErrorCode::TopicFull,
                    QuotaKind::Connections | QuotaKind::RunningJobs => ErrorCode::Overloaded,
                    QuotaKind::Partitions | QuotaKind::Circuits | QuotaKind::Policies => ErrorCode::ValidationError,
                };
                Self { exact: ErrorCode::QuotaExceeded.into(), ..of(code) }
            }
            ErrorKind::Foreign(Foreign(wire_error)) => *wire_error,
        };
        Self { message, field, retry_after_ms, ..coded }
    }
}

impl From<wire::Error> for Error {
    fn from(mut wire_error: wire::Error) -> Self {
        let message = std::mem::take(&mut wire_error.message);
        let field = std::mem::take(&mut wire_error.field);
        let retry_after_ms = wire_error.retry_after_ms;
        if let Some(quota) = QuotaKind::named(&field).filter(|_| wire_error.exact() == ErrorCode::QuotaExceeded) {
            let kind = ErrorKind::QuotaExceeded { quota, tenant: Box::default() };
            return Self { kind, message, field, retry_after_ms };
        }
        let kind = match wire_error.code() {
            ErrorCode::ValidationError if wire_error.exact() == ErrorCode::VersionRefused => {
                ErrorKind::Unready(Unready::Refused)
            }
            ErrorCode::ValidationError => ErrorKind::Invalid,
            ErrorCode::AuthorizationDenied => ErrorKind::Denied,
            ErrorCode::TargetNotFound => ErrorKind::NotFound,
            ErrorCode::InternalError => ErrorKind::Internal,
            ErrorCode::AlreadyExists => ErrorKind::AlreadyExists,
            ErrorCode::TopicRecreated => ErrorKind::TopicRecreated,
            ErrorCode::PartitionsAdded => ErrorKind::PartitionsAdded,
            ErrorCode::Overloaded => ErrorKind::Overloaded,
            ErrorCode::UnknownOutcome => ErrorKind::UnknownOutcome,
            ErrorCode::TopicFull => ErrorKind::TopicFull,
            ErrorCode::StorageFull => ErrorKind::StorageFull,
            ErrorCode::OutOfOrder => ErrorKind::OutOfOrder,
            ErrorCode::UnknownProducer => ErrorKind::UnknownProducer,
            ErrorCode::ProducerFenced => ErrorKind::ProducerFenced,
            ErrorCode::LeaseLost => ErrorKind::LeaseLost,
            ErrorCode::UpgradeUnfinished => ErrorKind::UpgradeUnfinished,
            ErrorCode::BudgetExceeded => ErrorKind::BudgetExceeded,
            ErrorCode::OperatorStopped => ErrorKind::OperatorStopped,
            ErrorCode::EffectUnknown => ErrorKind::EffectUnknown,
            ErrorCode::Damaged => ErrorKind::Damaged,
            ErrorCode::PolicyBlocked => ErrorKind::Blocked(wire_error.blocked),
            ErrorCode::NotLeader => {
                ErrorKind::NotLeader(Some(wire_error.leader_address).filter(|address| !address.is_empty()))
            }
            ErrorCode::Duplicate => ErrorKind::Duplicate(wire_error.duplicates),
            ErrorCode::OffsetOutOfRange => ErrorKind::OutOfRange { log_start: wire_error.log_start },
            _ => ErrorKind::Foreign(Foreign(Box::new(wire_error))),
        };
        Self { kind, message, field, retry_after_ms }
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
