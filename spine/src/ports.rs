//! A node's network ports. Each decodes requests, calls `api/` or another component, and encodes the response.

pub(crate) mod admin;
pub(crate) mod client;
pub(crate) mod control;
pub(crate) mod kafka;
pub(crate) mod peer;
