//! The values and types of expressions.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use bytes::Bytes;
use indexmap::IndexMap;
use time::UtcDateTime;

use crate::{EvalError, error::quoted, exact::Exact, json, meter::Meter, number::Number, time::Duration};

/// A value. Clones share its contents.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    /// A number from JSON that keeps its text.
    Exact(Arc<Exact>),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    List(Arc<Vec<Value>>),
    Map(Arc<Map>),
    Timestamp(UtcDateTime),
    Duration(Duration),
    Type(Type),
}

/// Keeps insertion order.
pub type Map = IndexMap<Key, Value>;

/// A map key. An int and a uint with the same value are equal.
#[derive(Clone, Debug)]
pub enum Key {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Arc<str>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// Known only when the expression runs. No value has this type.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    List,
    Map,
    Timestamp,
    Duration,
    Type,
}

impl Type {
    /// All types except `Dyn`.
    pub(crate) const ALL: [Self; 12] = [
        Self::Null,
        Self::Bool,
        Self::Int,
        Self::Uint,
        Self::Double,
        Self::String,
        Self::Bytes,
        Self::List,
        Self::Map,
        Self::Timestamp,
        Self::Duration,
        Self::Type,
    ];

    /// The type's name in CEL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Dyn => "dyn",
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::List => "list",
            Self::Map => "map",
            Self::Timestamp => "google.protobuf.Timestamp",
            Self::Duration => "google.protobuf.Duration",
            Self::Type => "type",
        }
    }

    pub(crate) fn with_article(self) -> String {
        match self {
            Self::Null => self.to_string(),
            Self::Int => format!("an {self}"),
            _ => format!("a {self}"),
        }
    }

    pub(crate) fn is_number(self) -> bool {
        matches!(self, Self::Int | Self::Uint | Self::Double)
    }

    /// Whether the types are equal, or either is dynamic.
    pub(crate) fn is_compatible_with(self, other: Self) -> bool {
        self == other || self == Self::Dyn || other == Self::Dyn
    }
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Null => "null",
            Self::Timestamp => "timestamp",
            Self::Duration => "duration",
            other => other.name(),
        })
    }
}

impl Value {
    pub fn type_of(&self) -> Type {
        match self {
            Self::Null => Type::Null,
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Uint(_) => Type::Uint,
            Self::Double(_) | Self::Exact(_) => Type::Double,
            Self::String(_) => Type::String,
            Self::Bytes(_) => Type::Bytes,
            Self::List(_) => Type::List,
            Self::Map(_) => Type::Map,
            Self::Timestamp(_) => Type::Timestamp,
            Self::Duration(_) => Type::Duration,
            Self::Type(_) => Type::Type,
        }
    }

    /// # Errors
    /// The value is not a bool.
    pub fn to_bool(&self) -> Result<bool, EvalError> {
        match self {
            Self::Bool(value) => Ok(*value),
            other => {
                Err(EvalError(format!("the expression returns {}, expected a bool", other.type_of().with_article())))
            }
        }
    }

    /// Encodes the value as a payload: bytes unchanged, a string as UTF-8, and everything else as JSON.
    ///
    /// # Errors
    /// The value has no JSON form, or exceeds the size limit.
    pub fn to_payload(&self) -> Result<Bytes, EvalError> {
        match self {
            Self::Bytes(bytes) => Ok(Bytes::from_owner(bytes.clone())),
            Self::String(text) => Ok(Bytes::copy_from_slice(text.as_bytes())),
            other => json::write(other).map(Bytes::from),
        }
    }

    /// Encodes the value as an event key. Null gives an empty key, which means no key.
    ///
    /// # Errors
    /// The value is not null, a string, bytes, an integer or a bool.
    pub fn to_key(&self) -> Result<Bytes, EvalError> {
        match self {
            Self::Null => Ok(Bytes::new()),
            Self::String(_) | Self::Bytes(_) | Self::Int(_) | Self::Uint(_) | Self::Bool(_) => self.to_payload(),
            Self::Exact(number) if number.is_integer() => self.to_payload(),
            other => Err(EvalError(format!("{} cannot be an event key", other.type_of().with_article()))),
        }
    }

    /// The size of a value in memory, excluding its shared contents.
    pub(crate) const SIZE: usize = size_of::<Self>();

    /// Values of different types differ, but numbers are equal when their values are.
    pub(crate) fn equals(&self, other: &Self, meter: &mut Meter) -> Result<bool, EvalError> {
        meter.step(1)?;
        match (self, other) {
            (Self::List(one), Self::List(two)) => {
                let mut are_equal = one.len() == two.len();
                let mut pairs = one.iter().zip(two.iter());
                while are_equal && let Some((one, two)) = pairs.next() {
                    are_equal = one.equals(two, meter)?;
                }
                Ok(are_equal)
            }
            (Self::Map(one), Self::Map(two)) => {
                let mut are_equal = one.len() == two.len();
                let mut entries = one.iter();
                while are_equal && let Some((key, one)) = entries.next() {
                    meter.read(key.size())?;
                    are_equal = two.get(key).map_or(Ok(false), |two| one.equals(two, meter))?;
                }
                Ok(are_equal)
            }
            _ => self.equals_simple(other, meter),
        }
    }

