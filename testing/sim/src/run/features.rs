//! The combination of features that a run draws from its seed.

use super::{Run, Settings};
use crate::{
    found,
    random::Random,
    workload::{queue_checks::Queue, quotas::Quotas},
};

/// The features that `--basic` does not draw.
#[derive(Clone, Copy, Debug)]
pub(super) struct Features {
    pub backlog: bool,
    pub rig: bool,
    pub archive: bool,
    pub restore: bool,
    pub quotas: Quotas,
    pub changes_settings: bool,
    pub reshape: bool,
}

impl Features {
    /// Forcing one feature does not change which others are drawn.
    pub fn draw(settings: &Settings) -> Self {
        let mut random = Random::new(!settings.seed);
        let mut percent = |percent| random.percent(percent) && !settings.basic;
        let restore = (percent(15) && !settings.changes_settings && !settings.reshape) || settings.restore;
        // It adds and removes nodes, which would change a run whose nodes or faults are given or recorded.
        let may_reshape = settings.kinds.is_none()
            && settings.node_count.is_none()
            && found::all().iter().all(|found| found.seed != settings.seed);
        Self {
            backlog: percent(15) || settings.queues,
            rig: percent(20) || settings.rigs,
            archive: percent(20) || settings.archive || restore,
            restore,
            quotas: Quotas { publish_rate: percent(15), running_jobs: percent(20), stored_bytes: percent(15) },
            // A restore undoes the changes since its backup.
            changes_settings: (percent(25) || settings.changes_settings) && !restore,
            reshape: (percent(15) && may_reshape && !restore) || settings.reshape,
        }
    }
}

impl Run {
    /// Names the run's features, and each queue's options and settings.
    pub(super) fn feature_names(&self) -> Vec<String> {
        let Features { archive, restore, quotas, .. } = self.features;
        let all = [
            ("circuit", self.has_circuit),
            ("group", self.seen.is_some()),
            ("archive", archive),
            ("restore", restore),
            ("publish-rate-quota", quotas.publish_rate),
            ("running-jobs-quota", quotas.running_jobs),
            ("stored-bytes-quota", quotas.stored_bytes),
        ];
        let names = all.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.to_owned());
        names.chain(self.queues.iter().map(Queue::description)).collect()
    }
}
