//! Why a release ends without making its version live, and the command that gets it further.

use arqon_admin::Error;
use arqon_compare::{Decision, ReasonKind};
use arqon_proto::wire::{AppPhase, AppStatus, ErrorCode, VerdictSource};

use super::{Release, ReleaseSettings, record_of};
use crate::{Judgement, Obstacle, PromoteError};

#[derive(Debug)]
pub struct Stop {
    pub error: Error,
    /// What to do, ending in a command. `None`: remove the cause, and run the release again.
    pub next: Option<String>,
    /// The command that accepts all findings, if there is one.
    pub command: Option<String>,
    /// The version was judged, and is bad.
    pub has_failed: bool,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self { has_failed: error.exact() == Some(ErrorCode::VersionRefused), error, next: None, command: None }
    }
}

impl Stop {
    pub(super) fn new(reason: impl std::fmt::Display, next: String) -> Self {
        Self { next: Some(next), ..Error::failed(reason).into() }
    }
}

fn flags(flag: &str, values: &[impl std::fmt::Display]) -> String {
    values.iter().map(|value| format!(" {flag} {value}")).collect()
}

impl Release<'_> {
    fn retry_command(&self) -> String {
        format!("{}{}", self.settings.command, if self.settings.retry { "" } else { " --retry" })
    }

    /// # Errors
    /// The version was undone or rolled back, or another release has replaced it.
    pub fn require_current(&self, app: &AppStatus) -> Result<(), Stop> {
        let Some(own) = record_of(app, &self.candidate.version).filter(|it| it.phase() != AppPhase::Live) else {
            return Ok(());
        };
        let (name, retry) = (self.candidate.name(), self.retry_command());
        let undo = app.verdict(&own.version).filter(|it| it.is_refusal() && it.source() == VerdictSource::Undo);
        if let Some(reason) = own.rolled_back.then_some(&own.reason).or(undo.map(|it| &it.reason)) {
            let next = format!("release a corrected version, or run `{retry}`");
            return Err(Stop { has_failed: true, ..Stop::new(format!("{name} was rolled back: {reason}"), next) });
        }
        if matches!(own.phase(), AppPhase::Draining | AppPhase::Retired) {
            let reason = format!("{name} was released and has since been replaced");
            return Err(Stop::new(reason, format!("to make it live again, run `{retry}`")));
        }
        Ok(())
    }

    /// The stop for a promotion that was not made.
    pub(super) fn blocked(&self, PromoteError { error, obstacle }: PromoteError) -> Stop {
        let command = &self.settings.command;
        let next = match obstacle.as_deref() {
            Some(Obstacle::Findings(judgement)) => return self.refusal(judgement),
            Some(Obstacle::MissingWorkers(queues)) => {
                format!("start the missing workers, or run `{command}{}`", flags("--remove", queues))
            }
            Some(Obstacle::UndeclaredQueues(queues)) => {
                format!("once all workers run, confirm the queues with `{command}{}`", flags("--queue", queues))
            }
            None if error.exact() == Some(ErrorCode::VersionRefused) => match self.settings.promotion.hotfix {
                Some(_) => format!("as an administrator, run `{command} --override {}`", self.candidate.name()),
                None => format!("release a corrected version, or run `{}`", self.retry_command()),
            },
            None => return error.into(),
        };
        Stop { next: Some(next), ..error.into() }
    }

    /// The stop for open findings, and for queues whose removal is not confirmed.
    pub(super) fn refusal(&self, judgement: &Judgement) -> Stop {
        let ReleaseSettings { command, file, .. } = &self.settings;
        let name = self.candidate.name();
        let decision = judgement.decision();
        let mut reasons = Vec::from_iter((decision != Decision::Pass).then(|| judgement.to_string()));
        if !self.unconfirmed.is_empty() {
            reasons.push(format!("it would leave {} without a worker", self.unconfirmed.join(", ")));
        }
        let remedy = match decision {
            Decision::Pass => "start the missing workers".to_owned(),
            Decision::Fail if judgement.open().any(|finding| finding.kind == ReasonKind::NewlyFailing) => {
                format!("release a corrected version, or repair its environment and run `{}`", self.retry_command())
            }
            Decision::Fail => "release a corrected version".to_owned(),
            _ if judgement.open().any(|finding| finding.kind == ReasonKind::BaselineNeeded) => {
                format!("set `baseline = true` in {file} and run the release again")
            }
            _ if self.candidate.compared.iter().any(|diff| diff.found.not_live_count > 0) => {
                format!(
                    "if the live version has no workers that accept replays, start some, and run `{}`",
                    self.retry_command()
                )
            }
            Decision::Inconclusive => format!("remove the cause and run `{}`", self.retry_command()),
        };
        let removals = flags("--remove", &self.unconfirmed);
        let command = judgement.to_accept().map(|names| format!("{command}{removals}{}", flags("--accept", &names)));
        let mut next = remedy;
        next.extend(command.iter().map(|command| format!("; or if this is intended, run `{command}`")));
        if self.candidate.phase == AppPhase::Canary {
            next = format!("its canary is still running, so run `arqon app undo {name}` and {next}");
        }
        let stop = Stop::new(format!("{name} is not released: {}", reasons.join("; ")), next);
        Stop { command, has_failed: decision == Decision::Fail, ..stop }
    }
}
