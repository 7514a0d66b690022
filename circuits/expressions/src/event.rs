//! The event that an expression is evaluated against.

use std::cell::OnceCell;

use crate::{EvalError, Key, Type, Value, json, parse_json, time::timestamp, value::Map};

/// An event from the log. Expressions evaluated against the same event share its decoded values.
#[derive(Debug, Default)]
pub struct Event<'a> {
    pub id: [u8; 16],
    pub topic: &'a str,
    pub partition: u32,
    pub offset: u64,
    pub time_ms: u64,
    pub schema: &'a str,
    pub key: &'a [u8],
    /// Of duplicate headers, the last one wins.
    pub headers: Vec<(&'a str, &'a str)>,
    /// Further headers, which a Kafka record does not store as text.
    pub excess_headers: Vec<(String, String)>,
    pub payload: &'a [u8],
    /// Whether the payload is null, and not just empty.
    pub is_tombstone: bool,
    /// Filled on demand.
    pub decoded: Decoded,
}

/// The payload and headers as values, cached on first use.
#[derive(Debug, Default)]
pub struct Decoded {
    data: OnceCell<Result<Value, EvalError>>,
    rounded_data: OnceCell<Result<Value, EvalError>>,
    headers: OnceCell<Value>,
    payload: OnceCell<Value>,
}

/// Marks an event whose payload is stored elsewhere.
const LARGE_PAYLOAD_HEADER: &str = "arqonbus-large-payload";

impl Event<'_> {
    /// Expressions read the payload only through this, so none mistakes a large one for an empty one.
    fn payload(&self) -> Result<&[u8], EvalError> {
        if self.headers.iter().any(|(name, _)| *name == LARGE_PAYLOAD_HEADER) {
            return Err(EvalError::new(
                "an expression cannot read a large payload; put what it needs in the key or a header",
            ));
        }
        Ok(self.payload)
    }

    pub(crate) fn data(&self) -> &Result<Value, EvalError> {
        self.decoded.data.get_or_init(|| parse_json::parse(self.payload()?).map_err(not_json))
    }

    /// The payload as version 1 of the language reads it.
    pub(crate) fn rounded_data(&self) -> &Result<Value, EvalError> {
        self.decoded.rounded_data.get_or_init(|| json::read(self.payload()?).map_err(not_json))
    }

    fn headers(&self) -> &Value {
        self.decoded.headers.get_or_init(|| {
            let excess = self.excess_headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let all = self.headers.iter().copied().chain(excess);
            let entries = all.map(|(name, value)| (Key::String(name.into()), Value::from(value)));
            Value::Map(entries.collect::<Map>().into())
        })
    }
}

fn not_json(cause: impl std::fmt::Display) -> EvalError {
    EvalError(format!("the payload is not JSON: {cause}"))
}

/// The fields of `event`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Id,
    Topic,
    Partition,
    Offset,
    Time,
    Schema,
    Key,
    KeyBytes,
    Headers,
    Payload,
    Tombstone,
}

impl Field {
    pub(crate) const ALL: [(&str, Self, Type); 11] = [
        ("id", Self::Id, Type::String),
        ("topic", Self::Topic, Type::String),
        ("partition", Self::Partition, Type::Int),
        ("offset", Self::Offset, Type::Int),
        ("time", Self::Time, Type::Timestamp),
        ("schema", Self::Schema, Type::String),
        ("key", Self::Key, Type::String),
        ("key_bytes", Self::KeyBytes, Type::Bytes),
        ("headers", Self::Headers, Type::Map),
        ("payload", Self::Payload, Type::Bytes),
        ("tombstone", Self::Tombstone, Type::Bool),
    ];

    /// # Errors
    /// `event.key` is read, and the key is not UTF-8.
    pub(crate) fn of(self, event: &Event<'_>) -> Result<Value, EvalError> {
        Ok(match self {
            Self::Id => write_id(event.id).into(),
            Self::Topic => event.topic.into(),
            Self::Partition => Value::Int(event.partition.into()),
            Self::Offset => Value::Int(event.offset.cast_signed()),
            Self::Time => Value::Timestamp(timestamp(i128::from(event.time_ms) * 1_000_000)?),
            Self::Schema => event.schema.into(),
            Self::Key => {
                let text = str::from_utf8(event.key);
                text.map_err(|_| EvalError::new("event.key is not UTF-8; use event.key_bytes"))?.into()
            }
            Self::KeyBytes => Value::Bytes(event.key.into()),
            Self::Headers => event.headers().clone(),
            Self::Tombstone => Value::Bool(event.is_tombstone),
            Self::Payload => {
                let payload = event.payload()?;
                event.decoded.payload.get_or_init(|| Value::Bytes(payload.into())).clone()
            }
        })
    }

    /// Whether the field is non-empty, as reported by `has()`.
    pub(crate) fn is_present_in(self, event: &Event<'_>) -> bool {
        match self {
            Self::Schema => !event.schema.is_empty(),
            Self::Key | Self::KeyBytes => !event.key.is_empty(),
            Self::Headers => !event.headers.is_empty() || !event.excess_headers.is_empty(),
            Self::Payload => !event.payload().is_ok_and(<[u8]>::is_empty),
            Self::Tombstone => event.is_tombstone,
            Self::Id | Self::Topic | Self::Partition | Self::Offset | Self::Time => true,
        }
    }
}

/// Formats the id as a hyphenated UUID.
fn write_id(id: [u8; 16]) -> String {
    let digits = format!("{:032x}", u128::from_be_bytes(id));
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}
