//! Scores the old and the new result of each job.

mod cells;
mod expected;
mod expression;
mod quotes;
mod retype;
mod table;

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use arqon_admin::Error;
use arqon_compare::{Outcome, Pairs, Score, ScoreSettings, ScoredJob, Scores};
use arqon_sdk::Event;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

pub(crate) use self::expected::Expected;
use self::expected::respell;
use self::expression::ExpressionScorer;
use self::retype::retyped;
pub(crate) use self::table::read_table;
use super::inputs::{Input, Inputs};
use super::results::payload_of;

/// After this many timeouts, the remaining jobs are unjudged, so that a scorer that hangs does not take days.
const TIMEOUT_COUNT_MAX: u32 = 3;

/// Computes the score of one result, without knowing which version produced it.
pub trait Scorer: Debug + Send + Sync {
    /// `sample` has the fields `id`, `input`, `result`, `artifacts`, `calls` and `expected`.
    fn score<'a>(&'a self, sample: &'a Value) -> BoxFuture<'a, Result<f64, ScorerError>>;
}

/// Why a result has no score.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScorerError {
    #[error("{0}")]
    Failed(String),
    #[error("the scorer timed out")]
    TimedOut,
}

/// A scorer with its settings and expected values.
#[derive(Clone, Debug)]
pub struct Scoring {
    settings: ScoreSettings,
    scorer: Arc<dyn Scorer>,
    expected: Option<Arc<Expected>>,
    /// Whether the scorer reads `expected`. Unknown for a command or function.
    uses_expected: Option<bool>,
}

impl Scoring {
    /// Without a `scorer`, `settings.scorer` is a CEL expression. No text in `settings` is ever run as a command.
    ///
    /// # Errors
    /// The settings are invalid, or the file of `expected` values is unreadable or invalid.
    pub fn new(
        settings: ScoreSettings,
        scorer: Option<Arc<dyn Scorer>>,
        expected: Option<&Path>,
    ) -> Result<Self, Error> {
        if scorer.is_none() {
            ExpressionScorer::compile(&settings.scorer, expected.is_some())?;
        }
        Self::for_set(settings, scorer, expected)
    }

