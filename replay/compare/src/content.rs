//! Recognises the format of a payload or artifact by its bytes, since neither has a file name.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::Value;

use crate::{
    Layout, Outcome,
    array::{Array, Element, View},
};

/// The most bytes that are loaded of one result's artifacts, and the largest payload that a scorer gets.
pub const CONTENT_SIZE_MAX: u64 = 32 << 20;
const NPY_MAGIC: &[u8] = b"\x93NUMPY";

/// Whether an artifact that starts with these bytes is text or a NumPy file, and so worth loading.
pub fn is_known_format(start: &[u8]) -> bool {
    // The last character may be cut off.
    let is_text = || str::from_utf8(start).err().and_then(|error| error.error_len()).is_none() && !start.contains(&0);
    start.starts_with(NPY_MAGIC) || is_text()
}

impl Outcome {
    /// A result with this payload. A NumPy `.npy` file of numbers becomes an array.
    pub fn of_payload(payload: Bytes, layout: Option<Layout>) -> Self {
        match layout.is_none().then(|| read_npy(&payload)).flatten() {
            Some((layout, payload)) => Self { payload, layout: Some(layout), ..Self::default() },
            None => Self { payload, layout, ..Self::default() },
        }
    }

    /// The payload for a scorer: JSON, a list for JSON Lines or an array, and otherwise text or `{"base64": …}`.
    ///
    /// # Errors
    /// There is no payload, or it is too large.
    pub fn to_json(&self) -> Result<Value, String> {
        let payload = self.failure.clone().map_or(Ok(&self.payload), Err)?;
        if payload.len() as u64 > CONTENT_SIZE_MAX {
            return Err(format!(
                "the payload has {} bytes, the limit for a scorer is {CONTENT_SIZE_MAX}",
                payload.len()
            ));
        }
        if let Some(Ok(array)) = self.layout.as_ref().map(|layout| Array::read(layout, payload)) {
            return Ok(array_to_json(array.view()));
        }
        let value = serde_json::from_slice(payload).ok();
        let value = value.or_else(|| json_lines(payload, |line| serde_json::from_slice(line).ok()).map(Value::Array));
        let value = value.or_else(|| str::from_utf8(payload).ok().map(Value::from));
        Ok(value.unwrap_or_else(|| serde_json::json!({ "base64": STANDARD.encode(payload) })))
    }
}

/// The records, if every line that is not blank is a JSON object or array.
pub(crate) fn json_lines<'a, T>(payload: &'a [u8], read: impl Fn(&'a [u8]) -> Option<T>) -> Option<Vec<T>> {
    let lines = payload.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let records = lines.map(|line| matches!(line, [b'{' | b'[', ..]).then(|| read(line))?);
    records.collect::<Option<Vec<_>>>().filter(|records| !records.is_empty())
}

/// NaN and infinity become null.
fn array_to_json(array: View<'_>) -> Value {
    match array.scalar() {
        None => (0..array.row_count()).map(|index| array_to_json(array.row(index))).collect(),
        Some(Element::Integer(value)) => serde_json::Number::from_i128(value).into(),
        Some(Element::Real(value)) => value.into(),
        Some(Element::Complex(real, imaginary)) => vec![real, imaginary].into(),
    }
}

/// Reads the format of `numpy.lib.format`, and returns the elements in C order.
///
/// ```text
/// │ magic │ major │ minor │ header size: u16, from major 2 u32 │ header: a Python dict │ elements
/// ```
fn read_npy(file: &Bytes) -> Option<(Layout, Bytes)> {
    let (size, rest) = match file.strip_prefix(NPY_MAGIC)? {
        [1, _, a, b, rest @ ..] => ([*a, *b, 0, 0], rest),
        [2 | 3, _, a, b, c, d, rest @ ..] => ([*a, *b, *c, *d], rest),
        _ => return None,
    };
    let (header, elements) = rest.split_at_checked(u32::from_le_bytes(size) as usize)?;
    let header = str::from_utf8(header).ok()?.replace(' ', "");
    let between = |start: &str, end: char| Some(header.split_once(start)?.1.split_once(end)?.0);
    let shape = between("'shape':(", ')')?.trim_end_matches(',');
    let layout = Layout { dtype: between("'descr':'", '\'')?.to_owned(), shape: shape.to_owned() };
    let count = Array::read(&layout, elements).ok()?.view().element_count();
    if count == 0 || !header.contains("'fortran_order':True") {
        return Some((layout, file.slice_ref(elements)));
    }
    let lengths: Vec<usize> = shape.split(',').filter_map(|length| length.parse().ok()).collect();
    let size = elements.len() / count;
    let reordered = (0..count).flat_map(|index| {
        let (_, at) =
            lengths.iter().rfold((index, 0), |(rest, at), length| (rest / length, at * length + rest % length));
        &elements[at * size..][..size]
    });
    Some((layout, reordered.copied().collect()))
}
