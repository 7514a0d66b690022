//! Strict JSON, with errors that name the file and line.

use std::fmt::Display;
use std::path::Path;

use arqon_admin::Error;
use arqon_compare::repeated_name;
use serde::de::{self, DeserializeOwned};

pub(super) fn line_error(path: &Path, line: u64, problem: impl Display) -> Error {
    Error::failed(format!("{}:{line}: {problem}", path.display())).with_code("INVALID")
}

/// The error without its line number, which is 1 for every line of JSON Lines.
pub(super) fn problem_of(error: serde_json::Error) -> String {
    let text = error.to_string();
    let problem = text.rsplit_once(" at line ").map_or(text.as_str(), |(problem, _)| problem);
    if error.is_data() { problem.to_owned() } else { format!("invalid JSON in column {}: {problem}", error.column()) }
}

/// Refuses an object with a repeated key, of which serde's maps would keep the last.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, serde_json::Error> {
    match repeated_name(text) {
        Some(name) => Err(de::Error::custom(format!("duplicate field `{name}`"))),
        None => serde_json::from_str(text),
    }
}
