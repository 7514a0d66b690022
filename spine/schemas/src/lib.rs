//! Validates JSON text against a JSON Schema in bounded time (ADR 56).
//!
//! `jsonschema` is generic over its input, so all of its keywords are compiled in the crate that chooses one. That is
//! this crate, which rarely changes, and not the broker.

mod cost;
mod validator;

pub use self::validator::Validator;
