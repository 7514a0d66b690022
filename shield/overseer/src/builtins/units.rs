//! `units.parse` and `units.parse_bytes`: amounts with a unit, such as `10Mi` and `2.5GB`.

use num_bigint::{BigInt, BigUint};

use super::number::Decimal;
use super::{Number, Value};

/// OPA's limit on the digits of an exponent.
const EXPONENT_SIZE_MAX: usize = 6;
/// OPA accepts magnitudes from 2^-100000 to 2^100000.
const EXPONENT_MAX: u64 = 30_102;

pub(super) fn parse(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let text = text.replace('"', "");
    let (amount, unit) = split(&text)?;
    // Only the first letter is case-sensitive, to distinguish `m` from `M`.
    let (first, rest) = unit.split_at(unit.chars().next().map_or(0, char::len_utf8));
    let unit = [first, &rest.to_lowercase()].concat();
    let lowercase = unit.to_lowercase();
    let (factor, divisor): (u64, u64) = match unit.as_str() {
        // The `f64` nearest to 0.001, as in OPA.
        "m" => (1_152_921_504_606_847, 1 << 60),
        "" => (1, 1),
        "M" => (1_000_000, 1),
        _ => (factor(&lowercase).filter(|_| !lowercase.ends_with('b'))?, 1),
    };
    let decimal = Decimal::parse_within(amount, EXPONENT_MAX)?;
    let (numerator, denominator) = decimal.ratio();
    let numerator = numerator * factor;
    let denominator = denominator * divisor;
    if &numerator % &denominator == BigUint::ZERO {
        return Some(BigInt::from_biguint(decimal.sign(), numerator / denominator).into());
    }
    // Round to ten decimal places, half away from zero.
    let scale = BigUint::from(10_000_000_000u64);
    let scaled = (numerator * &scale * 2u8 + &denominator) / (denominator * 2u8);
    let sign = if decimal.negative { "-" } else { "" };
    let text = format!("{sign}{}.{:0>10}", &scaled / &scale, (scaled % &scale).to_string());
    Number::parse(&text).map(Value::Number)
}

pub(super) fn parse_bytes(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let text = text.to_lowercase().replace('"', "");
    let (amount, unit) = split(&text)?;
    let factor = if unit.is_empty() { 1 } else { factor(unit)? };
    let decimal = Decimal::parse_within(amount, EXPONENT_MAX)?;
    let (numerator, denominator) = decimal.ratio();
    // OPA computes with a 64-bit mantissa, so it rounds twice.
    let (mantissa, exponent) = round(&numerator, &denominator);
    let (mantissa, more) = round(&(mantissa * factor), &1u8.into());
    let exponent = exponent + more;
    let shift = exponent.unsigned_abs();
    let amount = if exponent < 0 { mantissa >> shift } else { mantissa << shift };
    Some(BigInt::from_biguint(decimal.sign(), amount).into())
}

/// The multiplier of a lowercase unit, such as `k`, `kb`, `ki` or `kib`.
fn factor(unit: &str) -> Option<u64> {
    let power = "kmgtpe".find(unit.chars().next()?)? as u32 + 1;
    match &unit[1..] {
        "" | "b" => Some(1_000u64.pow(power)),
        "i" | "ib" => Some(1_024u64.pow(power)),
        _ => None,
    }
}

/// Rounds a fraction to `mantissa * 2^exponent` with a 64-bit mantissa, ties to even.
fn round(numerator: &BigUint, denominator: &BigUint) -> (BigUint, i64) {
    if *numerator == BigUint::ZERO {
        return (BigUint::ZERO, 0);
    }
    let shift = (denominator.bits() + 66).saturating_sub(numerator.bits());
    let scaled = numerator << shift;
    let quotient = &scaled / denominator;
    let rest = &scaled % denominator;
    let extra = quotient.bits().saturating_sub(64);
    let mut mantissa = &quotient >> extra;
    let cut = &quotient & ((BigUint::from(1u8) << extra) - 1u8);
    let half = (BigUint::from(1u8) << extra) >> 1u8;
    if cut > half || (cut == half && extra > 0 && (rest != BigUint::ZERO || mantissa.bit(0))) {
        mantissa += 1u8;
    }
    (mantissa, extra as i64 - shift as i64)
}

/// Splits an amount into number and unit.
fn split(text: &str) -> Option<(&str, &str)> {
    if text.contains(' ') {
        return None;
    }
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        match bytes[at] {
            b'0'..=b'9' | b'.' | b'+' | b'-' => at += 1,
            b'e' | b'E' if matches!(bytes.get(at + 1), Some(b'0'..=b'9' | b'+' | b'-')) => {
                at += 1 + usize::from(matches!(bytes[at + 1], b'+' | b'-'));
                let size = bytes[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
                if size > EXPONENT_SIZE_MAX {
                    return None;
                }
            }
            _ => break,
        }
    }
    (at > 0).then(|| text.split_at(at))
}
