//! The Spine's messages in the API: their JSON form, and its schema. Fields keep their protobuf names, 64-bit integers
//! are strings, and bytes are base64.

use std::sync::LazyLock;

use arqon_proto::wire::DESCRIPTORS;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde_json::{Map, Value, json};

fn descriptor(name: &str) -> MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the generator wrote valid descriptors"));
    POOL.get_message_by_name(&format!("arqonbus.v1.{name}")).unwrap_or_else(|| panic!("there is no message {name}"))
}

/// `message` must be a top-level message of `arqon_proto::wire`.
pub(crate) fn to_json<M: prost::Message>(message: &M) -> Value {
    transcode(std::any::type_name::<M>().rsplit("::").next().unwrap_or_default(), &message.encode_to_vec())
}

pub(crate) fn all_to_json<M: prost::Message>(messages: &[M]) -> Value {
    messages.iter().map(to_json).collect()
}

fn transcode(name: &str, encoded: &[u8]) -> Value {
    let message = DynamicMessage::decode(descriptor(name), encoded).expect("it was encoded from the same definition");
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    message.serialize_with_options(serde_json::value::Serializer, &options).expect("every message has a JSON form")
}

/// Adds the JSON Schema of the message `name` to `schemas`, and those of the messages in it.
pub(crate) fn add_schema(name: &str, schemas: &mut Map<String, Value>) {
    if schemas.contains_key(name) {
        return;
    }
    let mut properties = Map::new();
    let mut required = Vec::new();
    for field in descriptor(name).fields() {
        let schema = match field.kind() {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Double | Kind::Float => json!({ "type": "number" }),
            Kind::Int32 | Kind::Uint32 | Kind::Sint32 | Kind::Fixed32 | Kind::Sfixed32 => json!({ "type": "integer" }),
            Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64 => reference("Int64"),
            Kind::Enum(names) => json!({ "enum": Vec::from_iter(names.values().map(|it| it.name().to_owned())) }),
            Kind::Message(inner) => {
                add_schema(inner.name(), schemas);
                reference(inner.name())
            }
        };
        let schema = if field.is_list() { json!({ "type": "array", "items": schema }) } else { schema };
        properties.insert(field.name().to_owned(), schema);
        required.extend((!field.supports_presence()).then(|| field.name().to_owned()));
    }
    let description = format!("The protobuf message arqonbus.v1.{name}.");
    let schema =
        json!({ "type": "object", "description": description, "required": required, "properties": properties });
    schemas.insert(name.to_owned(), schema);
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}
