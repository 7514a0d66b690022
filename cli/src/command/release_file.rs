//! The file in which a team says what a new version must show. `arqon app release` and `arqon eval run` read it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_admin::read_text;
use arqon_compare::Rules;
use arqon_proto::wire::CanaryScore;
use arqon_replay::app::ReleaseSettings;
use arqon_replay::pipeline::StepOptions;
use arqon_replay::{CanaryOptions, Check, DiffOptions, parse_filter};
use serde::Deserialize;

use super::replay::{ScoreArgs, parse_percent};
use crate::Failure;
use crate::time::parse_duration;

const DEFAULT_NAME: &str = "arqon-release.toml";
const KEYS: [&str; 10] =
    ["sample", "min_jobs", "if", "baseline", "recorded", "allow_unevaluated", "rule", "score", "canary", "step"];
const SCORE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const CANARY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ReleaseFile {
    #[serde(skip)]
    path: PathBuf,
    sample: Option<u64>,
    min_jobs: Option<u64>,
    #[serde(rename = "if")]
    pub condition: Option<String>,
    pub baseline: bool,
    recorded: Vec<String>,
    pub allow_unevaluated: bool,
    rule: Option<toml::Value>,
    score: Vec<Score>,
    canary: Option<Canary>,
    #[serde(rename = "step")]
    pub steps: BTreeMap<String, StepOptions>,
}

/// The fields are those of [`ScoreArgs`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Score {
    /// The task whose pipelines it scores. By default all that have no score of their own.
    task: Option<String>,
    expression: Option<String>,
    command: Option<String>,
    timeout: Option<String>,
    expected: Option<PathBuf>,
    by: Option<String>,
    not_worse_by: Option<f64>,
    lower_is_better: bool,
    calls: bool,
}

/// The fields are those of [`CanaryOptions`].
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Canary {
    share: String,
    min_jobs: Option<u64>,
    timeout: Option<String>,
    max_extra_failures: Option<String>,
    max_latency_ratio: Option<f64>,
    score: Option<String>,
    score_task: Option<String>,
    not_worse_by: Option<f64>,
    #[serde(default)]
    lower_is_better: bool,
}

fn queue_of(task: &str) -> String {
    format!("{}.jobs", task.strip_suffix(".jobs").unwrap_or(task))
}

impl ReleaseFile {
    /// Reads `path`, or else the default file if the working directory has one.
    pub(super) fn read(path: Option<&Path>) -> Result<Self, Failure> {
        let default = Path::new(DEFAULT_NAME);
        if path.is_none() && default.symlink_metadata().is_err() {
            return Ok(Self { path: default.to_owned(), ..Self::default() });
        }
        let path = path.unwrap_or(default);
        let text = read_text(path)?;
        Rules::parse_among(&text, &path.display().to_string(), &KEYS).map_err(Failure::usage)?;
        let file = toml::from_str(&text).map_err(|error| {
            let before = &text[..error.span().map_or(0, |span| span.start)];
            let line = before.matches('\n').count();
            let content = text.lines().nth(line).unwrap_or_default().trim();
            Failure::usage(format!("{}:{}: {content}: {}", path.display(), line + 1, error.message()))
        })?;
        let file = Self { path: path.to_owned(), ..file };
        file.parse("if", file.condition.as_deref(), parse_filter)?;
        if file.sample() == 0 || file.min_jobs.is_some_and(|count| count > file.sample()) {
            return Err(file.invalid("sample", "expected at least 1, and at least min_jobs"));
        }
        Ok(file)
    }

    pub(super) fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn invalid(&self, key: &str, problem: impl std::fmt::Display) -> Failure {
        Failure::usage(format!("{}: {key}: {problem}", self.name()))
    }

