//! Arrays and tables as the Python SDK encodes them in JSON. In a score, an array or Series acts as a list, and a
//! DataFrame as a map of columns. The fields of the encoding, such as `shape`, can still be selected.

use crate::{EvalError, Key, Value, meter::Meter, value::Map};

/// No object of the encoding has more fields.
const FIELD_COUNT_MAX: usize = 3;

fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(map) = value else { return None };
    let mut fields = map.iter().take_while(|_| map.len() <= FIELD_COUNT_MAX);
    fields.find(|(key, _)| matches!(key, Key::String(key) if &**key == name)).map(|(_, value)| value)
}

pub(crate) fn is_tagged(value: &Value) -> bool {
    ["$array", "$series", "$dataframe"].iter().any(|tag| field(value, tag).is_some())
}

/// What `value` stands for. It stays as it is if it is not tagged, or if it has the field `wanted`.
pub(crate) fn plain(value: &Value, wanted: Option<&Key>, meter: &mut Meter) -> Result<Value, EvalError> {
    if matches!(wanted, Some(Key::String(name)) if field(value, name).is_some()) {
        return Ok(value.clone());
    }
    if let Some(Value::List(columns)) = field(value, "$dataframe") {
        meter.step(columns.len())?;
        let named = columns.iter().filter_map(|it| Some((Key::of(field(it, "name")?)?, field(it, "data")?.clone())));
        return Ok(Value::Map(named.collect::<Map>().into()));
    }
    let list = field(value, "$series").or(field(value, "$array").map(|_| value));
    Ok(list.and_then(|list| field(list, "data")).unwrap_or(value).clone())
}

/// The map in which the field `name` of `value` is looked up.
pub(crate) fn for_field(value: Value, name: &Key, meter: &mut Meter) -> Result<Value, EvalError> {
    if field(&value, "$dataframe").is_some() { plain(&value, Some(name), meter) } else { Ok(value) }
}

/// The arguments as `function` gets them.
pub(crate) fn for_call(function: &str, arguments: &[Value], meter: &mut Meter) -> Result<Vec<Value>, EvalError> {
    match (function, arguments) {
        ("_[_]", [from, key]) => Ok(vec![plain(from, Key::of(key).as_ref(), meter)?, key.clone()]),
        ("@in", [key, from]) => Ok(vec![key.clone(), plain(from, Key::of(key).as_ref(), meter)?]),
        // Two encoded values are equal only if their dtypes and indexes are too.
        ("type" | "dyn" | "_==_" | "_!=_", _) if arguments.iter().all(is_tagged) => Ok(arguments.to_vec()),
        _ => arguments.iter().map(|argument| plain(argument, None, meter)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use crate::Score;

    #[test]
    fn a_score_sees_the_values_and_their_encoding() {
        let result = br#"{
            "v": {"$array": "int8", "shape": [2], "data": [4, 5]},
            "s": {"$series": {"name": null, "dtype": "int8", "data": [6]}, "index": {"data": [0]}},
            "t": {"$dataframe": [{"name": "id", "dtype": "int8", "data": [7]}], "index": {"data": [0]}},
            "o": {"shape": [1], "data": [4]}
        }"#;
        for source in [
            "size(result.v) == 2 && result.v.size() == result.v.shape[0] && size(result.o) == 2",
            "result.v[1] == 5 && result.v == [4, 5] && 4 in result.v && result.v.all(x, x > 3)",
            "result.v.data[1] == 5 && result.v['$array'] == 'int8' && 'data' in result.v",
            "has(result.v.data) && !has(result.v.other) && type(result.v) == map && result.v in [result.v]",
            "result.s == [6] && result.s['$series'].data == [6]",
            "result.t.id == [7] && result.t['id'][0] == 7 && has(result.t.id) && size(result.t) == 1",
            "result.t['$dataframe'][0].data == [7] && result.t.index.data == [0]",
        ] {
            assert_eq!(Score::compile(source).unwrap().of(result), Some(1.0), "{source}");
        }
    }
}
