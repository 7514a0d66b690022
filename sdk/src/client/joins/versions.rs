//! Chooses the app version that runs a join. Unpinned, each of its jobs would be routed on its own (ADR 59).

use arqon_proto::{
    APP_VERSION_HEADER, NEEDS_HEADER, handles_schema, is_in_canary_share, key_hash, labels_in,
    wire::{QueueVersion, TopicDescription},
};

use super::{header_of, id_of};
use crate::{event::NewEvent, jobs::version_pin::VersionPin};

/// The app versions that get the new jobs of a queue.
#[derive(Default)]
pub(super) struct Versions {
    all: Vec<QueueVersion>,
    default_schema: String,
}

impl Versions {
    pub(super) fn of(queue: &TopicDescription) -> Self {
        Self {
            all: queue.app_versions.as_ref().map(|listed| listed.versions.clone()).unwrap_or_default(),
            default_schema: queue.schemas.first().map(|schema| schema.name.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The version for a join whose members go to this queue, and whose follow-up goes to `then`.
    pub(super) fn choose(&self, first: &NewEvent, follow_up: &NewEvent, then: &Self) -> VersionPin {
        let mut given = [follow_up, first].into_iter().filter_map(|job| header_of(job, APP_VERSION_HEADER));
        if let Some(name) = given.find(|name| self.has_app_of(name)) {
            return VersionPin::new(name);
        }
        let hash = key_hash(&follow_up.key)
            .or_else(|| key_hash(id_of(follow_up)?.as_bytes()))
            .unwrap_or_else(rand::random::<u64>);
        let best = self.all.iter().max_by_key(|version| {
            let preference = match version.canary_share {
                Some(share) if is_in_canary_share(share, hash) => 2,
                Some(_) => 0,
                None => 1,
            };
            (self.can_run(&version.name, first), then.can_run(&version.name, follow_up), preference)
        });
        best.map(|version| VersionPin::new(&version.name)).unwrap_or_default()
    }

    /// Pins a job of this queue, unless the queue is another app's, or only another version can run the job.
    pub(super) fn pin(&self, pin: &VersionPin, job: NewEvent) -> NewEvent {
        let Some(name) = pin.app_version().filter(|name| self.has_app_of(name)) else { return job };
        let needs_another = self.all.iter().any(|version| version.name == name)
            && !self.can_run(name, &job)
            && self.all.iter().any(|version| self.can_run(&version.name, &job));
        if needs_another { job } else { pin.apply(job) }
    }

    fn has_app_of(&self, name: &str) -> bool {
        self.all.iter().any(|version| version.name.split('@').next() == name.split('@').next())
    }

    fn can_run(&self, name: &str, job: &NewEvent) -> bool {
        let Some(version) = self.all.iter().find(|version| version.name == name) else { return false };
        let schema = if job.schema.is_empty() { &self.default_schema } else { &job.schema };
        let needs = header_of(job, NEEDS_HEADER).unwrap_or_default();
        version.worker_labels.is_empty()
            || version.worker_labels.iter().any(|labels| {
                let labels = Vec::from_iter(labels_in(labels).map(str::to_owned));
                handles_schema(&labels, schema) && labels_in(needs).all(|need| labels.iter().any(|label| label == need))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the live version has a GPU.
    fn queue(share: u32) -> Versions {
        let live = QueueVersion { name: "s@1".into(), canary_share: None, worker_labels: vec!["gpu".into()] };
        let canary = QueueVersion { name: "s@2".into(), canary_share: Some(share), worker_labels: vec![String::new()] };
        Versions { all: vec![live, canary], default_schema: String::new() }
    }

    #[test]
    fn a_canary_gets_its_share_of_joins_and_the_same_ones_again() {
        let queue = queue(250_000);
        let is_canary = |id: &u32| {
            queue.choose(&NewEvent::new(""), &NewEvent::new("").job_id(id.to_string()), &queue)
                == VersionPin::new("s@2")
        };
        let chosen = Vec::from_iter((0..1_000).filter(is_canary));
        assert!((200..300).contains(&chosen.len()), "{}", chosen.len());
        assert!(chosen.iter().all(is_canary));
    }

    #[test]
    fn a_join_goes_to_a_version_that_can_run_it() {
        let both = queue(1_000_000);
        let only_live = Versions { all: both.all[..1].to_vec(), ..queue(0) };
        let plain = NewEvent::new("");
        let gpu = plain.clone().needs(["gpu"]);
        for (first, follow_up, then, expected) in [
            (&plain, &plain, &both, "s@2"),
            (&gpu, &plain, &both, "s@1"),
            (&plain, &gpu, &both, "s@1"),
            (&plain, &plain, &only_live, "s@1"),
            (&plain, &plain.clone().pinned_to("s@0"), &both, "s@0"),
            (&plain, &plain.clone().pinned_to("other@1"), &both, "s@2"),
        ] {
            assert_eq!(both.choose(first, follow_up, then).app_version(), Some(expected));
        }
        assert_eq!(both.pin(&VersionPin::new("s@2"), gpu.clone()), gpu);
        assert_eq!(both.pin(&VersionPin::new("other@1"), plain.clone()), plain);
        assert_eq!(both.pin(&VersionPin::new("s@0"), gpu.clone()), gpu.pinned_to("s@0"));
    }
}
