//! Quotation marks in CSV files. In tab-separated ones they are often plain text, as in the GLUE data sets.

/// How a file that is well-formed CSV uses quotation marks.
#[derive(Default)]
struct Usage {
    /// A cell has a quotation mark without being quoted, which no CSV writer produces.
    has_bare_mark: bool,
    /// A quoted cell contains a line end or the delimiter.
    spans_cells: bool,
}

/// Whether quotation marks enclose cells, instead of being part of their text.
pub(super) fn has_quoting(text: &str, delimiter: u8) -> bool {
    if delimiter != b'\t' {
        return true;
    }
    let mut widths = text.lines().filter(|line| !line.trim().is_empty()).map(|line| line.matches('\t').count());
    let first = widths.next();
    let is_each_line_a_row = widths.all(|width| Some(width) == first);
    scan(text, delimiter).is_ok_and(|usage| !is_each_line_a_row || !(usage.has_bare_mark || usage.spans_cells))
}

/// Refuses the quoting that a CSV parser would repair by merging rows or dropping marks. The error has the line.
pub(super) fn check_quotes(text: &str, delimiter: u8) -> Result<(), (u64, String)> {
    if has_quoting(text, delimiter) { scan(text, delimiter).map(drop) } else { Ok(()) }
}

fn scan(text: &str, delimiter: u8) -> Result<Usage, (u64, String)> {
    let ends = [char::from(delimiter), '\n'];
    let mut usage = Usage::default();
    let mut rest = text;
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        let failure = |problem: &str| {
            let line = text[..start].matches('\n').count() as u64 + 1;
            (line, format!("{problem}; put the whole cell in quotes, and double the quotes inside it"))
        };
        let quoted = rest.strip_prefix('"');
        if let Some(quoted) = quoted {
            let size = content_size(quoted).ok_or_else(|| failure("a quote is not closed"))?;
            usage.spans_cells |= quoted[..size].contains(ends);
            rest = &quoted[size + 1..];
        }
        let (unquoted, next) = rest.split_once(ends).unwrap_or((rest, ""));
        if quoted.is_some() && !unquoted.trim().is_empty() {
            return Err(failure("a quote is not closed at the end of its cell"));
        }
        usage.has_bare_mark |= unquoted.contains('"');
        rest = next;
    }
    Ok(usage)
}

/// The position of the first quotation mark that is not doubled.
fn content_size(text: &str) -> Option<usize> {
    let mut size = text.find('"')?;
    while text[size + 1..].starts_with('"') {
        size += 2 + text[size + 2..].find('"')?;
    }
    Some(size)
}
