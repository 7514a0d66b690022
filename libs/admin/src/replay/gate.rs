//! Decides whether the figures of a comparison allow a promotion.

use arqon_compare::Summary;
use arqon_expressions::{Event, Expression, ResultType};
use serde_json::{Map, Value};

use crate::Error;

/// The requirements that a comparison must meet.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gate<'a> {
    /// `--if`.
    pub condition: Option<&'a str>,
    /// `--min-jobs`.
    pub min_jobs: Option<u64>,
    pub is_cancelled: bool,
}

impl Gate<'_> {
    /// The reason why the promotion is blocked, if it is.
    ///
    /// # Errors
    /// The condition is not a valid expression.
    pub(super) fn block_reason(&self, summary: &Summary) -> Result<Option<String>, Error> {
        let counts = &summary.counts;
        let (succeeded, all, required) = (counts.both_succeeded(), counts.jobs, self.min_jobs.unwrap_or(0).max(1));
        let (both_failed, newly_failing, missing) = (counts.both_failed, counts.newly_failing, counts.missing);
        if succeeded < required {
            return Ok(Some(format!(
                "{succeeded} of {all} jobs succeeded in both versions, but --min-jobs is {required} \
                 ({newly_failing} newly failing, {both_failed} failed in both, {missing} missing)"
            )));
        }
        if !self.mentions("unchecked") && (counts.is_mostly_unchecked() || succeeded - counts.unchecked < required) {
            return Ok(Some(format!(
                "nothing was compared in {} of {succeeded} jobs, because every value is ignored by the rules or is \
                 noise; narrow the rules, or set a limit for data.unchecked in --if",
                counts.unchecked
            )));
        }
        if self.is_cancelled && self.min_jobs.is_none() {
            return Ok(Some(format!(
                "its replay was cancelled after {succeeded} jobs; set --min-jobs to promote on a partial replay"
            )));
        }
        if let Some(condition) = self.condition {
            let figures = summary.figures();
            if !is_true(condition, &figures)? {
                let named = figures.iter().filter(|(name, _)| condition.contains(*name));
                let shown: Vec<_> = named.map(|(name, figure)| format!("{name} is {figure}")).collect();
                return Ok(Some(format!("the condition {condition} is false: {}", shown.join(", "))));
            }
        }
        // A cancelled replay has not run the rest of its jobs.
        let lost = if self.is_cancelled && self.condition.is_some() { 0 } else { missing };
        let regressions = [
            ("newly_failing", newly_failing, "are newly failing"),
            ("missing", lost, "have no result from the new version"),
            ("only_new_failing", counts.only_new_failing, "have no original result and failed in the new version"),
        ];
        // Each of them lowers the share of equal jobs, so a limit on that covers them all.
        let is_limited = |figure: &str| self.mentions(figure) || self.mentions("equal_rate");
        if let Some((figure, count, what)) =
            regressions.iter().find(|(figure, count, _)| *count > 0 && !is_limited(figure))
        {
            return Ok(Some(format!(
                "{count} of {all} jobs {what}; to accept some, set a limit for data.{figure} in --if"
            )));
        }
        let differing = counts.differing();
        Ok((self.condition.is_none() && differing > 0).then(|| {
            format!("{differing} of {all} jobs have different results; to accept differences, use --rules or --if")
        }))
    }

    /// Whether the condition uses the figure or its rate.
    fn mentions(&self, figure: &str) -> bool {
        let mut words = self.condition.unwrap_or_default().split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.any(|word| matches!(word.strip_prefix(figure), Some("" | "_rate")))
    }
}