    fn parse<T, E: std::fmt::Display>(
        &self,
        key: &str,
        text: Option<&str>,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Failure> {
        text.map(parse).transpose().map_err(|problem| self.invalid(key, problem))
    }

    pub(super) fn sample(&self) -> u64 {
        self.sample.unwrap_or(ReleaseSettings::sample_default(self.baseline))
    }

    pub(super) fn recorded_queues(&self) -> Vec<String> {
        self.recorded.iter().map(|task| queue_of(task)).collect()
    }

    /// The rules, without a score.
    pub(super) fn rules(&self) -> Result<DiffOptions, Failure> {
        let rules = toml::Table::from_iter(self.rule.clone().map(|rules| ("rule".to_owned(), rules)));
        let rules = toml::to_string(&rules).map_err(|error| self.invalid("rule", error))?;
        Ok(DiffOptions { rules, rules_origin: self.name(), ..DiffOptions::default() })
    }

    /// The score of the pipelines that start at `queue`, or without one the score for all.
    pub(super) fn score(&self, queue: Option<&str>) -> Result<Option<ScoreArgs>, Failure> {
        let own = Vec::from_iter(self.score.iter().filter(|it| it.task.as_deref().map(queue_of).as_deref() == queue));
        let score = match own[..] {
            [] if queue.is_some() => return self.score(None),
            [] => return Ok(None),
            [score] => score,
            _ => return Err(self.invalid("score", "a pipeline has one score; give each entry another `task`")),
        };
        if score.expression.is_some() == score.command.is_some() {
            return Err(self.invalid("score", "expected either `expression` or `command`"));
        }
        Ok(Some(ScoreArgs {
            score: score.expression.clone(),
            score_command: score.command.clone(),
            score_timeout: self
                .parse("score.timeout", score.timeout.as_deref(), parse_duration)?
                .unwrap_or(SCORE_TIMEOUT_DEFAULT),
            expected: score.expected.as_ref().map(|name| self.path.parent().unwrap_or(Path::new("")).join(name)),
            score_by: score.by.clone(),
            not_worse_by: score.not_worse_by,
            lower_is_better: score.lower_is_better,
            score_calls: score.calls && score.command.is_some(),
        }))
    }

    fn check(&self, queue: Option<&str>) -> Result<Check, Failure> {
        let score = self.score(queue)?.map(|score| score.scoring()).transpose();
        let score = score.map_err(|failure| failure.at(self.name()))?.flatten();
        Ok(Check {
            diff: DiffOptions { score, ..self.rules()? },
            condition: self.condition.clone(),
            min_jobs: self.min_jobs,
        })
    }

    /// The default check, and those of the queues that have a score.
    pub(super) fn checks(&self) -> Result<(Check, BTreeMap<String, Check>), Failure> {
        let mut by_queue = BTreeMap::new();
        for queue in self.score.iter().filter_map(|score| score.task.as_deref().map(queue_of)) {
            by_queue.insert(queue.clone(), self.check(Some(&queue))?);
        }
        Ok((self.check(None)?, by_queue))
    }

    pub(super) fn canary(&self) -> Result<Option<CanaryOptions>, Failure> {
        let Some(canary) = &self.canary else { return Ok(None) };
        let share = self.parse("canary.share", Some(&canary.share), parse_percent)?.filter(|it| 0.0 < *it && *it < 1.0);
        let score = canary.score.clone().map(|expression| CanaryScore {
            expression,
            lower_is_better: canary.lower_is_better,
            topic: canary.score_task.as_deref().map(queue_of).unwrap_or_default(),
            ..Default::default()
        });
        Ok(Some(CanaryOptions {
            share: share.ok_or_else(|| self.invalid("canary.share", "expected more than 0% and less than 100%"))?,
            max_extra_failures: self.parse(
                "canary.max_extra_failures",
                canary.max_extra_failures.as_deref(),
                parse_percent,
            )?,
            max_latency_ratio: canary.max_latency_ratio,
            min_jobs: canary.min_jobs,
            score,
            not_worse_by: canary.not_worse_by,
            ..CanaryOptions::default()
        }))
    }

    pub(super) fn canary_timeout(&self) -> Result<Duration, Failure> {
        let text = self.canary.as_ref().and_then(|canary| canary.timeout.as_deref());
        Ok(self.parse("canary.timeout", text, parse_duration)?.unwrap_or(CANARY_TIMEOUT_DEFAULT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ReleaseFile, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let file = ReleaseFile::read(Some(file.path()))?;
        file.checks().and(file.canary()).and(file.canary_timeout())?;
        Ok(file)
    }

    #[test]
    fn a_task_has_its_own_score_or_the_general_one() {
        let text = "\u{feff}sample = 9\r\n[[rule]]\r\nschema = '*'\r\ntolerance = [{ path = '**', absolute = 1e-9 }]\r\n\
                    [[score]]\r\nexpression = 'result.a'\r\n[[score]]\r\ntask = 'b'\r\nexpression = 'result.b'\r\n";
        let file = read(text).unwrap();
        assert_eq!(file.sample(), 9);
        assert_ne!(file.rules().unwrap().parse_rules().unwrap(), Rules::default());
        assert_eq!(file.score(Some("a.jobs")).unwrap().unwrap().score.unwrap(), "result.a");
        assert_eq!(file.score(Some("b.jobs")).unwrap().unwrap().score.unwrap(), "result.b");
    }

    #[test]
    fn a_mistake_is_named_with_its_key() {
        for (text, expected) in [
            ("sampel = 9", "sampel"),
            ("\nsample = -1", ":2: sample = -1"),
            ("sample = 5\nmin_jobs = 10", "sample: expected at least 1, and at least min_jobs"),
            ("if = 'data.changed <'", "if: "),
            ("[[rule]]\nschema = '*'\nignore = ['(call mail).to']", "schema = \"call:NAME\""),
            ("[[score]]\nnot_worse_by = 1.0", "either `expression` or `command`"),
            ("[canary]\nshare = '10'", "canary.share"),
            ("[step.ask]\nmax_call = 3", "unknown field `max_call`"),
            ("[canary]\nshare = '100%'", "canary.share"),
            ("[canary]\nshare = '5%'\nsample = 9", "unknown field `sample`"),
        ] {
            let message = read(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }
}
