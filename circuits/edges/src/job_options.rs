//! The job options that an edge gives to the jobs it creates.
//!
//! They become job headers, which the target's leader stamps as it does for a client. Times are absolute and count from
//! the source event, so a second computation gives the same headers.

use arqon_expressions::{Expression, ResultType, Type, Value};
use arqon_proto::{
    AFTER_HEADER, JOB_ID_HEADER, JobOption, JobOptionSpec, NEEDS_HEADER, RETRY_OF_HEADER, job_stamp_of, key_hash,
    labels_in, limits, parse_retry_id,
    quantity::parse_span,
    wire::{EdgeJobOptions, JobStamp},
};

use crate::source::SourceEvent;

/// The priority `high`, as in `arqon publish`.
const HIGH: i32 = 5;

/// Compiled job options.
pub struct JobOptions(Vec<(Field, Setting)>);

/// A job option that an edge can set.
struct Field {
    /// The name in a manifest.
    name: &'static str,
    spec: &'static JobOptionSpec,
}

/// Where the value of a job option comes from.
enum Setting {
    /// Copy the option from the source event.
    Keep,
    /// A header value.
    Fixed(String),
    /// Milliseconds after the source event.
    After(u64),
    Computed(Expression),
}

impl Field {
    /// Parses a value other than `keep` and `drop`.
    fn parse(&self, text: &str) -> Result<Setting, String> {
        let expression = |literals: &str| {
            let compiled = Expression::compile(text, ResultType::Any).map(Setting::Computed);
            compiled.map_err(|refusal| format!("{text:?} is not keep, drop, {literals}or an expression ({refusal})"))
        };
        match (self.spec.option, text) {
            (JobOption::InOrder, "key") => Ok(Setting::Fixed(text.to_owned())),
            (JobOption::InOrder, _) => Err(format!("{text:?} is not keep, drop or key")),
            (JobOption::Priority, "high") => Ok(Setting::Fixed(HIGH.to_string())),
            (JobOption::Priority, "low") => Ok(Setting::Fixed((-HIGH).to_string())),
            (JobOption::Priority, _) => match text.parse() {
                Ok(number) => priority(number).map(Setting::Fixed),
                Err(_) if text.parse::<f64>().is_ok() => Err(format!("{text} is not an integer")),
                Err(_) => expression("high, low, an integer "),
            },
            (JobOption::Due | JobOption::Expires, _) => match parse_span(text) {
                Ok(span) if span.as_millis() > limits::JOB_DELAY_MS_MAX.into() => {
                    Err(format!("{text} is over the limit of {} days", limits::JOB_DELAY_MS_MAX / 86_400_000))
                }
                Ok(span) => Ok(Setting::After(span.as_millis() as u64)),
                Err(_) if text.parse::<f64>().is_ok() => Err(format!("{text} has no unit; write it as in 90s or 2h")),
                Err(_) => expression("a duration such as 90s "),
            },
            (JobOption::Needs | JobOption::FairnessKey, _) => expression("a label such as gpu ").or_else(|problem| {
                let labels = labels_in(text).map(str::trim).collect::<Vec<_>>().join(",");
                let is_valid = job_stamp_of(&[], [(NEEDS_HEADER, &*labels)].into_iter(), 0).is_ok()
                    && !labels.starts_with("event.");
                if is_valid { Ok(Setting::Fixed(labels)) } else { Err(problem) }
            }),
            _ => {
                Expression::compile(text, ResultType::Key).map(Setting::Computed).map_err(|refusal| refusal.to_string())
            }
        }
    }

    /// Converts an expression's value to a header value. Null sets no header.
    fn header_value(&self, value: &Value, time_ms: u64) -> Result<Option<String>, String> {
        let at = |ms: i128| Ok(Some(ms.max(1).to_string()));
        match (self.spec.option, value) {
            (_, Value::Null) => Ok(None),
            (JobOption::Needs, Value::List(labels)) => {
                let labels = labels.iter().filter_map(|label| self.header_value(label, time_ms).transpose());
                Ok(Some(labels.collect::<Result<Vec<_>, _>>()?.join(",")))
            }
            (JobOption::Id | JobOption::Needs | JobOption::FairnessKey, _) => {
                let id = value.to_key().map_err(|failure| failure.to_string())?;
                String::from_utf8(id.into()).map(Some).map_err(|_| "it is not UTF-8".to_owned())
            }
            (JobOption::Priority, Value::Int(number)) => priority(*number).map(Some),
            (JobOption::Priority, Value::String(text)) if matches!(&**text, "high" | "low") => {
                Ok(Some(if &**text == "high" { HIGH } else { -HIGH }.to_string()))
            }
            (JobOption::Due | JobOption::Expires, Value::Duration(span)) => {
                at(i128::from(time_ms) + i128::from(span.0 / 1_000_000))
            }
            (JobOption::Due | JobOption::Expires, Value::Timestamp(time)) => {
                at(time.unix_timestamp_nanos() / 1_000_000)
            }
            (JobOption::Due | JobOption::Expires, Value::String(text)) => match parse_span(text) {
                Ok(span) => at(i128::from(time_ms) + span.as_millis() as i128),
                Err(_) => Err("it gives a string that is not a duration such as 90s or 2h".to_owned()),
            },
            (JobOption::Priority, _) => Err(format!("it gives the type {}, expected {}", value.type_of(), Type::Int)),
            _ => Err(format!("it gives the type {}, expected duration or timestamp", value.type_of())),
        }
    }

