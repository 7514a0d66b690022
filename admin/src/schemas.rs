//! The JSON Schemas of topics: their files, and changes to them.

use std::io::Read;

use arqon_proto::{check_schema, decode_text, wire};
use serde_json::Value;

use crate::{Control, Error};

/// White space makes a file several times as large as the schema that is stored.
const FILE_SIZE_MAX: usize = 1 << 20;

/// Reads a schema, and gives its definition the form in which a cluster stores it.
///
/// # Errors
/// The name is invalid, or the file is unreadable, too large or not JSON.
pub fn read(name: &str, file: impl Read) -> Result<wire::Schema, String> {
    check_schema(name).map_err(|error| error.to_string())?;
    Ok(wire::Schema { name: name.to_owned(), definition: read_definition(file)? })
}

/// Like [`read`], for a schema without a name, such as that of a question's answers.
///
/// # Errors
/// The file is unreadable, too large or not JSON.
pub fn read_definition(file: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    file.take(FILE_SIZE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() > FILE_SIZE_MAX {
        return Err(format!("the file exceeds the limit of {FILE_SIZE_MAX} bytes"));
    }
    let mut definition: Value =
        serde_json::from_str(&decode_text(&bytes)?).map_err(|error| format!("not JSON: {error}"))?;
    definition.sort_all_objects();
    Ok(definition.to_string())
}

/// The definition of a stored schema.
#[must_use]
pub fn definition(schema: &wire::Schema) -> Value {
    serde_json::from_str(&schema.definition).unwrap_or_default()
}

/// The names of `schemas`, in order.
#[must_use]
pub fn names(schemas: &[wire::Schema]) -> Vec<&str> {
    schemas.iter().map(|schema| &*schema.name).collect()
}

/// The schemas of all topics that the token may see.
///
/// # Errors
/// The control plane is unreachable.
pub async fn in_use(control: &mut Control) -> Result<Vec<wire::Schema>, Error> {
    let request = control.request(wire::ListTopicsRequest {});
    let topics = control.client().list_topics(request).await?.into_inner().topics;
    Ok(topics.into_iter().flat_map(|topic| topic.schemas).collect())
}

/// Changes the schemas of a topic, and returns its description.
///
/// # Errors
/// The control plane is unreachable or rejects the change.
pub async fn change(
    control: &mut Control,
    topic: &str,
    change: wire::SchemasChange,
) -> Result<tonic::Response<wire::TopicDescription>, Error> {
    let request = control.request(wire::AlterTopicRequest {
        topic: topic.to_owned(),
        schemas: Some(change),
        ..Default::default()
    });
    Ok(control.client().alter_topic(request).await?)
}
