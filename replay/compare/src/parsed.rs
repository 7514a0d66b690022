//! A result's payload, parsed at most once and only when needed.

use std::cell::OnceCell;

use crate::{
    Layout, Outcome,
    array::{self, Array},
    content::json_lines,
    json::{self, Value},
};

pub(crate) struct Parsed<'a> {
    pub(crate) outcome: &'a Outcome,
    pub(crate) contents: Vec<Parsed<'a>>,
    is_artifact: bool,
    array: Option<Result<Array<'a>, array::Error>>,
    json: OnceCell<Result<Value<'a>, json::Error>>,
}

impl<'a> Parsed<'a> {
    /// The two results of a job. Older records have arrays without a layout, so a result without one uses the other's if
    /// the payloads have the same size.
    pub(crate) fn pair(old: &'a Outcome, new: &'a Outcome) -> [Self; 2] {
        [(old, new), (new, old)].map(|(outcome, other)| {
            let borrowed = other.layout.as_ref().filter(|_| outcome.payload.len() == other.payload.len());
            Self::new(outcome, outcome.layout.as_ref().or(borrowed), false)
        })
    }

    fn new(outcome: &'a Outcome, layout: Option<&Layout>, is_artifact: bool) -> Self {
        let array = layout.map(|layout| Array::read(layout, &outcome.payload));
        let contents = outcome.contents.iter().map(|content| Self::new(content, content.layout.as_ref(), true));
        Self { outcome, contents: contents.collect(), is_artifact, array, json: OnceCell::new() }
    }

    /// `None` if the payload has no layout.
    pub(crate) fn array(&self) -> Option<&Result<Array<'a>, array::Error>> {
        self.array.as_ref()
    }

    /// JSON Lines are a list of records, and an artifact of other text is a list of lines.
    pub(crate) fn json(&self) -> &Result<Value<'a>, json::Error> {
        let payload = &self.outcome.payload[..];
        let lines = || {
            let text = str::from_utf8(payload).ok().filter(|_| self.is_artifact)?;
            Some(text.split('\n').map(|line| Value::String(line.into())).collect())
        };
        let list = || json_lines(payload, |line| json::read(line).ok()).or_else(lines).map(Value::Array);
        self.json.get_or_init(|| json::read(payload).or_else(|error| list().ok_or(error)))
    }
}
