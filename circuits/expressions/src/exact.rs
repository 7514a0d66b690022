//! JSON numbers that keep their text, so that copying one changes neither its value nor its type.

use std::{cmp::Ordering, sync::Arc};

use crate::{EvalError, Value, meter::Meter, number::write_double};

/// A JSON number that is not a 64-bit integer. Its type in expressions is `double`.
#[derive(Debug)]
pub struct Exact {
    text: Box<str>,
    double: f64,
    is_integer: bool,
}

impl Exact {
    /// The value of a valid JSON number: an int or uint if that writes the same text, otherwise an exact number.
    pub(crate) fn parse(text: &str) -> Option<Value> {
        let is_integer = !text.contains(['.', 'e', 'E']) && text != "-0";
        if is_integer && let Ok(value) = text.parse().map(Value::Int).or_else(|_| text.parse().map(Value::Uint)) {
            return Some(value);
        }
        Some(Value::Exact(Arc::new(Self { text: text.into(), double: text.parse().ok()?, is_integer })))
    }

    /// Marks a double that was computed from an exact number, so that it is written with a fraction or an exponent and
    /// the next edge reads a double again.
    pub(crate) fn computed(double: f64) -> Value {
        if !double.is_finite() {
            return Value::Double(double);
        }
        let mut text = if double == 0.0 && double.is_sign_negative() { "-0".to_owned() } else { write_double(double) };
        if !text.contains(['.', 'e']) {
            text.push_str(".0");
        }
        Value::Exact(Arc::new(Self { text: text.into(), double, is_integer: false }))
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// The nearest double; infinite if the number is out of range.
    pub(crate) fn to_double(&self) -> f64 {
        self.double
    }

    /// Whether it is an integer beyond 64 bits.
    pub(crate) fn is_integer(&self) -> bool {
        self.is_integer
    }

    /// The integer, if it is one and fits 128 bits.
    pub(crate) fn to_integer(&self) -> Option<i128> {
        self.is_integer.then(|| self.text.parse().ok())?
    }

    /// Compares two integers beyond 64 bits digit by digit; `None` for any other pair.
    pub(crate) fn order_integers(one: &Value, two: &Value, meter: &mut Meter) -> Result<Option<Ordering>, EvalError> {
        let (Value::Exact(one), Value::Exact(two)) = (one, two) else { return Ok(None) };
        if !one.is_integer || !two.is_integer {
            return Ok(None);
        }
        let one = one.text();
        let two = two.text();
        meter.read(one.len().min(two.len()))?;
        // JSON allows no leading zeroes, so the longer text has the larger magnitude.
        let magnitude = (one.len(), one).cmp(&(two.len(), two));
        Ok(Some(match (one.starts_with('-'), two.starts_with('-')) {
            (false, false) => magnitude,
            (true, true) => magnitude.reverse(),
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
        }))
    }

    /// Negates without rounding.
    pub(crate) fn negated(&self, meter: &mut Meter) -> Result<Value, EvalError> {
        meter.allocate(self.text.len() + 1)?;
        let text = self.text.strip_prefix('-').map_or_else(|| format!("-{}", self.text), str::to_owned);
        Ok(Self::parse(&text).expect("a JSON number with the other sign is a JSON number"))
    }
}
