//! Makes a set from a CSV or JSON Lines file of inputs and expected values.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use arqon_admin::{Error, Progress, ProgressFn, read_text};
use arqon_compare::Job;
use arqon_proto::limits::JOB_ID_SIZE_MAX;
use arqon_proto::{EventType, JOB_ID_HEADER, TopicClass, check_schema, check_topic, results_topic_of};
use arqon_sdk::Event;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::Saved;
use super::format::Header;
use super::json::{line_error, parse, problem_of};
use super::writer::Writer;
use crate::pipeline::{Case, Queue, Shape, Step, Trace};
use crate::read_table;

/// How to read the rows.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// The queue of the pipeline's first step.
    pub source: String,
    /// The schema name of the jobs, or empty.
    pub schema: String,
    /// The columns of expected values; by default `expected`.
    pub expected_columns: Vec<String>,
    /// The column that has the whole expected result, instead of `expected`.
    pub result_column: Option<String>,
    /// The only columns of the payload, each as `COLUMN` or `COLUMN=ARGUMENT`; by default all that remain.
    pub argument_columns: Vec<String>,
    /// The column of job ids; by default `id`, if there is one.
    pub id_column: Option<String>,
}

/// Values stay JSON text, so that an input keeps all digits of its numbers.
type Row = BTreeMap<String, Box<RawValue>>;

/// Writes the rows of `file` to a new set in `directory`. It blocks.
///
/// # Errors
/// The directory exists, or a row is invalid or ambiguous. The error names its line.
pub fn import(
    file: &Path,
    directory: &Path,
    options: &ImportOptions,
    progress: ProgressFn<'_>,
) -> Result<Saved, Error> {
    let shape = options.shape()?;
    let text = read_text(file)?;
    let is_json = text.trim_start().starts_with(['{', '['])
        || file
            .extension()
            .is_some_and(|it| ["json", "jsonl", "ndjson"].iter().any(|end| it.eq_ignore_ascii_case(end)));
    let rows: Vec<(u64, String)> = if is_json {
        (1..).zip(text.lines().map(str::to_owned)).filter(|(_, row)| !row.trim().is_empty()).collect()
    } else {
        let table = read_table(&text, |_| None).map_err(|(line, problem)| line_error(file, line, problem))?;
        warn_of_text_among_numbers(file, &table, progress);
        table.into_iter().map(|(line, row)| (line, Value::Object(row).to_string())).collect()
    };
    if rows.is_empty() {
        return Err(line_error(file, 1, "the file has no rows"));
    }
    let jobs = rows.len() as u64;
    let mut writer = Writer::create(directory)?;
    let mut lines_by_id = HashMap::new();
    for (line, row) in rows {
        let case = options.case_of(line, &row, is_json).map_err(|problem| line_error(file, line, problem))?;
        if let Some(id) = case.recorded.steps[0].input.job_id()
            && let Some(earlier) = lines_by_id.insert(id.to_owned(), line)
        {
            return Err(line_error(
                file,
                line,
                format!("the id {id:?} is also on line {earlier}; make the ids unique"),
            ));
        }
        writer.add(&case)?;
    }
    writer.finish(Header::new(shape, None))?;
    Ok(Saved { jobs, labelled: jobs, ..Saved::default() })
}

/// One cell that is no number turns its whole column into text. That is right for postcodes, and wrong for prices.
fn warn_of_text_among_numbers(file: &Path, table: &[(u64, Map<String, Value>)], progress: ProgressFn<'_>) {
    let is_number = |text: &str| text.replace(',', "").parse::<f64>().is_ok_and(f64::is_finite);
    for name in BTreeSet::from_iter(table.iter().flat_map(|(_, row)| row.keys())) {
        let texts = table.iter().filter_map(|(line, row)| Some((line, row.get(name)?.as_str()?)));
        let (numbers, others): (Vec<_>, Vec<_>) = texts.partition(|(_, text)| is_number(text));
        if let Some(&(line, text)) = others.first().filter(|_| 2 * numbers.len() >= table.len()) {
            let problem = format!("{text:?} is not a number, so the whole column {name:?} is imported as text");
            progress(Progress::Warning(line_error(file, *line, problem).to_string()));
        }
    }
}

impl ImportOptions {
    fn shape(&self) -> Result<Shape, Error> {
        let source = &self.source;
        check_topic(source).map_err(|error| Error::invalid_argument(error).at("--source"))?;
        if TopicClass::of(source) != TopicClass::Jobs {
            return Err(Error::invalid_argument(format!("--source {source:?} must be a queue, such as {source}.jobs")));
        }
        if !self.schema.is_empty() {
            check_schema(&self.schema).map_err(|error| Error::invalid_argument(error).at("--schema"))?;
        }
        let queue = Queue { results_topic: results_topic_of(source), ..Queue::default() };
        Ok(Shape { source: source.clone(), queues: [(source.clone(), queue)].into(), ..Shape::default() })
    }

