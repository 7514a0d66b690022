//! The type of a CSV column. A column has one type, so that the label "7" stays text among other texts.

use std::collections::BTreeSet;

use serde_json::Value;

/// How R, pandas, databases and spreadsheets write a missing number.
const MISSING: [&str; 6] = ["", "NA", "N/A", "#N/A", "NaN", "NULL"];
/// Thousands separators that are never a decimal mark.
const GROUP_MARKS: [char; 4] = ['\'', '’', '\u{a0}', '\u{202f}'];

/// How a number is written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Notation {
    /// As in JSON.
    Plain,
    /// `1234,5` or `1234.5`. Spreadsheets separate cells with semicolons where the comma is the decimal mark.
    EitherMark,
    /// `1,234.5`
    DecimalPoint,
    /// `1.234,5`
    DecimalComma,
}

impl Notation {
    pub(super) const ALL: [Self; 4] = [Self::Plain, Self::EitherMark, Self::DecimalPoint, Self::DecimalComma];

    /// A number or a boolean.
    pub(super) fn read(self, cell: &str) -> Option<Value> {
        let text = match self {
            Self::Plain => cell.to_lowercase(),
            Self::EitherMark => cell.to_lowercase().replace(',', "."),
            Self::DecimalPoint => ungrouped(cell, ',', '.')?,
            Self::DecimalComma => ungrouped(cell, '.', ',')?,
        };
        let value = serde_json::from_str(&text).ok().filter(|value: &Value| value.is_number() || value.is_boolean())?;
        // A whole number that does not fit in 64 bits would lose digits.
        (!value.is_f64() || text.contains(['.', 'e'])).then_some(value)
    }
}

/// Whether a cell such as `12E3` is a code. Programs write an exponent with a sign, or after a single digit.
fn is_code(cell: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    cell.split_once(['e', 'E']).is_some_and(|(start, end)| start.len() > 1 && is_digits(start) && is_digits(end))
}

fn ungrouped(cell: &str, separator: char, decimal_mark: char) -> Option<String> {
    let (whole, fraction) = cell.split_at(cell.find(decimal_mark).unwrap_or(cell.len()));
    let groups: Vec<_> = whole.split(|mark| mark == separator || GROUP_MARKS.contains(&mark)).collect();
    let (first, rest) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.trim_start_matches('-').len()) && rest.iter().all(|it| it.len() == 3);
    (rest.is_empty() || is_grouped).then(|| groups.concat() + &fraction.replace(decimal_mark, "."))
}

/// Also true for the error of a formula, such as `#DIV/0!` or `#NAME?`, in any language.
fn is_missing(cell: &str) -> bool {
    let is_error = cell.starts_with('#') && cell.ends_with(['!', '?']) && !cell.contains(char::is_lowercase);
    is_error || MISSING.iter().any(|word| cell.eq_ignore_ascii_case(word))
}

/// What the cells of one column allow.
#[derive(Clone, Debug)]
pub(super) struct Column {
    /// Those that fit every cell, the most likely first. None is left for text.
    notations: Vec<Notation>,
    /// Some cell is a whole number from 100 to 999.
    has_hundreds: bool,
    /// Neither the delimiter nor a cell shows that the comma of `1,234` separates thousands.
    may_have_decimal_commas: bool,
    /// The parts before the point, of cells such as `3.9` and of cells such as `3.10`.
    majors: [BTreeSet<u8>; 2],
}

impl Column {
    pub(super) fn new(delimiter: u8) -> Self {
        let notations = match delimiter {
            b';' => vec![Notation::EitherMark, Notation::DecimalComma, Notation::DecimalPoint],
            _ => vec![Notation::Plain, Notation::DecimalPoint],
        };
        Self {
            notations,
            has_hundreds: false,
            may_have_decimal_commas: !b",;".contains(&delimiter),
            majors: Default::default(),
        }
    }

    /// Whether its numbers prove that the file has decimal commas.
    pub(super) fn has_decimal_commas(&self) -> bool {
        self.notations.contains(&Notation::DecimalComma) && !self.notations.contains(&Notation::DecimalPoint)
    }

    /// In a file with decimal commas, `1.500` is 1500.
    pub(super) fn prefer_decimal_commas(&mut self) {
        if self.notations.contains(&Notation::DecimalComma) {
            self.notations = vec![Notation::DecimalComma];
            self.may_have_decimal_commas = false;
        }
    }

    /// Whether it has versions, such as `3.9` and `3.10`. Amounts have a fixed number of decimals, or no trailing zeros.
    fn has_versions(&self) -> bool {
        !self.majors[0].is_disjoint(&self.majors[1])
    }

    pub(super) fn add(&mut self, cell: &str) {
        if !is_missing(cell) {
            self.notations.retain(|notation| notation.read(cell).is_some() && !is_code(cell));
            match cell.split_once('.').map(|(major, minor)| (major.parse(), minor.as_bytes())) {
                Some((Ok(major @ 1..), [_])) => _ = self.majors[0].insert(major),
                Some((Ok(major @ 1..), [_, b'0'])) => _ = self.majors[1].insert(major),
                _ => {}
            }
            self.has_hundreds |= matches!(cell.parse::<u16>(), Ok(100..1000));
            self.may_have_decimal_commas &= Notation::DecimalComma.read(cell).is_some();
        }
    }

    /// The value of a cell, after all have been added. `None` if it is missing.
    pub(super) fn read(&self, cell: &str) -> Result<Option<Value>, String> {
        let notation = self.notations.first().filter(|it| **it == Notation::Plain || !self.may_have_decimal_commas);
        let Some(notation) = notation.filter(|_| !self.has_versions()) else {
            return Ok((!cell.is_empty()).then(|| cell.into()));
        };
        let value = notation.read(cell);
        // Next to 950, 1.234 is probably not a fraction.
        let may_be_grouped = self.has_hundreds && self.notations.contains(&Notation::DecimalComma);
        let grouped = may_be_grouped.then(|| Notation::DecimalComma.read(cell)).flatten();
        match grouped.filter(|other| Some(other) != value.as_ref()) {
            Some(other) => Err(format!(
                "{cell:?} may be {} or {other}; use a decimal comma, and no thousands separators",
                value.unwrap_or_default()
            )),
            None => Ok(value),
        }
    }
}
