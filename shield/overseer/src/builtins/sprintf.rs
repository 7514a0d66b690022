//! `sprintf`, matching Go's `fmt`: flags, widths, argument indexes and error markers such as `%!d(MISSING)`.

use num_bigint::BigInt;

use super::number::format_float;
use super::quote::{is_printable, quote, term};
use super::{TEXT_SIZE_MAX, Value};

/// Go's limit for widths and precisions.
const WIDTH_MAX: i64 = 1_000_000;

pub(super) fn sprintf(operands: &[Value]) -> Option<Value> {
    let [Value::String(format), Value::Array(arguments)] = operands else { return None };
    let arguments = arguments.iter().map(Argument::from).collect::<Vec<_>>();
    print(format, &arguments).map(Value::from)
}

/// The Go value that OPA passes to `fmt`.
pub(super) enum Argument {
    Int(i64),
    Big(BigInt),
    Float(f64),
    Text(String),
    /// `Bool` and `Number` (Go's `json.Number`) occur only in templates.
    Bool(bool),
    Number(String),
}

impl From<&Value> for Argument {
    fn from(value: &Value) -> Self {
        match value {
            Value::String(text) => Argument::Text(text.clone()),
            Value::Number(number) if number.is_float() => {
                number.float().map_or_else(|| Argument::Text(number.to_string()), Argument::Float)
            }
            Value::Number(number) => match (number.int(), number.whole()) {
                (Some(int), _) => Argument::Int(int),
                (None, Some(big)) => Argument::Big(big),
                (None, None) => Argument::Text(number.to_string()),
            },
            other => Argument::Text(term(other)),
        }
    }
}

impl Argument {
    fn kind(&self) -> &'static str {
        match self {
            Argument::Int(_) => "int64",
            Argument::Big(_) => "*big.Int",
            Argument::Float(_) => "float64",
            Argument::Text(_) => "string",
            Argument::Bool(_) => "bool",
            Argument::Number(_) => "json.Number",
        }
    }
}

#[derive(Default)]
struct Flags {
    sharp: bool,
    zero: bool,
    plus: bool,
    minus: bool,
    space: bool,
    /// `%#v`: format in Go syntax.
    syntax: bool,
    width: Option<usize>,
    precision: Option<usize>,
}

struct Printer<'a> {
    format: &'a [u8],
    at: usize,
    arguments: &'a [Argument],
    next: usize,
    /// An explicit argument index was used, so unused arguments are not an error.
    reordered: bool,
    is_index_valid: bool,
    out: String,
}

/// `None` if the text would be too long.
pub(super) fn print(format: &str, arguments: &[Argument]) -> Option<String> {
    let bytes = format.as_bytes();
    let mut printer = Printer {
        format: bytes,
        at: 0,
        arguments,
        next: 0,
        reordered: false,
        is_index_valid: true,
        out: String::with_capacity(format.len()),
    };
    while printer.at < bytes.len() {
        let start = printer.at;
        printer.at = bytes[start..].iter().position(|byte| *byte == b'%').map_or(bytes.len(), |size| start + size);
        printer.out.push_str(&format[start..printer.at]);
        if printer.at < bytes.len() {
            printer.at += 1;
            printer.verb(format);
        }
        if printer.out.len() > TEXT_SIZE_MAX {
            return None;
        }
    }
    printer.report_extra();
    (printer.out.len() <= TEXT_SIZE_MAX).then_some(printer.out)
}

