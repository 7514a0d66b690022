//! The type of a CSV column. A column has one type, so that the label "7" stays text among other texts.

use std::collections::BTreeSet;

use csv::StringRecord;
use serde_json::Value;

/// How R, pandas, databases and spreadsheets write a missing number.
const MISSING: [&str; 6] = ["", "NA", "N/A", "#N/A", "NaN", "NULL"];
/// Thousands separators that are never a decimal mark.
const GROUP_MARKS: [char; 4] = ['\'', '’', '\u{a0}', '\u{202f}'];

/// How a number is written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Notation {
    /// `1,234.5`
    DecimalPoint,
    /// `1.234,5`
    DecimalComma,
    /// `1234,5` and `1234.5` in one column.
    EitherMark,
}

impl Notation {
    pub(super) const PURE: [Self; 2] = [Self::DecimalPoint, Self::DecimalComma];

    /// The thousands separator and the decimal mark.
    fn marks(self) -> [char; 2] {
        match self {
            Self::DecimalPoint => [',', '.'],
            Self::DecimalComma => ['.', ','],
            Self::EitherMark => [GROUP_MARKS[0], ','],
        }
    }

    /// A number or a boolean.
    pub(super) fn read(self, cell: &str) -> Option<Value> {
        let text = ungrouped(cell, self.marks())?.to_lowercase();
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

fn ungrouped(cell: &str, [separator, decimal_mark]: [char; 2]) -> Option<String> {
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

/// Whether a column has versions, such as `3.9` and `3.10`. Amounts have a fixed number of decimals, or no trailing zeros.
fn has_versions(cells: &[&str]) -> bool {
    let parts = || {
        cells.iter().filter_map(|cell| cell.split_once('.')).filter(|(major, _)| matches!(major.parse(), Ok(1_u8..)))
    };
    let short = BTreeSet::from_iter(parts().filter(|(_, minor)| minor.len() == 1).map(|(major, _)| major));
    parts().any(|(major, minor)| matches!(minor.as_bytes(), [_, b'0']) && short.contains(major))
}

/// The notations that fit every cell of a column.
fn notations(rows: &[StringRecord], index: usize) -> Vec<Notation> {
    let cells = Vec::from_iter(rows.iter().map(|row| &row[index]).filter(|cell| !is_missing(cell)));
    let is_numeric = !has_versions(&cells) && !cells.iter().any(|cell| is_code(cell));
    let fits = |notation: &Notation| is_numeric && cells.iter().all(|cell| notation.read(cell).is_some());
    let pure = Vec::from_iter(Notation::PURE.into_iter().filter(fits));
    if pure.is_empty() && fits(&Notation::EitherMark) { vec![Notation::EitherMark] } else { pure }
}

/// The type of a column.
#[derive(Clone, Copy, Debug)]
pub(super) enum Column {
    Text,
    Values(Notation),
    /// No number in the file shows its notation. This is the usual one for its delimiter.
    Assumed(Notation),
}

impl Column {
    /// Each row has at least `width` cells. Spreadsheets separate cells with semicolons where the comma is the decimal mark.
    pub(super) fn all(rows: &[StringRecord], width: usize, delimiter: u8) -> Vec<Self> {
        use Notation::{DecimalComma, DecimalPoint};
        let columns = Vec::from_iter((0..width).map(|index| notations(rows, index)));
        let is_proven = |notation| columns.contains(&vec![notation]);
        let ambiguous = match delimiter {
            b';' if is_proven(DecimalComma) => Self::Values(DecimalComma),
            _ if delimiter == b',' || is_proven(DecimalPoint) => Self::Values(DecimalPoint),
            b';' => Self::Assumed(DecimalComma),
            _ => Self::Assumed(DecimalPoint),
        };
        let column = |notations: &Vec<Notation>| match notations[..] {
            [_, _] => ambiguous,
            [only] if only == DecimalPoint || delimiter == b';' => Self::Values(only),
            _ => Self::Text,
        };
        columns.iter().map(column).collect()
    }

    /// The value of one of its cells. `None` if it is missing.
    pub(super) fn read(self, cell: &str) -> Result<Option<Value>, String> {
        match self {
            Self::Text => Ok((!cell.is_empty()).then(|| cell.into())),
            Self::Assumed(notation) if cell.contains(notation.marks()[0]) => {
                let [fraction, whole] = [".", ""].map(|mark| cell.replace([',', '.'], mark));
                let mark = notation.marks()[1];
                Err(format!(
                    "{cell:?} may be {fraction} or {whole}; use the decimal mark {mark:?}, and no thousands separators"
                ))
            }
            Self::Values(notation) | Self::Assumed(notation) => Ok(notation.read(cell)),
        }
    }
}
