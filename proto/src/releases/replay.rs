//! Rules derived from replay and promotion settings.

use crate::wire::{
    Canary, CanaryLimits, CanaryPhase, CanaryScore, OperatorRegistration, OutcomeCounts, Promotion, ReplaySkips,
    ReplaySpec,
};

impl OperatorRegistration {
    /// Whether `name` is its type or its id.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.operator_type == name || self.operator_id == name
    }
}

impl Promotion {
    /// Whether it applies to the operator with this type and id.
    #[must_use]
    pub fn names(&self, operator_type: &str, operator_id: &str) -> bool {
        self.operator_type == operator_type || (self.matches_id && self.operator_type == operator_id)
    }

    /// The promoted version, as `TYPE@VERSION`.
    #[must_use]
    pub fn operator(&self) -> String {
        format!("{}@{}", self.operator_type, self.version)
    }

    /// Whether both promote and retire the same versions.
    #[must_use]
    pub fn has_effect_of(&self, other: &Self) -> bool {
        (&self.version, &self.retires, self.matches_id) == (&other.version, &other.retires, other.matches_id)
            && self.retired_operators == other.retired_operators
    }

    /// Whether it retires this version of an operator.
    #[must_use]
    pub fn replaces(&self, operator_type: &str, operator_id: &str, version: &str) -> bool {
        !Self::admit(std::slice::from_ref(self), operator_type, operator_id, version, true)
    }

    /// Whether an operator gets live jobs after `promotions`, oldest first. `at_first` is the answer without any.
    #[must_use]
    pub fn admit(promotions: &[Self], operator_type: &str, operator_id: &str, version: &str, at_first: bool) -> bool {
        promotions.iter().fold(at_first, |is_admitted, promotion| {
            let is_named = promotion.names(operator_type, operator_id);
            let is_retired = (is_named && promotion.retires.iter().any(|retired| retired == version))
                || promotion
                    .retired_operators
                    .iter()
                    .any(|one| one.operator_id == operator_id && one.version == version);
            (is_admitted && !is_retired) || (is_named && promotion.version == version)
        })
    }
}

impl Canary {
    /// The share that stands for all jobs.
    pub const SHARE_ALL: u32 = 1_000_000;

    /// The promotion that is on trial.
    #[must_use]
    pub fn promotion(&self) -> &Promotion {
        static NONE: std::sync::LazyLock<Promotion> = std::sync::LazyLock::new(Promotion::default);
        self.promotion.as_ref().unwrap_or(&NONE)
    }

    /// Whether it has the topic, operator and version of `promotion`.
    #[must_use]
    pub fn is_for(&self, promotion: &Promotion) -> bool {
        let own = self.promotion();
        own.topic == promotion.topic && own.operator_type == promotion.operator_type && own.version == promotion.version
    }

    /// Its score, unless that is for another queue of its app.
    #[must_use]
    pub fn own_score(&self) -> Option<&CanaryScore> {
        self.score.as_ref().filter(|score| score.topic == self.promotion().topic)
    }

    /// The versions that it is compared with. Without any, it is compared with the workers that have no version.
    #[must_use]
    pub fn old_versions(&self) -> &[String] {
        if self.baseline.is_empty() { &self.promotion().retires } else { std::slice::from_ref(&self.baseline) }
    }

    /// Whether its version gets its share of the jobs.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.phase() == CanaryPhase::Running
    }

    /// Whether it was rolled back or undone, so that its version gets no live jobs.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        matches!(self.phase(), CanaryPhase::RolledBack | CanaryPhase::Undone)
    }

    /// Why the version of an aborted canary gets no live jobs and cannot be promoted, with the remedy.
    #[must_use]
    pub fn refusal(&self) -> String {
        let operator = self.promotion().operator();
        let topic = &self.promotion().topic;
        let reason = &self.reason;
        let Promotion { app, version, .. } = self.promotion();
        let command =
            if app.is_empty() { "replay promote REPLAY".to_owned() } else { format!("app promote {app}@{version}") };
        format!(
            "the canary of {operator} on {topic} was rolled back: {reason}; to try this version again, run \
             `arqon {command} --canary SHARE --retry`"
        )
    }
}

impl CanaryLimits {
    /// How much worse than the old version's its mean score may be.
    #[must_use]
    pub fn not_worse_by(&self) -> f64 {
        f64::from(self.score_loss.unwrap_or(50_000)) / 1e6
    }
}

