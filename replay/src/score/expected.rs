//! Expected values by job id, from a CSV or JSON Lines file.

use std::collections::HashMap;
use std::path::Path;

use arqon_admin::Error;
use icu_normalizer::ComposingNormalizerBorrowed;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use super::quotes::check_quotes;
use super::table::{DELIMITERS, Table, decode, line_of, records};
use super::text_of;
use crate::manifest::digest_text;

/// The header may follow a title or comments, within this many rows.
const HEADER_ROW_COUNT_MAX: usize = 20;

#[derive(Debug)]
pub(crate) struct Expected {
    pub digest: String,
    rows: Rows,
}

/// Each row as JSON text, which takes a fraction of the memory of a map.
type Rows = HashMap<String, Box<str>>;

impl Expected {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let invalid = |problem: String| Error::invalid_argument(format!("--expected {}: {problem}", path.display()));
        let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
        Ok(Self { rows: parse(&bytes).map_err(invalid)?, digest: digest_text(digest(&SHA256, &bytes)) })
    }

    /// The values of a job, without its id.
    pub(crate) fn row(&self, id: &str) -> Option<Value> {
        serde_json::from_str(self.rows.get(id)?).ok()
    }
}

/// Spells the texts of `expected` as one of `results` does, where they differ only in surrounding spaces or Unicode
/// normalisation. Both versions get the same spelling, so a version that changes its own still loses.
pub(super) fn respell(expected: &mut Value, results: &Value) {
    match expected {
        Value::String(text) if find_text(results, &|other| other == text.as_str()).is_none() => {
            let nfc = ComposingNormalizerBorrowed::new_nfc();
            let wanted = nfc.normalize(text.trim()).into_owned();
            if let Some(spelling) = find_text(results, &|other| nfc.normalize(other.trim()) == wanted) {
                spelling.clone_into(text);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| respell(value, results)),
        Value::Object(fields) => fields.values_mut().for_each(|value| respell(value, results)),
        _ => {}
    }
}

fn find_text<'a>(value: &'a Value, matches: &dyn Fn(&str) -> bool) -> Option<&'a str> {
    match value {
        Value::String(text) => matches(text).then_some(text),
        Value::Array(values) => values.iter().find_map(|value| find_text(value, matches)),
        Value::Object(fields) => fields.values().find_map(|value| find_text(value, matches)),
        _ => None,
    }
}

fn parse(bytes: &[u8]) -> Result<Rows, String> {
    let text = decode(bytes)?;
    let rows = if text.trim_start().starts_with(['{', '[']) { json_rows(&text) } else { csv_rows(&text) }?;
    if rows.is_empty() { Err("no row has a value besides its job id".to_owned()) } else { Ok(rows) }
}

/// The position of `job_id` or else `id`, in any spelling such as `Job ID`.
fn id_column<'a>(names: impl Iterator<Item = &'a str>) -> Option<usize> {
    let names: Vec<_> = names.map(|name| name.replace(['_', '-', ' '], "").to_lowercase()).collect();
    ["jobid", "id"].into_iter().find_map(|wanted| names.iter().position(|name| name == wanted))
}

/// A row without values is a job that has not been labelled.
fn insert(rows: &mut Rows, id: &str, row: Map<String, Value>) -> Result<(), String> {
    if row.values().all(Value::is_null) {
        return Ok(());
    }
    if id.is_empty() {
        return Err("the job_id is missing".to_owned());
    }
    let row = Value::Object(row).to_string();
    match rows.insert(id.to_owned(), row.as_str().into()) {
        Some(earlier) if *earlier != row => Err(format!("job {id:?} is listed twice, with different values")),
        _ => Ok(()),
    }
}

