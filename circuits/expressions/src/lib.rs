//! Expressions for circuits: they filter and transform the events of an edge. The language is [CEL](https://cel.dev).
//! Evaluation is deterministic, giving the same bytes for the same event on every machine: there is no clock or
//! randomness, maps keep their order, and limits count steps instead of time.
//!
//! ```text
//! text -- parse --> tree of the cel crate -- compile --> nodes -- evaluate(event) --> value --> payload, key or bool
//!                                               |                    |
//!                                               +---- functions -----+   shared by type checks and evaluation
//! ```
//!
//! ```
//! use arqon_expressions::{Event, Expression, ResultType};
//!
//! let event = Event { topic: "orders", payload: br#"{"price": 10, "city": "Paris"}"#, ..Default::default() };
//! let when = Expression::compile("data.price >= 5 && event.topic == 'orders'", ResultType::Bool)?;
//! assert!(when.run(&event)?.to_bool()?);
//! let map = Expression::compile("{'gross': data.price * 1.25, 'to': data.city}", ResultType::Any)?;
//! assert_eq!(map.run(&event)?.to_payload()?, r#"{"gross":12.5,"to":"Paris"}"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The language
//!
//! - `event` has `id`, `topic`, `partition`, `offset`, `time`, `schema`, `key`, `key_bytes`, `headers` and `payload`.
//!   `key` is a string and fails if it is not UTF-8; `key_bytes` and `payload` are bytes. `has(event.key)` reports whether
//!   there is one. `event.tombstone` is true if the payload is null.
//! - `data` is the payload, read as JSON. If it is not JSON, only expressions that use `data` fail.
//! - A missing field is an error, not null: `has(data.discount) && data.discount > 5`. `&&` and `||` ignore an error in
//!   one operand if the other decides the result.
//! - JSON integers are ints (uints above 2^63), and other numbers are doubles. If an operand's type is dynamic, as for
//!   everything in `data`, numeric types can be mixed: the result is a double if either operand is one, and otherwise an
//!   integer. If both types are known at compile time they must match: `1 + 1.5` is rejected.
//! - A number that is copied from `data` keeps its text, also through `string()`. Integers beyond 64 bits have the type
//!   double, but compare exactly, can be keys, and are computed exactly with other integers up to 128 bits.
//! - Integer division truncates: with a price of 10, `data.price / 4` is 2 and `data.price / 4.0` is 2.5.
//! - Comparisons take any two numbers. An int or uint is rounded to the nearest double when it is compared with one.
//! - A result that is a string or bytes becomes the payload unchanged. Any other result is encoded as JSON: doubles as
//!   in JavaScript (`5 * 2.0` is `10`), with `.0` added if they were computed from a double in `data`; timestamps in
//!   RFC 3339; durations as `3.5s`; bytes in base64. A key is a string, bytes, an integer or a bool; null means no key.
//! - Patterns of `matches` are literals in RE2 syntax: no look-around or back references, and `\d`, `\w`, `\s` and
//!   `\b` match ASCII only.
//! - Times are in UTC or at an offset: `event.time.getHours('+02:00')`. Named zones are rejected, since their rules
//!   change. Durations are limited to 292 years.
//! - The specification's functions and macros are supported. Protobuf messages, optional values and two-variable macros
//!   are not.
//! - An expression is limited to 4 KiB, 1,000 syntax nodes, 32 levels of nesting and 200 chained operators. An
//!   evaluation is limited to 100,000 steps and 2 MiB of new data.

mod compile;
mod error;
mod evaluate;
mod event;
mod exact;
mod expression;
mod functions;
mod json;
mod limits;
mod macros;
mod meter;
mod node;
mod number;
mod parse;
mod parse_json;
mod pattern;
mod score;
mod tagged;
mod time;
mod value;

pub use error::{CompileError, EvalError};
pub use event::{Decoded, Event};
pub use exact::Exact;
pub use expression::{Expression, ResultType};
pub use score::Score;
pub use time::Duration;
pub use value::{Key, Map, Type, Value};
