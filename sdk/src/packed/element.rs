//! One element of an array, as bytes and as the JSON that Python writes for it.

use std::io::Write;

use half::f16;

const NAN: &str = r#"{"$float":"NaN"}"#;
const INFINITY: &str = r#"{"$float":"Infinity"}"#;
const NEGATIVE_INFINITY: &str = r#"{"$float":"-Infinity"}"#;

/// The type of an array's elements, with their size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Element {
    /// One byte; any but 0 is true.
    Bool,
    /// Two's complement.
    Signed(usize),
    /// Without a sign.
    Unsigned(usize),
    /// IEEE 754.
    Float(usize),
}

impl Element {
    /// By numpy's name.
    pub(super) fn named(dtype: &str) -> Option<Self> {
        Some(match dtype {
            "bool" => Self::Bool,
            "int8" => Self::Signed(1),
            "int16" => Self::Signed(2),
            "int32" => Self::Signed(4),
            "int64" => Self::Signed(8),
            "uint8" => Self::Unsigned(1),
            "uint16" => Self::Unsigned(2),
            "uint32" => Self::Unsigned(4),
            "uint64" => Self::Unsigned(8),
            "float16" => Self::Float(2),
            "float32" => Self::Float(4),
            "float64" => Self::Float(8),
            _ => return None,
        })
    }

    pub(super) fn size(self) -> usize {
        match self {
            Self::Bool => 1,
            Self::Signed(size) | Self::Unsigned(size) | Self::Float(size) => size,
        }
    }

    pub(super) fn text_size_min(self) -> usize {
        match self {
            Self::Bool => "true,".len(),
            Self::Signed(_) | Self::Unsigned(_) => "0,".len(),
            Self::Float(_) => "0.0,".len(),
        }
    }

    #[inline]
    pub(super) fn write(self, bytes: &[u8], json: &mut Vec<u8>) {
        let bits = bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        match self {
            Self::Bool => json.extend_from_slice(if bits == 0 { b"false" } else { b"true" }),
            Self::Unsigned(_) => json.extend_from_slice(itoa::Buffer::new().format(bits).as_bytes()),
            Self::Signed(size) => {
                let unused = 64 - 8 * size;
                json.extend_from_slice(itoa::Buffer::new().format((bits << unused).cast_signed() >> unused).as_bytes());
            }
            Self::Float(size) => write_float(float_of(bits, size), json),
        }
    }

    /// Appends the bytes of a JSON value. `None` if this type cannot hold it exactly.
    #[inline]
    pub(super) fn read(self, json: &str, bytes: &mut Vec<u8>) -> Option<()> {
        let unused = 64 - 8 * self.size();
        let bits = match self {
            Self::Bool => u64::from(json.parse::<bool>().ok()?),
            Self::Unsigned(_) => {
                number(json)?.parse().ok().filter(|value: &u64| value << unused >> unused == *value)?
            }
            Self::Signed(_) => {
                number(json)?.parse().ok().filter(|value: &i64| value << unused >> unused == *value)?.cast_unsigned()
            }
            Self::Float(size) => {
                let value = match json {
                    NAN => f64::NAN,
                    INFINITY => f64::INFINITY,
                    NEGATIVE_INFINITY => f64::NEG_INFINITY,
                    _ => number(json)
                        .filter(|_| json.contains(['.', 'e']))?
                        .parse()
                        .ok()
                        .filter(|it: &f64| it.is_finite())?,
                };
                Some(bits_of(value, size))
                    .filter(|bits| value.is_nan() || float_of(*bits, size).to_bits() == value.to_bits())?
            }
        };
        bytes.extend_from_slice(&bits.to_le_bytes()[..self.size()]);
        Some(())
    }
}

/// Rust's parsers also accept a plus sign, leading zeros and a leading point.
fn number(json: &str) -> Option<&str> {
    match json.strip_prefix('-').unwrap_or(json).as_bytes() {
        [b'0', b'0'..=b'9', ..] => None,
        [b'0'..=b'9', ..] => Some(json),
        _ => None,
    }
}

fn float_of(bits: u64, size: usize) -> f64 {
    match size {
        2 => f16::from_bits(bits as u16).into(),
        4 => f32::from_bits(bits as u32).into(),
        _ => f64::from_bits(bits),
    }
}

fn bits_of(value: f64, size: usize) -> u64 {
    match size {
        2 => f16::from_f64(value).to_bits().into(),
        4 => (value as f32).to_bits().into(),
        _ => value.to_bits(),
    }
}

/// Writes Python's `repr`, because the ids of jobs are digests of this text.
fn write_float(value: f64, json: &mut Vec<u8>) {
    if !value.is_finite() {
        let tag = if value.is_nan() {
            NAN
        } else if value > 0.0 {
            INFINITY
        } else {
            NEGATIVE_INFINITY
        };
        return json.extend_from_slice(tag.as_bytes());
    }
    let mut buffer = ryu::Buffer::new();
    let text = buffer.format_finite(value);
    if value == 0.0 || (1e-4..1e16).contains(&value.abs()) {
        return json.extend_from_slice(text.as_bytes());
    }
    // Python's exponent has a sign and two digits, and begins one power of ten earlier.
    let written = match (text.split_once('e'), text.split_once("0.0000")) {
        (Some((mantissa, exponent)), _) => write!(json, "{mantissa}e{:+03}", exponent.parse::<i32>().unwrap_or(0)),
        (None, Some((sign, digits))) if digits.len() > 1 => write!(json, "{sign}{}.{}e-05", &digits[..1], &digits[1..]),
        (None, Some((sign, digit))) => write!(json, "{sign}{digit}e-05"),
        (None, None) => write!(json, "{text}"),
    };
    written.expect("writing into memory does not fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_written_as_python_writes_them() {
        for text in ["0.0", "-0.0", "0.0001", "9.9e-05", "-1e-05", "1e-07", "1.5e-300", "1000000000000000.0", "1e+16"] {
            let mut json = Vec::new();
            write_float(text.parse().unwrap(), &mut json);
            assert_eq!(json, text.as_bytes());
        }
    }
}