impl Printer<'_> {
    fn verb(&mut self, format: &str) {
        self.is_index_valid = true;
        let mut flags = Flags::default();
        while let Some(byte) = self.format.get(self.at) {
            match byte {
                b'#' => flags.sharp = true,
                b'0' => flags.zero = true,
                b'+' => flags.plus = true,
                b'-' => flags.minus = true,
                b' ' => flags.space = true,
                _ => break,
            }
            self.at += 1;
        }
        let mut after_index = self.argument_index();
        if self.take(b'*') {
            let width = self.count();
            if width.is_none() {
                self.out.push_str("%!(BADWIDTH)");
            }
            if width.is_some_and(|width| width < 0) {
                (flags.minus, flags.zero) = (true, false);
            }
            flags.width = width.map(|width| width.unsigned_abs() as usize);
            after_index = false;
        } else {
            flags.width = self.digits();
            self.is_index_valid &= !(after_index && flags.width.is_some());
        }
        if self.at + 1 < self.format.len() && self.take(b'.') {
            self.is_index_valid &= !after_index;
            after_index = self.argument_index();
            if self.take(b'*') {
                flags.precision = self.count().and_then(|precision| usize::try_from(precision).ok());
                if flags.precision.is_none() {
                    self.out.push_str("%!(BADPREC)");
                }
                after_index = false;
            } else {
                flags.precision = Some(self.digits().unwrap_or(0));
            }
        }
        if !after_index {
            self.argument_index();
        }
        let Some(verb) = format.get(self.at..).and_then(|rest| rest.chars().next()) else {
            self.out.push_str("%!(NOVERB)");
            return;
        };
        self.at += verb.len_utf8();
        match self.arguments.get(self.next) {
            _ if verb == '%' => self.out.push('%'),
            _ if !self.is_index_valid => self.out.extend(["%!", verb.encode_utf8(&mut [0; 4]), "(BADINDEX)"]),
            None => self.out.extend(["%!", verb.encode_utf8(&mut [0; 4]), "(MISSING)"]),
            Some(argument) => {
                if verb == 'v' {
                    flags.syntax = std::mem::take(&mut flags.sharp);
                    flags.plus &= matches!(argument, Argument::Big(_));
                }
                write(&mut self.out, &flags, verb, argument);
                self.next += 1;
            }
        }
    }

    fn take(&mut self, byte: u8) -> bool {
        let found = self.format.get(self.at) == Some(&byte);
        self.at += usize::from(found);
        found
    }

    fn digits(&mut self) -> Option<usize> {
        let (digits, size) = digits(&self.format[self.at..]);
        self.at += size;
        digits
    }

    /// Reads a width or precision from the next argument (`*`).
    fn count(&mut self) -> Option<i64> {
        let argument = self.arguments.get(self.next)?;
        self.next += 1;
        match argument {
            Argument::Int(int) if int.abs_diff(0) <= WIDTH_MAX as u64 => Some(*int),
            _ => None,
        }
    }

    /// Parses an explicit argument index such as `[2]`.
    fn argument_index(&mut self) -> bool {
        let rest = &self.format[self.at.min(self.format.len())..];
        if rest.first() != Some(&b'[') {
            return false;
        }
        self.reordered = true;
        let Some(end) = rest.iter().position(|byte| *byte == b']').filter(|_| rest.len() >= 3) else {
            self.is_index_valid = false;
            self.at += 1;
            return false;
        };
        self.at += end + 1;
        let index = match digits(&rest[1..end]) {
            (Some(index), size) if size == end - 1 => Some(index),
            _ => None,
        };
        match index.and_then(|index| index.checked_sub(1)).filter(|index| *index < self.arguments.len()) {
            Some(index) => self.next = index,
            None => self.is_index_valid = false,
        }
        index.is_some()
    }

    fn report_extra(&mut self) {
        if self.reordered || self.next >= self.arguments.len() {
            return;
        }
        self.out.push_str("%!(EXTRA ");
        for (index, argument) in self.arguments[self.next..].iter().enumerate() {
            self.out.extend([if index == 0 { "" } else { ", " }, argument.kind(), "="]);
            write(&mut self.out, &Flags::default(), 'v', argument);
        }
        self.out.push(')');
    }
}

/// Returns an unsigned number and the bytes consumed. A number that is too large consumes all of `text`.
fn digits(text: &[u8]) -> (Option<usize>, usize) {
    let mut number = None;
    for (index, byte) in text.iter().enumerate() {
        if !byte.is_ascii_digit() {
            return (number, index);
        }
        if number.is_some_and(|number| number > WIDTH_MAX as usize) {
            return (None, text.len());
        }
        number = Some(number.unwrap_or(0) * 10 + usize::from(byte - b'0'));
    }
    (number, text.len())
}

fn write(out: &mut String, flags: &Flags, verb: char, argument: &Argument) {
    let written = match argument {
        _ if verb == 'T' => {
            text(out, flags, 's', argument.kind());
            true
        }
        Argument::Int(int) => integer(out, flags, verb, *int),
        Argument::Big(big) => return big_integer(out, flags, verb, big),
        Argument::Float(number) => float(out, flags, verb, *number),
        Argument::Text(string) | Argument::Number(string) => text(out, flags, verb, string),
        Argument::Bool(bool) => matches!(verb, 't' | 'v') && text(out, flags, 's', &bool.to_string()),
    };
    if !written {
        out.extend(["%!", verb.encode_utf8(&mut [0; 4]), "(", argument.kind(), "="]);
        write(out, flags, 'v', argument);
        out.push(')');
    }
}

fn pad(out: &mut String, flags: &Flags, zeros: bool, text: &str) {
    let count = flags.width.unwrap_or(0).saturating_sub(text.chars().count());
    if flags.minus {
        out.push_str(text);
        out.extend(std::iter::repeat_n(' ', count));
    } else {
        out.extend(std::iter::repeat_n(if zeros { '0' } else { ' ' }, count));
        out.push_str(text);
    }
}

