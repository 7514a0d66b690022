//! The checks of a change of schemas that need a validator. The state machine makes none of them, because nodes of
//! different versions might disagree.

use arqon_proto::{limits, wire};
use arqon_spine_core::{
    error::{Error, invalid},
    schemas::{CheckedEvent, TopicSchemas, prepare_schema},
};
use arqon_spine_metadata::Topic;

/// Compiles the added schemas, gives them their stored form, and checks the jobs of the topic's schedules.
pub(crate) fn prepare(topic: &Topic, change: &mut wire::SchemasChange) -> Result<(), Error> {
    let count = change.add.len().max(change.remove.len());
    if count > limits::SCHEMA_COUNT_MAX {
        return Err(invalid(
            "schemas",
            format!("the change has {count} schemas, the limit is {}", limits::SCHEMA_COUNT_MAX),
        ));
    }
    change.add.iter_mut().try_for_each(prepare_schema).map_err(|problem| invalid("schemas", problem))?;
    let schemas = TopicSchemas::new(topic.changed_schemas(change));
    topic.schedules.iter().try_for_each(|schedule| check_schedule(schemas.as_ref(), schedule))
}

/// Refuses a schedule whose every firing would be refused.
pub(crate) fn check_schedule(schemas: Option<&TopicSchemas>, schedule: &wire::Schedule) -> Result<(), Error> {
    let job = CheckedEvent { schema: &schedule.schema, payload: &schedule.payload, ..Default::default() };
    let checked = schemas.map_or(Ok(()), |schemas| schemas.check(job));
    checked.map_err(|reason| invalid("payload", format!("the job of schedule {} does not fit {reason}", schedule.name)))
}