impl OutcomeCounts {
    /// Counts a pipeline that has ended. Its score is in millionths.
    pub fn add(&mut self, has_failed: bool, score: Option<u32>) {
        if has_failed {
            self.failed += 1;
        } else {
            self.succeeded += 1;
            self.scored += u64::from(score.is_some());
            self.score_sum += u64::from(score.unwrap_or(0));
        }
    }

    /// `None` if no result was scored.
    #[must_use]
    pub fn mean_score(&self) -> Option<f64> {
        (self.scored > 0).then(|| self.score_sum as f64 / 1e6 / self.scored as f64)
    }

    /// The mean score for people, with the results that it covers and lacks.
    #[must_use]
    pub fn score_text(&self) -> String {
        let scored = self.scored;
        let mean = self.mean_score().map_or_else(|| "unknown".to_owned(), |it| format!("{it:.3} in {scored} results"));
        match self.succeeded.saturating_sub(scored) {
            0 => mean,
            count => format!("{mean} ({count} results could not be scored)"),
        }
    }
}

impl ReplaySkips {
    /// Adds the counts of `other`.
    pub fn include(&mut self, other: &Self) {
        self.filter_errors = self.filter_errors.saturating_add(other.filter_errors);
        self.unmet_needs = self.unmet_needs.saturating_add(other.unmet_needs);
        self.retried = self.retried.saturating_add(other.retried);
        if self.needs.is_empty() {
            self.needs.clone_from(&other.needs);
        }
    }
}

impl crate::wire::WorkerLabels {
    /// Whether they include all of `needs`, as in a job's stamp.
    #[must_use]
    pub fn meet(&self, needs: &str) -> bool {
        crate::labels_in(needs).all(|need| self.labels.iter().any(|label| label == need))
    }
}

impl crate::wire::ReplayDriver {
    /// How long after a driver's last renewal another one may take over.
    pub const LEASE_MS: u64 = 10_000;
}

impl ReplaySpec {
    /// Whether it is a pipeline replay, which a client drives and which delivers no jobs itself.
    #[must_use]
    pub fn is_pipeline(&self) -> bool {
        !self.pipeline.is_empty()
    }

    /// Whether it delivers the jobs that the driver of a pipeline replay feeds to it.
    #[must_use]
    pub fn is_child(&self) -> bool {
        !self.parent.is_empty()
    }

    /// Whether the job is in the replay's sample. Deterministic.
    #[must_use]
    pub fn is_sampled(&self, partition: u32, offset: u64) -> bool {
        // Hash the position, so that adjacent offsets are sampled independently.
        let mixed = (offset ^ (u64::from(partition) << 40)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
        self.sample == 0 || mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 1_000_000 < u64::from(self.sample)
    }

    /// Whether its jobs go to the operator with this type, id and version.
    #[must_use]
    pub fn is_for(&self, operator_type: &str, operator_id: &str, version: &str) -> bool {
        let is_named = self.operator_type == operator_type || (self.matches_id && self.operator_type == operator_id);
        is_named && self.version == version
    }

    /// A partition's share of the job limit, if there is one. The shares of partitions with jobs sum to the limit.
    #[must_use]
    pub fn job_count_max_of(&self, partition: u32) -> Option<u64> {
        let with_jobs = || self.ranges.iter().filter(|range| range.first < range.end);
        let count = with_jobs().count().max(1);
        let rank = with_jobs().filter(|range| range.partition < partition).count();
        let each = self.job_count_max / count as u64;
        let rest = self.job_count_max % count as u64;
        (self.job_count_max > 0).then(|| each + u64::from((rank as u64) < rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ReplayRange;

    #[test]
    fn a_limit_is_divided_and_never_rounded_up() {
        let ranges = [(0, 9), (1, 0), (2, 9), (3, 9)].map(|(partition, end)| ReplayRange { partition, first: 0, end });
        let shares = |job_count_max| {
            let spec = ReplaySpec { ranges: ranges.to_vec(), job_count_max, ..Default::default() };
            [0, 2, 3].map(|partition| spec.job_count_max_of(partition))
        };
        assert_eq!([shares(1), shares(8)], [[1, 0, 0].map(Some), [3, 3, 2].map(Some)]);
        assert_eq!(shares(0), [None; 3]);
    }
}