    fn case_of(&self, line: u64, row: &str, is_json: bool) -> Result<Case, String> {
        if !row.trim_start().starts_with('{') || row.trim() == "{" {
            return Err("expected one JSON object on each line; convert an array with jq -c '.[]'".to_owned());
        }
        let mut row: Row = parse(row).map_err(problem_of)?;
        let id = self.take_id(&mut row)?;
        let expected = self.take_expected(&mut row)?;
        let input = Event {
            // Importing the same file again gives the same set.
            id: uuid::Builder::from_custom_bytes(u128::from(line).to_be_bytes()).into_uuid().into_bytes(),
            topic: self.source.as_str().into(),
            schema: self.schema.as_str().into(),
            payload: self.payload_of(row, is_json)?.into(),
            r#type: EventType::Job,
            headers: id.map(|id| (JOB_ID_HEADER.to_owned(), id)).into_iter().collect(),
            offset: line,
            ..Event::default()
        };
        let recorded = Trace { steps: vec![Step { input, ..Step::default() }], unjudged: None };
        Ok(Case { job: Job { partition: 0, offset: line }, recorded, is_imported: true, expected: Some(expected) })
    }

    fn payload_of(&self, row: Row, is_json: bool) -> Result<String, String> {
        if self.argument_columns.is_empty() {
            return input_of(row, is_json);
        }
        let mut arguments = BTreeMap::new();
        for text in &self.argument_columns {
            let (column, argument) = text.rsplit_once('=').unwrap_or((text.as_str(), text.as_str()));
            let missing = || format!("the row has no value for {column:?}; add it, or correct --argument-column");
            if arguments.insert(argument, row.get(column).ok_or_else(missing)?).is_some() {
                return Err(format!("--argument-column sets {argument:?} twice"));
            }
        }
        serde_json::to_string(&arguments).map_err(problem_of)
    }

    fn take_id(&self, row: &mut Row) -> Result<Option<String>, String> {
        let name = self.id_column.as_deref().unwrap_or("id");
        match take(row, name)? {
            None if self.id_column.is_none() => Ok(None),
            None => Err(format!("the row has no value for {name:?}; add it, or correct --id-column")),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(Value::String(id)) if (1..=JOB_ID_SIZE_MAX).contains(&id.len()) => Ok(Some(id)),
            Some(_) => Err(format!("{name:?} must be a number, or a text of 1 to {JOB_ID_SIZE_MAX} bytes")),
        }
    }

    fn take_expected(&self, row: &mut Row) -> Result<Value, String> {
        let mut required = |name: &str| -> Result<Value, String> {
            take(row, name)?.ok_or_else(|| {
                format!(
                    "the row has no value for {name:?}, only for {:?}; add one other than null, or name the column that \
                     has the whole result with --result-column, or one field of it with --expected-column",
                    Vec::from_iter(row.keys())
                )
            })
        };
        if self.expected_columns.is_empty() {
            return required(self.result_column.as_deref().unwrap_or("expected"))
                .map(|value| if value.is_object() { value } else { json!({ "expected": value }) });
        }
        let mut expected = Map::new();
        for name in &self.expected_columns {
            expected.insert(name.clone(), required(name)?);
        }
        Ok(Value::Object(expected))
    }
}

/// Removes the column `name`, in upper or lower case, and returns its value unless that is null.
fn take(row: &mut Row, name: &str) -> Result<Option<Value>, String> {
    let keys: Vec<_> = row.keys().filter(|key| key.eq_ignore_ascii_case(name)).cloned().collect();
    if keys.len() > 1 {
        return Err(format!("the columns {keys:?} differ only in case; rename one"));
    }
    let raw = keys.first().and_then(|key| row.remove(key));
    raw.map_or(Ok(None), |raw| serde_json::from_str(raw.get()).map_err(problem_of))
}

/// The payload: in JSON Lines the field `input` if there is one, otherwise all remaining columns.
fn input_of(mut row: Row, is_json: bool) -> Result<String, String> {
    let input = if is_json { row.remove("input") } else { None };
    match (input, row.keys().next()) {
        (Some(input), None) => Ok(input.get().to_owned()),
        (Some(_), Some(other)) => Err(format!(
            "unknown field `{other}`; move it into \"input\" or \"expected\", or name the task's arguments with \
             --argument-column"
        )),
        (None, Some(_)) => serde_json::to_string(&row).map_err(problem_of),
        (None, None) => Err("the row has no input".to_owned()),
    }
}
