//! Retention holds: queue groups, circuit edges, jobs and artifacts that keep retention from passing an offset.
//!
//! Replays also hold records, but only up to a size limit, so they are listed separately ([`Holds::replay_holds`]).

use std::{sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{Offset, TopicClass, wire};
use arqon_spine_core::replay_state::{has_ended, replay_spec};
use tokio::time::Instant;

use crate::jobs::{artifacts::ArtifactRetention, join_holds::JoinHolds, pipeline_holds::PipelineHolds};
use crate::{
    Replica,
    queue::{open_dead_letters, questions},
    replay::Replay,
};

/// How long after its end a replay holds the results and inputs that its comparison reads.
const COMPARISON_PERIOD_MS: u64 = 60 * 60 * 1000;

/// A backup that makes no request for this long has been abandoned.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// A retention hold. It keeps records past the age and size limits, except as its kind says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hold {
    pub kind: HoldKind,
    /// Name of the group, edge or topic that owns the hold.
    pub name: String,
    /// Records before this offset are not needed.
    pub floor: Offset,
}

/// The kind of retention hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HoldKind {
    /// A queue group, which needs every job from its first unsettled one on.
    Queue,
    /// An edge of a circuit, which derives from every event from its cursor on.
    Edge,
    /// Scheduled jobs, and withdrawn jobs whose result has not been written yet.
    Scheduled,
    /// Open questions.
    Questions,
    /// Artifacts that jobs or results reference, or may still reference.
    Artifacts,
    /// Jobs in a partition that has no queue group yet (*unworked*, as in `--unworked-jobs`). Trims can drop them,
    /// and so can age retention unless it is strict.
    Unworked,
    /// Open dead letters. Trims can drop them. They never fill their topic, because that would block their queue.
    DeadLetters,
}

impl HoldKind {
    fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Edge => "edge",
            Self::Scheduled => "scheduled",
            Self::Questions => "questions",
            Self::Artifacts => "artifacts",
            Self::Unworked => "unworked",
            Self::DeadLetters => "dead-letters",
        }
    }
}

impl std::fmt::Display for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.kind {
            HoldKind::Queue => {
                write!(f, "queue group {:?}, which has settled its jobs up to offset {}", self.name, self.floor)
            }
            HoldKind::Edge => {
                write!(f, "circuit edge {:?}, which has processed events up to offset {}", self.name, self.floor)
            }
            HoldKind::Scheduled => write!(f, "scheduled jobs starting at offset {}", self.floor),
            HoldKind::Questions => write!(f, "open questions starting at offset {}", self.floor),
            HoldKind::Artifacts => {
                write!(
                    f,
                    "artifacts starting at offset {} that jobs in {:?} or their results may reference",
                    self.floor, self.name
                )
            }
            HoldKind::DeadLetters => write!(f, "open dead letters starting at offset {}", self.floor),
            HoldKind::Unworked => write!(f, "jobs starting at offset {} that no worker has received", self.floor),
        }
    }
}

impl Hold {
    /// Tells the administrator how to release the hold.
    pub(super) fn remedy(&self, topic: &str) -> String {
        match self.kind {
            HoldKind::Queue => {
                format!("run the group's workers, or release the hold with `arqon group delete {topic} {}`", self.name)
            }
            HoldKind::Edge => {
                let circuit = self.name.split('/').next().unwrap_or_default();
                format!(
                    "see what blocks the edge with `arqon circuit describe {circuit}`, or release the hold with \
                     `arqon circuit delete {circuit}`"
                )
            }
            HoldKind::Scheduled => format!("scheduled jobs fill most of {topic}; raise its size limit"),
            HoldKind::Questions => format!("answer or cancel those that `arqon job list {topic} --state open` shows"),
            HoldKind::Artifacts => format!(
                "artifacts are kept for a day after upload, and for as long as jobs or results reference them; \
                 shorten the retention of {}, or raise the size limit of {topic}",
                self.name
            ),
            HoldKind::DeadLetters => "close them with `arqon dead retry` or `arqon dead drop`".to_owned(),
            HoldKind::Unworked => format!(
                "start a worker, drop some jobs with `arqon topic trim {topic}`, or let size retention drop them \
                 with `arqon topic alter {topic} --unworked-jobs drop`"
            ),
        }
    }
}

/// Collects the retention holds of a partition.
pub(crate) struct Holds {
    replica: Arc<Replica>,
    pub artifacts: Arc<ArtifactRetention>,
    pub joins: JoinHolds,
    pub pipelines: Arc<PipelineHolds>,
    backup: Mutex<Option<BackupHold>>,
}

