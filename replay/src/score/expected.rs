//! Expected values by job id, from a CSV or JSON Lines file.

use std::collections::HashMap;
use std::path::Path;

use arqon_admin::Error;
use arqon_proto::decode_text;
use icu_normalizer::ComposingNormalizerBorrowed;
use ring::digest::{SHA256, digest};
use serde_json::Value;

use super::table::{Row, read_table};
use super::text_of;
use crate::manifest::digest_text;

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
    let text = decode_text(bytes)?;
    let at_line = |(line, problem)| format!("line {line}: {problem}");
    let (unit, given) = match text.trim_start().starts_with(['{', '[']) {
        true => ("record", json_rows(&text).map_err(|error| format!("invalid JSON: {error}"))?),
        false => ("line", read_table(&text, |header| id_column(header.iter())).map_err(at_line)?),
    };
    let name = id_column(given.iter().flat_map(|(_, row)| row.keys().map(String::as_str)));
    let name = name.ok_or("no row has a job_id or id; the header must be the first line")?.to_owned();
    let mut rows = Rows::new();
    for (number, mut row) in given {
        let id = row.remove(&name).and_then(|id| text_of(&id));
        // A row without values is a job that has not been labelled.
        if row.values().all(Value::is_null) {
            continue;
        }
        let id = id.ok_or_else(|| format!("{unit} {number}: the {name} is missing"))?;
        let row = Value::Object(row).to_string();
        if rows.insert(id.clone(), row.as_str().into()).is_some_and(|earlier| *earlier != row) {
            return Err(format!("{unit} {number}: job {id:?} is listed twice, with different values"));
        }
    }
    if rows.is_empty() { Err("no row has a value besides its job id".to_owned()) } else { Ok(rows) }
}

/// `job_id` or else `id`, in any spelling such as `Job ID`.
fn id_column<'a>(names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let is_id = |name: &&str| ["jobid", "id"].contains(&&*name.replace(['_', '-', ' '], "").to_lowercase());
    names.filter(is_id).max_by_key(|name| name.len())
}

/// Also reads one array of objects.
fn json_rows(text: &str) -> Result<Vec<Row>, serde_json::Error> {
    let records: Vec<_> = match text.trim_start().starts_with('[') {
        true => serde_json::from_str(text)?,
        false => serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>()?,
    };
    Ok((1..).zip(records).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_spreadsheets_and_pandas_save_them() {
        let utf16: Vec<_> = "\u{feff}id\tlabel\tp\r\n7\té\t0.5".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            "job_id,label,p\n7,é,0.5\n8,,NA\n",
            "\u{feff}\r\nJob ID;label;p\r\n7; é ;0,5\r\n;;\r\n",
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
            (b"name,label\na,x", "no row has a job_id"),
            (b"job_id,id,label\na,1,x\n,2,y", "line 3: the job_id is missing"),
            (b"Labels\nid,label\na,x", "line 1: the header needs"),
            (b"id,label\na,\xe9", "line 2 is not UTF-8 text"),
            (b"{\"id\": 1}\n{\"label\": 1}", "record 2: the id is missing"),
        ] {
            assert!(parse(file).unwrap_err().contains(problem), "{problem}");
        }
    }
}
