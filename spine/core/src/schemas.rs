//! Checks events against the JSON Schemas of their topic (ADR 56).

use std::sync::OnceLock;

use arqon_proto::{
    Batch, DecodeError, LARGE_PAYLOAD_HEADER, Outcome, TopicClass, limits, provenance::HANDOVER_SCHEMA, records, wire,
};
use arqon_schemas::Validator;
use serde_json::Value;
use tokio::sync::Semaphore;

/// Batches of one topic that a node checks on threads at a time.
const THREAD_COUNT_MAX: usize = 4;
/// Limits the text of one reason, in characters, and of all reasons for a batch, in bytes.
const REASON_LENGTH_MAX: usize = 400;
const REASONS_SIZE_MAX: usize = 256 << 10;

/// The JSON Schemas of one topic, compiled when they are first needed.
#[derive(Debug)]
pub struct TopicSchemas {
    /// Never empty.
    list: Vec<wire::Schema>,
    compiled: OnceLock<Vec<Result<Validator, String>>>,
    pub threads: Semaphore,
}

impl PartialEq for TopicSchemas {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

/// What the schemas look at in an event.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckedEvent<'a> {
    /// The schema that it names, if any.
    pub schema: &'a str,
    /// Its payload.
    pub payload: &'a [u8],
    /// Whether it deletes a key of an events topic. A job without a payload would be run all the same.
    pub is_tombstone: bool,
    /// Whether the payload only refers to an artifact.
    pub is_large: bool,
    /// Set for a result.
    pub outcome: Option<Outcome>,
}

impl TopicSchemas {
    /// `None` if the list is empty.
    #[must_use]
    pub fn new(list: Vec<wire::Schema>) -> Option<Self> {
        (!list.is_empty()).then(|| Self { list, compiled: OnceLock::new(), threads: Semaphore::new(THREAD_COUNT_MAX) })
    }

    pub fn list(&self) -> &[wire::Schema] {
        &self.list
    }

    /// The schema of events that name none.
    pub fn default_name(&self) -> &str {
        &self.list[0].name
    }

    /// An upper bound on the checks for `size` bytes of payloads; `None` until the schemas are compiled.
    pub fn check_count(&self, size: usize) -> Option<usize> {
        self.compiled.get()?.iter().flatten().map(|schema| schema.check_count_max(size)).max()
    }

    /// Checks one event.
    ///
    /// # Errors
    /// Why it is refused, with the path of the field. The text has no values from the payload.
    pub fn check(&self, event: CheckedEvent<'_>) -> Result<(), String> {
        let has_no_value = |outcome: Outcome| !outcome.is_success() || event.schema == HANDOVER_SCHEMA;
        if event.is_tombstone || event.outcome.is_some_and(has_no_value) {
            return Ok(());
        }
        // Operators make up a name for their results unless they are given one.
        let is_made_up = event.outcome.is_some() && self.list.iter().all(|known| known.name != event.schema);
        let name = if event.schema.is_empty() || is_made_up { self.default_name() } else { event.schema };
        let compiled =
            self.compiled.get_or_init(|| self.list.iter().map(|it| Validator::new(&it.definition)).collect());
        let checked = match self.list.iter().position(|known| known.name == name).map(|index| &compiled[index]) {
            None => {
                let names = Vec::from_iter(self.list.iter().map(|known| &*known.name));
                Err(format!("the topic accepts only {}", names.join(", ")))
            }
            Some(_) if event.is_large => Err("a payload that is stored as an artifact cannot be checked".to_owned()),
            Some(Ok(schema)) => schema.check(event.payload),
            Some(Err(problem)) => Err(problem.clone()),
        };
        checked
            .map_err(|problem| format!("schema {name}: {problem:.REASON_LENGTH_MAX$}").replace(char::is_control, " "))
    }

    /// The records of `batch` that are refused. For results, `outcomes` has those that the worker has stated.
    pub fn refused(
        &self,
        batch: &Batch,
        class: TopicClass,
        outcomes: &[i32],
    ) -> Result<Vec<wire::BlockedRecord>, DecodeError> {
        let mut refused = Vec::new();
        let mut reasons_size = 0;
        records(batch, |index, record| {
            let outcome = (class == TopicClass::Results).then(|| {
                let stated = outcomes.get(index as usize).and_then(|number| wire::Outcome::try_from(*number).ok());
                Outcome::of(stated.unwrap_or_default(), record.schema, record.payload)
            });
            let event = CheckedEvent {
                schema: record.schema,
                payload: record.payload,
                is_tombstone: class == TopicClass::Events && record.is_tombstone() && record.has_key(),
                is_large: record.header(LARGE_PAYLOAD_HEADER).is_some(),
                outcome,
            };
            if let Err(reason) = self.check(event) {
                reasons_size += reason.len();
                let reason = if reasons_size <= REASONS_SIZE_MAX { reason } else { "schema mismatch".to_owned() };
                refused.push(wire::BlockedRecord { record: index, reasons: vec![reason], ..Default::default() });
            }
            Ok::<_, DecodeError>(())
        })?;
        Ok(refused)
    }
}

