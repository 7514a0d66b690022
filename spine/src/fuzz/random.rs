//! Random protobuf messages, generated from the descriptors so that new commands and fields are covered when they are added.

use std::{collections::HashMap, sync::LazyLock};

use arqon_proto::wire;
use prost::{
    Message,
    encoding::{bytes, fixed64, sint32, uint64},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

// The parts of google/protobuf/descriptor.proto that are needed here.
const REPEATED: u32 = 3;
const FIXED64: u32 = 6;
const FIXED32: u32 = 7;
const BOOL: u32 = 8;
const STRING: u32 = 9;
const MESSAGE: u32 = 11;
const BYTES: u32 = 12;
const SINT32: u32 = 17;

#[derive(Message)]
struct FileSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(message, repeated, tag = "4")]
    messages: Vec<MessageType>,
}

#[derive(Message)]
struct MessageType {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
}

#[derive(Message)]
struct Field {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "3")]
    number: u32,
    #[prost(uint32, tag = "4")]
    label: u32,
    #[prost(uint32, tag = "5")]
    kind: u32,
    #[prost(string, tag = "6")]
    type_name: String,
    #[prost(uint32, optional, tag = "9")]
    oneof_index: Option<u32>,
    #[prost(bool, tag = "17")]
    is_optional: bool,
}

static MESSAGES: LazyLock<HashMap<String, Vec<Field>>> = LazyLock::new(|| {
    let files = FileSet::decode(wire::DESCRIPTORS).unwrap().files;
    files.into_iter().flat_map(|file| file.messages).map(|message| (message.name, message.fields)).collect()
});

/// The value of a field.
pub(super) enum Value {
    Number(u64),
    Text(String),
    Bytes(Vec<u8>),
    Absent,
}

/// Chooses the value of a field, given the names of its message and itself. `None` leaves that to the generator, which draws
/// from so few values that entries often refer to each other.
pub(super) type Hints<'a> = &'a dyn Fn(&mut Random, &str, &str) -> Option<Value>;

pub(super) struct Random(StdRng);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end)
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.0.random_range(0..values.len())]
    }

    pub(super) fn text(&mut self, values: &[&str]) -> Value {
        Value::Text(self.pick(values).to_owned())
    }

    /// A message of the protobuf type `name`.
    pub(super) fn message<M: Message + Default>(&mut self, name: &str, hints: Hints<'_>) -> M {
        M::decode(&self.encoded(name, hints)[..]).unwrap()
    }

    fn encoded(&mut self, name: &str, hints: Hints<'_>) -> Vec<u8> {
        let fields = &MESSAGES[name];
        let mut out = Vec::new();
        let is_choice = |field: &&Field| field.oneof_index.is_some() && !field.is_optional;
        let choices: Vec<_> = fields.iter().filter(is_choice).collect();
        if !choices.is_empty() {
            let chosen = self.pick(&choices);
            self.field(name, chosen, hints, &mut out);
        }
        for field in fields.iter().filter(|field| !is_choice(field)) {
            let count = match field.label {
                REPEATED => self.pick(&[0, 1, 1, 1, 2, 3]),
                _ if field.is_optional => self.below(2),
                _ => u64::from(!self.one_in(20)),
            };
            (0..count).for_each(|_| self.field(name, field, hints, &mut out));
        }
        out
    }

    fn field(&mut self, message: &str, field: &Field, hints: Hints<'_>, out: &mut Vec<u8>) {
        let value = hints(self, message, &field.name).unwrap_or_else(|| match field.kind {
            MESSAGE => Value::Bytes(self.encoded(field.type_name.rsplit('.').next().unwrap(), hints)),
            STRING => self.text(&["a", "a", "b", ""]),
            BYTES => Value::Bytes(vec![self.below(3) as u8; self.pick(&[16, 16, 16, 0, 3])]),
            BOOL => Value::Number(self.below(2)),
            _ => Value::Number(self.below(5)),
        });
        let tag = field.number;
        match (value, field.kind) {
            (Value::Number(number), FIXED64) => fixed64::encode(tag, &number, out),
            (Value::Number(number), FIXED32) => prost::encoding::fixed32::encode(tag, &(number as u32), out),
            (Value::Number(number), SINT32) => sint32::encode(tag, &(number as i32).wrapping_sub(2), out),
            (Value::Number(number), _) => uint64::encode(tag, &number, out),
            (Value::Text(text), _) => bytes::encode(tag, &text.into_bytes(), out),
            (Value::Bytes(value), _) => bytes::encode(tag, &value, out),
            (Value::Absent, _) => {}
        }
    }
}
