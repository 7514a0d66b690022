//! The HTTP server behind the admin port of nodes, Shields and operators. Each supplies its routes; this crate adds TLS,
//! the bearer token and connection limits.
//!
//! ```text
//!   server ──► access ──► token, certificate ──► settings
//! ```

mod access;
mod certificate;
mod connections;
mod server;
mod settings;
mod token;

pub use access::Access;
pub use certificate::Certificate;
pub use connections::{Connections, Progress};
pub use server::serve;
pub use settings::{File, FileError, Identity, Settings};
pub use token::read_tokens;