/// # Errors
/// The condition is not a valid boolean expression.
fn is_true(condition: &str, figures: &[(&'static str, f64)]) -> Result<bool, Error> {
    let named = |problem: &dyn std::fmt::Display| Error::invalid_argument(format!("--if: {problem}"));
    let expression = Expression::compile(condition, ResultType::Bool).map_err(|error| named(&error))?;
    // Counts are integers in an expression.
    let number = |figure: f64| if figure.fract() == 0.0 { Value::from(figure as i64) } else { Value::from(figure) };
    let data: Map<String, Value> = figures.iter().map(|(name, figure)| ((*name).to_owned(), number(*figure))).collect();
    let payload = Value::Object(data).to_string();
    let event = Event { payload: payload.as_bytes(), ..Default::default() };
    expression.run(&event).and_then(|value| value.to_bool()).map_err(|error| named(&error))
}

#[cfg(test)]
mod tests {
    use arqon_compare::Counts;

    use super::*;

    #[test]
    fn a_failing_version_is_blocked_even_if_the_condition_ignores_failures() {
        let none = Counts { jobs: 100, ..Counts::default() };
        let failing = Counts { equal: 1, newly_failing: 99, ..none };
        let unchecked = Counts { equal: 100, unchecked: 99, ..none };
        for (counts, condition, min_jobs, expected) in [
            (Counts { equal: 100, ..none }, None, Some(100), None),
            (Counts { equal: 60, both_failed: 40, ..none }, None, None, None),
            (Counts { equal: 60, both_failed: 40, ..none }, None, Some(61), Some("60 of 100 jobs succeeded in both")),
            (Counts { both_failed: 100, ..none }, None, None, Some("0 of 100 jobs succeeded in both")),
            (Counts { both_failed: 100, ..none }, Some("true"), Some(0), Some("100 failed in both")),
            (Counts { newly_fixed: 100, ..none }, Some("data.newly_failing == 0"), None, Some("0 of 100")),
            (failing, None, None, Some("99 of 100 jobs are newly failing")),
            (failing, Some("data.changed_rate < 0.01"), None, Some("data.newly_failing in --if")),
            (failing, Some("data.equal > 0"), None, Some("newly failing")),
            (failing, Some("data.equal_rate > 0.9"), None, Some("equal_rate is 0.01")),
            (Counts { equal: 99, newly_failing: 1, ..none }, Some("data.newly_failing_rate <= 0.01"), None, None),
            (Counts { equal: 99, missing: 1, ..none }, Some("data.equal_rate > 0.9"), None, None),
            (Counts { equal: 1, missing: 99, ..none }, Some("data.newly_failing == 0"), None, Some("have no result")),
            (Counts { equal: 1, only_new: 99, only_new_failing: 99, ..none }, None, None, Some("no original result")),
            (Counts { changed: 1, both_failed: 99, ..none }, Some("data.changed_rate < 0.05"), None, Some("is 1")),
            (Counts { equal: 99, changed: 1, ..none }, None, None, Some("1 of 100 jobs have different results")),
            (unchecked, None, None, Some("nothing was compared in 99")),
            (unchecked, Some("data.changed == 0 && data.unchecked >= 0"), None, None),
        ] {
            let gate = Gate { condition, min_jobs, is_cancelled: false };
            let block_reason = gate.block_reason(&Summary { counts, ..Summary::default() }).unwrap();
            let is_expected =
                block_reason.as_ref().zip(expected).is_some_and(|(block_reason, part)| block_reason.contains(part));
            assert!(
                is_expected || (block_reason.is_none() && expected.is_none()),
                "{gate:?} on {counts:?}: {block_reason:?}"
            );
        }
    }

    #[test]
    fn a_condition_is_evaluated_on_the_figures() {
        let figures = [("jobs", 1_000.0), ("changed", 4.0), ("changed_rate", 0.004), ("newly_failing", 0.0)];
        let holds = |condition: &str| is_true(condition, &figures).map_err(|error| error.to_string());
        assert_eq!(holds("data.newly_failing == 0 && data.changed_rate < 0.01"), Ok(true));
        assert_eq!(holds("data.changed < 4"), Ok(false));
        assert!(holds("data.changed <").unwrap_err().starts_with("--if: "));
        assert!(holds("data.unknown == 0").is_err());
    }
}
