//! Retention holds: queue groups, circuit edges, jobs and artifacts that keep retention from passing an offset.

use std::sync::Arc;

use arqon_proto::{Offset, TopicClass, wire};

use super::ArtifactRetention;
use crate::partition::{Replica, replay::Replay};

/// A retention hold. It keeps records regardless of the age and size limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub kind: Kind,
    /// Name of the holder, within its kind.
    pub name: String,
    /// Records before this offset are not needed.
    pub floor: Offset,
}

/// The kind of retention hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A queue group, which needs every job from its first unsettled one on.
    Queue,
    /// An edge of a circuit, which derives from every event from its cursor on.
    Edge,
    /// Scheduled jobs, and withdrawn jobs whose result has not been written yet.
    Scheduled,
    /// Artifacts that jobs or results reference, or may still reference.
    Artifacts,
    /// Jobs that no group has seen yet. They block only size retention; age retention and trims can drop them.
    Unworked,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Edge => "edge",
            Self::Scheduled => "scheduled",
            Self::Artifacts => "artifacts",
            Self::Unworked => "unworked",
        }
    }
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.kind {
            Kind::Queue => {
                write!(f, "queue group {:?}, which has settled its jobs to offset {}", self.name, self.floor)
            }
            Kind::Edge => write!(f, "edge {:?} of a circuit, which has derived to offset {}", self.name, self.floor),
            Kind::Scheduled => write!(f, "jobs from offset {} on that wait for their time", self.floor),
            Kind::Artifacts => {
                write!(
                    f,
                    "artifacts from offset {} on that jobs of {:?} or their results may name",
                    self.floor, self.name
                )
            }
            Kind::Unworked => write!(f, "jobs from offset {} on that nobody has worked on", self.floor),
        }
    }
}

impl Holder {
    /// Tells the administrator how to release the hold.
    pub(super) fn remedy(&self, topic: &str) -> String {
        match self.kind {
            Kind::Queue => format!("`arqon group delete {topic} {}` gives the group up", self.name),
            Kind::Edge => {
                let circuit = self.name.split('/').next().unwrap_or_default();
                format!(
                    "`arqon circuit describe {circuit}` tells what holds it up, `arqon circuit delete {circuit}` gives it up"
                )
            }
            Kind::Scheduled => format!("they are most of what {topic} has: give it a higher limit"),
            Kind::Artifacts => format!(
                "they go a day after they were put, and when the jobs and results have gone that name them: keep those of {} for \
                 a shorter time, or give {topic} a higher limit",
                self.name
            ),
            Kind::Unworked => format!(
                "start a worker, drop some with `arqon topic trim {topic}`, or all that come to be too many with `arqon \
                 topic alter {topic} --unworked-jobs drop`"
            ),
        }
    }
}

/// Collects the retention holds of a partition.
pub(crate) struct Holds {
    replica: Arc<Replica>,
    pub artifacts: Arc<ArtifactRetention>,
}

impl Holds {
    pub(crate) fn new(replica: Arc<Replica>, artifacts: Arc<ArtifactRetention>) -> Self {
        Self { replica, artifacts }
    }

    /// All retention holds on this partition, except those of replays.
    fn all(&self) -> Vec<Holder> {
        let shared = self.replica.machine.lock();
        let queue = |(group, queue): (&str, &crate::state::Queue)| Holder {
            kind: Kind::Queue,
            name: group.to_owned(),
            floor: Offset(queue.floor()),
        };
        let edge = |(_, edge): (u64, &crate::state::Edge)| Holder {
            kind: Kind::Edge,
            name: format!("{}/{}", edge.definition().circuit, edge.definition().edge),
            floor: Offset(edge.cursor()),
        };
        // Replays have a separate mechanism: see `of_replays`.
        let live = shared.state.live_queues();
        let mut holders: Vec<_> = live.map(queue).collect();
        let is_unworked = holders.is_empty();
        holders.extend(shared.state.edges().iter().map(edge));
        let scheduled = shared.state.jobs().floor().map(Offset);
        holders.extend(scheduled.map(|floor| Holder { kind: Kind::Scheduled, name: String::new(), floor }));
        drop(shared);
        let artifacts = |floor| Holder { kind: Kind::Artifacts, name: self.replica.topic.artifacts_of.clone(), floor };
        holders.extend(self.artifacts.floor().map(artifacts));
        let settings = self.replica.settings();
        if is_unworked
            && self.replica.class == TopicClass::Jobs
            && settings.keeps_unworked
            && settings.retention_bytes > 0
        {
            holders.push(Holder { kind: Kind::Unworked, name: String::new(), floor: self.replica.log_start() });
        }
        holders
    }

    /// The hold with the lowest floor.
    pub(super) fn lowest(&self) -> Option<Holder> {
        self.all().into_iter().min_by_key(|holder| holder.floor)
    }

    /// The hold with the lowest floor among those that also block age retention and trims.
    pub(super) fn lowest_strict(&self) -> Option<Holder> {
        self.all().into_iter().filter(|holder| holder.kind != Kind::Unworked).min_by_key(|holder| holder.floor)
    }

    /// Whether size retention may run, that is, there is no [`Kind::Unworked`] hold.
    pub(super) fn allow_size_retention(&self) -> bool {
        self.all().iter().all(|holder| holder.kind != Kind::Unworked)
    }

    /// The first offset that each replay still needs.
    pub(super) fn of_replays(&self) -> Vec<(Replay, Offset)> {
        let replays = self.replica.replays.borrow().running.clone();
        let shared = self.replica.machine.lock();
        let hold = |state: &Arc<wire::ReplayState>| {
            let replay = Replay::new(state, self.replica.partition.0)?;
            let floor = shared.state.queue(&replay.group).map_or(replay.first, |queue| queue.floor());
            (floor < replay.end).then_some((replay, Offset(floor)))
        };
        replays.iter().filter_map(hold).collect()
    }

    pub(crate) fn statuses(&self, committed: u64) -> Vec<wire::RetentionHolder> {
        let log = self.replica.group.log();
        let status = |kind: &str, name: String, floor: Offset| wire::RetentionHolder {
            kind: kind.to_owned(),
            floor: floor.0,
            records: committed.saturating_sub(floor.0),
            size: if floor.0 < committed { log.size_from(floor) } else { 0 },
            name,
        };
        let holds_any = |holder: &Holder| holder.kind != Kind::Unworked || holder.floor.0 < committed;
        let holders = self.all().into_iter().filter(holds_any);
        let replays = self.of_replays().into_iter();
        let replays = replays
            .map(|(replay, floor)| status("replay", replay.spec().name.clone(), floor.max(self.replica.log_start())));
        holders.map(|holder| status(holder.kind.name(), holder.name, holder.floor)).chain(replays).collect()
    }
}
