//! Quotation marks in CSV files. In tab-separated ones they are often plain text, as in the GLUE data sets.

use regex::Regex;

/// Whether quotation marks enclose cells. They are text if each line is a row, and some mark encloses no cell.
pub(super) fn has_quoting(text: &str, delimiter: u8) -> bool {
    let mut widths = text.lines().filter(|line| !line.trim().is_empty()).map(|line| line.matches('\t').count());
    let first = widths.next();
    let encloses_cells = || valid_size(text, r#""(?:[^"\t\n]|"")*" *|[^"\t\n]*"#, r"\t") == text.len();
    delimiter != b'\t' || widths.any(|width| Some(width) != first) || encloses_cells()
}

/// Refuses the quoting that a CSV parser would repair by merging rows or dropping marks. The error has the line.
pub(super) fn check_quotes(text: &str, delimiter: u8) -> Result<(), (u64, String)> {
    let end = char::from(delimiter).to_string();
    let size = valid_size(text, &format!(r#""(?:[^"]|"")*" *|[^"{end}\n][^{end}\n]*"#), &end);
    let problem = "a quote is not closed at the end of its cell; quote the whole cell, and double the quotes inside it";
    if size == text.len() { Ok(()) } else { Err((text[..size].matches('\n').count() as u64 + 1, problem.to_owned())) }
}

/// The bytes before the first cell that is neither empty nor matches the pattern `cell`.
fn valid_size(text: &str, cell: &str, delimiter: &str) -> usize {
    let cells = Regex::new(&format!(r"\A(?:(?:{cell})?(?:[{delimiter}\n]|\z))*")).expect("the patterns are valid");
    cells.find(text).map_or(0, |found| found.end())
}
