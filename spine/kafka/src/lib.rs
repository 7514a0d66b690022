//! Kafka's wire protocol for the broker's side, without I/O. See docs/internals/adr/0053-kafka.md.
//!
//! ```text
//!   apis.rs         the supported requests and versions; request and response headers
//!   messages/       the fields of each message, by version
//!   decode.rs       reads fields within a memory limit         encode.rs  writes them
//!   incoming.rs     a Kafka record batch as native records     outgoing.rs  the reverse
//!   produce.rs      a produce request, piece by piece
//!   headers.rs      a record's headers as they are stored, and those that carry broker metadata
//!   compression.rs  Kafka's four codecs, with bounded output
//!   consumer.rs     subscriptions and assignments, which group messages carry as bytes
//!   sasl.rs         finds the token in a SASL message
//!   code.rs         error codes
//! ```

mod apis;
mod code;
mod compression;
pub mod consumer;
mod decode;
mod encode;
pub mod headers;
mod incoming;
pub mod messages;
mod outgoing;
mod produce;
mod sasl;
#[cfg(test)]
mod tests;

pub use apis::{Request, RequestHeader};
pub use code::{Code, Refusal};
pub use compression::too_large;
pub use decode::{DECODED_SIZE_MAX, Malformed};
pub use encode::Encode;
pub use incoming::{IncomingBatch, is_kafka_producer, widen_sequence};
pub use outgoing::OutgoingBatch;
pub use produce::{ProducePiece, ProduceRequest, ProduceTopics};
pub use sasl::Mechanism;
