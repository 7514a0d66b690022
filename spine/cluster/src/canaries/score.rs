//! Validates a canary's score, and limits it to the results that its author may read.

use arqon_expressions::Score;
use arqon_proto::{
    Need, Permission, Session,
    wire::{Canary, CanaryScore},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};
use arqon_spine_metadata::MetadataState;

/// The score to store for a canary of the queues `topics`. `running` has its records if it has already started.
///
/// # Errors
/// VALIDATION_ERROR: the score is invalid, or not that of the running canary. AUTHORIZATION_DENIED; UPGRADE_UNFINISHED.
pub fn checked_score(
    state: &MetadataState,
    session: &Session,
    asked: Option<CanaryScore>,
    topics: &[&str],
    running: Option<&[&Canary]>,
) -> Result<Option<CanaryScore>, Error> {
    let known = running.unwrap_or_default().iter().find_map(|canary| canary.score.clone());
    let Some(mut score) = asked else { return Ok(known) };
    Score::compile(&score.expression).map_err(|problem| invalid("score", problem))?;
    if score.topic.is_empty() && topics.len() == 1 {
        score.topic = topics[0].to_owned();
    }
    if !topics.contains(&score.topic.as_str()) {
        let names = topics.join(", ");
        return Err(invalid("score", format!("--canary-score-queue must name one of the canary's queues: {names}")));
    }
    if running.is_some() {
        let same = known.filter(|known| *known == CanaryScore { readable: known.readable.clone(), ..score });
        let message = "a running canary cannot get another score; undo it, and start it again with --retry";
        return same.map(Some).ok_or_else(|| invalid("score", message));
    }
    let jobs = state.topic(&session.tenant, &score.topic).ok_or_else(|| not_found("topic", &score.topic))?;
    let results = jobs.config.results_topic.as_str();
    score.readable = read_permissions(session);
    if !may_read(&score, results) {
        let message = format!("a score reads results, and {}", Need::Read(results).refusal(results));
        return Err(error(ErrorKind::Denied, message).about(results));
    }
    Ok(Some(score))
}

/// Checks that a canary's score, and the limit for it, can take effect.
pub fn check_score_applies(canary: &Canary) -> Result<(), Error> {
    if canary.score.is_none() && canary.limits.is_some_and(|limits| limits.score_loss.is_some()) {
        return Err(invalid("score_loss", "--canary-not-worse-by needs a canary that starts with --canary-score"));
    }
    if let Some(score) = canary.own_score().filter(|_| canary.pools.is_empty()) {
        let message = format!("{} has no old version to compare scores with; score another queue", score.topic);
        return Err(invalid("score", message));
    }
    Ok(())
}

fn read_permissions(session: &Session) -> Vec<String> {
    if session.admin {
        return vec!["read:*".to_owned()];
    }
    let all = session.permissions.iter().map(Permission::to_string);
    all.filter(|text| text.starts_with("read:") || text.starts_with("subscribe:")).collect()
}

/// Whether the token that set `score` could read `topic`. A pipeline can end in any queue.
pub(super) fn may_read(score: &CanaryScore, topic: &str) -> bool {
    let permissions = score.readable.iter().filter_map(|text| Permission::parse(text)).collect();
    Need::Read(topic).is_met_by(&Session { permissions, ..Default::default() })
}
