//! Frames, and what a connection agrees on before it sends them.
//!
//! ```text
//!   frame.rs         length | header size | Frame | body (client and peer transport)
//!   frame_buffer.rs  splits a byte stream into frames
//!   gather.rs        buffers outgoing frames
//!   plain_text.rs    where a token may go without TLS
//!   tls.rs           TLS settings from PEM bytes
//!   version.rs       protocol version negotiation
//! ```

pub(crate) mod frame;
pub(crate) mod frame_buffer;
pub(crate) mod gather;
pub(crate) mod plain_text;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod version;
