//! CSV files as spreadsheets and pandas save them.

use std::collections::HashSet;

use csv::{ReaderBuilder, StringRecord, Trim};
use serde_json::{Map, Value};

use super::cells::Column;
use super::quotes::{check_quotes, has_quoting};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The line at which a row starts, and its values by column name, without blank cells and columns that have no name.
pub(crate) type Row = (u64, Map<String, Value>);

/// Reads CSV whose first row is the header. `text_column` names one that is never converted. The error has the line.
pub(crate) fn read_table(
    text: &str,
    text_column: fn(&StringRecord) -> Option<&str>,
) -> Result<Vec<Row>, (u64, String)> {
    let text = &text.replace("\r\n", "\n").replace('\r', "\n");
    let headers = DELIMITERS.into_iter().rev().filter_map(|it| Some((it, records(text, it).next()?)));
    let (delimiter, header) =
        headers.max_by_key(|(_, header)| header.len()).ok_or((1, "the file is empty".to_owned()))?;
    check_header(&header).map_err(|problem| (line_of(text, &header), problem))?;
    if has_quoting(text, delimiter) {
        check_quotes(text, delimiter)?;
    }
    // Concatenated files repeat their header.
    let body = Vec::from_iter(records(text, delimiter).filter(|record| *record != header));
    let is_ragged =
        |it: &&StringRecord| it.len() < header.len() || it.iter().skip(header.len()).any(|cell| !cell.is_empty());
    if let Some(record) = body.iter().find(is_ragged) {
        let (count, width, delimiter) = (record.len(), header.len(), char::from(delimiter));
        let problem = format!("the row has {count} cells, the header {width}; quote values that contain {delimiter:?}");
        return Err((line_of(text, record), problem));
    }
    let columns = Column::all(&body, header.len(), delimiter);
    let columns = header
        .iter()
        .zip(columns)
        .map(|(name, it)| (name, if text_column(&header) == Some(name) { Column::Text } else { it }));
    let columns = Vec::from_iter(columns);
    let row = |record: StringRecord| {
        let line = line_of(text, &record);
        let mut row = Map::new();
        for ((name, column), cell) in columns.iter().zip(&record).filter(|((name, _), _)| !name.is_empty()) {
            row.extend(column.read(cell).map_err(|problem| (line, problem))?.map(|value| ((*name).to_owned(), value)));
        }
        Ok((line, row))
    };
    body.into_iter().map(row).collect()
}

fn check_header(header: &StringRecord) -> Result<(), String> {
    let mut names = HashSet::new();
    match header.iter().find(|name| !name.is_empty() && !names.insert(*name)) {
        Some(name) => Err(format!("the header has the column {name:?} twice")),
        None if names.len() < 2 => {
            Err("the header needs at least two columns; delete any title or `sep=` line above it".into())
        }
        None => Ok(()),
    }
}

/// The rows that are not blank.
fn records(text: &str, delimiter: u8) -> impl Iterator<Item = StringRecord> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).quoting(has_quoting(text, delimiter));
    let reader = builder.has_headers(false).flexible(true).trim(Trim::All).from_reader(text.as_bytes());
    // Valid UTF-8 in memory, with rows of any length, cannot fail.
    reader.into_records().flatten().filter(|record| !record.as_slice().is_empty())
}

