//! Passes arrays and bytes between Python and a payload without making Python objects of their elements.
//!
//! In the JSON that Python's own encoder and parser see, `{"MARKER":INDEX}` takes the place of each such part.

use std::io::Write;

use arqon_proto::limits::PAYLOAD_SIZE_MAX;
use arqon_sdk::{Error, Part};
use bytes::Bytes;
use memchr::memmem;
use pyo3::{
    buffer::PyBuffer,
    prelude::*,
    pybacked::PyBackedBytes,
    types::{PyByteArray, PyBytes},
};

use crate::error;

/// Larger `bytes` are shared with Python instead of copied.
const COPIED_SIZE_MAX: usize = 64 << 10;

/// JSON that does not fit in a record, with its arrays as bytes.
#[pyclass(frozen, eq, module = "arqonbus._core")]
#[derive(PartialEq)]
pub struct Packed(pub arqon_sdk::Packed);

#[pymethods]
impl Packed {
    /// For `pickle`, with `__getnewargs__`.
    #[new]
    fn new(encoded: &[u8]) -> Result<Self, Failed> {
        Ok(Self(arqon_sdk::Packed::decode(Bytes::copy_from_slice(encoded))?))
    }

    fn __getnewargs__(&self) -> (&[u8],) {
        (self.0.encoded(),)
    }

    fn json(&self, py: Python<'_>) -> Result<Vec<u8>, Failed> {
        Ok(py.detach(|| self.0.json())?)
    }
}

/// What Python passes as a payload.
#[derive(FromPyObject)]
pub enum Payload<'py> {
    Bytes(Bound<'py, PyBytes>),
    Packed(Bound<'py, Packed>),
}

impl Payload<'_> {
    pub fn into_event(self) -> arqon_sdk::NewEvent {
        match self {
            Self::Packed(packed) => arqon_sdk::NewEvent::packed(&packed.get().0),
            Self::Bytes(bytes) => arqon_sdk::NewEvent::new(match bytes.as_bytes() {
                small if small.len() <= COPIED_SIZE_MAX => Bytes::copy_from_slice(small),
                _ => Bytes::from_owner(PyBackedBytes::from(bytes)),
            }),
        }
    }
}

/// An error of the SDK or of Python.
pub struct Failed(PyErr);

impl From<Error> for Failed {
    fn from(failed: Error) -> Self {
        Self(Python::attach(|py| error::exception_for(py, &failed)))
    }
}

impl From<Failed> for PyErr {
    fn from(failed: Failed) -> Self {
        failed.0
    }
}

#[derive(IntoPyObject)]
pub enum Encoded {
    Json(Vec<u8>),
    Packed(Packed),
}

/// Joins a text with its parts, each a dtype, a shape and bytes. JSON that fits in a record stays JSON, so that
/// policies, schemas, circuits and all clients can read it.
#[pyfunction]
pub fn pack(
    py: Python<'_>,
    text: &[u8],
    marker: &str,
    parts: Vec<(String, Vec<u64>, PyBuffer<u8>)>,
) -> Result<Encoded, Failed> {
    let opening = format!(r#"{{"{marker}":"#);
    let mut outline = Vec::with_capacity(text.len());
    let mut used = Vec::new();
    let mut buffers = Vec::new();
    let mut start = 0;
    for found in memmem::find_iter(text, &opening) {
        let digits = text[found + opening.len()..].split(|byte| *byte == b'}').next().unwrap_or_default();
        let part = str::from_utf8(digits).ok().and_then(|index| parts.get(index.parse::<usize>().ok()?));
        let (dtype, shape, buffer) = part.ok_or_else(|| Failed(error::invalid("payload", "names an unknown part")))?;
        outline.extend_from_slice(&text[start..found]);
        start = found + opening.len() + digits.len() + 1;
        used.push(Part { position: outline.len() as u64, dtype: dtype.clone(), shape: shape.clone() });
        buffers.push(buffer);
    }
    if used.is_empty() {
        return Ok(Encoded::Json(text.to_vec()));
    }
    outline.extend_from_slice(&text[start..]);
    let fill = |index: usize, bytes: &mut [u8]| buffers[index].copy_to_slice(py, bytes).map_err(Failed);
    let packed = arqon_sdk::Packed::new(outline.into(), used, fill)?;
    Ok(packed.to_json(PAYLOAD_SIZE_MAX).map_or_else(|| Encoded::Packed(Packed(packed)), Encoded::Json))
}

type Parts<'py> = Vec<(String, Vec<u64>, Bound<'py, PyAny>)>;

/// The inverse of [`pack`]. The bytes of an array are a `bytearray`. `None` for JSON without arrays.
#[pyfunction]
pub fn unpack<'py>(py: Python<'py>, payload: Payload<'py>, marker: &str) -> Option<(Vec<u8>, Parts<'py>)> {
    let packed = match payload {
        Payload::Bytes(json) => arqon_sdk::Packed::of_json(json.as_bytes())?,
        Payload::Packed(packed) => packed.get().0.clone(),
    };
    let text = packed.text_with(|index, text| write!(text, r#"{{"{marker}":{index}}}"#).ok())?;
    let parts = packed.parts().map(|(part, bytes)| {
        let bytes = match part.dtype.is_empty() {
            true => PyBytes::new(py, bytes).into_any(),
            false => PyByteArray::new(py, bytes).into_any(),
        };
        (part.dtype.clone(), part.shape.clone(), bytes)
    });
    Some((text, parts.collect()))
}
