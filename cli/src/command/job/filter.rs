//! The flags that select jobs for `arqon job list` and `arqon job retry`.

use std::time::SystemTime;

use arqon_sdk::{Error, JobFilter};
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};

use super::pipeline::PipelineArgs;
use crate::Failure;
use crate::time::parse_past_time;

/// A job must match all flags that are given.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Filters")]
pub(super) struct FilterArgs {
    /// Comma-separated states (open to done) or outcomes (succeeded to dead), but not both
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(JobFilter::STATE_NAMES))]
    state: Vec<String>,
    /// The job ID that it was submitted with
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// The job's key
    #[arg(long)]
    key: Option<String>,
    /// Name or operator_id of the worker that runs the job; with an outcome in --state, the operator_id in its result
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    worker: Option<String>,
    /// Submitted at or after this time, e.g. 2h (ago) or 2031-05-01T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    since: Option<SystemTime>,
    /// Submitted before this time
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    until: Option<SystemTime>,
    /// CEL expression over the job (`event`) and its JSON payload (`data`)
    #[arg(long = "where", value_name = "EXPRESSION", value_parser = NonEmptyStringValueParser::new())]
    expression: Option<String>,
}

impl FilterArgs {
    pub(super) fn filter(self, pipeline: &PipelineArgs) -> Result<JobFilter, Failure> {
        let Self { state, id: job_id, key, worker, since, until, expression } = self;
        let key = key.map(Into::into);
        let ignores_handovers = pipeline.ignores_handovers();
        let filter =
            JobFilter { job_id, key, worker, since, until, expression, ignores_handovers, ..Default::default() };
        state.iter().try_fold(filter, |filter, name| filter.state(name)).map_err(naming_flag)
    }
}

/// Turns an error about a field of the filter into a usage error about its flag.
pub(super) fn naming_flag(error: Error) -> Failure {
    match error {
        Error::Invalid { field, reason } if ["state", "cursor", "key"].contains(&&*field) => {
            Failure::usage(format!("--{field} {reason}"))
        }
        Error::Server { field, message, .. } if field == "filter" => {
            Failure::usage(message.trim_start_matches("filter: ")).at("--where")
        }
        error => error.into(),
    }
}

/// Says that `--where` failed on some jobs, which is usually a misspelled field.
pub(super) fn warn_of(filter_error: Option<&str>) {
    if let Some(error) = filter_error {
        eprintln!("arqon: jobs on which --where failed are left out, such as {}", super::escaped(error));
    }
}
