//! Arrays and tables as the Python SDK encodes them in JSON. Their values have a plain path, which reports use, and an
//! encoded one. A rule may name either.
//!
//! | Value of `v` | Plain path | Encoded path |
//! |---|---|---|
//! | `{"$array": DTYPE, "shape": […], "data": […]}` | `v[*]` | `v.data[*]` |
//! | `{"$series": COLUMN, "index": COLUMN}` | `v[*]` | `v.$series.data[*]` |
//! | `{"$dataframe": [COLUMN], "index": COLUMN}` | `v.NAME[*]` | `v.$dataframe[0].data[*]` |
//!
//! A column has a `name`, a `dtype` and `data`.

use crate::{json::Value, path::Step, payload::Field};

pub(crate) const FRAME_FIELD: &str = "$dataframe";
const SERIES_FIELD: &str = "$series";

/// The step to the field `name` of the object at `steps`, which has these `fields`.
pub(crate) fn field_step<'v>(steps: &[Step<'_>], fields: &[Field<'_>], name: &'v str) -> Step<'v> {
    let is_encoding = match name {
        FRAME_FIELD | SERIES_FIELD => true,
        "data" => wraps_list(steps, fields),
        _ => false,
    };
    if is_encoding { Step::Encoding(name) } else { Step::Field(name) }
}

/// The step to an element of the array at `steps`. Without an `index`, its position does not matter.
pub(crate) fn element_step<'v>(steps: &[Step<'_>], index: Option<usize>, element: &'v Value<'_>) -> Step<'v> {
    match (steps.last() == Some(&Step::Encoding(FRAME_FIELD))).then(|| column_name(element)).flatten() {
        Some(name) => Step::Column(index, name),
        None => index.map_or(Step::Element, Step::Index),
    }
}

/// Whether the object at `steps` stands for a list that is inside it.
pub(crate) fn wraps_list(steps: &[Step<'_>], fields: &[Field<'_>]) -> bool {
    matches!(steps.last(), Some(Step::Column(..) | Step::Encoding(SERIES_FIELD)))
        || fields.first().is_some_and(|(name, _)| matches!(&**name, "$array" | SERIES_FIELD))
}

/// The name of a DataFrame's column in its plain path.
pub(crate) fn column_name<'v>(column: &'v Value<'_>) -> Option<&'v str> {
    match column.field("name")? {
        // A rule that ignores the frame's index must not ignore this column too.
        Value::String(name) if name == "index" => Some("$index"),
        Value::String(name) => Some(name),
        Value::Number(name) => Some(name.as_str()),
        Value::Bool(name) => Some(if *name { "true" } else { "false" }),
        _ => None,
    }
}