/// A record's position is before the blank lines that precede it.
fn line_of(text: &str, record: &StringRecord) -> u64 {
    record.position().map_or(0, |position| {
        let rest = text.as_bytes().get(position.byte() as usize..).unwrap_or_default();
        position.line() + rest.iter().take_while(|byte| **byte == b'\n').count() as u64
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rows(text: &str) -> Result<Vec<Row>, (u64, String)> {
        read_table(text, |_| None)
    }

    #[test]
    fn formula_errors_and_thousands_separators_leave_a_column_numeric() {
        for (delimiter, cells, values) in [
            (',', ["7", "#DIV/0!"], json!([7, null])),
            (',', ["950", "-1,234,567.5"], json!([950, -1_234_567.5])),
            (',', ["950", "1,234"], json!([950, 1234])),
            (',', ["1,2", "1,234"], json!(["1,2", "1,234"])),
            (',', ["7", "007"], json!(["7", "007"])),
            (',', ["3.9", "3.10"], json!(["3.9", "3.10"])),
            (',', ["3.95", "3.10"], json!([3.95, 3.1])),
            (',', ["12E3", "7"], json!(["12E3", "7"])),
            (',', ["1.2E+3", "1e-05"], json!([1200.0, 0.00001])),
            (',', ["7", "89014103211118510720"], json!(["7", "89014103211118510720"])),
            (';', ["1.234,5", "1.234"], json!([1234.5, 1234])),
            (';', ["1\u{a0}234,5", "#WERT!"], json!([1234.5, null])),
            (';', ["0.5", "1.234"], json!([0.5, 1.234])),
            ('\t', ["0.5", "1,234"], json!([0.5, 1234])),
            ('\t', ["2", "1,2"], json!(["2", "1,2"])),
            ('\t', ["2", "1.234"], json!([2, 1.234])),
            (';', ["2", "1,234"], json!([2, 1.234])),
        ] {
            let body = cells.map(|cell| format!("x{delimiter}\"{cell}\"\n")).concat();
            let rows = rows(&format!("a{delimiter}n\n{body}")).unwrap();
            assert_eq!(rows.iter().map(|(_, row)| row.get("n").cloned()).collect::<Value>(), values);
        }
    }

    #[test]
    fn quotes_in_a_tab_separated_file_are_text_unless_they_enclose_cells() {
        for (cells, values) in [
            (["\" We open", "the \" plan"], ["\" We open", "the \" plan"]),
            (["\"Yes,", "she said.\""], ["\"Yes,", "she said.\""]),
            (["\"Yes\" she said", "b"], ["\"Yes\" she said", "b"]),
            (["\"Yes\"", "a 5\" disk"], ["\"Yes\"", "a 5\" disk"]),
            (["\"a 5\"\" disk\"", "\"b\""], ["a 5\" disk", "b"]),
            (["\"two\nlines\"", "\"a\ttab\""], ["two\nlines", "a\ttab"]),
        ] {
            let rows = rows(&format!("a\tn\n{}", cells.map(|cell| format!("x\t{cell}\n")).concat())).unwrap();
            assert_eq!(rows.iter().map(|(_, row)| row["n"].clone()).collect::<Value>(), json!(values));
        }
    }

    #[test]
    fn decimal_commas_hold_for_all_columns() {
        let rows = rows("price;count\n1.200,75;14\n0,25;1.500").unwrap();
        assert_eq!(Value::from(rows[1].1.clone()), json!({ "price": 0.25, "count": 1500 }));
    }

    #[test]
    fn an_ambiguous_table_is_refused_with_its_line() {
        for (text, line, problem) in [
            ("", 1, "empty"),
            ("sep=;\na;b\n1;2", 1, "`sep=` line"),
            ("Reviews\na;b\n1;2", 1, "title"),
            ("Reviews,\n,\na,b\n1,2", 1, "title"),
            ("a,a\n1,", 1, "twice"),
            ("a,b\n1,2\n\n3", 4, "1 cells"),
            ("a,b\n1,2,3", 2, "3 cells"),
            ("a,b\n1,\"x\n2,y\n", 2, "quote is not closed"),
            ("a,b\n1,\"x\n2,a \" y\n", 2, "quote is not closed"),
            ("a;b\nx;950\ny;1.234", 3, "may be 1.234 or 1234"),
            ("a\tb\nx\t2\ny\t1,234", 3, "may be 1.234 or 1234"),
        ] {
            let found = rows(text).unwrap_err();
            assert!(found.0 == line && found.1.contains(problem), "{text}: {found:?}");
        }
    }
}