    /// The header value that keeps the option of the source event, if it has one.
    fn kept(&self, event: &SourceEvent<'_>, stamp: &JobStamp) -> Option<String> {
        let time = |ms: u64| (ms > 0).then(|| ms.to_string());
        match self.spec.option {
            JobOption::Due => time(stamp.due_ms),
            JobOption::Expires => time(stamp.expires_ms),
            // The id of a retry is unique only in its own queue.
            JobOption::Id
                if let Some(run) = event.record.header(RETRY_OF_HEADER)
                    && event.record.header(JOB_ID_HEADER).and_then(parse_retry_id).is_some() =>
            {
                Some(format!("retry-{:x}", key_hash(run.as_bytes())?))
            }
            _ => event
                .record
                .headers()
                .filter(|(name, _)| *name == self.spec.header)
                .last()
                .map(|(_, value)| value.into()),
        }
    }
}

fn priority(number: i64) -> Result<String, String> {
    let max = i64::from(limits::PRIORITY_MAX);
    if (-max..=max).contains(&number) {
        Ok(number.to_string())
    } else {
        Err(format!("{number} is not from -{max} to {max}"))
    }
}

impl JobOptions {
    /// # Errors
    /// The name of the manifest field that is invalid, and why.
    pub fn compile(options: &EdgeJobOptions) -> Result<Self, (&'static str, String)> {
        if !matches!(&*options.others, "" | "keep" | "drop") {
            return Err(("job_options", format!("{:?} is not keep or drop", options.others)));
        }
        let mut settings = Vec::new();
        for (name, spec, text) in options.fields() {
            let field = Field { name, spec };
            match if text.is_empty() { &options.others } else { text } {
                "" | "drop" => {}
                "keep" => settings.push((field, Setting::Keep)),
                text => {
                    settings.push(field.parse(text).map(|setting| (field, setting)).map_err(|problem| (name, problem))?)
                }
            }
        }
        Ok(Self(settings))
    }

    /// The manifest fields that have exactly this text; with an empty one, those that are left out.
    pub fn fields_with(options: &EdgeJobOptions, text: &str) -> Vec<&'static str> {
        let named = options.fields().map(|(name, _, own)| (name, own));
        named.chain([("job_options", &*options.others)]).filter(|(_, own)| *own == text).map(|(name, _)| name).collect()
    }

    /// The job headers for the output of `event`, which has `key`.
    ///
    /// # Errors
    /// An expression failed, or the queue would refuse the headers.
    pub(crate) fn headers(&self, event: &SourceEvent<'_>, key: &[u8]) -> Result<Vec<(String, String)>, String> {
        let time_ms = event.input.time_ms;
        let mut source = JobStamp::default();
        if self.0.iter().any(|(_, setting)| matches!(setting, Setting::Keep)) {
            // Only the times are read from it, so the key does not matter.
            let stamp = job_stamp_of(b"key", event.record.headers(), time_ms).map_err(|bad| bad.to_string())?;
            source = stamp.unwrap_or_default();
        }
        let mut headers = Vec::new();
        for (field, setting) in &self.0 {
            let value = match setting {
                // The delay of a follow-up is its wait for the joined jobs.
                Setting::Keep if source.join && field.spec.option == JobOption::Due => {
                    let joined = event.record.headers().filter(|(name, _)| name.starts_with(AFTER_HEADER));
                    headers.extend(joined.map(|(name, value)| (name.to_owned(), value.to_owned())));
                    None
                }
                Setting::Keep => field.kept(event, &source),
                Setting::Fixed(value) => Some(value.clone()),
                Setting::After(ms) => Some((time_ms + ms).to_string()),
                Setting::Computed(expression) => {
                    let value = expression.run(&event.input).map_err(|failure| failure.to_string());
                    let value = value.and_then(|value| field.header_value(&value, time_ms));
                    value.map_err(|problem| format!("{}: {problem}", field.name))?
                }
            };
            headers.extend(value.map(|value| (field.spec.header.to_owned(), value)));
        }
        let borrowed = headers.iter().map(|(name, value)| (&**name, &**value));
        job_stamp_of(key, borrowed, time_ms).map_err(|bad| bad.to_string())?;
        Ok(headers)
    }
}
