//! Look-ups in the record of an app.

use crate::wire::{App, AppPhase, AppVersion, Promotion};

impl App {
    /// The record of a version.
    #[must_use]
    pub fn version(&self, version: &str) -> Option<&AppVersion> {
        self.versions.iter().find(|known| known.version == version)
    }

    /// The oldest version in `phase`.
    #[must_use]
    pub fn in_phase(&self, phase: AppPhase) -> Option<&AppVersion> {
        self.versions.iter().find(|known| known.phase() == phase)
    }
}

impl AppVersion {
    /// Its promotion on the jobs topic `topic`.
    #[must_use]
    pub fn queue(&self, topic: &str) -> Option<&Promotion> {
        self.queues.iter().find(|queue| queue.topic == topic)
    }
}

impl AppPhase {
    /// The name in output and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotPromoted => "not promoted",
            Self::Live => "live",
            Self::Canary => "canary",
            Self::Draining => "draining",
            Self::Retired => "retired",
        }
    }
}
