//! Number parsing and formatting that match Go's.

use num_bigint::{BigInt, BigUint, Sign};

use super::{Number, Value};

/// Longer numbers are rejected, because arithmetic on them takes quadratic time.
const DIGIT_COUNT_MAX: i64 = 4_096;

impl Number {
    /// An integer of up to 19 digits, as OPA requires for counts and indexes: `3.0` is accepted, `3e0` is not.
    pub(super) fn int(&self) -> Option<i64> {
        match self {
            Number::Int(int) => Some(*int),
            Number::Text(text) => int(text),
        }
    }

    /// The exact value if it is an integer, in any notation.
    pub(super) fn whole(&self) -> Option<BigInt> {
        if let Number::Int(int) = self {
            return Some((*int).into());
        }
        let decimal = Decimal::parse(&self.to_string())?;
        let (whole, rest) = decimal.split();
        (rest == BigUint::ZERO).then(|| BigInt::from_biguint(decimal.sign(), whole))
    }

    /// The nearest `f64`; `None` on overflow.
    pub(super) fn float(&self) -> Option<f64> {
        let float: f64 = match self {
            Number::Int(int) => *int as f64,
            Number::Text(text) => text.parse().ok()?,
        };
        float.is_finite().then_some(float)
    }

    /// Formats a float as Go does in JSON; `None` if it is not finite.
    pub(super) fn from_float(float: f64) -> Option<Number> {
        let text = if float == 0.0 || (1e-6..1e21).contains(&float.abs()) {
            format_float(float, 'f', None)
        } else {
            format_float(float, 'e', None).replace("e-0", "e-")
        };
        Number::parse(&text)
    }

    /// Whether it is written with a fraction or an exponent.
    pub(super) fn is_float(&self) -> bool {
        matches!(self, Number::Text(text) if text.contains(['.', 'e', 'E']))
    }
}

/// See [`Number::int`].
pub(super) fn int(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, zeros) = text.split_once('.').unwrap_or((text, ""));
    let plain = !digits.is_empty() && digits.len() < 20 && zeros.bytes().all(|byte| byte == b'0');
    if plain { format!("{whole}{}", if digits.starts_with('.') { "0" } else { "" }).parse().ok() } else { None }
}

impl From<BigInt> for Value {
    fn from(int: BigInt) -> Self {
        let number = i64::try_from(&int).map_or_else(|_| Number::Text(int.to_string().into()), Number::Int);
        Value::Number(number)
    }
}

/// `digits * 10^exponent`.
pub(super) struct Decimal {
    pub(super) negative: bool,
    pub(super) digits: BigUint,
    pub(super) exponent: i64,
}

impl Decimal {
    /// Parses a decimal as Go's `math/big` does: a sign, digits with an optional point, and an exponent.
    pub(super) fn parse(text: &str) -> Option<Decimal> {
        Self::parse_within(text, DIGIT_COUNT_MAX.unsigned_abs())
    }

    /// As [`Decimal::parse`], with another limit for the exponent.
    pub(super) fn parse_within(text: &str, exponent_max: u64) -> Option<Decimal> {
        let (negative, text) = match text.as_bytes().first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        // Trailing zeros do not count towards the limit.
        let is_long = fraction.len() as i64 > DIGIT_COUNT_MAX;
        let fraction = if is_long { fraction.trim_end_matches('0') } else { fraction };
        let digits = [whole, fraction].concat();
        let exponent = exponent.parse::<i64>().ok()?.checked_sub(fraction.len() as i64)?;
        let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let short = digits.len() as i64 <= DIGIT_COUNT_MAX && exponent.unsigned_abs() <= exponent_max;
        let digits = if plain && short { digits.parse().ok()? } else { return None };
        Some(Decimal { negative, digits, exponent })
    }

    pub(super) fn sign(&self) -> Sign {
        if self.digits == BigUint::ZERO {
            Sign::NoSign
        } else if self.negative {
            Sign::Minus
        } else {
            Sign::Plus
        }
    }

    /// The absolute value as numerator and denominator.
    pub(super) fn ratio(&self) -> (BigUint, BigUint) {
        let power = BigUint::from(10u8).pow(self.exponent.unsigned_abs() as u32);
        if self.exponent < 0 { (self.digits.clone(), power) } else { (&self.digits * power, 1u8.into()) }
    }

    /// The quotient and remainder of [`Decimal::ratio`].
    fn split(&self) -> (BigUint, BigUint) {
        let (numerator, denominator) = self.ratio();
        (&numerator / &denominator, numerator % denominator)
    }
}

/// Go's `strconv.FormatFloat` for the verbs `e`, `E`, `f`, `g` and `G`. Without a precision, it uses the fewest digits
/// that round-trip.
pub(super) fn format_float(float: f64, verb: char, precision: Option<usize>) -> String {
    let text = match (verb.to_ascii_lowercase(), precision) {
        ('f', None) => format!("{float}"),
        ('f', Some(precision)) => format!("{float:.precision$}"),
        ('e', None) => with_exponent(&format!("{float:e}")),
        ('e', Some(precision)) => with_exponent(&format!("{float:.precision$e}")),
        _ => general(float, precision),
    };
    if verb.is_ascii_uppercase() { text.to_ascii_uppercase() } else { text }
}

/// Rust writes `1e5` where Go writes `1e+05`.
fn with_exponent(text: &str) -> String {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
    format!("{mantissa}e{sign}{exponent:0>2}")
}

fn general(float: f64, precision: Option<usize>) -> String {
    if float == 0.0 {
        return if float.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    let text = match precision {
        None => format!("{float:e}"),
        Some(precision) => format!("{float:.*e}", precision.max(1) - 1),
    };
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let mantissa = if mantissa.contains('.') { mantissa.trim_end_matches('0').trim_end_matches('.') } else { mantissa };
    let exponent: i64 = exponent.parse().unwrap_or(0);
    let digit_count = mantissa.bytes().filter(u8::is_ascii_digit).count() as i64;
    if exponent < -4 || exponent >= precision.map_or(6, |precision| precision.max(1) as i64) {
        return with_exponent(&format!("{mantissa}e{exponent}"));
    }
    format!("{float:.*}", usize::try_from(digit_count - 1 - exponent).unwrap_or(0))
}