/// Checks that a schema can be used, and rewrites its definition in the stored form.
///
/// # Errors
/// The problem, with the schema's name.
pub fn prepare_schema(schema: &mut wire::Schema) -> Result<(), String> {
    let prepare = || {
        let mut definition: Value =
            serde_json::from_str(&schema.definition).map_err(|error| format!("not JSON: {error}"))?;
        definition.sort_all_objects();
        let definition = definition.to_string();
        if definition.len() > limits::TOPIC_SCHEMAS_SIZE_MAX {
            return Err(format!("it has {} bytes, the limit is {}", definition.len(), limits::TOPIC_SCHEMAS_SIZE_MAX));
        }
        Validator::new(&definition).map(|_| definition)
    };
    schema.definition =
        prepare().map_err(|problem| format!("schema {:.256}: {problem:.REASON_LENGTH_MAX$}", schema.name))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use arqon_proto::{BatchBuilder, Compression, Record, TOMBSTONE_EXTENSION};
    use serde_json::json;

    use super::*;

    fn prepared(definition: &Value) -> Result<wire::Schema, String> {
        let mut schema = wire::Schema { name: "a.v1".into(), definition: format!("{definition:#}") };
        prepare_schema(&mut schema).map(|()| schema)
    }

    #[test]
    fn a_reference_may_be_percent_encoded() {
        let definition = json!({ "$ref": "#/$defs/Page%5Bint%5D", "$defs": { "Page[int]": { "type": "integer" } } });
        let schemas = TopicSchemas::new(vec![prepared(&definition).unwrap()]).unwrap();
        let fits = |payload| schemas.check(CheckedEvent { payload, ..Default::default() }).is_ok();
        assert_eq!((fits(b"1"), fits(b"[]")), (true, false));
    }

    #[test]
    fn a_refusal_has_the_path_but_not_the_value() {
        let definition =
            json!({ "properties": { "sizes": { "items": { "type": "integer" } } }, "required": ["sizes"] });
        let schemas = TopicSchemas::new(vec![prepared(&definition).unwrap()]).unwrap();
        let event =
            |schema, payload: &'static str| CheckedEvent { schema, payload: payload.as_bytes(), ..Default::default() };
        assert_eq!(schemas.check(event("", r#"{"sizes": [1], "a:\":\\": {"b": ":"}}"#)), Ok(()));
        for (event, expected) in [
            (
                event("a.v1", r#"{"sizes": [1, "secret"]}"#),
                r#"schema a.v1: /sizes/1: the value is not of type "integer""#,
            ),
            (
                event("", r#"{"sizes": [""], "sizes": []}"#),
                "schema a.v1: an object of the payload has the same key twice",
            ),
            (event("", "{}"), r#"schema a.v1: "sizes" is a required property"#),
            (event("", "secret"), "schema a.v1: the payload is not JSON: expected value at line 1 column 1"),
            (event("a.v2", "{}"), "schema a.v2: the topic accepts only a.v1"),
        ] {
            assert_eq!(schemas.check(event).unwrap_err(), expected);
            assert!(schemas.check(CheckedEvent { outcome: Some(Outcome::Succeeded), ..event }).is_err());
            assert_eq!(schemas.check(CheckedEvent { outcome: Some(Outcome::Failed), ..event }), Ok(()));
        }
        assert_eq!(schemas.check(CheckedEvent { is_tombstone: true, ..Default::default() }), Ok(()));
    }

    #[test]
    fn only_a_keyed_tombstone_of_an_events_topic_is_exempt() {
        let schemas = TopicSchemas::new(vec![prepared(&json!({})).unwrap()]).unwrap();
        let mut builder = BatchBuilder::new();
        for key in ["", "k"] {
            let extension = TOMBSTONE_EXTENSION.into();
            builder.push(&Record { key: key.into(), extension, ..Default::default() }).unwrap();
        }
        let batch = builder.build(Compression::None, None);
        let refused_count = |class| schemas.refused(&batch, class, &[]).unwrap().len();
        assert_eq!([TopicClass::Events, TopicClass::Jobs].map(refused_count), [1, 2]);
    }

    #[test]
    fn schemas_without_a_time_bound_are_refused() {
        let mut doubling = json!({ "$ref": "#/$defs/0", "$defs": { "20": {} } });
        for level in 0..20 {
            let next = json!({ "$ref": format!("#/$defs/{}", level + 1) });
            doubling["$defs"][level.to_string()] = json!({ "allOf": [next, next] });
        }
        for (definition, expected) in [
            (doubling, "the limit is"),
            (json!({ "items": { "$ref": "#" } }), "recursive"),
            (json!({ "$ref": "other.json" }), "within the schema"),
            (json!({ "unevaluatedProperties": false }), "additionalProperties"),
            (json!({ "pattern": "(?=a)(a+)\\1" }), "look-around"),
            (json!({ "properties": { "a": { "type": "text" } } }), "#/properties/a/type"),
        ] {
            let problem = prepared(&definition).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
        prepared(&json!({ "properties": { "$ref": { "const": { "$ref": "data" } } } })).unwrap();
    }

    #[test]
    fn the_schemas_of_the_included_operators_are_accepted() {
        for operator in ["bowlnet", "helios", "instrument", "nvm", "optical", "qml"] {
            for kind in ["job", "result"] {
                let path = format!("{}/../../operators/{operator}/{kind}.schema.json", env!("CARGO_MANIFEST_DIR"));
                prepared(&serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap()).expect(&path);
            }
        }
    }
}
