//! Scores the old and the new result of each job.

mod expected;
mod expression;

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use arqon_compare::{Outcome, Pairs, Score, ScoreSettings, ScoredJob, Scores};
use arqon_sdk::{Client, Event};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use self::expected::{Expected, respell};
use self::expression::ExpressionScorer;
use super::inputs::Inputs;
use super::results::payload_of;
use crate::Error;

/// After this many timeouts, the remaining jobs are unjudged, so that a scorer that hangs does not take days.
const TIMEOUT_COUNT_MAX: u32 = 3;

/// Computes the score of one result, without knowing which version produced it.
pub trait Scorer: Debug + Send + Sync {
    /// `sample` has the fields `id`, `input`, `result`, `artifacts` and `expected`.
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
        if let Some(margin) = settings.not_worse_by.filter(|margin| !(0.0..f64::INFINITY).contains(margin)) {
            return Err(Error::invalid_argument(format!("--not-worse-by is {margin}, expected a number from 0")));
        }
        let scorer = match scorer {
            Some(scorer) => scorer,
            None => Arc::new(ExpressionScorer::compile(&settings.scorer, expected.is_some())?),
        };
        Ok(Self { settings, scorer, expected: expected.map(Expected::read).transpose()?.map(Arc::new) })
    }

    /// Scores `pairs`, whose jobs are in `topic`.
    pub(super) async fn run(&self, client: &Client, topic: &str, pairs: Pairs) -> Result<Score, Error> {
        let mut all = Scores::new(self.settings.clone(), self.expected.as_ref().map(|file| file.digest.clone()));
        let (mut inputs, mut timeout_count) = (Inputs::new(client, topic), 0);
        for pair in pairs {
            let (job, results) = pair.map_err(Error::failed)?;
            let Some(event) = inputs.load(job).await?.filter(|event| event.payload_reference().is_none()) else {
                all.add_unjudged(job, "retention has removed its input");
                continue;
            };
            let input = payload_of(&event);
            let value = match input.to_json() {
                Ok(value) => value,
                Err(problem) => {
                    all.add_unjudged(job, &format!("input: {problem}"));
                    continue;
                }
            };
            let ids = ids_of(&event, &value, format!("{topic}/{job}"));
            let row = self.expected.as_ref().and_then(|file| ids.iter().find_map(|id| file.row(id)));
            if self.expected.is_some() && row.is_none() {
                all.add_unlabelled();
                continue;
            }
            let mut sample = json!({ "id": ids[0], "expected": row });
            sample["input"] = value;
            let group = self.settings.by.as_ref().and_then(|field| group_of(&sample, field));
            if self.expected.is_some() {
                respell(&mut sample["expected"], &results.iter().filter_map(|result| result.to_json().ok()).collect());
            }
            match self.score_both(sample, &results, &mut timeout_count).await {
                Ok(scores) => {
                    let (id, group) = (event.job_id(), group.as_deref());
                    all.add(ScoredJob { job, id, input: &input, group, results: &results, scores });
                }
                Err(error) => all.add_unjudged(job, &error),
            }
        }
        Ok(all.finish())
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
        let first = self.score(&mut sample, old).await.map_err(|error| failed("old", error))?;
        if old == new {
            return Ok([first; 2]);
        }
        Ok([first, self.score(&mut sample, new).await.map_err(|error| failed("new", error))?])
    }

    async fn score(&self, sample: &mut Value, result: &Outcome) -> Result<f64, ScorerError> {
        sample["result"] = result.to_json().map_err(ScorerError::Failed)?;
        sample["artifacts"] = result.contents.iter().map(|content| content.to_json().unwrap_or_default()).collect();
        self.scorer.score(sample).await
    }
}

/// The names by which a file may refer to a job, in order of precedence.
fn ids_of(event: &Event, input: &Value, reference: String) -> Vec<String> {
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