/// An on-demand backup needs the entries after its checkpoint, so one topic's short retention could fail all of it.
#[derive(Clone, Copy)]
struct BackupHold {
    floor: Offset,
    /// The checkpoint includes this entry.
    index: u64,
    started_ms: u64,
    until: Instant,
}

impl Holds {
    pub(crate) fn new(replica: Arc<Replica>, artifacts: Arc<ArtifactRetention>) -> Self {
        let pipelines = Arc::new(PipelineHolds::new(replica.clone()));
        let joins = JoinHolds::new(replica.clone(), pipelines.clone());
        Self { joins, pipelines, replica, artifacts, backup: Mutex::default() }
    }

    /// Keeps strict retention from passing the checkpoint that an on-demand backup is about to take.
    pub(super) fn begin_backup(&self) {
        let readable = *self.replica.group.readable().borrow();
        let floor = readable.next_offset;
        let index = readable.index.unwrap_or_default().0;
        let hold = BackupHold {
            floor,
            index,
            started_ms: self.replica.services.now_ms(),
            until: Instant::now() + BACKUP_TIMEOUT,
        };
        *self.backup.lock() = Some(hold);
    }

    /// Renews the hold of a backup, or releases it.
    pub(super) fn continue_backup(&self, is_done: bool) {
        let hold = &mut *self.backup.lock();
        *hold = hold.filter(|_| !is_done).map(|hold| BackupHold { until: Instant::now() + BACKUP_TIMEOUT, ..hold });
    }

    /// An entry that the checkpoint of the running on-demand backup includes.
    pub(super) fn backup_index(&self) -> Option<u64> {
        let hold = *self.backup.lock();
        hold.filter(|hold| Instant::now() < hold.until).map(|hold| hold.index)
    }

    /// The floor of an on-demand backup that has been running for longer than the topic's strict retention.
    pub(super) fn backup_floor(&self) -> Option<Offset> {
        let settings = self.replica.settings();
        let now_ms = self.replica.services.now_ms();
        let age_ms = Some(settings.retention_ms).filter(|age_ms| *age_ms > 0 && settings.strict_retention)?;
        let hold = *self.backup.lock();
        let applies =
            |hold: &BackupHold| Instant::now() < hold.until && hold.started_ms.saturating_add(age_ms) <= now_ms;
        hold.filter(applies).map(|hold| hold.floor)
    }

    /// The offset that strict retention may not pass.
    pub(super) fn strict_floor(&self) -> Offset {
        let replays = self.replay_holds().into_iter().map(|(_, floor)| floor);
        replays.chain(self.lowest().map(|hold| hold.floor)).chain(self.backup_floor()).min().unwrap_or(Offset(u64::MAX))
    }

    /// All retention holds on this partition, except those of replays.
    fn non_replay_holds(&self) -> Vec<Hold> {
        let shared = self.replica.machine.lock();
        let queue = |(group, queue): (&str, &arqon_spine_core::state::Queue)| Hold {
            kind: HoldKind::Queue,
            name: group.to_owned(),
            floor: Offset(queue.floor()),
        };
        let edge = |(_, edge): (u64, &arqon_spine_core::state::Edge)| Hold {
            kind: HoldKind::Edge,
            name: format!("{}/{}", edge.definition().circuit, edge.definition().edge),
            floor: Offset(edge.cursor()),
        };
        // Replays have a separate mechanism: see `replay_holds`.
        let live = shared.state.live_queues();
        let mut all_holds: Vec<_> = live.map(queue).collect();
        let has_no_groups = all_holds.is_empty();
        all_holds.extend(shared.state.edges().iter().map(edge));
        let scheduled = shared.state.jobs().floor().map(Offset);
        all_holds.extend(scheduled.map(|floor| Hold { kind: HoldKind::Scheduled, name: String::new(), floor }));
        drop(shared);
        let artifacts =
            |floor| Hold { kind: HoldKind::Artifacts, name: self.replica.topic.artifacts_of.clone(), floor };
        all_holds.extend(self.artifacts.floor().map(artifacts));
        if self.replica.class == TopicClass::Dead {
            let first = open_dead_letters(&self.replica).min().map(Offset);
            all_holds.extend(first.map(|floor| Hold { kind: HoldKind::DeadLetters, name: String::new(), floor }));
        }
        let settings = self.replica.settings();
        if self.replica.topic.has_questions() {
            let first = questions::open(&self.replica).min().map(Offset);
            all_holds.extend(first.map(|floor| Hold { kind: HoldKind::Questions, name: String::new(), floor }));
        } else if has_no_groups
            && self.replica.class == TopicClass::Jobs
            && settings.keeps_unworked
            && (settings.retention_bytes > 0 || settings.strict_retention)
        {
            all_holds.push(Hold { kind: HoldKind::Unworked, name: String::new(), floor: self.replica.log_start() });
        }
        all_holds
    }

