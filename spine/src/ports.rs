//! A node's network ports. Each decodes requests, calls the API or another component, and encodes the response.
//!
//! The control port is in `arqon_spine_control`.

pub(crate) mod admin;
pub(crate) mod client;
pub(crate) mod kafka;
pub(crate) mod peer;
