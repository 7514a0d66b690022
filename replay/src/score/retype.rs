//! Expected values that differ from a result only in their type, such as "7" from a column with one stray word.

use serde_json::Value;

use super::cells::Notation;

/// `expected` with the types that the old and new result use for the same values. `None` if nothing changes.
pub(super) fn retyped(expected: &Value, [old, new]: &[Value; 2]) -> Option<Value> {
    let mut found = Vec::new();
    collect(old, old, &mut found);
    collect(new, old, &mut found);
    let mut changed = expected.clone();
    retype(&mut changed, &found);
    (changed != *expected).then_some(changed)
}

/// Collects the scalars of `value` that have the type of `old` there. A version that changes a type must still lose.
fn collect<'a>(value: &'a Value, old: &Value, found: &mut Vec<&'a Value>) {
    match value {
        Value::Array(all) => all.iter().enumerate().for_each(|(index, one)| collect(one, &old[index], found)),
        Value::Object(fields) => fields.iter().for_each(|(name, one)| collect(one, &old[name], found)),
        _ if old.is_null() || old.is_string() == value.is_string() => found.push(value),
        _ => {}
    }
}

/// Only the cells of the row are retyped: a file with nested values has types of its own.
fn retype(expected: &mut Value, found: &[&Value]) {
    for cell in expected.as_object_mut().into_iter().flat_map(|row| row.values_mut()) {
        if found.iter().any(|value| is_equal(value, cell)) {
            continue;
        }
        let own = readings(cell);
        let is_match = |value: &Value| {
            own.iter().any(|it| is_equal(it, value)) || readings(value).iter().any(|it| is_equal(it, cell))
        };
        if let Some(value) = found.iter().copied().find(|value| is_match(value)) {
            cell.clone_from(value);
        }
    }
}

/// The numbers or the boolean that a text may stand for.
fn readings(value: &Value) -> Vec<Value> {
    let Some(text) = value.as_str().filter(|text| text.len() <= 64) else { return Vec::new() };
    let text = text.replace([' ', '$', '€', '£', '¥'], "");
    Notation::PURE.iter().filter_map(|notation| notation.read(&text)).collect()
}

fn is_equal(one: &Value, other: &Value) -> bool {
    one == other || ((one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cell_takes_the_type_of_the_result_that_has_its_value() {
        // The cell, the old and new result, and the cell afterwards if it changes.
        for case in [
            json!(["7", 7, 8, 7]),
            json!(["$1,234.00", 5, 1234, 1234]),
            json!([1234, "1,234", "5", "1,234"]),
            json!(["TRUE", true, false, true]),
            json!(["7", 8, 9]),
            json!([7, 7, "7"]),
            json!([7, 8, "7"]),
        ] {
            let row = |index: usize| json!({ "n": case[index] });
            assert_eq!(retyped(&row(0), &[row(1), row(2)]), case.get(3).map(|_| row(3)), "{case}");
        }
    }
}
