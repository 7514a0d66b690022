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

/// Compiles the schema of a question's answers, and returns its stored form. An empty one stays empty.
pub(crate) fn prepare_answer_schema(definition: String) -> Result<String, Error> {
    let mut schema = answer_schema(definition);
    if !schema.definition.is_empty() {
        prepare_schema(&mut schema).map_err(|problem| invalid("answer_schema", problem))?;
    }
    Ok(schema.definition)
}

/// Refuses an answer that does not have the type that its queue asks for.
pub(crate) fn check_answer(queue: &wire::TopicConfig, answer: &[u8]) -> Result<(), Error> {
    if !queue.has_questions() {
        return Err(invalid(
            "topic",
            format!("the jobs of {} are no questions; its workers store their results", queue.name),
        ));
    }
    let size_max = limits::PAYLOAD_SIZE_MAX;
    if answer.len() > size_max {
        return Err(invalid("answer", format!("the answer has {} bytes, the limit is {size_max}", answer.len())));
    }
    let schemas = TopicSchemas::new(vec![answer_schema(queue.answer_schema.clone())]);
    let checked = schemas.map_or(Ok(()), |it| it.check(CheckedEvent { payload: answer, ..Default::default() }));
    checked.map_err(|reason| invalid("answer", format!("the answer does not fit its {reason}")))
}

fn answer_schema(definition: String) -> wire::Schema {
    wire::Schema { name: "answer_schema".to_owned(), definition }
}
