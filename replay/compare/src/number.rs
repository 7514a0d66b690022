//! Exact decimal numbers. Equality is by value, regardless of notation.

use std::fmt::Write;

/// The original text of a valid JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Number<'a>(pub(crate) &'a str);

/// The difference between two numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Distance {
    pub(crate) absolute: f64,
    /// Relative to the larger magnitude: 0 to 2.
    pub(crate) relative: f64,
}

impl Distance {
    /// `largest` is the larger magnitude of the two numbers.
    pub(crate) fn new(absolute: f64, largest: f64) -> Self {
        Self { absolute, relative: if largest == 0.0 { 0.0 } else { (absolute / largest).min(2.0) } }
    }
}

/// The significant digits and the exponent of a decimal point before them: 0.12 is (12, 0), 120 is (12, 3).
#[derive(PartialEq)]
struct Decimal {
    is_negative: bool,
    digits: String,
    point: i64,
}

impl<'a> Number<'a> {
    pub(crate) fn as_str(&self) -> &'a str {
        self.0
    }

    /// Returns `None` if the number is out of range for a double.
    pub(crate) fn to_double(self) -> Option<f64> {
        self.0.parse().ok().filter(|value: &f64| value.is_finite())
    }

    fn decimal(self) -> Decimal {
        let (number, exponent) = self.0.split_once(['e', 'E']).unwrap_or((self.0, "0"));
        // Clamp an exponent that overflows `i64`.
        let exponent = exponent.parse().unwrap_or(if exponent.starts_with('-') { i64::MIN / 4 } else { i64::MAX / 4 });
        let (is_negative, number) = number.strip_prefix('-').map_or((false, number), |number| (true, number));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let mut digits = String::with_capacity(number.len());
        digits.extend([whole, fraction]);
        let significant = digits.trim_start_matches('0');
        let zero_count = digits.len() - significant.len();
        let significant = significant.trim_end_matches('0');
        if significant.is_empty() {
            return Decimal { is_negative: false, digits: String::new(), point: 0 };
        }
        let point = (whole.len() as i64 - zero_count as i64).saturating_add(exponent);
        Decimal { is_negative, digits: significant.to_owned(), point }
    }

    /// The digits as an integer and the number of decimals, for a short number without an exponent. Most numbers are
    /// such, and need no allocation.
    fn fixed_point(self) -> Option<(i64, u32)> {
        let mut digits = 0i64;
        let mut decimals = 0;
        for (index, byte) in self.0.bytes().enumerate() {
            match byte {
                b'0'..=b'9' => digits = digits.checked_mul(10)?.checked_add((byte - b'0').into())?,
                b'.' => decimals = self.0.len() - index - 1,
                b'-' => {}
                _ => return None,
            }
        }
        (decimals <= 18).then_some((if self.0.starts_with('-') { -digits } else { digits }, decimals as u32))
    }

    /// As [`exact_difference`], if one division of exact doubles gives it.
    fn short_difference(self, other: Number<'_>) -> Option<f64> {
        let one = self.fixed_point()?;
        let two = other.fixed_point()?;
        let decimals = one.1.max(two.1);
        let [one, two] = [one, two].map(|(digits, own)| i128::from(digits) * i128::from(10i64.pow(decimals - own)));
        let difference = one.abs_diff(two);
        (difference < 1 << 53).then(|| difference as i64 as f64 / 10i64.pow(decimals) as f64)
    }

    pub(crate) fn is_equal(self, other: Number<'_>) -> bool {
        self.0 == other.0
            || self.short_difference(other).map_or_else(|| self.decimal() == other.decimal(), |size| size == 0.0)
    }

    /// Writes a form that is identical for equal numbers.
    pub(crate) fn write_canonical(self, out: &mut String) {
        let Decimal { is_negative, digits, point } = self.decimal();
        let sign = if is_negative { "-" } else { "" };
        write!(out, "{sign}0.{digits}e{point}").expect("writing to a String cannot fail");
    }

    /// Returns `None` if either number is out of range for a double.
    pub(crate) fn distance(self, other: Number<'_>) -> Option<Distance> {
        let one = self.to_double()?;
        let two = other.to_double()?;
        let largest = one.abs().max(two.abs());
        // As doubles, 1.10 and 1.11 are further apart than 0.01.
        let exact = self.short_difference(other).or_else(|| exact_difference(&self.decimal(), &other.decimal()));
        let absolute = exact.unwrap_or_else(|| (one - two).abs()).min(f64::MAX);
        Some(Distance::new(absolute, largest))
    }
}

/// The double nearest to the exact difference, if both numbers fit in an `i128` at a common scale.
fn exact_difference(one: &Decimal, two: &Decimal) -> Option<f64> {
    let last = |decimal: &Decimal| decimal.point.checked_sub(decimal.digits.len() as i64);
    let unit = last(one)?.min(last(two)?);
    let whole = |decimal: &Decimal| {
        let digits: i128 = if decimal.digits.is_empty() { 0 } else { decimal.digits.parse().ok()? };
        let power = u32::try_from(last(decimal)?.checked_sub(unit)?).ok()?;
        let whole = if digits == 0 { 0 } else { digits.checked_mul(10i128.checked_pow(power)?)? };
        Some(if decimal.is_negative { -whole } else { whole })
    };
    let difference = whole(one)?.checked_sub(whole(two)?)?.unsigned_abs();
    format!("{difference}e{unit}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equality_ignores_notation() {
        for (one, two, is_equal) in [
            ("1", "1.0", true),
            ("1", "10e-1", true),
            ("0.00120", "1.2E-3", true),
            ("-0", "0.0e5", true),
            ("-1", "1", false),
            ("12", "1.2", false),
            ("9007199254740993", "9007199254740992", false),
            ("123456789012345678901234567890", "123456789012345678901234567891", false),
            ("0.1", "0.10000000000000000000000001", false),
            ("1e400", "10e399", true),
            ("1e400", "1e401", false),
        ] {
            assert_eq!(Number(one).is_equal(Number(two)), is_equal, "{one} and {two}");
            let canonical = |number: &str| {
                let mut out = String::new();
                Number(number).write_canonical(&mut out);
                out
            };
            assert_eq!(canonical(one) == canonical(two), is_equal, "{one} and {two}");
        }
    }

    proptest::proptest! {
        #[test]
        fn the_short_path_gives_the_exact_difference(texts in ["-?[0-9]{1,3}(\\.[0-9]{1,19})?"; 2]) {
            let one = Number(&texts[0]);
            let two = Number(&texts[1]);
            let short = one.short_difference(two);
            assert!(short.is_none() || short == exact_difference(&one.decimal(), &two.decimal()));
        }
    }

    #[test]
    fn distances_are_computed_in_decimal() {
        let distance = |one, two| Number(one).distance(Number(two)).map(|found| (found.absolute, found.relative));
        assert_eq!(distance("1.10", "1.11"), Some((0.01, 0.01 / 1.11)));
        assert_eq!(distance("9007199254740993", "9007199254740992").unwrap().0, 1.0);
        assert_eq!(distance("-1e308", "1.7e308"), Some((f64::MAX, f64::MAX / 1.7e308)));
        assert_eq!(distance("0", "5e-324").unwrap().1, 1.0);
        assert_eq!(distance("0", "100"), Some((100.0, 1.0)));
        assert_eq!(distance("1e400", "1"), None);
    }
}
