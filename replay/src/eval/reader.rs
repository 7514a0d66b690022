//! Reads a set's header, and its cases one at a time.

use std::fmt::Display;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arqon_admin::{Error, file_failed, read_text};
use arqon_proto::decode_text;
use serde_json::Value;

use super::format::{CASES_FILE, FORMAT, HEADER_FILE, Header, VERSION, decode};
use super::json::{line_error, parse};
use crate::pipeline::Case;

/// Bounds the memory for a file without line endings.
const LINE_SIZE_MAX: u64 = 1 << 30;

pub(super) fn read_header(directory: &Path) -> Result<Header, Error> {
    let path = directory.join(HEADER_FILE);
    let advice = "a set is a directory written by `arqon eval save` or `arqon eval import`";
    let text = read_text(&path).map_err(|error| error.with_advice(advice))?;
    header_of(&text).map_err(|problem| Error::failed(problem).at(path.display()).with_code("INVALID"))
}

fn header_of(text: &str) -> Result<Header, Box<dyn std::error::Error>> {
    let given: Value = parse(text)?;
    if given["format"] != FORMAT {
        return Err(format!("the format is {}, expected {FORMAT:?}", given["format"]).into());
    }
    if !given["version"].as_u64().is_some_and(|version| (1..=VERSION).contains(&version)) {
        return Err(format!(
            "the version is {}, and this binary reads 1 to {VERSION}; upgrade arqon",
            given["version"]
        )
        .into());
    }
    let header: Header = serde_json::from_str(text)?;
    match unknown_key(&given, &serde_json::to_value(&header)?) {
        Some(key) => Err(format!("unknown field `{key}`").into()),
        None if header.shape.job_count == 0 => Err("job_count is 0, and a set needs at least one job".into()),
        None => Ok(header),
    }
}

/// A shape is also part of a replay's plan, where unknown fields are ignored. In a file they are typing errors.
fn unknown_key<'a>(given: &'a Value, known: &Value) -> Option<&'a str> {
    match given {
        Value::Object(fields) => fields.iter().find_map(|(key, value)| match known.get(key) {
            Some(known) => unknown_key(value, known),
            None => Some(key.as_str()),
        }),
        Value::Array(items) => items.iter().enumerate().find_map(|(index, item)| unknown_key(item, &known[index])),
        _ => None,
    }
}

pub(super) struct Reader {
    header: Arc<Header>,
    path: PathBuf,
    file: BufReader<File>,
    line: u64,
    case_count: u64,
}

impl Reader {
    pub(super) fn open(directory: &Path, header: Arc<Header>) -> Result<Self, Error> {
        let path = directory.join(CASES_FILE);
        let file = BufReader::new(File::open(&path).map_err(|error| file_failed(&path, &error))?);
        Ok(Self { header, path, file, line: 0, case_count: 0 })
    }

    /// An error about the line that was read last.
    pub(super) fn error(&self, problem: impl Display) -> Error {
        line_error(&self.path, self.line.max(1), problem)
    }

    pub(super) fn next_case(&mut self) -> Result<Option<Case>, Error> {
        loop {
            let mut bytes = Vec::new();
            let read = (&mut self.file).take(LINE_SIZE_MAX).read_until(b'\n', &mut bytes);
            if read.map_err(|error| file_failed(&self.path, &error))? == 0 {
                return self.check_count().map(|()| None);
            }
            self.line += 1;
            let text = decode_text(&bytes).map_err(|_| self.error("invalid UTF-8; save the file as UTF-8"))?;
            let text = text.trim_end();
            if !text.is_empty() {
                self.case_count += 1;
                return decode(text, &self.header).map(Some).map_err(|problem| self.error(problem));
            }
        }
    }

    fn check_count(&self) -> Result<(), Error> {
        if self.case_count == self.header.shape.job_count {
            return Ok(());
        }
        Err(self.error(format!(
            "the file ends after {}, but job_count in {HEADER_FILE} is {}; restore the file, or correct job_count",
            arqon_admin::counted(self.case_count, "job"),
            self.header.shape.job_count
        )))
    }
}