fn text(out: &mut String, flags: &Flags, verb: char, text: &str) -> bool {
    let end = flags.precision.and_then(|precision| text.char_indices().nth(precision)).map_or(text.len(), |(at, _)| at);
    let cut = &text[..end];
    match verb {
        's' => pad(out, flags, flags.zero, cut),
        'v' if !flags.syntax => pad(out, flags, flags.zero, cut),
        'v' => pad(out, flags, flags.zero, &quote(cut, '"', false)),
        'q' if flags.sharp && cut.chars().all(|it| it == '\t' || it >= ' ' && !"`\u{7f}\u{feff}".contains(it)) => {
            pad(out, flags, flags.zero, &format!("`{cut}`"));
        }
        'q' => pad(out, flags, flags.zero, &quote(cut, '"', flags.plus)),
        'x' | 'X' => bytes(out, flags, verb, text.as_bytes()),
        _ => return false,
    }
    true
}

fn bytes(out: &mut String, flags: &Flags, verb: char, bytes: &[u8]) {
    let bytes = &bytes[..flags.precision.unwrap_or(usize::MAX).min(bytes.len())];
    let prefix = match (flags.sharp, verb) {
        (false, _) => "",
        (true, 'x') => "0x",
        (true, _) => "0X",
    };
    let mut text = String::with_capacity(bytes.len() * 2);
    for (index, byte) in bytes.iter().enumerate() {
        if flags.space && index > 0 {
            text.push(' ');
        }
        if flags.space || index == 0 {
            text.push_str(prefix);
        }
        text.push_str(&if verb == 'x' { format!("{byte:02x}") } else { format!("{byte:02X}") });
    }
    pad(out, flags, flags.zero, &text);
}

fn integer(out: &mut String, flags: &Flags, verb: char, int: i64) -> bool {
    let character = || u32::try_from(int).ok().and_then(char::from_u32).unwrap_or('\u{fffd}');
    match verb {
        'c' => pad(out, flags, flags.zero, character().encode_utf8(&mut [0; 4])),
        'q' => pad(out, flags, flags.zero, &quote(character().encode_utf8(&mut [0; 4]), '\'', flags.plus)),
        'U' => {
            let mut text = format!("U+{:0>1$X}", int, flags.precision.unwrap_or(0).max(4));
            if let Some(printed) = u32::try_from(int).ok().and_then(char::from_u32).filter(|it| is_printable(*it))
                && flags.sharp
            {
                text.push_str(&format!(" '{printed}'"));
            }
            pad(out, flags, false, &text);
        }
        'v' | 'd' | 'b' | 'o' | 'O' | 'x' | 'X' => digits_of(out, flags, verb, int),
        _ => return false,
    }
    true
}

fn digits_of(out: &mut String, flags: &Flags, verb: char, int: i64) {
    if flags.precision == Some(0) && int == 0 {
        return pad(out, &Flags { minus: false, ..*flags }, false, "");
    }
    let magnitude = int.unsigned_abs();
    let mut digits = match verb {
        'b' => format!("{magnitude:b}"),
        'o' | 'O' => format!("{magnitude:o}"),
        'x' => format!("{magnitude:x}"),
        'X' => format!("{magnitude:X}"),
        _ => magnitude.to_string(),
    };
    let sign = sign(flags, int < 0);
    let zeros = match flags.precision {
        Some(precision) => precision,
        None if flags.zero && !flags.minus => flags.width.unwrap_or(0).saturating_sub(sign.len()),
        None => 0,
    };
    digits.insert_str(0, &"0".repeat(zeros.saturating_sub(digits.len())));
    let prefix = match verb {
        'O' if flags.sharp && !digits.starts_with('0') => "0o0",
        'O' => "0o",
        'b' if flags.sharp => "0b",
        'o' if flags.sharp && !digits.starts_with('0') => "0",
        'x' if flags.sharp => "0x",
        'X' if flags.sharp => "0X",
        _ => "",
    };
    pad(out, flags, false, &[sign, prefix, &digits].concat());
}

fn sign(flags: &Flags, negative: bool) -> &'static str {
    match (negative, flags.plus, flags.space) {
        (true, ..) => "-",
        (_, true, _) => "+",
        (_, _, true) => " ",
        _ => "",
    }
}

