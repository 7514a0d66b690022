//! Job options: the [`NewEvent`] methods that set scheduling, expiry, priority, id, ordering and routing headers.

use std::{
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_proto::{
    DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, FAIRNESS_KEY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, NEEDS_HEADER,
    PRIORITY_HEADER, TTL_HEADER, is_job_header, is_kept_by_retries, job_stamp_of, retry_headers,
};

use crate::{error::Error, event::NewEvent};

/// Which of a job's finished steps run again in its retry. See [`crate::FailedJobs::rerun_steps`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RerunSteps {
    /// The `replay_safe` ones, because their data may have been corrected. The checkpoint is not restored.
    #[default]
    Safe,
    /// All, which repeats their side effects.
    All,
    /// None, and the checkpoint is restored.
    None,
}

impl RerunSteps {
    /// `safe`, `all` or `none`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Safe => "safe",
            Self::All => "all",
            Self::None => "none",
        }
    }
}

impl FromStr for RerunSteps {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        [Self::Safe, Self::All, Self::None].into_iter().find(|it| it.name() == name).ok_or("must be safe, all or none")
    }
}

/// Job options. On a jobs topic, a [`crate::Producer`] rejects invalid options with [`Error::Invalid`]. On other topics
/// the options have no effect.
///
/// ```
/// use std::time::Duration;
/// use arqon_sdk::NewEvent;
/// let job = NewEvent::new("order 17").job_id("order-17").delay(Duration::from_secs(600)).priority(5);
/// ```
impl NewEvent {
    /// Delays delivery by `delay` after the write, at most a year. With [`NewEvent::due`], the later time applies.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.set_job_option(DELAY_HEADER, millis_up(delay))
    }

    /// Delays delivery until `time`. A time in the past has no effect.
    #[must_use]
    pub fn due(self, time: SystemTime) -> Self {
        self.set_job_option(DUE_HEADER, millis_up(since_unix_epoch(time)))
    }

    /// Expires the job if no worker has started it within `time` after the write. Its result is then an error that
    /// starts with `EXPIRED`. With [`NewEvent::expires`], the earlier time applies.
    #[must_use]
    pub fn time_to_live(self, time: Duration) -> Self {
        self.set_job_option(TTL_HEADER, time.as_millis())
    }

    /// Expires the job if no worker has started it before `time`.
    #[must_use]
    pub fn expires(self, time: SystemTime) -> Self {
        self.set_job_option(EXPIRES_HEADER, since_unix_epoch(time).as_millis())
    }

    /// Sets the priority, from -9 to 9 (default 0). Higher priorities always go first, so lower ones can starve.
    #[must_use]
    pub fn priority(self, priority: i32) -> Self {
        self.set_job_option(PRIORITY_HEADER, priority)
    }

    /// Sets an idempotency key. Only the first job with this id is processed, and later submissions get its receipt
    /// (see [`crate::Receipt::is_duplicate`]). One with another payload fails with `ALREADY_EXISTS`.
    ///
    /// Each partition remembers ids for one day. A job is partitioned by its key, or by its id
    /// if it has no key, so always submit an id with the same key. A queue that gains partitions keeps that mapping
    /// until `arqon topic alter --spread-keys`.
    #[must_use]
    pub fn job_id(self, id: impl Into<String>) -> Self {
        self.set_job_option(JOB_ID_HEADER, id.into())
    }

    /// Holds the job until all earlier `in_order` jobs with the same key are done. Requires a key. It may overtake
    /// earlier jobs that have a lower priority or are not due yet.
    #[must_use]
    pub fn in_order(self) -> Self {
        self.set_job_option(IN_ORDER_HEADER, "key")
    }

    /// Delivers the job only to a worker that has all these labels, such as `gpu` or `model=llama-3`. An operator's
    /// hardware profile and capabilities are among its labels. At most 8.
    #[must_use]
    pub fn needs(mut self, labels: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let labels: Vec<String> = labels.into_iter().map(|label| label.as_ref().to_owned()).collect();
        self.headers.retain(|(name, _)| name != NEEDS_HEADER);
        match labels.last().map(String::as_str) {
            None => self,
            // Without the terminator, an empty last label would be dropped instead of rejected.
            Some("") => self.header(NEEDS_HEADER, labels.join(",") + ","),
            Some(_) => self.header(NEEDS_HEADER, labels.join(",")),
        }
    }

    /// Jobs with different fairness keys take turns within a priority, so that one key's backlog does not delay the
    /// others. Has no effect with [`NewEvent::in_order`].
    #[must_use]
    pub fn fairness_key(self, key: impl Into<String>) -> Self {
        self.set_job_option(FAIRNESS_KEY_HEADER, key.into())
    }

    /// Makes this the retry of the run at a [location](crate::JobHandle::location) in the same topic, and removes the
    /// options that applied to that run only: its delay, expiry time and id.
    ///
    /// A run has one retry: a second one gets the receipt of the latest run. From then on, so does a submission with the
    /// job's id.
    #[must_use]
    pub fn retry_of(mut self, (topic, partition, offset): (&str, u32, u64)) -> Self {
        self.headers.retain(|(name, _)| is_kept_by_retries(name));
        self.headers.extend(retry_headers(topic, partition, offset));
        self
    }

    fn set_job_option(mut self, header: &str, value: impl ToString) -> Self {
        self.headers.retain(|(name, _)| name != header);
        self.header(header, value.to_string())
    }

    /// Whether any job option is set.
    pub(crate) fn has_job_options(&self) -> bool {
        self.headers.iter().any(|(name, _)| is_job_header(name))
    }

    /// # Errors
    /// [`Error::Invalid`] naming the invalid header. Sending it would fail every job in the batch.
    pub(crate) fn check_job_options(&self) -> Result<(), Error> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        let now_ms = u64::try_from(since_unix_epoch(SystemTime::now()).as_millis()).unwrap_or(u64::MAX);
        match job_stamp_of(&self.key, headers, now_ms) {
            // The due time of a join is only its timeout.
            Ok(Some(job)) if !job.join && (1..=job.due_ms).contains(&job.expires_ms) => Err(Error::invalid(
                "ttl",
                "ends before the job is due, so it would never run; it counts from submission and must exceed the delay",
            )),
            Ok(_) => Ok(()),
            Err(bad) => Err(Error::invalid(bad.header, bad.problem)),
        }
    }
}

