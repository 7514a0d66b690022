//! Job options of `arqon publish`, such as delay, TTL and priority.

use std::time::{Duration, SystemTime};

use arqon_proto::{check_label, limits};
use arqon_sdk::NewEvent;

use crate::Failure;
use crate::time::{parse_duration, parse_time};

/// The priority for `high`; `low` is its negative.
const HIGH: i32 = 5;

/// Arguments that only jobs can have.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "For jobs")]
pub(super) struct JobOptions {
    /// Delay delivery by this duration, e.g. 10m
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    delay: Option<Duration>,
    /// Delay delivery until this time, e.g. 2031-05-01T12:00:00Z, 2031-05-01 14:00:00+02:00 or @1935403200 (Unix
    /// seconds)
    #[arg(long, value_name = "TIME", value_parser = parse_due, conflicts_with = "delay")]
    at: Option<SystemTime>,
    #[command(flatten)]
    delivery: DeliveryOptions,
    /// Idempotency key: the same ID and payload create no second job, and another payload is refused. Requires a single event
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    pub(super) job_id: Option<String>,
    /// Run each job only after all earlier jobs with the same --key have finished
    #[arg(long)]
    in_order: bool,
    /// Wait for the results and print them in input order
    #[arg(long)]
    pub(super) wait: bool,
    /// With --wait: if a job hands over, wait for the last job of its pipeline; false prints the reference to the next
    /// job instead [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", requires = "wait")]
    pipeline: Option<bool>,
    /// With --wait: timeout for each job, measured from when it is written [default: none]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "wait")]
    pub(super) timeout: Option<Duration>,
}

/// The job options that a schedule can have too.
#[derive(Clone, Debug, clap::Args)]
pub(in crate::command) struct DeliveryOptions {
    /// Time to live, e.g. 1h; a job that has not started by then expires with an error result
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    ttl: Option<Duration>,
    /// Priority, highest first: high (5), low (-5), or a number from -9 to 9 [default: 0]
    #[arg(long, value_name = "PRIORITY", value_parser = parse_priority, allow_hyphen_values = true)]
    priority: Option<i32>,
    /// Comma-separated labels that the worker must have, e.g. gpu,model=llama-3; repeatable
    #[arg(long, value_name = "LABELS", value_delimiter = ',', value_parser = parse_label)]
    needs: Vec<String>,
    /// Hardware profile that the worker must have; the same as one more label in --needs
    #[arg(long, value_name = "PROFILE", value_parser = parse_label)]
    hardware_profile: Option<String>,
    /// Jobs with different fairness keys take turns, so that one key's backlog does not delay the others
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    fairness_key: Option<String>,
}

impl DeliveryOptions {
    pub(in crate::command) fn apply(&self, mut job: NewEvent) -> NewEvent {
        if let Some(time) = self.ttl {
            job = job.time_to_live(time);
        }
        if let Some(priority) = self.priority {
            job = job.priority(priority);
        }
        if !self.needs.is_empty() || self.hardware_profile.is_some() {
            job = job.needs(self.needs.iter().chain(&self.hardware_profile));
        }
        if let Some(key) = &self.fairness_key {
            job = job.fairness_key(key);
        }
        job
    }
}

impl JobOptions {
    pub(super) fn follows_handovers(&self) -> bool {
        self.pipeline.unwrap_or(true)
    }

    /// The first job option that was given.
    pub(super) fn first(&self) -> Option<&'static str> {
        let given = [
            (self.delay.is_some(), "--delay"),
            (self.at.is_some(), "--at"),
            (self.delivery.ttl.is_some(), "--ttl"),
            (self.delivery.priority.is_some(), "--priority"),
            (!self.delivery.needs.is_empty(), "--needs"),
            (self.delivery.hardware_profile.is_some(), "--hardware-profile"),
            (self.delivery.fairness_key.is_some(), "--fairness-key"),
            (self.job_id.is_some(), "--job-id"),
            (self.in_order, "--in-order"),
            (self.wait, "--wait"),
        ];
        given.into_iter().find(|(is_given, _)| *is_given).map(|(_, flag)| flag)
    }

    /// Whether jobs published now would expire before they are due.
    pub(super) fn expires_before_due(&self) -> bool {
        let delay = self.delay.or_else(|| self.at?.duration_since(SystemTime::now()).ok());
        self.delivery.ttl.zip(delay).is_some_and(|(ttl, delay)| ttl <= delay)
    }

    /// # Errors
    /// `--in-order` was given without a key.
    pub(super) fn apply(&self, mut job: NewEvent) -> Result<NewEvent, Failure> {
        if self.in_order && job.key.is_empty() {
            return Err(Failure::usage("--in-order requires --key: only jobs with the same key run in order"));
        }
        if let Some(delay) = self.delay {
            job = job.delay(delay);
        }
        if let Some(time) = self.at {
            job = job.due(time);
        }
        job = self.delivery.apply(job);
        if let Some(id) = &self.job_id {
            job = job.job_id(id);
        }
        Ok(if self.in_order { job.in_order() } else { job })
    }
}

pub(super) fn parse_label(text: &str) -> Result<String, String> {
    check_label(text).map(|()| text.to_owned()).map_err(|problem| format!("it {problem}"))
}

pub(super) fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = parse_duration(text)?;
    if delay > Duration::from_millis(limits::JOB_DELAY_MS_MAX) {
        Err("the duration is more than a year; the limit is 366 days".to_owned())
    } else {
        Ok(delay)
    }
}

fn parse_due(text: &str) -> Result<SystemTime, String> {
    let time = parse_time(text)?;
    let ahead = time.duration_since(SystemTime::now()).unwrap_or_default();
    if ahead > Duration::from_millis(limits::JOB_DELAY_MS_MAX) {
        return Err("the time is more than a year ahead; the limit is 366 days".to_owned());
    }
    Ok(time)
}

fn parse_priority(text: &str) -> Result<i32, String> {
    let max = limits::PRIORITY_MAX;
    match text {
        "high" => Ok(HIGH),
        "low" => Ok(-HIGH),
        number => number
            .parse()
            .ok()
            .filter(|priority| (-max..=max).contains(priority))
            .ok_or_else(|| format!("expected high, low or a number from -{max} to {max}")),
    }
}

pub(super) fn parse_id(text: &str) -> Result<String, String> {
    match text.len() {
        1..=limits::JOB_ID_SIZE_MAX => Ok(text.to_owned()),
        size => Err(format!("the ID has {size} bytes; it must have 1 to {}", limits::JOB_ID_SIZE_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_are_words_or_numbers() {
        assert_eq!(["high", "low", "-9", "0", "9"].map(parse_priority), [Ok(5), Ok(-5), Ok(-9), Ok(0), Ok(9)]);
        for invalid in ["10", "-10", "", "higher"] {
            assert!(parse_priority(invalid).unwrap_err().contains("-9 to 9"), "{invalid}");
        }
    }

    #[test]
    fn times_are_at_most_a_year_ahead() {
        assert_eq!(parse_delay("10m"), Ok(Duration::from_secs(600)));
        assert!(parse_delay("2years").is_err() && parse_delay("x").is_err());
        assert!(parse_due("2019-05-01").is_ok() && parse_due("9998-05-01").is_err() && parse_due("10m").is_err());
    }
}
