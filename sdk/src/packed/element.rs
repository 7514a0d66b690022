//! One element of an array, as bytes and as the JSON that Python writes for it.

use std::io::Write;

use half::f16;

use super::text::{skip, take_digits, take_until};

const NAN: &str = r#"{"$float":"NaN"}"#;
const INFINITY: &str = r#"{"$float":"Infinity"}"#;
const NEGATIVE_INFINITY: &str = r#"{"$float":"-Infinity"}"#;
/// This many long floats exceed a record.
const FLOAT_COUNT_MAX: usize = 1 << 17;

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

    /// A lower bound on the JSON of these elements with their commas, which costs far less than writing it.
    pub(super) fn text_size_min(self, bytes: &[u8]) -> usize {
        let count = bytes.len() / self.size();
        match self {
            Self::Bool => count * "true,".len(),
            Self::Signed(_) | Self::Unsigned(_) => count * "0,".len(),
            Self::Float(size) => {
                let values = bytes.chunks_exact(size).take(FLOAT_COUNT_MAX).map(|value| float_of(bits_in(value), size));
                count * "0.0,".len() + values.filter(|value| has_ten_decimals(*value)).count() * 9
            }
        }
    }

    #[inline]
    pub(super) fn write(self, bytes: &[u8], json: &mut Vec<u8>) {
        match self {
            Self::Bool => json.extend_from_slice(if bytes == [0] { b"false" } else { b"true" }),
            Self::Unsigned(1) => write_byte(bytes[0], json),
            Self::Unsigned(_) => json.extend_from_slice(itoa::Buffer::new().format(bits_in(bytes)).as_bytes()),
            Self::Signed(size) => {
                let unused = 64 - 8 * size;
                let value = (bits_in(bytes) << unused).cast_signed() >> unused;
                json.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
            }
            Self::Float(size) => write_float(float_of(bits_in(bytes), size), json),
        }
    }

    /// Takes a JSON value from `rest`, and appends its bytes. `None` if this type cannot hold it exactly.
    #[inline]
    pub(super) fn read(self, rest: &mut &[u8], bytes: &mut Vec<u8>) -> Option<()> {
        let unused = 64 - 8 * self.size();
        let bits = match self {
            Self::Bool => u64::from(take_until(rest, *b",]")?.parse::<bool>().ok()?),
            Self::Unsigned(_) => take_digits(rest).filter(|value| value << unused >> unused == *value)?,
            Self::Signed(_) => {
                let value = match skip(rest, b"-") {
                    Some(()) => 0_i64.checked_sub_unsigned(take_digits(rest)?)?,
                    None => take_digits(rest)?.try_into().ok()?,
                };
                (value << unused >> unused == value).then_some(value.cast_unsigned())?
            }
            Self::Float(size) => read_float(take_until(rest, *b",]")?, size)?,
        };
        // A copy of a fixed size needs no call.
        bytes.extend_from_slice(&bits.to_le_bytes());
        bytes.truncate(bytes.len() - unused / 8);
        Some(())
    }
}

fn bits_in(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

/// Writes a pixel without a branch on its length, which noise makes unpredictable.
#[inline]
fn write_byte(value: u8, json: &mut Vec<u8>) {
    let zero_count = usize::from(value < 100) + usize::from(value < 10);
    let digits = u32::from_le_bytes([b'0' + value / 100, b'0' + value / 10 % 10, b'0' + value % 10, 0]);
    json.extend_from_slice(&(digits >> (8 * zero_count)).to_le_bytes());
    json.truncate(json.len() - 1 - zero_count);
}

/// If so, its text has at least ten decimals. Rounding to nine is exact in this range, which has no exponents.
fn has_ten_decimals(value: f64) -> bool {
    let value = value.abs();
    (1e-4..1e5).contains(&value) && (value * 1e9 + 0.5) as i64 as f64 / 1e9 != value
}

/// The bits of a float of `size` bytes.
fn read_float(json: &str, size: usize) -> Option<u64> {
    let value = match json {
        NAN => f64::NAN,
        INFINITY => f64::INFINITY,
        NEGATIVE_INFINITY => f64::NEG_INFINITY,
        _ => {
            // Rust's parser also accepts a plus sign, leading zeros and a leading point.
            let mut rest = json.strip_prefix('-').unwrap_or(json).as_bytes();
            take_digits(&mut rest).filter(|_| matches!(rest, [b'.' | b'e', ..]))?;
            json.parse().ok().filter(|value: &f64| value.is_finite())?
        }
    };
    Some(bits_of(value, size)).filter(|bits| value.is_nan() || float_of(*bits, size).to_bits() == value.to_bits())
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

    #[test]
    fn the_lower_bound_of_a_float_is_close_for_noise_and_never_too_high() {
        let sizes = |value: f64| {
            let mut json = Vec::new();
            write_float(value, &mut json);
            (Element::Float(8).text_size_min(&value.to_le_bytes()), json.len() + 1)
        };
        assert_eq!(sizes(f64::from(0.1_f32)), (13, 20));
        for digits in (1..2_000_000_u64).step_by(997).flat_map(|n| [n, n * n, n * n * 1_009]) {
            for exponent in -20..5 {
                let (bound, size) = sizes(format!("{digits}e{exponent}").parse().unwrap());
                assert!(bound <= size, "{digits}e{exponent}");
            }
        }
    }

    #[test]
    fn integers_round_trip_up_to_the_limits_of_their_type() {
        let round_trip = |element: Element, text: &str| {
            let mut bytes = Vec::new();
            element.read(&mut text.as_bytes(), &mut bytes)?;
            let mut json = Vec::new();
            element.write(&bytes, &mut json);
            String::from_utf8(json).ok()
        };
        for size in [1, 2, 4, 8] {
            let count = 1_i128 << (8 * size);
            for (element, range) in
                [(Element::Unsigned(size), 0..count), (Element::Signed(size), -count / 2..count / 2)]
            {
                for value in (-300..300).chain([range.start - 1, range.start, range.end - 1, range.end]) {
                    let text = value.to_string();
                    assert_eq!(round_trip(element, &text), range.contains(&value).then_some(text), "{element:?}");
                }
            }
        }
    }
}
