//! The cluster format, and the features that each format enables.
//!
//! A feature belongs here if an older node would store or apply an entry differently. Each release adds at most one
//! format, so a new feature gets [`FORMAT_NEWEST`] until that format is released. A released row never changes.
//!
//! Nodes serve clients only from [`FORMAT_MIN`] on, so no request needs to check a feature up to that format. Those rows
//! remain because logs are applied again after a restart, a repair or a restore, and must give the same state.

/// The newest cluster format. `arqon cluster finish-upgrade` raises a cluster's format once every node supports it.
pub const FORMAT_NEWEST: u32 = 20;

/// The oldest format at which a cluster serves clients. A cluster or partition with an older one raises itself to it.
pub const FORMAT_MIN: u32 = 19;

macro_rules! features {
    ($($format:literal $name:ident $description:literal)*) => {
        /// A feature that needs a minimum cluster format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $(#[doc = $description] $name,)*
        }

        impl Feature {
            /// The first cluster format with this feature.
            #[must_use]
            pub const fn format(self) -> u32 {
                match self {
                    $(Self::$name => $format,)*
                }
            }
        }

        $(const _: () = assert!($format <= FORMAT_NEWEST);)*
    };
}

features! {
     2  TopicIds           "Anything that outlives a topic or queue refers to it by id."
     2  PartitionLayouts   "Each partition's log records its topic's partition count."
     2  UnworkedJobs       "Unprocessed jobs are exempt from the size limit."
     3  Circuits           "Circuits and their edges."
     3  ConsumerGroups     "Consumer groups and their internal topic."
     4  Replays            "Replays and promotions."
     5  Artifacts          "Artifacts, which are retained for the jobs and results that name them."
     6  Policies           "Policies and their bindings."
     6  Identity           "Identity provider keys and revoked tokens."
     7  EdgeOptions        "Job options, exact numbers and long schema names in edges."
     8  Rigs               "Exclusive queues with their pulses and budgets, and operator stops."
     9  Quotas             "Quotas of tenants."
     9  OperatorLifecycle  "Stages, load tests and approvals of operator versions."
     9  Audit              "The audit topic."
    10  Schedules          "Cron schedules."
    10  QueueSettings      "Limits, fairness and large payloads of a queue."
    11  Archive            "The archive in an object store, and backups of the cluster."
    12  ExpiryIndex        "The index of jobs that expire, and merged lanes of settled fairness keys."
    13  OpenPulses         "A pulse stays open until there is evidence that it has ended."
    14  Canaries           "Canaries."
    15  NodeSettings       "The zones and shared settings of nodes."
    15  StrictRetention    "Retention as an upper bound."
    15  KeyOrder           "Key order across added partitions."
    15  TopicCompression   "A topic's default compression."
    15  RestoreHold        "The retention hold after a restore."
    15  ExtentChecks       "Partitions reject malformed archive extents."
    15  SegmentCheckpoints "A checkpoint file for each segment."
    16  Kafka              "Kafka groups and listeners, the partitioner of a topic, and events topics under any name."
    17  Compaction         "Compacted topics."
    18  KeptReplication    "New partitions, artifacts and replay results keep a replication factor above the node count."
    18  RigStops           "Stops that hold exclusive queues."
    18  RequireIdempotence "The queue setting `require_idempotence`."
    18  Schemas            "The JSON Schemas of topics."
    18  Apps               "Versions of apps, and the jobs that are pinned to them."
    18  Pipelines          "Marks on handovers, which the broker follows."
    18  QueuePlacement     "A queue's jobs, results and dead letters are placed and balanced together."
    18  MessageSize        "A topic's maximum message size, and records above the default limit."
    18  KafkaSettings      "The Kafka settings of topics as they were set, and reserved topic names."
    18  PipelineReplays    "Pipeline replays, their drivers and their child replays."
    18  Rebalance          "Planned replica moves."
    18  ReplicationChanges "Changes of a topic's replication factor."
    18  QueueGrowth        "More partitions for a queue in use."
    18  TopicRestores      "Restores of single topics into a live cluster."
    19  HeldTime           "Job ids, producers, schedules and provider keys survive a wrong clock."
    19  PartitionRecovery  "Recovery of one partition from its surviving replica."
    19  JobIdCounts        "The queue setting `job_ids`."
    20  JobIdPayloads      "Job ids remember their payload or their parent, and a queue may have more of them."
    20  JobSubmitters      "The jobs of a client that may only publish record their submitter."
    20  StackedPolicies    "Bindings that add to the wider ones, and several policies for one pattern."
    20  TestEffects        "Side effects for the samples of a load test, and for the steps of an evaluation."
    20  NewGroups          "A new worker group replaces an idle one, and skips the jobs that have ended."
    20  MovedDeadLetters   "Open dead letters are appended again, so that retention can pass the others."
    20  UnrecordedPulses   "The raise of a rig's log from a format without open pulses opens one."
    20  PlacedKeys         "A new compacted topic without Kafka settings refuses keys outside their partition."
    20  QueueTasks         "The app that owns a queue, and the settings that the code of its task has set."
    20  RestoredPromotions "The restore of a queue brings back its promotions and its place in apps."
    20  EdgeRenames        "A renamed edge keeps its offsets, and an edge that replaces a paused one is paused."
    20  DuplicateJobs      "A queue remembers which of its records are duplicates for as long as it retains them."
    20  PausedEdges        "A new edge can start paused."
    20  EdgeJobIds         "An edge partitions jobs without a key by their id, and skips the references of handovers."
    20  RigSafeguards      "A new exclusive queue requires silence and idempotence."
    20  Verdicts           "The last verdict on each version, which the promotion of a refused one must respect."
    20  RecordedSteps      "The recorded steps and checkpoints of jobs."
    20  ManyReplays        "A tenant may store the replays of several releases of an app with the most queues."
    20  Questions          "Queues whose jobs are answered instead of leased."
    20  PackedJson         "Large payloads whose arrays are stored as their bytes."
    20  StampedGrants      "A job that has an id or artifacts can be leased in its own entry."
}
