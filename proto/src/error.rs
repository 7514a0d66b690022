//! Decoding errors, and the names of wire error codes.

use crate::{limits, wire};

const SCHEMA_RULE: &str = ", or does not end in a version, as in arqonbus.nvm.job.v1";

/// The field of a `POLICY_BLOCKED` error for a batch whose evaluation took too long. Its events may be resent in parts.
pub const POLICY_TIME_FIELD: &str = "record_count";

/// Error decoding bytes from disk or the network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("{what} is truncated: {have} of {need} bytes")]
    Truncated {
        /// Which part.
        what: &'static str,
        /// Bytes needed.
        need: usize,
        /// Bytes available.
        have: usize,
    },
    /// The magic number is wrong.
    #[error("{what} does not start with its magic number")]
    Magic {
        /// Which part.
        what: &'static str,
    },
    /// The format version is newer than this binary supports.
    #[error("{what} has format version {version}, but this binary reads only version 1")]
    Version {
        /// Which part.
        what: &'static str,
        /// The version found.
        version: u32,
    },
    /// Written by a newer binary, in a format that is versioned separately.
    #[error("{what} was written by a newer version")]
    Unknown {
        /// Which part.
        what: &'static str,
    },
    /// The checksum does not match.
    #[error("checksum of {what} does not match")]
    Crc {
        /// Which part.
        what: &'static str,
    },
    /// A field has an invalid value.
    #[error("{field} has the invalid value {value}")]
    Value {
        /// Which field.
        field: &'static str,
        /// The value found.
        value: u64,
    },
    /// A field is over its limit.
    #[error("{}", too_large(field, *size, *limit))]
    TooLarge {
        /// Which field.
        field: &'static str,
        /// Size found: a count for `headers` and `record list`, otherwise bytes.
        size: usize,
        /// Its limit.
        limit: usize,
    },
    /// Text that is not UTF-8, or a name outside its alphabet.
    #[error("{field} is not valid text{}", if *field == "schema" { SCHEMA_RULE } else { "" })]
    Text {
        /// Which field.
        field: &'static str,
    },
    /// The records could not be decompressed within their limits.
    #[error("records do not decompress to the {plain} bytes declared in the header")]
    Compression {
        /// Size declared in the header.
        plain: usize,
    },
    /// A protobuf message is malformed.
    #[error("{what} is not valid protobuf")]
    Protobuf {
        /// Which message.
        what: &'static str,
    },
}

fn too_large(field: &str, size: usize, limit: usize) -> String {
    match other_protocol(size).filter(|_| field == "frame" && size > limits::FRAME_SIZE_MAX) {
        Some(protocol) => format!("the other end speaks {protocol}, not the ArqonBus protocol"),
        None => format!("{field} has {size} {}, the limit is {limit}{}", unit(field), advice(field)),
    }
}

/// The protocol whose first four bytes, read as a length prefix, give a frame of `size` bytes.
fn other_protocol(size: usize) -> Option<&'static str> {
    match &u32::try_from(size.checked_sub(4)?).ok()?.to_le_bytes() {
        b"HTTP" | b"GET " | b"HEAD" | b"POST" | b"PUT " => Some("HTTP"),
        // The HTTP/2 preface of a client, or the SETTINGS frame of a server.
        b"PRI " | [0, 0, _, 4] => Some("gRPC"),
        [0x16, 3, _, _] => Some("TLS"),
        _ => None,
    }
}

fn unit(field: &str) -> &'static str {
    if matches!(field, "headers" | "record list") { "entries" } else { "bytes" }
}

fn advice(field: &str) -> &'static str {
    match field {
        "payload" | "event" => "; store large data as an artifact (arqon artifact put)",
        "batch" | "records" | "record list" => "; send fewer events in one batch",
        _ => "",
    }
}

/// The stable, upper-case name of a wire error code, for example `NOT_LEADER`.
#[must_use]
pub fn code_name(code: wire::ErrorCode) -> &'static str {
    code.as_str_name().trim_start_matches("ERROR_CODE_")
}
