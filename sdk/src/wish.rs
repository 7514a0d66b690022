//! What the author of a job wants of its queue: methods of [`NewEvent`] that set the headers which tell it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::{
    DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, PRIORITY_HEADER, TTL_HEADER,
    is_job_header, job_stamp_of,
};

use crate::{Error, NewEvent};

/// What jobs can be told. It takes a jobs topic of a cluster of format 4 (`arqon cluster finish-upgrade`): elsewhere a
/// [`crate::Producer`] refuses such a job with `UPGRADE_UNFINISHED`, and with [`Error::Invalid`] what no queue can do. On topics that
/// hold no jobs all of it means nothing.
///
/// ```
/// use std::time::Duration;
/// use arqon_sdk::NewEvent;
/// let job = NewEvent::new("order 17").job_id("order-17").delay(Duration::from_secs(600)).priority(5);
/// ```
impl NewEvent {
    /// No worker gets the job before so long after it is written: a year at most. With [`NewEvent::due`] the later time holds.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.wish(DELAY_HEADER, millis_up(delay))
    }

    /// No worker gets the job before this time; one that has passed is no wish.
    #[must_use]
    pub fn due(self, time: SystemTime) -> Self {
        self.wish(DUE_HEADER, millis_up(since_1970(time)))
    }

    /// No worker begins with the job so long after it was written, or later: it has a result then whose error begins with `EXPIRED`.
    /// With [`NewEvent::expires`] the earlier time holds.
    #[must_use]
    pub fn time_to_live(self, time: Duration) -> Self {
        self.wish(TTL_HEADER, time.as_millis())
    }

    /// No worker begins with the job at this time or later.
    #[must_use]
    pub fn expires(self, time: SystemTime) -> Self {
        self.wish(EXPIRES_HEADER, since_1970(time).as_millis())
    }

    /// From -9 to 9; others have 0. Whatever waits with a higher one is handed out first, however long a lower one waits.
    #[must_use]
    pub fn priority(self, priority: i32) -> Self {
        self.wish(PRIORITY_HEADER, priority)
    }

    /// One job of this id is done, however often it is submitted: the receipt of each further one is that of the first (see
    /// [`crate::Receipt::was_there`]).
    ///
    /// A partition remembers an id for a day, and the last 200,000. A job without a key goes to the partition that follows from its
    /// id, one with a key to that of the key: submit it with the same key each time. Both change when a topic gets more partitions, which
    /// a jobs topic does only before it holds its first job.
    #[must_use]
    pub fn job_id(self, id: impl Into<String>) -> Self {
        self.wish(JOB_ID_HEADER, id.into())
    }

    /// No worker gets the job before all earlier jobs with its key that want this too are done. It needs a key.
    /// Earlier ones with a lower priority, or whose time has not come, may be passed.
    #[must_use]
    pub fn in_order(self) -> Self {
        self.wish(IN_ORDER_HEADER, "key")
    }

    fn wish(mut self, header: &str, value: impl ToString) -> Self {
        self.headers.retain(|(name, _)| name != header);
        self.header(header, value.to_string())
    }

    /// Whether a queue is to do anything out of the ordinary with it.
    pub(crate) fn has_wishes(&self) -> bool {
        self.headers.iter().any(|(name, _)| is_job_header(name))
    }

    /// # Errors
    /// [`Error::Invalid`] naming the header that asks for what cannot be. In a batch it would take the other jobs with it.
    pub(crate) fn check_wishes(&self) -> Result<(), Error> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        let now_ms = u64::try_from(since_1970(SystemTime::now()).as_millis()).unwrap_or(u64::MAX);
        match job_stamp_of(&self.key, headers, now_ms) {
            Ok(_) => Ok(()),
            Err(bad) => Err(Error::invalid(bad.header, bad.problem)),
        }
    }
}

/// What the partition of an event follows from; empty: from nothing. All submissions of an id must meet where the first one is known.
pub(crate) fn placing_key<'a>(key: &'a [u8], mut headers: impl Iterator<Item = (&'a str, &'a str)>) -> &'a [u8] {
    if !key.is_empty() {
        return key;
    }
    headers.find(|(name, _)| *name == JOB_ID_HEADER).map_or(key, |(_, id)| id.as_bytes())
}

fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Never earlier than asked for.
fn millis_up(time: Duration) -> u128 {
    time.as_nanos().div_ceil(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wishes_are_headers_and_the_last_of_a_kind_holds() {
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
        let wanted = [
            (DELAY_HEADER, "2"),
            (DUE_HEADER, "5001"),
            (TTL_HEADER, "7"),
            (EXPIRES_HEADER, "0"),
            (PRIORITY_HEADER, "-9"),
            (JOB_ID_HEADER, "order-17"),
            (IN_ORDER_HEADER, "key"),
        ];
        assert_eq!(headers, wanted);
        assert!(job.has_wishes() && !NewEvent::new("x").header("arqonbus-dead-reason", "y").has_wishes());
        job.check_wishes().unwrap();
    }

    #[test]
    fn what_no_queue_can_do_is_refused_by_name() {
        let job = || NewEvent::new("x");
        for (wrong, part) in [
            (job().delay(Duration::MAX), "arqonbus-delay-ms is "),
            (job().delay(Duration::from_secs(400 * 86_400)), "arqonbus-delay-ms is more than a year ahead"),
            (job().due(SystemTime::now() + Duration::from_secs(400 * 86_400)), "arqonbus-due-ms is more than a year"),
            (job().priority(10), "arqonbus-priority is \"10\", no number from -9 to 9"),
            (job().job_id(""), "arqonbus-job-id has 0 bytes"),
            (job().in_order(), "arqonbus-in-order asks for the order of its key, and it has none"),
        ] {
            let error = wrong.check_wishes().unwrap_err().to_string();
            assert!(error.starts_with(part), "{error}");
        }
    }

    #[test]
    fn the_partition_of_a_job_follows_from_its_key_and_else_from_its_id() {
        let headers = || [("a", "b"), (JOB_ID_HEADER, "order-17")].into_iter();
        assert_eq!(placing_key(b"k", headers()), b"k");
        assert_eq!(placing_key(b"", headers()), b"order-17");
        assert_eq!(placing_key(b"", headers().take(1)), b"");
    }
}
