//! Labels, by which jobs are routed: a job *needs* some, and goes only to a worker that has them all.

use std::collections::BTreeSet;

use crate::limits;

/// The label of workers that resolve payloads which are stored as artifacts. Such a job needs it implicitly. For another
/// queue's artifact, a colon and its topic follow.
pub const LARGE_PAYLOAD_LABEL: &str = "arqonbus:large-payloads";

/// Followed by a schema name, the label that the broker gives a worker for each schema that it declares.
pub const SCHEMA_LABEL_PREFIX: &str = "arqonbus:schema:";

/// The schemas that a worker with these labels declares.
pub fn declared_schemas(labels: &[String]) -> impl Iterator<Item = &str> {
    labels.iter().filter_map(|label| label.strip_prefix(SCHEMA_LABEL_PREFIX))
}

/// Whether a worker with these labels is meant for a job of `schema`. A worker that declares none is meant for all jobs,
/// and a job without a schema for all workers.
#[must_use]
pub fn handles_schema(labels: &[String], schema: &str) -> bool {
    let mut declared = declared_schemas(labels).peekable();
    schema.is_empty() || declared.peek().is_none() || declared.any(|name| name == schema)
}

/// Checks one label, such as `gpu` or `model=llama-3`.
///
/// # Errors
/// The problem, phrased to follow the name of a field.
pub fn check_label(label: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:/=@+".contains(&byte);
    if (1..=limits::LABEL_SIZE_MAX).contains(&label.len()) && label.bytes().all(is_allowed) {
        return Ok(());
    }
    let shown: String = label.chars().take(limits::LABEL_SIZE_MAX + 1).collect();
    Err(format!(
        "has the label {shown:?}; a label is 1 to {} ASCII letters, digits and _-.:/=@+",
        limits::LABEL_SIZE_MAX
    ))
}

/// The labels in a list that is separated by commas.
pub fn labels_in(list: &str) -> impl Iterator<Item = &str> {
    list.split_terminator(',')
}

/// The labels sorted, without repetitions, and separated by commas: equal sets give equal text.
pub(crate) fn canonical<'a>(labels: impl Iterator<Item = &'a str>) -> String {
    labels.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(",")
}