/// Also reads one array of objects.
fn json_rows(text: &str) -> Result<Rows, String> {
    let mut rows = Rows::new();
    let mut number = 0_u64;
    for value in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        let records = match value.map_err(|error| format!("invalid JSON: {error}"))? {
            Value::Array(records) => records,
            record => vec![record],
        };
        for record in records {
            number += 1;
            let Value::Object(mut row) = record else { return Err(format!("record {number} is not an object")) };
            let name = id_column(row.keys().map(String::as_str)).and_then(|index| row.keys().nth(index).cloned());
            let id = name.and_then(|name| text_of(&row.remove(&name)?)).unwrap_or_default();
            insert(&mut rows, &id, row).map_err(|problem| format!("record {number}: {problem}"))?;
        }
    }
    Ok(rows)
}

fn csv_rows(text: &str) -> Result<Rows, String> {
    let found = DELIMITERS.iter().find_map(|delimiter| {
        let mut first =
            records(text, *delimiter).enumerate().take(HEADER_ROW_COUNT_MAX).filter(|(_, row)| row.len() > 1);
        first.find_map(|(index, row)| Some((*delimiter, index, id_column(row.iter())?, row)))
    });
    let (delimiter, start, id, header) =
        found.ok_or("no header has the column job_id or id and a column of values, and the first line is not JSON")?;
    check_quotes(text, delimiter).map_err(|(line, problem)| format!("line {line}: {problem}"))?;
    let body = || records(text, delimiter).skip(start + 1).filter(|row| *row != header);
    let table = Table::new(&header, delimiter, body());
    let mut rows = Rows::new();
    for record in body() {
        let at = |problem: String| format!("line {}: {problem}", line_of(text, &record));
        let row = table.row(&record, Some(id)).map_err(at)?;
        insert(&mut rows, record.get(id).unwrap_or_default(), row).map_err(at)?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_spreadsheets_and_pandas_save_them() {
        let utf16: Vec<_> = "\u{feff}id\tlabel\tp\r\n7\té\t0.5".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            "job_id,label,p\n7,é,0.5\n8,,NA\n",
            "\u{feff}Labels;;\r\n\r\nJob ID;label;p\r\n7; é ;0,5\r\n;;\r\n",
            ",id,label,p\n0,7,\"é\",0.5\n1,7,é,0.50\n",
            "{\"id\": 7, \"label\": \"é\", \"p\": 0.5}\n\n{\"id\": 8, \"label\": null}",
            "[{\"job_id\": \"7\", \"label\": \"é\", \"p\": 0.5}]",
        ];
        for file in texts.map(str::as_bytes).into_iter().chain([&utf16[..]]) {
            assert_eq!(parse(file), Ok([("7".to_owned(), r#"{"label":"é","p":0.5}"#.into())].into()));
        }
        assert_eq!(&*parse(b"id,a,b\n01,7,TRUE\n02,007,False").unwrap()["01"], r#"{"a":"7","b":true}"#);
    }

    #[test]
    fn a_label_is_spelled_as_in_the_results() {
        for (label, results, spelled) in [
            ("e\u{301} ", ["x", "é"], "é"),
            ("é", ["e\u{301}", "x"], "e\u{301}"),
            ("a", ["a ", "a"], "a"),
            ("a", ["A", "b"], "a"),
        ] {
            let mut row = serde_json::json!({ "labels": [label] });
            respell(&mut row, &results.into());
            assert_eq!(row["labels"][0], spelled);
        }
    }

    #[test]
    fn ambiguous_files_are_refused() {
        for (file, problem) in [
            (&b"id,label\na,x\na,y"[..], "line 3: job \"a\" is listed twice"),
            (b"id,p\na,0,5", "line 2: the row has 3 cells"),
            (b"id,label\na,\"x\nb,y", "line 2: a quote is not closed"),
            (b"id,p,p\na,1,2", "\"p\" twice"),
            (b"name,label\na,x", "no header"),
            (b"id,label\na,\xe9", "line 2 is not UTF-8 text"),
            (b"{\"label\": 1}", "record 1: the job_id is missing"),
        ] {
            assert!(parse(file).unwrap_err().contains(problem), "{problem}");
        }
    }
}
