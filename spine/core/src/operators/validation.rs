//! Checks what clients write to the operator topic, on its leader.

use std::collections::BTreeSet;

use arqon_proto::limits::REGISTRATION_SIZE_MAX;
use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, Record, RecordRef, Session, check_tenant, limits,
    operator::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA, ROSTER_HEADER, ROSTER_SCHEMA},
    records, wire,
};
use bytes::Bytes;
use prost::Message;

use super::{OperatorKey, Operators, is_other_version, may_execute, registry::Registry};
use crate::error::{Error, ErrorKind, bad_batch, error, invalid, not_found};

impl Operators {
    /// Validates a client's batch for the operator topic and sets each record's key to `tenant/operator_id` or
    /// `tenant/roster`. The payload has no tenant, and a client-supplied key cannot be trusted.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the field, AUTHORIZATION_DENIED naming the type, or
    /// TARGET_NOT_FOUND for a heartbeat from an unregistered operator.
    pub fn rewrite(&self, session: &Session, batch: &Batch) -> Result<Batch, Error> {
        if batch.header.record_count as usize > limits::BATCH_RECORD_COUNT_MAX || batch.header.record_count == 0 {
            return Err(invalid("record count", "the batch is empty or has too many records"));
        }
        let mut builder = BatchBuilder::new();
        let mut check = BatchCheck { session, has_renewed_roster: false, joining: BTreeSet::new() };
        let visited = records(batch, |_, record| {
            let id = check.record(&self.lock(), &record)?;
            let key = Bytes::from(format!("{}/{id}", session.tenant));
            let record = Record { key, ..record.to_record() };
            builder.push(&record).map_err(Rejection::from)
        });
        visited.map_err(|rejection: Rejection| rejection.0)?;
        // Drop the producer sequence: duplicate registrations and heartbeats are harmless, and producer ids
        // of different tenants must not collide.
        Ok(builder.build(Compression::None, None))
    }
}

struct BatchCheck<'a> {
    session: &'a Session,
    has_renewed_roster: bool,
    /// The instances that become live through the records so far.
    joining: BTreeSet<OperatorKey>,
}

