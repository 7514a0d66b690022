//! Job and result payloads that identify their job.

use crate::Outcome;

/// Builds a job's payload. The broker copies `job_id` into the results that it writes itself.
pub(crate) fn of_job(job: u64) -> Vec<u8> {
    format!("{{\"job_id\":{job}}}").into_bytes()
}

/// Returns the job that a job or result payload identifies.
pub(crate) fn job_of(payload: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(payload).ok()?.get("job_id")?.as_u64()
}

/// Returns the outcome in a result payload.
pub(crate) fn outcome_of(payload: &[u8]) -> Outcome {
    let fields: serde_json::Value = serde_json::from_slice(payload).unwrap_or_default();
    match fields.get("error").and_then(serde_json::Value::as_str) {
        None => Outcome::Done,
        Some(error) if error.starts_with("CANCELLED") => Outcome::Cancelled,
        Some(error) if error.starts_with("EXPIRED") => Outcome::Expired,
        Some(error) if error.starts_with("EFFECT_UNKNOWN") => Outcome::EffectUnknown,
        Some(_) => Outcome::Dead,
    }
}

/// Whether a result says that a restore has ended its job.
pub(crate) fn is_of_restore(payload: &[u8]) -> bool {
    String::from_utf8_lossy(payload).contains("restored from a backup")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_identify_their_job_and_outcome() {
        let job = of_job(7);
        assert_eq!((job_of(&job), outcome_of(&job), job_of(b"7")), (Some(7), Outcome::Done, None));
        let ends = ["CANCELLED: so", "EXPIRED: late", "DEAD_LETTERED: poison", "EFFECT_UNKNOWN: fired"];
        let ends = ends.map(|error| outcome_of(format!("{{\"error\":\"{error}\",\"job_id\":7}}").as_bytes()));
        assert_eq!(ends, [Outcome::Cancelled, Outcome::Expired, Outcome::Dead, Outcome::EffectUnknown]);
    }
}
