//! Run loop options and their validation.

use std::time::Duration;

use arqon_proto::{check_schema, check_tenant, check_topic, lifecycle::check_version, limits, results_topic_of, wire};
use arqon_sdk::{WorkerOptions, executor::QueueSettings};

use super::{Batching, Metrics};
use crate::ConfigError;

/// Maximum number of concurrent jobs per operator.
pub const PARALLELISM_MAX: u32 = 1_000;
/// Maximum value of [`RunOptions::drain`].
pub const DRAIN_MAX: Duration = Duration::from_secs(600);

const HARDWARE_PROFILES: [&str; 5] = ["cpu", "gpu", "fpga", "audio", "optical"];
const STAGES: [&str; 3] = ["prototype", "staging", "production"];

/// Topics, concurrency and timeouts of a run loop. Start from [`RunOptions::new`].
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The job queue, such as `genesis.jobs`.
    pub jobs_topic: String,
    /// The topic for results, such as `genesis.results`.
    pub results_topic: String,
    /// The consumer group. Its workers share the jobs.
    pub group: String,
    /// Default schema for results that set none. May be empty.
    pub result_schema: String,
    /// Number of concurrent jobs or batches, 1 to [`PARALLELISM_MAX`].
    pub parallelism: u32,
    /// Lease duration. Leases are renewed while a job runs, so this only determines how soon the jobs of a dead process
    /// are redelivered.
    pub lease: Duration,
    /// Time for running jobs to finish on shutdown. Unfinished jobs return to the queue.
    pub drain: Duration,
    /// The metrics that the run loop updates.
    pub metrics: Metrics,
}

impl RunOptions {
    /// Options for leasing from `jobs_topic` in `group`. Defaults: results go to [`results_topic_of`], four concurrent
    /// jobs, a 30 s lease and 20 s to drain.
    pub fn new(jobs_topic: impl Into<String>, group: impl Into<String>) -> Self {
        let jobs_topic = jobs_topic.into();
        Self {
            results_topic: results_topic_of(&jobs_topic),
            jobs_topic,
            group: group.into(),
            result_schema: String::new(),
            parallelism: 4,
            lease: Duration::from_millis(u64::from(limits::LEASE_MS_DEFAULT)),
            drain: Duration::from_secs(20),
            metrics: Metrics::new(),
        }
    }

    /// Validates every option.
    ///
    /// # Errors
    /// Names the first invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        for (key, topic) in [("jobs_topic", &self.jobs_topic), ("results_topic", &self.results_topic)] {
            check_topic(topic).map_err(|error| ConfigError::new(key, format!("{:?}: {}", error.name, error.rule)))?;
        }
        if self.jobs_topic == self.results_topic {
            return Err(ConfigError::new("results_topic", "must differ from jobs_topic"));
        }
        check_tenant("group", &self.group)
            .map_err(|error| ConfigError::new("group", format!("{:?}: {}", error.name, error.rule)))?;
        check_schema(&self.result_schema)
            .map_err(|error| ConfigError::new("result_schema", format!("{:?}: {}", error.name, error.rule)))?;
        if !(1..=PARALLELISM_MAX).contains(&self.parallelism) {
            return Err(ConfigError::new(
                "parallelism",
                format!("is {}, must be 1 to {PARALLELISM_MAX}", self.parallelism),
            ));
        }
        let lease_ms = self.lease.as_millis();
        let min = limits::LEASE_MS_MIN;
        let max = limits::LEASE_MS_MAX;
        if !(u128::from(min)..=u128::from(max)).contains(&lease_ms) {
            return Err(ConfigError::new("lease_ms", format!("is {lease_ms}, must be {min} to {max}")));
        }
        if self.drain > DRAIN_MAX {
            let reason = format!("is {}, must be 0 to {}", self.drain.as_millis(), DRAIN_MAX.as_millis());
            return Err(ConfigError::new("drain_ms", reason));
        }
        Ok(())
    }

    /// Validates the options and `batching`, and converts them for the executor.
    pub(super) fn queue_settings(&self, batching: Batching) -> Result<QueueSettings, ConfigError> {
        self.check()?;
        batching.check(self.parallelism)?;
        let worker = WorkerOptions {
            group: self.group.clone(),
            parallelism: self.parallelism as usize,
            lease: self.lease,
            ..WorkerOptions::default()
        };
        let mut settings = QueueSettings::new(&self.jobs_topic, worker);
        settings.results_topic = Some(self.results_topic.clone());
        settings.handler.result_schema.clone_from(&self.result_schema);
        settings.batch_size = batching.size as usize;
        settings.linger = batching.linger;
        settings.drain = self.drain;
        Ok(settings)
    }
}

