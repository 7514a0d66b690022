//! Text files, and wording that messages share.

use std::path::Path;

use arqon_proto::decode_text;

use crate::Error;

/// A count with its noun, such as "1 node" or "3 nodes".
pub fn counted<N: std::fmt::Display>(count: N, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub fn file_failed(path: &Path, error: &std::io::Error) -> Error {
    Error::failed(error).at(path.display())
}

/// Reads a text file in UTF-8 or UTF-16.
///
/// # Errors
/// It cannot be read, or is not text.
pub fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = std::fs::read(path).map_err(|error| file_failed(path, &error))?;
    Ok(decode_text(&bytes).map_err(|problem| Error::failed(problem).at(path.display()))?.into_owned())
}
