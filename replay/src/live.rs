//! Which recorded results a candidate is compared with: those of the version that it would replace.

use arqon_admin::{Control, Error, counted};
use arqon_compare::{ReasonKind, Summary};
use arqon_proto::wire::{self, Promotion};

use crate::list_promotions;

/// If most jobs are from other versions, fewer jobs of the live one are no evidence.
const JOB_COUNT_MIN: u64 = 10;
pub(crate) const REMEDY: &str = "let the live version run more jobs, and replay those";

/// The promotions and canaries that the token may see. Without a promotion, no version of a queue is known to be live.
#[derive(Default)]
pub(crate) struct LiveVersions(wire::ListPromotionsResponse);

impl LiveVersions {
    pub(crate) async fn list(control: &mut Control) -> Result<Self, Error> {
        match list_promotions(control, "").await {
            Err(error) if error.code() == "AUTHORIZATION_DENIED" => Ok(Self::default()),
            listed => listed.map(Self),
        }
    }

    fn last(&self, topic: &str, operator: &str) -> Option<&Promotion> {
        self.0.promotions.iter().rfind(|it| it.topic == topic && it.operator_type == operator)
    }

    /// The version of `operator` that was last promoted on the queue.
    pub(crate) fn of(&self, topic: &str, operator: &str) -> Option<&str> {
        self.last(topic, operator).map(|promotion| promotion.version.as_str())
    }

    /// Whether a replay of `topic` on the `candidate` (operator and version) compares the results of a `producer` (ID and
    /// version). A candidate that is live already is compared with the versions that it has replaced.
    pub(crate) fn is_reference(&self, topic: &str, candidate: (&str, &str), producer: (&str, &str)) -> bool {
        let (operator, new) = candidate;
        let (id, version) = producer;
        let last = self.last(topic, operator);
        if version == new || last.is_some_and(|last| last.version == version) {
            return true;
        }
        let mut aborted = self.0.canaries.iter().filter(|it| it.is_aborted()).map(wire::Canary::promotion);
        if aborted.any(|it| it.topic == topic && it.names(operator, id) && it.version == version) {
            return false;
        }
        match last {
            None => true,
            Some(last) if last.version == new => last.retires.is_empty() || last.replaces(operator, id, version),
            Some(last) if last.app.is_empty() => {
                let own = self.0.promotions.iter().filter(|it| it.topic == topic);
                Promotion::admit(&Vec::from_iter(own.cloned()), operator, id, version, true)
            }
            Some(_) => false,
        }
    }
}

/// Makes the verdict inconclusive if too little is left after `left_out` jobs of other versions.
pub(crate) fn require_results(summary: &mut Summary, left_out: usize) {
    let compared = summary.counts.selected();
    if compared < JOB_COUNT_MIN.min(left_out as u64) {
        summary.verdict.accept(ReasonKind::NothingCompared);
        let reason = format!(
            "the live version has too few results: it ran {} of the replay, and other versions ran {left_out}; {REMEDY}",
            counted(compared, "job")
        );
        summary.verdict.add(ReasonKind::NothingCompared, reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_replaced_version_is_a_reference() {
        for (app, candidate, expected) in [("shop", "4", "3"), ("shop", "3", "23"), ("", "4", "13"), ("", "3", "23")] {
            let promotion = Promotion {
                topic: "a.jobs".into(),
                operator_type: "a".into(),
                version: "3".into(),
                retires: vec!["2".into()],
                app: app.into(),
                ..Default::default()
            };
            let live = LiveVersions(wire::ListPromotionsResponse { promotions: vec![promotion], ..Default::default() });
            let references = |topic| {
                let is_reference = |version: &&str| live.is_reference(topic, ("a", candidate), ("a", version));
                String::from_iter(["1", "2", "3"].into_iter().filter(is_reference))
            };
            assert_eq!(references("a.jobs"), expected, "{app}@{candidate}");
            assert_eq!(references("b.jobs"), "123");
        }
    }
}