    /// Separate from `equals`, which recurses and must keep its stack frame small.
    fn equals_simple(&self, other: &Self, meter: &mut Meter) -> Result<bool, EvalError> {
        if let Some(order) = Exact::order_integers(self, other, meter)? {
            return Ok(order.is_eq());
        }
        Ok(match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(one), Self::Bool(two)) => one == two,
            (Self::String(one), Self::String(two)) => {
                meter.read(one.len().min(two.len()))?;
                one == two
            }
            (Self::Bytes(one), Self::Bytes(two)) => {
                meter.read(one.len().min(two.len()))?;
                one == two
            }
            (Self::Timestamp(one), Self::Timestamp(two)) => one == two,
            (Self::Duration(one), Self::Duration(two)) => one == two,
            (Self::Type(one), Self::Type(two)) => one == two,
            _ => match (Number::of(self), Number::of(other)) {
                (Some(one), Some(two)) => one.order(two) == Some(Ordering::Equal),
                _ => false,
            },
        })
    }

    /// Compares two values. Returns `None` for NaN.
    ///
    /// # Errors
    /// The types are not comparable.
    pub(crate) fn order(&self, other: &Self, meter: &mut Meter) -> Result<Option<Ordering>, EvalError> {
        if let Some(order) = Exact::order_integers(self, other, meter)? {
            return Ok(Some(order));
        }
        Ok(match (self, other) {
            (Self::Bool(one), Self::Bool(two)) => Some(one.cmp(two)),
            (Self::String(one), Self::String(two)) => {
                meter.read(one.len().min(two.len()))?;
                Some(one.cmp(two))
            }
            (Self::Bytes(one), Self::Bytes(two)) => {
                meter.read(one.len().min(two.len()))?;
                Some(one.cmp(two))
            }
            (Self::Timestamp(one), Self::Timestamp(two)) => Some(one.cmp(two)),
            (Self::Duration(one), Self::Duration(two)) => Some(one.cmp(two)),
            _ => match (Number::of(self), Number::of(other)) {
                (Some(one), Some(two)) => one.order(two),
                _ => {
                    let one = self.type_of();
                    let two = other.type_of();
                    return Err(EvalError(format!("cannot compare {one} with {two}")));
                }
            },
        })
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text.into())
    }
}

impl Key {
    /// Returns `None` for a type that cannot be a map key.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Bool(value) => Some(Self::Bool(*value)),
            Value::Int(value) => Some(Self::Int(*value)),
            Value::Uint(value) => Some(Self::Uint(*value)),
            Value::String(value) => Some(Self::String(value.clone())),
            _ => None,
        }
    }

    /// Like `of`, but also converts a double to the integer that it equals.
    pub(crate) fn for_lookup(value: &Value) -> Option<Self> {
        match value {
            Value::Double(_) | Value::Exact(_) => match Number::of(value)?.as_integer()? {
                integer if integer < 0 => i64::try_from(integer).ok().map(Self::Int),
                integer => u64::try_from(integer).ok().map(Self::Uint),
            },
            other => Self::of(other),
        }
    }

    /// The bytes read by a lookup of this key.
    pub(crate) fn size(&self) -> usize {
        if let Self::String(text) = self { text.len() } else { 0 }
    }

    pub fn to_value(&self) -> Value {
        match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::Uint(value) => Value::Uint(*value),
            Self::String(value) => Value::String(value.clone()),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(formatter, "{value}"),
            Self::Int(value) => write!(formatter, "{value}"),
            Self::Uint(value) => write!(formatter, "{value}"),
            Self::String(value) => formatter.write_str(&quoted(value)),
        }
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Bool(one), Self::Bool(two)) => one == two,
            (Self::String(one), Self::String(two)) => one == two,
            (Self::Int(one), Self::Int(two)) => one == two,
            (Self::Uint(one), Self::Uint(two)) => one == two,
            (Self::Int(int), Self::Uint(uint)) | (Self::Uint(uint), Self::Int(int)) => u64::try_from(*int) == Ok(*uint),
            _ => false,
        }
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Bool(value) => value.hash(state),
            // Equal ints and uints hash alike, and different numbers rarely do.
            Self::Int(value) => value.cast_unsigned().hash(state),
            Self::Uint(value) => value.hash(state),
            Self::String(value) => value.hash(state),
        }
    }
}