    /// As [`Self::new`], for an evaluation set. Without a file, the expected values are those of its cases.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn for_set(
        mut settings: ScoreSettings,
        scorer: Option<Arc<dyn Scorer>>,
        expected: Option<&Path>,
    ) -> Result<Self, Error> {
        if let Some(margin) = settings.not_worse_by.filter(|margin| !(0.0..f64::INFINITY).contains(margin)) {
            return Err(Error::invalid_argument(format!("--not-worse-by is {margin}, expected a number from 0")));
        }
        let uses_expected = scorer.is_none().then(|| ExpressionScorer::compile(&settings.scorer, false).is_err());
        settings.covers_calls |= scorer.is_none() && ExpressionScorer::uses_calls(&settings.scorer);
        let scorer = match scorer {
            Some(scorer) => scorer,
            None => Arc::new(ExpressionScorer::compile(&settings.scorer, true)?),
        };
        Ok(Self { settings, scorer, expected: expected.map(Expected::read).transpose()?.map(Arc::new), uses_expected })
    }

    /// The field of the breakdown, and the job's value of it.
    pub(super) fn group(&self, input: &Input, reference: String) -> Option<(&str, String)> {
        let field = self.settings.by.as_deref()?;
        Some((field, group_of(&self.sample(input, reference).ok()?, field)?))
    }

    /// The `id`, `input` and `expected` of a job.
    fn sample(&self, Input { event, expected, .. }: &Input, reference: String) -> Result<Value, String> {
        let value = payload_of(event).to_json()?;
        let ids = ids_of(event, &value, reference);
        let row = match &self.expected {
            Some(file) => ids.iter().find_map(|id| file.row(id)),
            None => expected.clone(),
        };
        let mut sample = json!({ "id": ids[0], "expected": row });
        sample["input"] = value;
        Ok(sample)
    }

    /// Scores `pairs`, whose jobs are in `inputs`. Those of a set may have expected values, which makes it `is_labelled`.
    pub(super) async fn run(&self, mut inputs: Inputs<'_>, pairs: Pairs, is_labelled: bool) -> Result<Score, Error> {
        let mut all = Scores::new(self.settings.clone(), self.expected.as_ref().map(|file| file.digest.clone()));
        let needs_expected = self.expected.is_some() || self.uses_expected.unwrap_or(is_labelled);
        let mut timeout_count = 0;
        for pair in pairs {
            let (job, mut results) = pair.map_err(Error::failed)?;
            if results[1].calls.is_result_assumed {
                if !self.settings.covers_calls {
                    all.add_assumed();
                    continue;
                }
                // A scorer that needs the result fails, which leaves the job unjudged.
                results = results.map(|it| Outcome { payload: "null".into(), calls: it.calls, ..Outcome::default() });
            }
            let Some(found) = inputs.load(job).await?.filter(|found| found.event.payload_reference().is_none()) else {
                all.add_unjudged(job, "retention has removed its input");
                continue;
            };
            let input = payload_of(&found.event);
            let mut sample = match self.sample(&found, format!("{}/{job}", inputs.topic)) {
                Ok(sample) => sample,
                Err(problem) => {
                    all.add_unjudged(job, &format!("input: {problem}"));
                    continue;
                }
            };
            let group = self.settings.by.as_ref().and_then(|field| group_of(&sample, field));
            // An imported case has no old result to score.
            let scored = [usize::from(found.is_imported), 1].map(|side| results[side].clone());
            let mut other_types = None;
            if !sample["expected"].is_null() {
                let values = scored.each_ref().map(|result| result.to_json().unwrap_or_default());
                // Without an old result, only the expected value says which type is right.
                other_types = retyped(&sample["expected"], &values).filter(|_| !found.is_imported);
                let values = Value::from(Vec::from(values));
                respell(&mut sample["expected"], &values);
                other_types.iter_mut().for_each(|row| respell(row, &values));
            } else if needs_expected {
                all.add_unlabelled();
                continue;
            }
            let scores = self.score_either(sample, other_types, &scored, &mut timeout_count).await;
            match scores.and_then(|both| if found.is_imported { self.against_best(both[1]) } else { Ok(both) }) {
                Ok(scores) => {
                    let id = found.event.job_id();
                    let group = group.as_deref();
                    all.add(ScoredJob { job, id, input: &input, group, results: &results, scores });
                }
                Err(error) => all.add_unjudged(job, &error),
            }
        }
        Ok(all.finish())
    }

    /// The scores of an imported case. On another scale, a poor result could beat its expected value.
    fn against_best(&self, score: f64) -> Result<[f64; 2], String> {
        let best = f64::from(!self.settings.lower_is_better);
        let excess = if self.settings.lower_is_better { best - score } else { score - best };
        if excess > f64::from(f32::EPSILON) {
            return Err(format!(
                "the score is {score}, but in an imported set the best score must be {best}; rescale it"
            ));
        }
        Ok([best, score])
    }

    /// Scores with the expected values in `other_types` too. A wrong type makes `==` false for both versions, but a
    /// scorer may also convert the value itself, so only the scores show which types it needs.
    async fn score_either(
        &self,
        mut sample: Value,
        other_types: Option<Value>,
        results: &[Outcome; 2],
        timeout_count: &mut u32,
    ) -> Result<[f64; 2], String> {
        let Some(expected) = other_types else { return self.score_both(sample, results, timeout_count).await };
        let given = self.score_both(sample.clone(), results, timeout_count).await?;
        sample["expected"] = expected;
        let other = self.score_both(sample, results, timeout_count).await.unwrap_or(given);
        let gain = (other[0] + other[1]) - (given[0] + given[1]);
        let is_better = if self.settings.lower_is_better { gain < 0.0 } else { gain > 0.0 };
        Ok(if is_better || (given[0] == given[1] && other[0] != other[1]) { other } else { given })
    }

    /// Identical results are scored once.
    async fn score_both(
        &self,
        mut sample: Value,
        [old, new]: &[Outcome; 2],
        timeout_count: &mut u32,
    ) -> Result<[f64; 2], String> {
        if *timeout_count == TIMEOUT_COUNT_MAX {
            return Err(format!("not scored, because the scorer timed out {TIMEOUT_COUNT_MAX} times"));
        }
        let mut failed = |side: &str, error: ScorerError| {
            *timeout_count += u32::from(error == ScorerError::TimedOut);
            format!("{side} result: {error}")
        };
        // A target that only one version calls has an empty list in the other.
        let targets = [old, new].into_iter().flat_map(|result| &result.calls.made);
        sample["calls"] = Value::from_iter(targets.map(|call| (call.target.clone(), json!([]))));
        let first = self.score(&mut sample, old).await.map_err(|error| failed("old", error))?;
        if old == new {
            return Ok([first; 2]);
        }
        Ok([first, self.score(&mut sample, new).await.map_err(|error| failed("new", error))?])
    }

    async fn score(&self, sample: &mut Value, result: &Outcome) -> Result<f64, ScorerError> {
        sample["result"] = result.to_json().map_err(ScorerError::Failed)?;
        sample["artifacts"] = result.contents.iter().map(|content| content.to_json().unwrap_or_default()).collect();
        for (target, calls) in sample["calls"].as_object_mut().into_iter().flatten() {
            let own = result.calls.made.iter().filter(|call| call.target == *target);
            *calls = own.map(|call| call.arguments.to_json().unwrap_or_default()).collect();
        }
        self.scorer.score(sample).await
    }
}

/// The names by which a file may refer to a job, in order of precedence.
pub(crate) fn ids_of(event: &Event, input: &Value, reference: String) -> Vec<String> {
    let given = event.job_id().map(str::to_owned).into_iter().chain(text_of(&input["job_id"]));
    given.chain([reference, uuid::Uuid::from_bytes(event.id).to_string()]).collect()
}

/// The value of a dotted `field` of the input, or of one that starts with `input.` or `expected.`.
fn group_of(sample: &Value, field: &str) -> Option<String> {
    let below = |root| text_of(field.split('.').try_fold(root, Value::get)?);
    below(&sample["input"]).or_else(|| below(sample))
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}
