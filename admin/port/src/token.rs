//! The bearer token file.

use std::{fs, io::Read, path::Path};

use subtle::ConstantTimeEq;

use crate::settings::{File, FileError};

const TOKEN_SIZE_MIN: usize = 16;
const FILE_SIZE_MAX: usize = 4 << 10;
const REMEDY: &str = "create one with `openssl rand -hex 32`";

/// The tokens in the file, one per line; at least one.
///
/// # Errors
/// The file is unreadable, too large or empty, or a line is not a valid token.
pub fn read_tokens(path: &Path) -> Result<Vec<String>, FileError> {
    let invalid = |problem: String| Err(File::Token.error(path, format!("{problem}; {REMEDY}")));
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(FILE_SIZE_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| File::Token.error(path, error))? > FILE_SIZE_MAX {
        return invalid(format!("is not a token: it exceeds the limit of {FILE_SIZE_MAX} bytes"));
    }
    let text = arqon_proto::decode_text(&bytes).map_err(|problem| File::Token.error(path, problem))?;
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() {
            continue;
        }
        if line.len() < TOKEN_SIZE_MIN || !line.bytes().all(|byte| byte.is_ascii_graphic()) {
            let rule = format!("at least {TOKEN_SIZE_MIN} printable ASCII characters without spaces");
            return invalid(format!("line {number} is not a token of {rule}"));
        }
        tokens.push(line.to_owned());
    }
    if tokens.is_empty() { invalid("holds no token".to_owned()) } else { Ok(tokens) }
}

/// Whether `presented` is in the file now. The time taken reveals at most a token's length.
pub(crate) fn is_accepted(path: &Path, presented: &str) -> Result<bool, FileError> {
    Ok(read_tokens(path)?.iter().any(|token| token.as_bytes().ct_eq(presented.as_bytes()).into()))
}