/// Validates an operator registration.
///
/// # Errors
/// Names the first field that is empty, too long, or not one of its allowed values.
pub fn check_registration(registration: &wire::OperatorRegistration) -> Result<(), ConfigError> {
    check_tenant("operator_id", &registration.operator_id)
        .map_err(|error| ConfigError::new("operator_id", format!("{:?}: {}", error.name, error.rule)))?;
    check_tenant("operator_type", &registration.operator_type)
        .map_err(|error| ConfigError::new("operator_type", format!("{:?}: {}", error.name, error.rule)))?;
    let one_of = |key: &str, value: &str, known: &[&str]| {
        if known.contains(&value) {
            Ok(())
        } else {
            Err(ConfigError::new(key, format!("is {value:?}, must be one of {}", known.join(", "))))
        }
    };
    one_of("hardware_profile", &registration.hardware_profile, &HARDWARE_PROFILES)?;
    one_of("stage", &registration.stage, &STAGES)?;
    let version = &registration.version;
    if version.is_empty() || version.len() > limits::NAME_SIZE_MAX || version.chars().any(char::is_control) {
        return Err(ConfigError::new(
            "version",
            format!("must be 1 to {} bytes without control characters", limits::NAME_SIZE_MAX),
        ));
    }
    if !registration.app.is_empty() {
        check_tenant("app", &registration.app)
            .and_then(|()| check_version(version))
            .map_err(|error| ConfigError::new(error.field, format!("{:?}: {}", error.name, error.rule)))?;
    }
    for schema in &registration.supported_schemas {
        check_schema(schema)
            .map_err(|error| ConfigError::new("supported_schemas", format!("{:?}: {}", error.name, error.rule)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_options_are_valid() {
        assert!(RunOptions::new("genesis.jobs", "g").check().is_ok());
    }

    #[test]
    fn invalid_options_are_named_in_the_error() {
        type Change = fn(&mut RunOptions);
        let cases: [(&str, Change); 9] = [
            ("jobs_topic", |o| o.jobs_topic = "a b".into()),
            ("results_topic", |o| o.results_topic.clear()),
            ("results_topic", |o| o.results_topic = o.jobs_topic.clone()),
            ("group", |o| o.group = "a..b".into()),
            ("result_schema", |o| o.result_schema = "none".into()),
            ("parallelism", |o| o.parallelism = 0),
            ("parallelism", |o| o.parallelism = PARALLELISM_MAX + 1),
            ("lease_ms", |o| o.lease = Duration::from_millis(999)),
            ("drain_ms", |o| o.drain = Duration::MAX),
        ];
        for (key, change) in cases {
            let mut options = RunOptions::new("genesis.jobs", "genesis");
            change(&mut options);
            assert_eq!(options.check().unwrap_err().key, key);
        }
    }

    #[test]
    fn invalid_registration_fields_are_named_in_the_error() {
        type Change = fn(&mut wire::OperatorRegistration);
        let good = wire::OperatorRegistration {
            operator_id: "op-1".into(),
            operator_type: "generic".into(),
            version: "1".into(),
            hardware_profile: "cpu".into(),
            stage: "staging".into(),
            ..Default::default()
        };
        check_registration(&good).unwrap();
        let cases: [(&str, Change); 6] = [
            ("operator_id", |r| r.operator_id = "a b".into()),
            ("operator_type", |r| r.operator_type = "a b".into()),
            ("version", |r| r.version.clear()),
            ("hardware_profile", |r| r.hardware_profile.clear()),
            ("stage", |r| r.stage = "test".into()),
            ("supported_schemas", |r| r.supported_schemas.push("x".into())),
        ];
        for (key, change) in cases {
            let mut registration = good.clone();
            change(&mut registration);
            assert_eq!(check_registration(&registration).unwrap_err().key, key);
        }
    }
}