    /// The hold with the lowest floor, ignoring replays.
    pub(super) fn lowest(&self) -> Option<Hold> {
        self.non_replay_holds().into_iter().min_by_key(|hold| hold.floor)
    }

    /// The hold with the lowest floor among those that are of none of these kinds.
    pub(super) fn lowest_except(&self, kinds: &[HoldKind]) -> Option<Hold> {
        self.non_replay_holds().into_iter().filter(|hold| !kinds.contains(&hold.kind)).min_by_key(|hold| hold.floor)
    }

    /// The hold with the lowest floor among those that also block age retention.
    pub(super) fn lowest_blocking_expiry(&self) -> Option<Hold> {
        self.lowest_except(&[HoldKind::Unworked])
    }

    /// The hold with the lowest floor among those that also block trims.
    pub(super) fn lowest_blocking_trim(&self) -> Option<Hold> {
        self.lowest_except(&[HoldKind::Unworked, HoldKind::DeadLetters])
    }

    /// The first offset of open work, which should stay on the disks. Artifacts, dead letters and replays are read
    /// from the archive.
    pub(super) fn local_floor(&self) -> Offset {
        let open = self.lowest_except(&[HoldKind::Unworked, HoldKind::Artifacts, HoldKind::DeadLetters]);
        open.map_or(Offset(u64::MAX), |hold| hold.floor)
    }

    /// Whether size retention may run, that is, there is no [`HoldKind::Unworked`] hold.
    pub(super) fn allow_size_retention(&self) -> bool {
        self.non_replay_holds().iter().all(|hold| hold.kind != HoldKind::Unworked)
    }

    /// The first offset that each replay still needs.
    pub(super) fn replay_holds(&self) -> Vec<(Replay, Offset)> {
        let replays = self.replica.replays.borrow().running.clone();
        let shared = self.replica.machine.lock();
        let hold = |state: &Arc<wire::ReplayState>| {
            let replay = Replay::new(state, self.replica.partition.0)?;
            let floor = shared.state.queue(&replay.group).map_or(replay.first, |queue| queue.floor());
            (floor < replay.end && !replay.spec().is_child()).then_some((replay, Offset(floor)))
        };
        replays.iter().filter_map(hold).collect()
    }

    /// The replays that hold the results or inputs in this partition against age retention.
    fn result_holds(&self) -> Vec<Arc<wire::ReplayState>> {
        let now_ms = self.replica.services.held_time_ms();
        let mut replays = self.replica.replays.borrow().compared.clone();
        replays.retain(|replay| !has_ended(replay) || now_ms < replay.ended_ms.saturating_add(COMPARISON_PERIOD_MS));
        replays
    }

    /// When the oldest replay or join that holds results started. Results that had expired by then are not held, so a
    /// series of overlapping ones does not keep them forever.
    pub(super) fn results_held_since_ms(&self) -> Option<u64> {
        self.result_holds().iter().map(|replay| replay.created_ms).chain(self.joins.since_ms()).min()
    }

    /// All holds, including those of replays, each with the records and bytes that it retains.
    pub(crate) fn statuses(&self, committed: u64) -> Vec<wire::RetentionHolder> {
        let log = self.replica.group.log();
        let status = |kind: &str, name: String, floor: Offset| wire::RetentionHolder {
            kind: kind.to_owned(),
            floor: floor.0,
            records: committed.saturating_sub(floor.0),
            size: if floor.0 < committed { log.size_from(floor) } else { 0 },
            name,
        };
        let is_reported = |hold: &Hold| hold.kind != HoldKind::Unworked || hold.floor.0 < committed;
        let all_holds = self.non_replay_holds().into_iter().filter(is_reported);
        let results = self.result_holds();
        let mut replays = self.replay_holds();
        // Each replay is listed once, with its lowest floor.
        replays.retain(|(replay, _)| results.iter().all(|other| other.number != replay.state.number));
        let replays = replays
            .into_iter()
            .map(|(replay, floor)| status("replay", replay.spec().name.clone(), floor.max(self.replica.log_start())));
        let results = results
            .into_iter()
            .map(|replay| status("replay", replay_spec(&replay).name.clone(), self.replica.log_start()));
        let join = self.joins.name().map(|(kind, name)| status(kind, name, self.replica.log_start()));
        let replays = replays.chain(results).chain(join);
        let restore = self.replica.settings().is_held_by_restore.then(|| self.replica.log_start());
        let others = [("restore", restore), ("backup", self.backup_floor())].into_iter();
        let others = others.filter_map(|(kind, floor)| Some(status(kind, String::new(), floor?)));
        all_holds.map(|hold| status(hold.kind.name(), hold.name, hold.floor)).chain(replays).chain(others).collect()
    }
}
