//! What has changed, as data: every path that differs, and the arguments of changed calls.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Call,
    calls::{DIGEST_PATH, EXTRA_PATH, MISSING_PATH, OPTIONS_PATH, split_path},
    input,
    json::{self, Value},
    limits::ARGUMENT_COUNT_MAX,
    payload::merge_join,
};

/// A difference that neither a rule nor noise explains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub subject: Subject,
    pub jobs: u64,
    /// False if the path is noisy and its test is undecided.
    pub is_certain: bool,
    /// It breaks an explicit rule: `tolerance`, `cosine`, `bits` or `exact`.
    pub is_over_limit: bool,
    /// The old version does not reproduce its own results here.
    pub needs_baseline: bool,
}

/// Where a [`Change`] is. A path is as in a rule, and `$` is the whole payload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Subject {
    Result {
        path: String,
    },
    /// The path of an option starts with `(options)`.
    Argument {
        target: String,
        path: String,
    },
    MissingCall {
        target: String,
    },
    ExtraCall {
        target: String,
    },
    /// The keys of an object were a ranking, and are no longer.
    Order {
        path: String,
        was_descending: bool,
    },
}

impl Subject {
    /// The subject of a path as reports show it.
    pub fn at(path: &str) -> Self {
        let Some((target, below)) = split_path(path) else { return Self::Result { path: path.to_owned() } };
        let target = target.to_owned();
        match below {
            MISSING_PATH => Self::MissingCall { target },
            EXTRA_PATH => Self::ExtraCall { target },
            "" | DIGEST_PATH => Self::Argument { target, path: "$".to_owned() },
            _ => Self::Argument { target, path: below.to_owned() },
        }
    }

    pub fn is_call(&self) -> bool {
        !matches!(self, Self::Result { .. } | Self::Order { .. })
    }
}

/// It continues a sentence that starts with "3 of 200 jobs".
impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Result { path } if path == "$" => write!(formatter, "have a different result"),
            Self::Result { path } => write!(formatter, "have a different result at `{path}`"),
            Self::Order { path, was_descending } => {
                let direction = if *was_descending { "descending" } else { "ascending" };
                write!(formatter, "have the keys of `{path}` in another order: they were sorted by {direction} value")
            }
            Self::MissingCall { target } => write!(formatter, "would have left out a call to `{target}`"),
            Self::ExtraCall { target } => write!(formatter, "would have made an extra call to `{target}`"),
            Self::Argument { target, path } => {
                write!(formatter, "would have called `{target}` with ")?;
                match path.strip_prefix(OPTIONS_PATH) {
                    Some(option) => write!(formatter, "another option `{}`", option.trim_start_matches('.')),
                    None if path == "$" => write!(formatter, "other arguments"),
                    None => write!(formatter, "another `{path}`"),
                }
            }
        }
    }
}

/// A call that differs, with all its arguments and its changed options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedCall {
    pub target: String,
    pub kind: CallChange,
    pub arguments: Vec<Argument>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallChange {
    Changed,
    Missing,
    Extra,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Argument {
    /// A field of the payload, `$` for a payload that has no fields, or an option such as `(options).delay_ms`.
    pub name: String,
    /// An excerpt of the JSON. `None` if it is absent.
    pub old: Option<String>,
    pub new: Option<String>,
    pub is_changed: bool,
}

impl ChangedCall {
    pub(crate) fn new(target: &str, (old, new): (Option<&Call>, Option<&Call>)) -> Self {
        let kind = match (old, new) {
            (Some(_), Some(_)) => CallChange::Changed,
            (Some(_), None) => CallChange::Missing,
            (None, _) => CallChange::Extra,
        };
        let mut arguments = side_by_side([old, new].map(|call| call.map(arguments_of).unwrap_or_default()));
        if let Some((old, new)) = old.and_then(options_of).zip(new.and_then(options_of)) {
            arguments.extend(side_by_side([old, new]).into_iter().filter(|option| option.is_changed));
        }
        Self { target: target.to_owned(), kind, arguments }
    }
}

/// One side of an [`Argument`].
struct Shown {
    name: String,
    excerpt: String,
    /// Equal for equal values, of which the excerpts may hide a part.
    whole: String,
}

fn side_by_side([old, new]: [Vec<Shown>; 2]) -> Vec<Argument> {
    let pairs = merge_join(old.iter(), new.iter(), |old, new| old.name.cmp(&new.name));
    let arguments = pairs.filter_map(|(old, new)| {
        Some(Argument {
            name: old.or(new)?.name.clone(),
            old: old.map(|it| it.excerpt.clone()),
            new: new.map(|it| it.excerpt.clone()),
            is_changed: old.map(|it| &it.whole) != new.map(|it| &it.whole),
        })
    });
    arguments.take(ARGUMENT_COUNT_MAX).collect()
}

fn arguments_of(call: &Call) -> Vec<Shown> {
    let fields = fields_of(&call.arguments.payload, "");
    fields.unwrap_or_else(|| vec![Shown { name: "$".to_owned(), excerpt: call.excerpt(), whole: call.digest.clone() }])
}

fn options_of(call: &Call) -> Option<Vec<Shown>> {
    call.options.as_ref().and_then(|_| fields_of(call.options_text().as_bytes(), &format!("{OPTIONS_PATH}.")))
}

/// Sorted by name. `None` unless the payload is a JSON object.
fn fields_of(payload: &[u8], prefix: &str) -> Option<Vec<Shown>> {
    let Value::Object(fields) = json::read(payload).ok()? else { return None };
    let shown = fields.iter().map(|(name, value)| {
        let whole = value.text();
        Shown { name: format!("{prefix}{name}"), excerpt: input::json_excerpt(value), whole }
    });
    Some(shown.collect())
}
