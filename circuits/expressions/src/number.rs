//! Mixed-type arithmetic and comparison, and formatting of doubles.

use std::cmp::Ordering;

use crate::{EvalError, Value, exact::Exact};

#[derive(Clone, Copy)]
pub(crate) enum Number {
    Integer(i128),
    Double(f64),
}

impl Number {
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Int(value) => Some(Self::Integer((*value).into())),
            Value::Uint(value) => Some(Self::Integer((*value).into())),
            Value::Double(value) => Some(Self::Double(*value)),
            Value::Exact(number) => Some(number.to_integer().map_or(Self::Double(number.to_double()), Self::Integer)),
            _ => None,
        }
    }

    /// As the specification requires, an integer is rounded to the nearest double when it is compared with a double.
    /// Returns `None` for NaN.
    pub(crate) fn order(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(one), Self::Integer(two)) => Some(one.cmp(&two)),
            _ => self.to_double().partial_cmp(&other.to_double()),
        }
    }

    /// Returns `None` if the number has a fraction or is out of the integer range.
    pub(crate) fn as_integer(self) -> Option<i128> {
        match self {
            Self::Integer(integer) => Some(integer),
            Self::Double(double) => (double.fract() == 0.0 && double.abs() < 1e30).then_some(double as i128),
        }
    }

    fn to_double(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Double(double) => double,
        }
    }
}

/// Arithmetic on two different numeric types, which only dynamic values allow. The result is a double if either operand
/// is one, otherwise an int if it fits, otherwise a uint.
///
/// # Errors
/// The operator is not defined for doubles, or the result is out of range. Returns `failure` if the integer operation
/// fails.
pub(crate) fn mixed_arithmetic(
    one: &Value,
    two: &Value,
    integer: fn(i128, i128) -> Option<i128>,
    double: Option<fn(f64, f64) -> f64>,
    failure: fn() -> EvalError,
) -> Result<Value, EvalError> {
    let is_large = |value: &Value| matches!(value, Value::Exact(number) if number.is_integer());
    let is_integer = |value: &Value| is_large(value) || matches!(value, Value::Int(_) | Value::Uint(_));
    let has_large = is_large(one) || is_large(two);
    let are_integers = is_integer(one) && is_integer(two);
    let (Some(one), Some(two)) = (Number::of(one), Number::of(two)) else {
        unreachable!("argument types are checked before the call")
    };
    match (one, two) {
        (Number::Integer(one), Number::Integer(two)) => {
            let result = integer(one, two).ok_or_else(failure)?;
            if has_large {
                return Exact::parse(&result.to_string()).ok_or_else(overflow);
            }
            let uint = |_| u64::try_from(result).map(Value::Uint).map_err(|_| overflow());
            i64::try_from(result).map(Value::Int).or_else(uint)
        }
        // One operand exceeds 128 bits.
        _ if are_integers => Err(overflow()),
        _ => match double {
            Some(double) => Ok(Value::Double(double(one.to_double(), two.to_double()))),
            None => Err(EvalError::new("the % operator is not defined for doubles")),
        },
    }
}

pub(crate) fn overflow() -> EvalError {
    EvalError::new("the result is out of range")
}

pub(crate) fn division_by_zero() -> EvalError {
    EvalError::new("division by zero")
}

/// Formats a double as JavaScript does, with the shortest digits that round-trip: 10, 1.5, 1e+21, 1e-7.
pub(crate) fn write_double(double: f64) -> String {
    if !double.is_finite() {
        return if double.is_nan() {
            "NaN"
        } else if double > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
        .to_owned();
    }
    if double == 0.0 {
        return "0".to_owned();
    }
    let scientific = format!("{:e}", double.abs());
    let (mantissa, exponent) = scientific.split_once('e').expect("LowerExp writes an exponent");
    let digits = mantissa.replace('.', "");
    let exponent = exponent.parse::<i32>().expect("LowerExp writes a number after the e");
    let sign = if double < 0.0 { "-" } else { "" };
    let point = exponent + 1;
    match usize::try_from(point) {
        Ok(point) if point >= digits.len() && point <= 21 => format!("{sign}{digits:0<point$}"),
        Ok(point) if point > 0 && point <= 21 => format!("{sign}{}.{}", &digits[..point], &digits[point..]),
        _ if (-5..=0).contains(&point) => format!("{sign}0.{}{digits}", "0".repeat(point.unsigned_abs() as usize)),
        _ => {
            let fraction = if digits.len() > 1 { "." } else { "" };
            format!("{sign}{}{fraction}{}e{exponent:+}", &digits[..1], &digits[1..])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_written_as_in_javascript() {
        let cases = [
            (10.0, "10"),
            (1.5, "1.5"),
            (-0.0045, "-0.0045"),
            (123.456, "123.456"),
            (1e20, "100000000000000000000"),
            (1e21, "1e+21"),
            (1.25e300, "1.25e+300"),
            (0.000_001, "0.000001"),
            (1.5e-7, "1.5e-7"),
            (0.1 + 0.2, "0.30000000000000004"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (-0.0, "0"),
        ];
        for (double, text) in cases {
            assert_eq!(write_double(double), text);
        }
    }
}
