//! Output of commands that can be accepted and still have no effect.

use serde_json::Value;

use crate::{Failure, output};

/// Prints the JSON document of a command that may have had no effect, with the field `changed`. `None` means that the
/// state before the command could not be read.
///
/// # Errors
/// As [`output::line`].
pub fn json(mut document: Value, changed: Option<bool>) -> Result<(), Failure> {
    document["changed"] = changed.into();
    output::json(&document)
}

/// Prints why a command that was accepted had no effect.
///
/// # Errors
/// As [`output::line`].
pub fn unchanged(reason: impl std::fmt::Display) -> Result<(), Failure> {
    output::line(format_args!("{reason}; nothing changed"))
}
