//! Checks the values of a schema's keywords. Policies can read the reasons, so they are worded as in OPA.

use std::collections::HashSet;

use super::super::{Number, Value};
use super::canonical;

const TYPES: [&str; 7] = ["array", "boolean", "integer", "number", "null", "object", "string"];

fn is_schema(value: &Value) -> bool {
    matches!(value, Value::Bool(_) | Value::Object(_))
}

/// Checks one keyword, without looking into its subschemas.
pub(super) fn check(name: &str, value: &Value) -> Result<(), String> {
    let expected = |kind: &str, given: &str| format!("Invalid type. Expected: {kind}, given: {given}");
    let items = value.array().unwrap_or(std::slice::from_ref(value));
    let is_count = ["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"].contains(&name);
    Err(match (name, value) {
        ("type", _) => return check_types(items),
        ("additionalItems" | "additionalProperties", _) if !is_schema(value) => expected("boolean/Valid Schema", name),
        ("items", _) if !items.iter().all(is_schema) => expected("Valid Schema/Array Of Schemas", name),
        ("propertyNames", _) if !is_schema(value) => expected("Valid Schema", "patternProperties"),
        ("patternProperties", _) if value.object().is_none() => expected("Valid Schema", name),
        ("properties", _) if value.object().is_none() => "Properties must be of type object".to_owned(),
        ("dependencies", Value::Object(members)) => {
            if members.values().all(|it| is_schema(it) || (it.array().is_some() && it.texts().is_some())) {
                return Ok(());
            }
            "Dependency must be of type Schema Or Array Of Strings".to_owned()
        }
        ("dependencies", _) => "dependencies must be of type object".to_owned(),
        ("not" | "if" | "then" | "else", _) if !is_schema(value) => format!("{name} must be of an object"),
        ("allOf" | "anyOf" | "oneOf" | "enum" | "required", _) if value.array().is_none() => {
            format!("{name} must be of an array")
        }
        ("required", _) if value.texts().is_none() => expected("string", name),
        ("required" | "enum", _) if items.iter().map(canonical).collect::<HashSet<_>>().len() < items.len() => {
            format!("{name} items must be unique")
        }
        ("pattern" | "format", _) if value.text().is_none() => expected("string", name),
        ("uniqueItems", _) if value.bool().is_none() => "uniqueItems must be of a boolean".to_owned(),
        ("multipleOf", _) => match value.number() {
            None => expected("Number", name),
            Some(number) if *number <= Number::Int(0) => "multipleOf must be strictly greater than 0".to_owned(),
            Some(_) => return Ok(()),
        },
        ("minimum" | "maximum", _) if value.number().is_none() => format!("{name} must be of a Number"),
        (_, Value::Number(Number::Int(..0))) if is_count => format!("{name} must be greater than or equal to 0"),
        (_, Value::Number(Number::Int(_))) => return Ok(()),
        // As in Go, 3.0 is not an integer here.
        _ if is_count => format!("{name} must be of an integer"),
        _ => return Ok(()),
    })
}

fn check_types(names: &[Value]) -> Result<(), String> {
    for (index, value) in names.iter().enumerate() {
        let Some(name) = value.text() else {
            return Err("Invalid type. Expected: type, given: string/Array Of Strings".to_owned());
        };
        if !TYPES.contains(&name) {
            let reason = "has a primitive type that is NOT VALID";
            let known = TYPES.join(" ");
            return Err(format!("{reason} -- given: /{name}/ Expected valid values are:[{known}]"));
        }
        if names[..index].contains(value) {
            return Err(format!("{name} type is duplicated"));
        }
    }
    Ok(())
}

/// Checks that no minimum count exceeds its maximum. OPA does not check this for items.
pub(super) fn check_ranges(keywords: &Value) -> Result<(), String> {
    for unit in ["Length", "Properties"] {
        let count = |bound: &str| keywords.member(&format!("{bound}{unit}")).and_then(Value::number);
        if count("min").zip(count("max")).is_some_and(|(min, max)| min > max) {
            return Err(format!("min{unit} cannot be greater than max{unit}"));
        }
    }
    Ok(())
}
