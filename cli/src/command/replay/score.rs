//! The scoring arguments of `arqon replay diff` and `promote`. Only these, and the same settings in a release file, can
//! make a comparison run a command.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use arqon_compare::ScoreSettings;
use arqon_replay::{Scorer, ScorerError, Scoring};
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::Failure;

/// The bytes that are kept of each output of a command.
const OUTPUT_SIZE_MAX: u64 = 64 << 10;

/// How to score the results.
#[derive(Clone, Debug, clap::Args)]
pub struct ScoreArgs {
    /// Score each result with a CEL expression over input, result, calls and expected, e.g. 'result.label == expected.label'
    #[arg(long, value_name = "EXPRESSION", group = "scorer", allow_hyphen_values = true)]
    pub(crate) score: Option<String>,
    /// Score each result with a shell command, which reads one JSON object and prints a number, true or false
    #[arg(long, value_name = "COMMAND", group = "scorer")]
    pub(crate) score_command: Option<String>,
    /// Time limit for each run of --score-command
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    pub(crate) score_timeout: Duration,
    /// CSV or JSON Lines file of expected values, with the column job_id or id
    #[arg(long, value_name = "FILE", requires = "scorer")]
    pub(crate) expected: Option<PathBuf>,
    /// Break the score down by this field of the input, or by expected.COLUMN
    #[arg(long, value_name = "FIELD", requires = "scorer")]
    pub(crate) score_by: Option<String>,
    /// Accept changed results if the 95% confidence interval shows that the mean score is not worse by more than X
    #[arg(long, value_name = "X", requires = "scorer", allow_negative_numbers = true)]
    pub(crate) not_worse_by: Option<f64>,
    /// The score is an error or a cost
    #[arg(long, requires = "scorer")]
    pub(crate) lower_is_better: bool,
    /// Declare that --score-command also scores the calls, so that --not-worse-by also accepts changed calls
    #[arg(long, requires = "score_command")]
    pub(crate) score_calls: bool,
}

impl ScoreArgs {
    /// # Errors
    /// An argument or the file of expected values is invalid.
    pub(crate) fn scoring(&self) -> Result<Option<Scoring>, Failure> {
        let scoring =
            self.scorer().map(|(settings, command)| Scoring::new(settings, command, self.expected.as_deref()));
        Ok(scoring.transpose()?)
    }

    /// As [`Self::scoring`], for an evaluation set, which may have its own expected values.
    pub(crate) fn scoring_for_set(&self) -> Result<Option<Scoring>, Failure> {
        let scoring =
            self.scorer().map(|(settings, command)| Scoring::for_set(settings, command, self.expected.as_deref()));
        Ok(scoring.transpose()?)
    }

    fn scorer(&self) -> Option<(ScoreSettings, Option<Arc<dyn Scorer>>)> {
        let (scorer, command): (_, Option<Arc<dyn Scorer>>) = match (self.score.clone(), self.score_command.clone()) {
            (Some(expression), _) => (expression, None),
            (_, Some(script)) => {
                (format!("command: {script}"), Some(Arc::new(CommandScorer { script, timeout: self.score_timeout })))
            }
            (None, None) => return None,
        };
        let Self { not_worse_by, lower_is_better, score_calls: covers_calls, .. } = *self;
        let settings = ScoreSettings { scorer, by: self.score_by.clone(), not_worse_by, lower_is_better, covers_calls };
        Some((settings, command))
    }
}

/// Runs a command for each result, so that no score can be attributed to another job.
#[derive(Debug)]
struct CommandScorer {
    script: String,
    timeout: Duration,
}

impl CommandScorer {
    async fn run(&self, sample: &Value) -> io::Result<f64> {
        // It leads the command's process group, and kills that group when its input closes: after the run, on a
        // timeout, and when this process ends for any reason.
        let watchdog = shell("read -r _; kill -KILL 0", 0).spawn()?;
        let group = watchdog.id().ok_or(io::ErrorKind::NotFound)?;
        let mut child = shell(&self.script, group.cast_signed()).spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take();
        let errors = child.stderr.take();
        let write = async {
            if let Some(mut input) = input {
                let _may_not_be_read = input.write_all(format!("{sample}\n").as_bytes()).await;
            }
        };
        let ((), output, errors, status) = tokio::join!(write, read(output), read(errors), child.wait());
        let output = output?;
        let status = status?;
        if !status.success() {
            let errors = errors?;
            let last = errors.lines().last().map(|line| format!(": {line}")).unwrap_or_default();
            return Err(io::Error::other(format!("the command failed ({status}){last}")));
        }
        let score = output.to_lowercase().parse::<bool>().map(f64::from).or_else(|_| output.parse());
        score.map_err(|_| io::Error::other(format!("the command printed {output:?}, expected a number, true or false")))
    }
}

impl Scorer for CommandScorer {
    fn score<'a>(&'a self, sample: &'a Value) -> BoxFuture<'a, Result<f64, ScorerError>> {
        Box::pin(async {
            let ran = tokio::time::timeout(self.timeout, self.run(sample)).await.map_err(|_| ScorerError::TimedOut)?;
            ran.map_err(|error| ScorerError::Failed(error.to_string()))
        })
    }
}

fn shell(script: &str, process_group: i32) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).process_group(process_group);
    command.env_remove("ARQON_TOKEN").env_remove("ARQONBUS_TOKEN").env_remove("ARQON_TOKEN_FILE");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Reads to the end, and returns the start.
async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut stream = stream.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut bytes = Vec::new();
    (&mut stream).take(OUTPUT_SIZE_MAX).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
