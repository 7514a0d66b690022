//! The input and output of a command under `--batch`: one line for each job.

use std::borrow::Cow;

pub(super) const NOT_A_LINE: &str =
    "the payload has a line break and is not JSON, so `arqon work --batch` cannot pass it";

/// `payload` without line breaks, or `None` if removing them would change its meaning.
pub(super) fn as_line(payload: &[u8]) -> Option<Cow<'_, [u8]>> {
    let payload = payload.strip_suffix(b"\n").unwrap_or(payload);
    if !payload.contains(&b'\n') {
        return Some(payload.into());
    }
    // In JSON, a line break can only be whitespace.
    serde_json::from_slice::<serde::de::IgnoredAny>(payload).ok()?;
    Some(payload.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect())
}

/// Splits `output` into `count` results of at most `size_max` bytes.
pub(super) fn split(output: &[u8], count: usize, size_max: usize) -> Result<Vec<Vec<u8>>, String> {
    let lines = output.split_inclusive(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\n").unwrap_or(line));
    let printed = lines.clone().count();
    if printed != count {
        return Err(format!("the command printed {printed} lines for {count} jobs; --batch needs one line per job"));
    }
    match lines.clone().map(<[u8]>::len).find(|size| *size > size_max) {
        Some(size) => Err(format!("the command printed a line of {size} bytes, the limit of a payload is {size_max}")),
        None => Ok(lines.map(<[u8]>::to_vec).collect()),
    }
}
