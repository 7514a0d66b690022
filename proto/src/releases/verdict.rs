//! The verdict on a version, and what ends a refusal.

use crate::wire::{AppStatus, Promotion, VerdictOutcome, VerdictSource, VersionVerdict};

impl VersionVerdict {
    /// An empty verdict on a version of an app.
    #[must_use]
    pub fn of_app(app: &str, version: &str) -> Self {
        Self { app: app.to_owned(), version: version.to_owned(), ..Self::default() }
    }

    /// An empty verdict on the version that `promotion` promotes.
    #[must_use]
    pub fn of_promotion(promotion: &Promotion) -> Self {
        let Promotion { app, operator_type, topic, version, .. } = promotion;
        let operator_type = if app.is_empty() { operator_type.clone() } else { String::new() };
        Self { operator_type, topic: topic.clone(), ..Self::of_app(app, version) }
    }

    /// Whether both are for the same app, or the same operator on the same queue.
    #[must_use]
    pub fn has_same_owner(&self, other: &Self) -> bool {
        self.app == other.app
            && (!self.app.is_empty() || (self.operator_type == other.operator_type && self.topic == other.topic))
    }

    /// Whether both are for the same version of the same app or operator.
    #[must_use]
    pub fn has_same_version(&self, other: &Self) -> bool {
        self.version == other.version && self.has_same_owner(other)
    }

    /// `APP@VERSION` or `TYPE@VERSION`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}@{}", if self.app.is_empty() { &self.operator_type } else { &self.app }, self.version)
    }

    /// Whether the version cannot be promoted.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.outcome() == VerdictOutcome::Refused
    }

    /// Whether the check behind this verdict is at least as thorough as that behind `other`.
    #[must_use]
    pub fn outweighs(&self, other: &Self) -> bool {
        match self.source() {
            VerdictSource::Promotion => other.source() == self.source() && self.job_count >= other.job_count,
            VerdictSource::Release => self.job_count > 0 || other.job_count == 0,
            VerdictSource::Undo => true,
        }
    }

    /// Why a refused version cannot be promoted, with the remedies.
    #[must_use]
    pub fn refusal(&self) -> String {
        let name = self.name();
        let reason = if self.reason.is_empty() { String::new() } else { format!(" ({})", self.reason) };
        let promotion = format!("a promotion passes on at least {} jobs", self.job_count);
        let release = format!("`arqon app release {name} --retry` passes");
        let remedy = match (self.app.is_empty(), self.source()) {
            (true, _) => promotion,
            (false, VerdictSource::Promotion) => format!("{release}, {promotion}"),
            (false, _) => release,
        };
        format!(
            "{name} was refused{reason}; it stays refused until {remedy}, or an administrator adds `--override {name}`"
        )
    }
}

impl VerdictOutcome {
    /// The name in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Passed => "passed",
            Self::Refused => "refused",
            Self::Hotfix => "hotfix",
            Self::Overridden => "overridden",
        }
    }
}

impl VerdictSource {
    /// The name in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Promotion => "promotion",
            Self::Release => "release",
            Self::Undo => "undo",
        }
    }
}

impl AppStatus {
    /// The last verdict on a version.
    #[must_use]
    pub fn verdict(&self, version: &str) -> Option<&VersionVerdict> {
        self.verdicts.iter().find(|verdict| verdict.version == version)
    }
}
