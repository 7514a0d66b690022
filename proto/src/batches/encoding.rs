//! The headers that say how to read a payload that is not JSON.

/// Marks a result as `text` or `bytes`.
pub const CONTENT_HEADER: &str = "arqonbus-content";
/// The type of an array's elements, in numpy's notation.
pub const DTYPE_HEADER: &str = "arqonbus-dtype";
/// The size of each axis, separated by commas.
pub const SHAPE_HEADER: &str = "arqonbus-shape";
/// The fields of a structured array.
const FIELDS_HEADER: &str = "arqonbus-fields";
/// All headers that say how to read an array. They become wrong when the payload is replaced.
pub const ARRAY_HEADERS: [&str; 3] = [DTYPE_HEADER, SHAPE_HEADER, FIELDS_HEADER];