impl BatchCheck<'_> {
    /// Returns the record's operator id or roster.
    fn record(&mut self, registry: &Registry, record: &RecordRef<'_>) -> Result<String, Error> {
        match record.schema {
            REGISTRATION_SCHEMA => self.registration(registry, record),
            HEARTBEAT_SCHEMA => {
                let heartbeat = wire::OperatorHeartbeat::decode(record.payload)
                    .map_err(|_| invalid("payload", "the payload is not an OperatorHeartbeat"))?;
                let key = OperatorKey::new(&self.session.tenant, &heartbeat.operator_id, &heartbeat.instance);
                self.heartbeat(registry, &key, heartbeat.leaving)?;
                Ok(heartbeat.operator_id)
            }
            ROSTER_SCHEMA => self.roster(registry, record),
            other => {
                let allowed = format!("{REGISTRATION_SCHEMA}, {HEARTBEAT_SCHEMA} or {ROSTER_SCHEMA}");
                Err(invalid("schema", format!("schema {other:?} is not allowed in the operator topic; use {allowed}")))
            }
        }
    }

    fn registration(&mut self, registry: &Registry, record: &RecordRef<'_>) -> Result<String, Error> {
        let registration = wire::OperatorRegistration::decode(record.payload)
            .map_err(|_| invalid("payload", "the payload is not an OperatorRegistration"))?;
        check_registration(&registration, record.payload.len())?;
        if let Some(roster) = record.header(ROSTER_HEADER) {
            check_tenant(ROSTER_HEADER, roster)?;
        }
        may_execute(self.session, &registration)?;
        let key = OperatorKey::new(&self.session.tenant, &registration.operator_id, &registration.instance);
        match registry.get(&key).filter(|entry| entry.live) {
            // Replacing the registration of another version's process would take its jobs away.
            Some(entry) if !key.instance.is_empty() && is_other_version(self.session, &entry.registration) => {
                may_execute(self.session, &entry.registration)?;
            }
            Some(_) => {}
            None => self.join(registry, &key)?,
        }
        Ok(registration.operator_id)
    }

    fn heartbeat(&mut self, registry: &Registry, key: &OperatorKey, is_leaving: bool) -> Result<(), Error> {
        if self.joining.contains(key) {
            return Ok(());
        }
        let entry = registry.get(key).ok_or_else(|| not_found("operator", &key.operator_id))?;
        may_execute(self.session, &entry.registration)?;
        if entry.live || is_leaving { Ok(()) } else { self.join(registry, key) }
    }

    fn roster(&mut self, registry: &Registry, record: &RecordRef<'_>) -> Result<String, Error> {
        // Each one costs every node a step per instance.
        if std::mem::replace(&mut self.has_renewed_roster, true) {
            return Err(invalid("schema", format!("a batch may have only one {ROSTER_SCHEMA} record")));
        }
        let name = record.header(ROSTER_HEADER).unwrap_or_default();
        check_tenant(ROSTER_HEADER, name)?;
        let count = std::str::from_utf8(record.payload).ok().and_then(|text| text.parse::<usize>().ok());
        let count = count.ok_or_else(|| invalid("payload", "the payload is not a decimal number of instances"))?;
        let Some(members) = registry.roster(&self.session.tenant, name).filter(|members| members.len() == count) else {
            let message = format!("roster {name:?} does not have {count} instances; register them under a new roster");
            return Err(error(ErrorKind::NotFound, message).about(name));
        };
        members.iter().try_for_each(|key| self.heartbeat(registry, key, false))?;
        Ok(name.to_owned())
    }

    /// Counts an instance towards its tenant's limit. Batches that are not applied yet do not count.
    fn join(&mut self, registry: &Registry, key: &OperatorKey) -> Result<(), Error> {
        self.joining.insert(key.clone());
        let limit = limits::OPERATOR_INSTANCE_COUNT_MAX;
        if registry.live_count_of(&key.tenant) + self.joining.len() <= limit {
            return Ok(());
        }
        let OperatorKey { tenant, operator_id, .. } = key;
        let problem = format!(
            "cannot register operator {operator_id:?}: tenant {tenant:?} is at its limit of {limit} live operator \
             instances; stop some workers, or run fewer tasks in each process"
        );
        Err(invalid("operator_id", problem))
    }
}

struct Rejection(Error);

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<DecodeError> for Rejection {
    fn from(error: DecodeError) -> Self {
        Self(bad_batch(&error))
    }
}

fn check_app(registration: &wire::OperatorRegistration) -> Result<(), Error> {
    check_tenant("app", &registration.app)?;
    arqon_proto::lifecycle::check_version(&registration.version)?;
    if registration.app_queues.is_empty() {
        return Err(invalid("app_queues", "an operator of an app must list the queues from which it takes jobs"));
    }
    for topic in registration.app_topics.split_terminator(',') {
        arqon_proto::check_topic(topic)?;
    }
    for queue in &registration.app_queues {
        arqon_proto::check_topic(&queue.topic)?;
        check_tenant("group", &queue.group)?;
    }
    Ok(())
}

fn check_registration(registration: &wire::OperatorRegistration, size: usize) -> Result<(), Error> {
    check_tenant("operator_id", &registration.operator_id)?;
    check_tenant("operator_type", &registration.operator_type)?;
    if !registration.instance.is_empty() {
        check_tenant("instance", &registration.instance)?;
    }
    if registration.version.is_empty() || registration.version.len() > limits::NAME_SIZE_MAX {
        return Err(invalid("version", "the version is empty or too long"));
    }
    if !registration.app.is_empty() {
        check_app(registration)?;
    }
    if size > REGISTRATION_SIZE_MAX {
        return Err(invalid(
            "payload",
            format!("the registration has {size} bytes, the limit is {REGISTRATION_SIZE_MAX}"),
        ));
    }
    Ok(())
}
