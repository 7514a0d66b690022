//! `google.protobuf.Any`, whose JSON form needs the descriptor of the type inside.
//!
//! The method's file need not import that type. The shim then looks for it among the well-known types and by
//! reflection. If it stays unknown, the result shows it as `{"@type": "...", "value": "<base64>"}`.

use std::collections::BTreeSet;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, ReflectMessage, Value,
    prost_types::{Any, DescriptorProto, FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Type},
};

use super::descriptors::extend;

/// Stands in for an unknown type. It has the fields of `Any`, under their names in JSON.
const OPAQUE_URL: &str = "/arqonbus.shim.OpaqueAny";
/// Bounds the recursion. Each `Any` is decoded separately, so prost's own limit does not.
const DEPTH_MAX: usize = 100;

/// Returns `pool` with the stand-in for unknown types.
pub(crate) fn with_opaque_type(pool: &DescriptorPool) -> Result<DescriptorPool, String> {
    let field = |number, name: &str, json_name: &str, kind: Type| FieldDescriptorProto {
        name: Some(name.to_owned()),
        json_name: Some(json_name.to_owned()),
        number: Some(number),
        r#type: Some(kind.into()),
        ..Default::default()
    };
    let message = DescriptorProto {
        name: Some("OpaqueAny".to_owned()),
        field: vec![field(1, "type_url", "@type", Type::String), field(2, "value", "value", Type::Bytes)],
        ..Default::default()
    };
    let file = FileDescriptorProto {
        name: Some("arqonbus/shim/opaque_any.proto".to_owned()),
        package: Some("arqonbus.shim".to_owned()),
        message_type: vec![message],
        ..Default::default()
    };
    extend(pool, vec![file])
}

/// Returns `pool` with the well-known type `name`, if there is one.
pub(crate) fn with_well_known_type(pool: &DescriptorPool, name: &str) -> Option<DescriptorPool> {
    let file = DescriptorPool::global().get_message_by_name(name)?.parent_file();
    let files = file.dependencies().chain([file.clone()]).map(|file| file.file_descriptor_proto().clone());
    extend(pool, files.collect()).ok()
}

/// The type that a type URL names.
fn type_name(url: &str) -> &str {
    url.rsplit_once('/').map_or("", |(_, name)| name)
}

/// Wraps each `Any` of an unknown type in the stand-in, and adds the names of those types to `unknown`.
pub(crate) fn wrap_unknown(message: &mut DynamicMessage, unknown: &mut BTreeSet<String>) -> Result<(), String> {
    wrap_message(message, unknown, 0)
}

/// Removes the stand-in's own `@type` from serialized JSON, which leaves the original one.
pub(crate) fn unwrap_json(json: &str) -> String {
    json.replace(&format!(r#""@type":"{OPAQUE_URL}","#), "")
}

fn wrap_message(message: &mut DynamicMessage, unknown: &mut BTreeSet<String>, depth: usize) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!("the message is nested more than {DEPTH_MAX} levels deep"));
    }
    let descriptor = message.descriptor();
    if descriptor.full_name() != "google.protobuf.Any" {
        message.fields_mut().try_for_each(|(_, value)| wrap_value(value, unknown, depth + 1))?;
        return message.extensions_mut().try_for_each(|(_, value)| wrap_value(value, unknown, depth + 1));
    }
    let any: Any = message.transcode_to().map_err(|error| error.to_string())?;
    let name = type_name(&any.type_url);
    let inner = descriptor.parent_pool().get_message_by_name(name);
    let wrapped = match inner.and_then(|inner| DynamicMessage::decode(inner, &*any.value).ok()) {
        Some(mut inner) => {
            wrap_message(&mut inner, unknown, depth + 1)?;
            Any { value: inner.encode_to_vec(), ..any }
        }
        None => {
            unknown.insert(name.to_owned());
            // Empty fields are not encoded, and would be missing from the JSON.
            let mut value = Vec::new();
            prost::encoding::string::encode(1, &any.type_url, &mut value);
            prost::encoding::bytes::encode(2, &any.value, &mut value);
            Any { type_url: OPAQUE_URL.to_owned(), value }
        }
    };
    message.clear();
    message.transcode_from(&wrapped).map_err(|error| error.to_string())
}

fn wrap_value(value: &mut Value, unknown: &mut BTreeSet<String>, depth: usize) -> Result<(), String> {
    match value {
        Value::Message(message) => wrap_message(message, unknown, depth),
        Value::List(items) => items.iter_mut().try_for_each(|item| wrap_value(item, unknown, depth)),
        Value::Map(entries) => entries.values_mut().try_for_each(|entry| wrap_value(entry, unknown, depth)),
        _ => Ok(()),
    }
}

/// Adds the types that `@type` members of `json` name to `names`.
pub(crate) fn named_types(json: &serde_json::Value, names: &mut BTreeSet<String>) {
    match json {
        serde_json::Value::Array(items) => items.iter().for_each(|item| named_types(item, names)),
        serde_json::Value::Object(members) => {
            names.extend(members.get("@type").and_then(|url| url.as_str()).map(|url| type_name(url).to_owned()));
            members.values().for_each(|member| named_types(member, names));
        }
        _ => {}
    }
}
