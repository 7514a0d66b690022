//! Reads and sets the outcome of a job's result.

use arqon_proto::{OUTCOME_HEADER, Outcome, TopicClass, failure_payload, payload_error, wire};

use crate::{
    error::Error,
    event::{Event, NewEvent},
};

impl Event {
    /// Whether this event was read from a results topic.
    #[must_use]
    pub fn is_result(&self) -> bool {
        // An events topic may have such a name too, but its events have no cause other than a circuit.
        // An event without a time was built by a test, and has only the name.
        TopicClass::of(&self.topic) == TopicClass::Results
            && self.cause.as_ref().map_or(self.time_ms == 0, |cause| cause.circuit.is_empty())
    }

    /// How the job ended, if this event is its result.
    ///
    /// An outcome that the worker or the Spine stated comes first. Without one, the job failed if the payload is a JSON object
    /// whose `error` is a non-empty string, an object, an array or `true`.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let stated = match &self.cause {
            Some(cause) => cause.outcome(),
            // A result that was restored from a backup has no stamp.
            None => self
                .headers
                .get(OUTCOME_HEADER)
                .and_then(|name| Outcome::from_name(name))
                .map(Into::into)
                .unwrap_or_default(),
        };
        Outcome::of(stated, &self.schema, &self.payload)
    }

    /// Why the job did not succeed: the `error` of the payload, or else the name of the outcome. `None` exactly when
    /// [`Event::outcome`] is [`Outcome::Succeeded`].
    #[must_use]
    pub fn job_error(&self) -> Option<String> {
        let outcome = self.outcome();
        (!outcome.is_success()).then(|| payload_error(&self.payload).unwrap_or_else(|| outcome.to_string()))
    }

    /// Whether this is the result of a cancelled job.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.outcome() == Outcome::Cancelled
    }
}

impl NewEvent {
    /// States the outcome of the job whose result this is: [`Outcome::Succeeded`] or [`Outcome::Failed`].
    ///
    /// The outcome is stored outside the payload. For readers that see only the payload, a failed result always gets an
    /// `error` text: it is added to a JSON object, and other text becomes `{"error": text}`.
    /// [`crate::Job::complete`] refuses other outcomes, and a failed result with a binary payload.
    ///
    /// ```
    /// use arqon_sdk::{NewEvent, Outcome};
    /// let review = NewEvent::new(r#"{"line": 3, "error": "missing comma"}"#).outcome(Outcome::Succeeded);
    /// ```
    #[must_use]
    pub fn outcome(mut self, outcome: Outcome) -> Self {
        // A header, because a new field would break struct literals. `take_outcome` removes it.
        self.headers.retain(|(name, _)| name != OUTCOME_HEADER);
        self.header(OUTCOME_HEADER, outcome.as_str())
    }

    /// The outcome set by [`NewEvent::outcome`], if a worker may state it.
    #[must_use]
    pub fn stated_outcome(&self) -> Option<Outcome> {
        Outcome::from_name(self.outcome_header()?)
            .filter(|outcome| matches!(outcome, Outcome::Succeeded | Outcome::Failed))
    }

    /// Leaves the record to store, and returns the outcome for its stamp.
    pub(crate) fn take_outcome(&mut self) -> Result<wire::Outcome, Error> {
        let Some(stated) = self.outcome_header() else { return Ok(wire::Outcome::Unspecified) };
        let Some(outcome) = self.stated_outcome() else {
            return Err(Error::invalid("outcome", format!("is {stated:?}; a worker can state succeeded or failed")));
        };
        self.headers.retain(|(name, _)| name != OUTCOME_HEADER);
        if outcome == Outcome::Failed {
            let binary = || Error::invalid("payload", "of a failed result is binary; use a JSON object or text");
            self.payload = failure_payload(&self.payload).ok_or_else(binary)?.into();
        }
        Ok(outcome.into())
    }

    fn outcome_header(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == OUTCOME_HEADER).map(|(_, value)| value.as_str())
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::DEAD_SCHEMA;

    use super::*;

    fn result(payload: &str, stated: wire::Outcome) -> Event {
        let cause = Some(Box::new(wire::Cause { outcome: stated.into(), ..Default::default() }));
        Event { payload: payload.to_owned().into(), cause, ..Default::default() }
    }

    #[test]
    fn the_error_agrees_with_the_outcome() {
        let error = |payload, stated| result(payload, stated).job_error();
        assert_eq!(error(r#"{"error": "no file"}"#, wire::Outcome::Unspecified).as_deref(), Some("no file"));
        assert_eq!(error(r#"{"error": 0.03}"#, wire::Outcome::Unspecified), None);
        assert_eq!(error(r#"{"error": "missing comma"}"#, wire::Outcome::Succeeded), None);
        assert_eq!(error("{}", wire::Outcome::Failed).as_deref(), Some("failed"));

        let cancelled = result(r#"{"error":"CANCELLED: changed my mind"}"#, wire::Outcome::Unspecified);
        assert!(!cancelled.is_cancelled(), "a worker may write the same text");
        assert!(Event { schema: DEAD_SCHEMA.into(), ..cancelled }.is_cancelled());
    }

    #[test]
    fn the_header_counts_only_for_a_restored_result() {
        let headers = [(OUTCOME_HEADER.to_owned(), "expired".to_owned())].into();
        let live = Event { headers, ..result("{}", wire::Outcome::Unspecified) };
        assert_eq!(live.outcome(), Outcome::Succeeded);
        assert_eq!(Event { cause: None, ..live }.outcome(), Outcome::Expired);
    }

    #[test]
    fn a_stated_outcome_moves_from_the_headers_to_the_stamp() {
        let stated = NewEvent::new(r#"{"n":1}"#).header("a", "b").outcome(Outcome::Succeeded).outcome(Outcome::Failed);
        let stored = NewEvent::new(r#"{"n":1,"error":"the job failed"}"#).header("a", "b");
        let mut stated = stated;
        assert_eq!(stated.take_outcome().unwrap(), wire::Outcome::Failed);
        assert_eq!(stated, stored);
    }

    #[test]
    fn a_worker_cannot_state_cancelled_or_fail_with_binary_data() {
        let error = NewEvent::new("x").outcome(Outcome::Cancelled).take_outcome().unwrap_err();
        assert_eq!(error.to_string(), r#"outcome is "cancelled"; a worker can state succeeded or failed"#);
        let error = NewEvent::new(vec![0xff]).outcome(Outcome::Failed).take_outcome().unwrap_err();
        assert!(error.to_string().starts_with("payload of a failed result is binary"), "{error}");
    }
}
