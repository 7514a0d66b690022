//! The expression of `--if`, evaluated on the figures of a comparison.

use std::collections::BTreeMap;

use arqon_admin::Error;
use arqon_compare::{Counts, Summary};
use arqon_expressions::{Event, Expression, ResultType};
use serde_json::{Map, Value};

/// They are absent if a version's run times are unknown.
const RUN_TIME_FIGURES: [&str; 3] = ["run_time_ratio", "run_time_total_ratio", "run_time_p95_ms"];
/// The worst value of a figure that is no number of jobs.
const UNBOUNDED: f64 = 1e15;

type Figures = BTreeMap<String, f64>;

pub(super) struct Condition<'a> {
    text: &'a str,
    expression: Expression,
    counts: Counts,
    figures: Figures,
}

pub(super) enum Answer {
    True,
    /// With the values of the figures that it names.
    False(String),
    /// It needs a run time that is unknown.
    Unknown(&'static str),
}

fn invalid(problem: impl std::fmt::Display) -> Error {
    Error::invalid_argument(format!("the condition is invalid: {problem}"))
}

impl<'a> Condition<'a> {
    pub(super) fn new(text: &'a str, summary: &Summary) -> Result<Self, Error> {
        let expression = Expression::compile(text, ResultType::Bool).map_err(invalid)?;
        let figures = summary.figures().into_iter().map(|(name, figure)| (name.to_owned(), figure)).collect();
        Ok(Self { text, expression, counts: summary.counts, figures })
    }

    pub(super) fn answer(&self) -> Result<Answer, Error> {
        let is_unknown = |name: &&str| self.text.contains(*name) && !self.figures.contains_key(*name);
        if let Some(name) = RUN_TIME_FIGURES.into_iter().find(is_unknown) {
            return Ok(Answer::Unknown(name));
        }
        if self.holds(&self.figures)? {
            return Ok(Answer::True);
        }
        let named = self.figures.iter().filter(|(name, _)| self.text.contains(*name));
        Ok(Answer::False(named.map(|(name, figure)| format!(", {name} is {figure}")).collect()))
    }

    /// Whether the condition, which is true, would be false with this figure at its worst.
    ///
    /// `equal` and `both_succeeded` keep their values, because a minimum for them asks for evidence, and is no limit
    /// for what becomes of the other jobs.
    pub(super) fn limits(&self, figure: &str) -> bool {
        let counts = &self.counts;
        let worst = match figure {
            "changed" | "changed_calls" | "undecided" | "unchecked" => counts.both_succeeded() as f64,
            "newly_failing" => (counts.both_succeeded() + counts.newly_failing) as f64,
            "newly_fixed" => counts.jobs as f64,
            "missing" => (counts.jobs - counts.only_new) as f64,
            "only_new_failing" => counts.only_new as f64,
            "failed_groups" | "new_errors" => UNBOUNDED,
            _ => counts.selected() as f64,
        };
        let mut figures = self.figures.clone();
        let is_change = matches!(figure, "changed" | "changed_calls" | "undecided");
        for name in [figure].into_iter().chain(is_change.then_some("changed")) {
            figures.extend([(name.to_owned(), worst), (format!("{name}_rate"), 1.0)]);
        }
        if is_change {
            figures.insert("changed_paths".to_owned(), UNBOUNDED);
        }
        if is_change || matches!(figure, "newly_failing" | "newly_fixed" | "missing" | "only_new_failing") {
            figures.insert("equal_rate".to_owned(), 0.0);
        }
        self.holds(&figures).is_ok_and(|holds| !holds)
    }

    fn holds(&self, figures: &Figures) -> Result<bool, Error> {
        // Counts are integers in an expression.
        let number = |figure: f64| if figure.fract() == 0.0 { Value::from(figure as i64) } else { Value::from(figure) };
        let data: Map<String, Value> = figures.iter().map(|(name, figure)| (name.clone(), number(*figure))).collect();
        let payload = Value::Object(data).to_string();
        let event = Event { payload: payload.as_bytes(), ..Default::default() };
        self.expression.run(&event).and_then(|value| value.to_bool()).map_err(invalid)
    }
}
