//! Loads protobuf descriptors, including those of [editions](https://protobuf.dev/editions/features/).
//!
//! prost-reflect knows only proto2 and proto3. A file of an edition is rewritten as proto3, with the features that
//! affect the wire format or JSON spelled out on each field:
//!
//! | feature | becomes |
//! |---|---|
//! | `field_presence` other than `IMPLICIT` | `optional` |
//! | `repeated_field_encoding = EXPANDED` | `packed = false` |
//! | `message_encoding = DELIMITED` | a group |

use std::panic::{AssertUnwindSafe, catch_unwind};

use prost::Message;
use prost_reflect::{
    DescriptorPool,
    prost_types::{
        DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
        field_descriptor_proto::{Label, Type},
    },
};

/// Values of the enums in `google.protobuf.FeatureSet`.
const IMPLICIT: i32 = 2;
const EXPANDED: i32 = 2;
const DELIMITED: i32 = 2;

/// `FeatureSet`. The messages from here to [`FileSet`] have the fields of `descriptor.proto` that prost-types lacks.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Features {
    #[prost(int32, optional, tag = "1")]
    field_presence: Option<i32>,
    #[prost(int32, optional, tag = "3")]
    repeated_field_encoding: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    message_encoding: Option<i32>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct FileOptions {
    #[prost(message, optional, tag = "50")]
    features: Option<Features>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct FieldOptions {
    #[prost(message, optional, tag = "21")]
    features: Option<Features>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct FieldFeatures {
    #[prost(message, optional, tag = "8")]
    options: Option<FieldOptions>,
}

/// The three features can be set on files and fields, not on messages.
#[derive(Clone, PartialEq, prost::Message)]
struct MessageFeatures {
    #[prost(message, repeated, tag = "2")]
    fields: Vec<FieldFeatures>,
    #[prost(message, repeated, tag = "3")]
    messages: Vec<MessageFeatures>,
    #[prost(message, repeated, tag = "6")]
    extensions: Vec<FieldFeatures>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FileFeatures {
    #[prost(message, repeated, tag = "4")]
    messages: Vec<MessageFeatures>,
    #[prost(message, repeated, tag = "7")]
    extensions: Vec<FieldFeatures>,
    #[prost(message, optional, tag = "8")]
    options: Option<FileOptions>,
}

/// `FileDescriptorSet`, with its files still encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct FileSet {
    #[prost(bytes = "vec", repeated, tag = "1")]
    files: Vec<Vec<u8>>,
}

/// Decodes a `FileDescriptorProto` into one that prost-reflect accepts.
pub(crate) fn decode_file(bytes: &[u8]) -> Result<FileDescriptorProto, String> {
    let mut file = FileDescriptorProto::decode(bytes).map_err(|error| error.to_string())?;
    match file.syntax() {
        "" => file.syntax = None,
        "proto2" | "proto3" => {}
        "editions" => {
            let features = FileFeatures::decode(bytes).map_err(|error| error.to_string())?;
            let inherited = features.options.and_then(|options| options.features).unwrap_or_default();
            file.syntax = Some("proto3".to_owned());
            lower_messages(&mut file.message_type, &features.messages, inherited);
            lower_fields(&mut file.extension, &features.extensions, inherited, |_| false);
            file.enum_type.iter_mut().for_each(lower_enum);
        }
        other => return Err(format!("{} has the unknown syntax {other:?}", file.name())),
    }
    Ok(file)
}

/// Loads a `FileDescriptorSet`.
pub(crate) fn decode_set(bytes: &[u8]) -> Result<DescriptorPool, String> {
    let set = FileSet::decode(bytes).map_err(|error| error.to_string())?;
    let files = set.files.iter().map(|file| decode_file(file)).collect::<Result<_, _>>()?;
    extend(&DescriptorPool::new(), files)
}

/// Returns `pool` with those `files` added that it does not have.
pub(crate) fn extend(pool: &DescriptorPool, files: Vec<FileDescriptorProto>) -> Result<DescriptorPool, String> {
    // prost-reflect panics on some invalid descriptors. It works on a copy, which is dropped then.
    let extended = catch_unwind(AssertUnwindSafe(|| {
        let mut pool = pool.clone();
        pool.add_file_descriptor_protos(files).map_err(|error| error.to_string())?;
        Ok(pool)
    }));
    extended.unwrap_or_else(|_| Err("the descriptors are invalid".to_owned()))
}

fn lower_messages(messages: &mut [DescriptorProto], features: &[MessageFeatures], inherited: Features) {
    for (message, features) in messages.iter_mut().zip(features) {
        let is_entry = |message: &DescriptorProto| message.options.as_ref().is_some_and(|options| options.map_entry());
        let entries = message.nested_type.iter().filter(|nested| is_entry(nested));
        let entries: Vec<_> = entries.map(|entry| format!(".{}.{}", message.name(), entry.name())).collect();
        // Maps and their values are always length-prefixed, and the fields of an entry have no presence.
        if !is_entry(message) {
            let is_map = |field: &FieldDescriptorProto| entries.iter().any(|entry| field.type_name().ends_with(entry));
            lower_fields(&mut message.field, &features.fields, inherited, is_map);
        }
        lower_fields(&mut message.extension, &features.extensions, inherited, |_| false);
        lower_messages(&mut message.nested_type, &features.messages, inherited);
        message.enum_type.iter_mut().for_each(lower_enum);
    }
}

fn lower_fields(
    fields: &mut [FieldDescriptorProto],
    features: &[FieldFeatures],
    inherited: Features,
    is_map: impl Fn(&FieldDescriptorProto) -> bool,
) {
    for (field, features) in fields.iter_mut().zip(features) {
        let own = features.options.and_then(|options| options.features).unwrap_or_default();
        if field.label() == Label::Repeated {
            if own.repeated_field_encoding.or(inherited.repeated_field_encoding) == Some(EXPANDED) {
                field.options.get_or_insert_default().packed = Some(false);
            }
        } else if own.field_presence.or(inherited.field_presence) != Some(IMPLICIT) {
            field.proto3_optional = Some(true);
        }
        let is_delimited = own.message_encoding.or(inherited.message_encoding) == Some(DELIMITED);
        if is_delimited && field.r#type() == Type::Message && !is_map(field) {
            field.set_type(Type::Group);
        }
    }
}

/// A closed enum may start with any number, but one of proto3 starts with zero. Its fields have presence, so no default
/// is shown.
fn lower_enum(descriptor: &mut EnumDescriptorProto) {
    let zero = match descriptor.value.iter().position(|value| value.number() == 0) {
        Some(index) => descriptor.value.remove(index),
        None => EnumValueDescriptorProto {
            name: Some(format!("{}_IMPLIED_ZERO", descriptor.name())),
            number: Some(0),
            options: None,
        },
    };
    descriptor.value.insert(0, zero);
}

#[cfg(test)]
mod tests {
    use prost_reflect::{DynamicMessage, SerializeOptions};
    use serde_json::json;

    use super::*;

    const EDITIONS: &[u8] = include_bytes!("../../tests/protos/editions.binpb");

    #[test]
    fn messages_of_edition_2023_are_encoded_as_protobuf_does() {
        let sample = decode_set(EDITIONS).unwrap().get_message_by_name("editions.v1.Sample").unwrap();
        let json = json!({
            "explicit": 0, "implicit": 0, "required": 0, "packed": [1, 2], "expanded": [1, 2], "delimited": {"name": "a"},
            "prefixed": {"name": "b"}, "parts": {"k": {"name": "c"}}, "level": "HIGH", "list": [{"name": "d"}],
        });
        let bytes = DynamicMessage::deserialize(sample.clone(), &json).unwrap().encode_to_vec();
        // The encoding of the same JSON by Python's protobuf package.
        assert_eq!(
            hex::encode(&bytes),
            "080020002a020102300130023b0a01613c42030a01624a080a016b12030a016350025b0a01645c"
        );
        let options = SerializeOptions::new().skip_default_fields(false);
        let decoded = DynamicMessage::decode(sample, &*bytes).unwrap();
        assert_eq!(decoded.serialize_with_options(serde_json::value::Serializer, &options).unwrap(), json);
    }

    #[test]
    fn damaged_descriptors_are_errors() {
        let file = FileDescriptorProto { syntax: Some("proto4".to_owned()), ..Default::default() };
        assert!(decode_file(&file.encode_to_vec()).unwrap_err().contains("proto4"));
        let rejected = (0..EDITIONS.len()).filter(|index| {
            let mut damaged = EDITIONS.to_vec();
            damaged[*index] ^= 1 << (index % 8);
            decode_set(&damaged).is_err()
        });
        assert!(rejected.count() > EDITIONS.len() / 4);
    }
}