/// The bytes to partition by; empty for any partition. All submissions of a job id must reach the same partition.
pub(crate) fn partition_key<'a>(key: &'a [u8], mut headers: impl Iterator<Item = (&'a str, &'a str)>) -> &'a [u8] {
    if !key.is_empty() {
        return key;
    }
    headers.find(|(name, _)| *name == JOB_ID_HEADER).map_or(key, |(_, id)| id.as_bytes())
}

fn since_unix_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Rounds up, so that a job is never delivered early.
fn millis_up(time: Duration) -> u128 {
    time.as_nanos().div_ceil(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_options_are_headers_and_the_last_value_wins() {
        let job = NewEvent::new("x")
            .key("k")
            .delay(Duration::from_secs(1))
            .delay(Duration::from_micros(1_001))
            .due(UNIX_EPOCH + Duration::from_micros(5_000_001))
            .time_to_live(Duration::from_micros(7_999))
            .expires(UNIX_EPOCH)
            .priority(-9)
            .job_id("order-17")
            .in_order();
        let headers: Vec<_> = job.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let expected = [
            (DELAY_HEADER, "2"),
            (DUE_HEADER, "5001"),
            (TTL_HEADER, "7"),
            (EXPIRES_HEADER, "0"),
            (PRIORITY_HEADER, "-9"),
            (JOB_ID_HEADER, "order-17"),
            (IN_ORDER_HEADER, "key"),
        ];
        assert_eq!(headers, expected);
        assert!(job.has_job_options() && !NewEvent::new("x").header("arqonbus-dead-reason", "y").has_job_options());
        job.expires(SystemTime::now() + Duration::from_secs(60)).check_job_options().unwrap();
    }

    #[test]
    fn invalid_job_options_are_rejected_by_name() {
        let job = || NewEvent::new("x");
        for (invalid, part) in [
            (job().delay(Duration::MAX), "arqonbus-delay-ms is "),
            (job().delay(Duration::from_secs(400 * 86_400)), "arqonbus-delay-ms is more than a year ahead"),
            (job().due(SystemTime::now() + Duration::from_secs(400 * 86_400)), "arqonbus-due-ms is more than a year"),
            (job().delay(Duration::from_secs(60)).time_to_live(Duration::from_secs(60)), "ttl ends before the job is"),
            (job().priority(10), "arqonbus-priority is \"10\"; expected a number from -9 to 9"),
            (job().job_id(""), "arqonbus-job-id has 0 bytes"),
            (job().needs(["gpu", ""]), "arqonbus-needs has the label \"\""),
            (job().needs(["two words"]), "arqonbus-needs has the label \"two words\""),
            (job().fairness_key(""), "arqonbus-fairness-key is empty"),
            (job().in_order(), "arqonbus-in-order requests ordering by key, but the job has no key"),
        ] {
            let error = invalid.check_job_options().unwrap_err().to_string();
            assert!(error.starts_with(part), "{error}");
        }
    }

    #[test]
    fn job_is_partitioned_by_key_or_else_by_id() {
        let headers = || [("a", "b"), (JOB_ID_HEADER, "order-17")].into_iter();
        assert_eq!(partition_key(b"k", headers()), b"k");
        assert_eq!(partition_key(b"", headers()), b"order-17");
        assert_eq!(partition_key(b"", headers().take(1)), b"");
    }
}
