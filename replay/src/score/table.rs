//! CSV files as spreadsheets and pandas save them.

use std::collections::HashSet;
use std::path::Path;

use arqon_admin::Error;
use csv::{ReaderBuilder, StringRecord, Trim};
use serde_json::{Map, Value};

use super::cells::Column;
use super::quotes::{check_quotes, has_quoting};

pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";

/// A line number, and the cells of the row that starts there by column name.
type Row = (u64, Map<String, Value>);

/// Reads a CSV file whose first row is the header. Rows omit blank cells and columns without a name.
pub(crate) fn read_table(path: &Path) -> Result<Vec<Row>, Error> {
    let file = path.display();
    let text = std::fs::read(path).map_err(|error| error.to_string()).and_then(|bytes| decode(&bytes));
    let text = text.map_err(|problem| Error::invalid_argument(format!("{file}: {problem}")))?;
    rows(&text).map_err(|(line, problem)| Error::invalid_argument(format!("{file}:{line}: {problem}")))
}

fn rows(text: &str) -> Result<Vec<Row>, (u64, String)> {
    let headers = DELIMITERS.into_iter().rev().filter_map(|it| Some((it, records(text, it).next()?)));
    let (delimiter, header) =
        headers.max_by_key(|(_, header)| header.len()).ok_or((1, "the file is empty".to_owned()))?;
    check_header(text, &header).map_err(|problem| (line_of(text, &header), problem.to_owned()))?;
    let mut names = HashSet::new();
    if let Some(name) = header.iter().find(|name| !name.is_empty() && !names.insert(*name)) {
        return Err((line_of(text, &header), format!("the header has the column {name:?} twice")));
    }
    check_quotes(text, delimiter)?;
    let body = || records(text, delimiter).skip(1).filter(|record| record.iter().any(|cell| !cell.is_empty()));
    let table = Table::new(&header, delimiter, body());
    let rows = body().map(|record| {
        let line = line_of(text, &record);
        let row = if record.len() < header.len() { Err(table.ragged(&record)) } else { table.row(&record, None) };
        row.map(|row| (line, row)).map_err(|problem| (line, problem))
    });
    rows.collect()
}

/// Refuses the lines that spreadsheets put above the header.
fn check_header(text: &str, header: &StringRecord) -> Result<(), &'static str> {
    if header.get(0).is_some_and(|cell| cell.to_ascii_lowercase().starts_with("sep=")) {
        return Err("the file starts with a `sep=` line; delete it, the separator is detected automatically");
    }
    let width = |record: &StringRecord| record.iter().filter(|cell| !cell.is_empty()).count();
    if width(header) <= 1 && DELIMITERS.into_iter().any(|it| records(text, it).any(|record| width(&record) > 1)) {
        return Err("the first row looks like a title, not a header; delete the rows above the column names");
    }
    Ok(())
}

/// The text of a UTF-8 or UTF-16 file, with Unix line ends.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    Ok(arqon_proto::decode_text(bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

pub(super) fn records(text: &str, delimiter: u8) -> impl Iterator<Item = StringRecord> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .trim(Trim::All)
        .quoting(has_quoting(text, delimiter));
    // Valid UTF-8 in memory, with rows of any length, cannot fail.
    builder.from_reader(text.as_bytes()).into_records().flatten()
}

/// A record's position is before the blank lines that precede it.
pub(super) fn line_of(text: &str, record: &StringRecord) -> u64 {
    record.position().map_or(0, |position| {
        let rest = text.as_bytes().get(position.byte() as usize..).unwrap_or_default();
        position.line() + rest.iter().take_while(|byte| **byte == b'\n').count() as u64
    })
}

/// The names and types of a file's columns.
pub(super) struct Table<'a> {
    header: &'a StringRecord,
    delimiter: u8,
    columns: Vec<Column>,
}

impl<'a> Table<'a> {
    pub(super) fn new(header: &'a StringRecord, delimiter: u8, body: impl Iterator<Item = StringRecord>) -> Self {
        let mut columns = vec![Column::new(delimiter); header.len()];
        for record in body {
            columns.iter_mut().zip(&record).for_each(|(column, cell)| column.add(cell));
        }
        if columns.iter().any(Column::has_decimal_commas) {
            columns.iter_mut().for_each(Column::prefer_decimal_commas);
        }
        Self { header, delimiter, columns }
    }

    /// The values of a record, without the column at `omitted`.
    pub(super) fn row(&self, record: &StringRecord, omitted: Option<usize>) -> Result<Map<String, Value>, String> {
        if record.iter().skip(self.header.len()).any(|cell| !cell.is_empty()) {
            return Err(self.ragged(record));
        }
        let mut row = Map::new();
        for (index, (name, cell)) in self.header.iter().zip(record).enumerate() {
            if Some(index) != omitted
                && !name.is_empty()
                && let Some(value) = self.columns[index].read(cell)?
                && row.insert(name.to_owned(), value).is_some()
            {
                return Err(format!("the header has the column {name:?} twice"));
            }
        }
        Ok(row)
    }

    fn ragged(&self, record: &StringRecord) -> String {
        let delimiter = char::from(self.delimiter);
        format!(
            "the row has {} cells, the header {}; quote values that contain {delimiter:?}",
            record.len(),
            self.header.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
            ('\t', ["2", "1,234"], json!(["2", "1,234"])),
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
        ] {
            let found = rows(text).unwrap_err();
            assert!(found.0 == line && found.1.contains(problem), "{text}: {found:?}");
        }
    }
}