fn big_integer(out: &mut String, flags: &Flags, verb: char, big: &BigInt) {
    let (radix, prefix) = match verb {
        'b' => (2, "0b"),
        'o' => (8, "0"),
        'O' => (8, "0o"),
        'd' | 's' | 'v' => (10, ""),
        'x' => (16, "0x"),
        'X' => (16, "0X"),
        _ => return out.push_str(&format!("%!{verb}(big.Int={big})")),
    };
    let digits = big.magnitude().to_str_radix(radix);
    let digits = if verb == 'X' { digits.to_ascii_uppercase() } else { digits };
    let sign = sign(flags, big.sign() == num_bigint::Sign::Minus);
    let prefix = if flags.sharp || verb == 'O' { prefix } else { "" };
    let size = sign.len() + prefix.len();
    let zeros = match flags.precision {
        Some(precision) => precision,
        None if flags.zero && !flags.minus => flags.width.unwrap_or(0).saturating_sub(size),
        None => 0,
    };
    let zeros = "0".repeat(zeros.saturating_sub(digits.len()));
    pad(out, flags, false, &[sign, prefix, &zeros, &digits].concat());
}

fn float(out: &mut String, flags: &Flags, verb: char, number: f64) -> bool {
    let (go, precision) = match verb {
        'v' => ('g', flags.precision),
        'g' | 'G' | 'b' | 'x' | 'X' => (verb, flags.precision),
        'e' | 'E' | 'f' => (verb, flags.precision.or(Some(6))),
        'F' => ('f', flags.precision.or(Some(6))),
        _ => return false,
    };
    let mut digits = match go {
        'b' => binary(number.abs()),
        'x' | 'X' => hexadecimal(number.abs(), go, precision),
        _ => format_float(number.abs(), go, precision),
    };
    if flags.sharp && go != 'b' {
        digits = with_point(&digits, go, precision);
    }
    let sign = sign(flags, number.is_sign_negative());
    if flags.zero && !flags.minus {
        out.push_str(sign);
        let width = flags.width.map(|width| width.saturating_sub(sign.len()));
        pad(out, &Flags { width, ..*flags }, true, &digits);
    } else {
        pad(out, flags, false, &[sign, &digits].concat());
    }
    true
}

/// `%#g` keeps the decimal point and trailing zeros.
fn with_point(digits: &str, verb: char, precision: Option<usize>) -> String {
    let exponent = digits.find(if matches!(verb, 'x' | 'X') { ['p', 'P'] } else { ['e', 'E'] }).unwrap_or(digits.len());
    let (mantissa, tail) = digits.split_at(exponent);
    let digit_count = if matches!(verb, 'g' | 'G' | 'x') { precision.unwrap_or(6) } else { 0 };
    let counted = mantissa.trim_start_matches(['0', '.']).bytes().filter(|byte| *byte != b'.').count();
    let counted = counted + usize::from(mantissa == "0");
    let point = if mantissa.contains('.') { "" } else { "." };
    [mantissa, point, &"0".repeat(digit_count.saturating_sub(counted)), tail].concat()
}

/// `%b`: an integer mantissa and a binary exponent.
fn binary(number: f64) -> String {
    let bits = number.to_bits();
    let exponent = (bits >> 52) as i64;
    let mantissa = bits & ((1 << 52) - 1);
    let (mantissa, exponent) = if exponent == 0 { (mantissa, 1) } else { (mantissa | 1 << 52, exponent) };
    format!("{mantissa}p{:+}", exponent - 1075)
}

/// `%x`: `0x1.8p+01`.
fn hexadecimal(number: f64, verb: char, precision: Option<usize>) -> String {
    let bits = number.to_bits();
    let biased = (bits >> 52) as i64;
    let fraction = bits & ((1 << 52) - 1);
    let (mut mantissa, mut exponent) =
        if biased == 0 { (fraction << 8, -1022) } else { ((fraction | 1 << 52) << 8, biased - 1023) };
    if mantissa == 0 {
        exponent = 0;
    } else {
        let shift = mantissa.leading_zeros() - 3;
        mantissa <<= shift;
        exponent -= i64::from(shift);
    }
    if let Some(precision) = precision.filter(|precision| *precision < 15) {
        let shift = precision * 4;
        let extra = (mantissa << shift) & ((1 << 60) - 1);
        mantissa >>= 60 - shift;
        mantissa += u64::from(extra | (mantissa & 1) > 1 << 59);
        mantissa <<= 60 - shift;
        if mantissa & (1 << 61) != 0 {
            mantissa >>= 1;
            exponent += 1;
        }
    }
    let digits = format!("{:015x}", mantissa & ((1 << 60) - 1));
    let digits = match precision {
        None => digits.trim_end_matches('0').to_owned(),
        Some(precision) => format!("{digits:0<precision$}")[..precision].to_owned(),
    };
    let point = if digits.is_empty() { "" } else { "." };
    let sign = if exponent < 0 { '-' } else { '+' };
    let text = format!("0x{}{point}{digits}p{sign}{:02}", mantissa >> 60, exponent.abs());
    if verb == 'X' { text.to_ascii_uppercase() } else { text }
}
