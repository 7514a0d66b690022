//! One operator of a heartbeat, and the records that announce it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arqon_proto::{
    EventType, Record,
    operator::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA, ROSTER_HEADER, ROSTER_SCHEMA},
    wire,
};
use prost::Message as _;
use uuid::Uuid;

/// About what the records of one operator take besides its registration, in bytes.
const OVERHEAD_SIZE: usize = 256;

/// What a heartbeat reads from its operator, and reports to it.
pub trait OperatorState: Send + Sync {
    /// The number of jobs in its handlers.
    fn running_jobs(&self) -> u32;

    /// The amounts of its machine that its next job lacks, or empty.
    fn waits_for(&self) -> String {
        String::new()
    }

    /// Called after each registration and heartbeat.
    fn announced(&self, is_written: bool);
}

pub(super) struct Member {
    pub(super) registration: wire::OperatorRegistration,
    state: Arc<dyn OperatorState>,
    /// Its last message was written. Otherwise the bus may have forgotten it.
    is_registered: AtomicBool,
    /// The bus may list it with running jobs.
    may_seem_busy: AtomicBool,
    has_ended: AtomicBool,
}

impl Member {
    pub(super) fn new(registration: wire::OperatorRegistration, state: Arc<dyn OperatorState>) -> Self {
        Self { registration, state, is_registered: false.into(), may_seem_busy: false.into(), has_ended: false.into() }
    }

    /// Its estimated share of a batch of registrations, in bytes.
    pub(super) fn size(&self) -> usize {
        self.registration.encoded_len() + OVERHEAD_SIZE
    }

    pub(super) fn is_registered(&self) -> bool {
        self.is_registered.load(Ordering::Relaxed)
    }

    pub(super) fn announced(&self, is_written: bool) {
        self.is_registered.store(is_written, Ordering::Relaxed);
        self.state.announced(is_written);
    }

    /// Makes the next message state the number of running jobs, even if it is 0.
    pub(super) fn repeat_running_jobs(&self) {
        self.may_seem_busy.store(true, Ordering::Relaxed);
    }

    /// Excludes it from all later messages but its departure.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

/// What a batch says about its operators.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Message {
    Registration,
    /// A heartbeat with a record for each operator.
    Heartbeat,
    /// A heartbeat in which idle operators need no record.
    Roster,
    Departure,
}

impl Message {
    pub(super) fn records(self, members: &[Arc<Member>], roster: &str) -> Vec<Record> {
        let in_roster =
            |record: Record| Record { headers: vec![(ROSTER_HEADER.to_owned(), roster.to_owned())], ..record };
        let leaving = self == Self::Departure;
        let members: Vec<_> = members.iter().filter(|it| leaving || !it.has_ended.load(Ordering::Relaxed)).collect();
        let mut records = Vec::new();
        if self == Self::Roster {
            records.push(in_roster(record(ROSTER_SCHEMA, "", members.len().to_string().into_bytes())));
        }
        for member in members {
            let wire::OperatorRegistration { operator_id, instance, .. } = &member.registration;
            if self == Self::Registration {
                records.push(in_roster(record(REGISTRATION_SCHEMA, operator_id, member.registration.encode_to_vec())));
            }
            let running_jobs = member.state.running_jobs();
            let waits_for = member.state.waits_for();
            let is_busy = running_jobs > 0 || !waits_for.is_empty();
            let seemed_busy = member.may_seem_busy.swap(is_busy, Ordering::Relaxed);
            if is_busy || seemed_busy || leaving || self == Self::Heartbeat {
                let heartbeat = wire::OperatorHeartbeat {
                    operator_id: operator_id.clone(),
                    running_jobs,
                    leaving,
                    instance: instance.clone(),
                    waits_for,
                };
                records.push(record(HEARTBEAT_SCHEMA, operator_id, heartbeat.encode_to_vec()));
            }
        }
        records
    }
}

fn record(schema: &str, key: &str, payload: Vec<u8>) -> Record {
    Record {
        id: Uuid::now_v7().into_bytes(),
        event_type: EventType::Control as u8,
        schema: schema.to_owned(),
        key: key.to_owned().into(),
        payload: payload.into(),
        ..Record::default()
    }
}
