//! Checks numbers exactly, as OPA does. `jsonschema` would compare the nearest `f64`.

use std::collections::HashMap;

use num_bigint::BigUint;
use serde_json::Value as Json;

use super::super::number::Decimal;
use super::super::{Number, Value};

/// The keywords that this module checks instead of `jsonschema`.
pub(super) const KEYWORDS: [&str; 5] = ["multipleOf", "maximum", "exclusiveMaximum", "minimum", "exclusiveMinimum"];

/// The original text of a document's numbers, by the address of their rounded copy.
pub(super) struct ExactNumbers(HashMap<*const Json, Number>);

impl ExactNumbers {
    /// `rounded` is the conversion of `document`, and must not move while the result is in use.
    pub(super) fn new(document: &Value, rounded: &Json) -> Self {
        let mut numbers = HashMap::new();
        let mut pending = vec![(document, rounded)];
        while let Some(pair) = pending.pop() {
            match pair {
                (Value::Number(number @ Number::Text(_)), copy) => {
                    numbers.insert(std::ptr::from_ref(copy), number.clone());
                }
                (Value::Array(items), Json::Array(copies)) => pending.extend(items.iter().zip(copies)),
                (Value::Object(members), Json::Object(copies)) => {
                    pending
                        .extend(members.iter().filter_map(|(name, member)| Some((member, copies.get(name.text()?)?))));
                }
                _ => {}
            }
        }
        ExactNumbers(numbers)
    }

    /// `None` if `value` is not a number.
    pub(super) fn get(&self, value: &Json) -> Option<Number> {
        let number = value.as_number()?;
        self.0.get(&std::ptr::from_ref(value)).cloned().or_else(|| number.as_i64().map(Number::Int))
    }
}

/// The keywords that `number` violates. `None` if it has too many digits to divide.
pub(super) fn violated(keywords: &Value, number: &Number) -> Option<Vec<&'static str>> {
    let allows = |name: &str| {
        let types = keywords.member("type").map(|types| types.array().unwrap_or(std::slice::from_ref(types)));
        types.into_iter().flatten().any(|it| it.text() == Some(name))
    };
    // Such as 1.00000000000000000001, which `jsonschema` takes for an integer.
    if allows("integer") && !allows("number") && number.whole().is_none() {
        return Some(vec!["type"]);
    }
    let mut violated = Vec::new();
    for keyword in KEYWORDS {
        let Some(limit) = keywords.member(keyword).and_then(Value::number) else { continue };
        let holds = match keyword {
            "maximum" => number <= limit,
            "exclusiveMaximum" => number < limit,
            "minimum" => number >= limit,
            "exclusiveMinimum" => number > limit,
            _ => is_multiple(number, limit)?,
        };
        violated.extend((!holds).then_some(keyword));
    }
    Some(violated)
}

fn is_multiple(number: &Number, divisor: &Number) -> Option<bool> {
    let ratio = |number: &Number| Decimal::parse(&number.to_string()).map(|decimal| decimal.ratio());
    let (numerator, denominator) = ratio(number)?;
    let (divisor, unit) = ratio(divisor)?;
    Some(numerator * unit % (denominator * divisor) == BigUint::ZERO)
}
