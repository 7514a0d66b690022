//! The cluster format, and the features that each format enables.
//!
//! A feature belongs here if an older node would store or apply an entry differently. Each release adds at most one
//! format, so a new feature gets [`FORMAT_NEWEST`] until that format is released. A released row never changes.

/// The newest cluster format. `arqon cluster finish-upgrade` raises a cluster's format once every node supports it.
pub const FORMAT_NEWEST: u32 = 19;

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
     2  DeliveryHistory    "Unstarted deliveries, and the reasons for failed attempts."
     2  UnworkedJobs       "Unprocessed jobs are exempt from the size limit."
     3  Circuits           "Circuits and their edges."
     3  ConsumerGroups     "Consumer groups and their internal topic."
     4  JobOptions         "A job's delay, expiry, priority, order and id."
     4  QueueControl       "Cancelled jobs, paused queues, and retried or dropped dead letters."
     4  Replays            "Replays and promotions."
     5  Artifacts          "Artifacts, which are retained for the jobs and results that name them."
     6  Policies           "Policies and their bindings."
     6  Identity           "Identity provider keys and revoked tokens."
     7  Outcomes           "Results state their outcome."
     7  CrashIsolation     "The jobs of a crashed worker are retried one at a time."
     7  CancellationHolds  "A cancelled job holds its key and slot while its worker may still run it."
     7  EdgeOptions        "Job options, exact numbers and long schema names in edges."
     7  OperatorIds        "Replays and promotions by operator id."
     8  Rigs               "Exclusive queues with their pulses and budgets, and operator stops."
     9  Quotas             "Quotas of tenants."
     9  OperatorLifecycle  "Stages, load tests and approvals of operator versions."
     9  Audit              "The audit topic."
    10  Schedules          "Cron schedules."
    10  QueueSettings      "Limits, fairness and large payloads of a queue."
    10  Routing            "Needs, fairness keys, and grants out of log order."
    10  Joins              "Jobs that wait for other jobs."
    10  JobReports         "Listings, progress and logs of jobs."
    11  Archive            "The archive in an object store, and backups of the cluster."
    12  RetryLinks         "Links from jobs to their retries."
    12  ArtifactHolds      "Retention holds on other queues' artifacts."
    12  ExpiryIndex        "The index of jobs that expire, and merged lanes of settled fairness keys."
    12  EdgeRouting        "Needs and fairness keys in edges."
    13  OpenPulses         "A pulse stays open until there is evidence that it has ended."
    14  Canaries           "Canaries."
    14  SkippedJobs        "Counts of the jobs that a replay skips."
    15  NodeSettings       "The zones and shared settings of nodes."
    15  StrictRetention    "Retention as an upper bound."
    15  KeyOrder           "Key order across added partitions."
    15  TopicCompression   "A topic's default compression."
    15  RestoreHold        "The retention hold after a restore."
    15  ExtentChecks       "Partitions reject malformed archive extents."
    15  SegmentCheckpoints "A checkpoint file for each segment."
    16  Kafka              "Kafka groups and listeners, the partitioner of a topic, and events topics under any name."
    16  RestoredEnd        "The end offset of a restored partition."
    17  Compaction         "Compacted topics."
    18  ResumablePasses    "The plan of a compaction pass, so that it continues after an interruption."
    18  KeptReplication    "New partitions, artifacts and replay results keep a replication factor above the node count."
    18  RigStops           "Stops that hold exclusive queues."
    18  RequireIdempotence "The queue setting `require_idempotence`."
    18  EmbeddedGrants     "Grants and acks in the entry of a job."
    18  Schemas            "The JSON Schemas of topics."
    18  Apps               "Versions of apps, and the jobs that are pinned to them."
    18  Pipelines          "Marks on handovers, which the broker follows."
    18  Rosters            "One heartbeat record for all operators of a process."
    18  CanaryOutcomes     "Final outcomes and scores of canaries."
    18  QueuePlacement     "A queue's jobs, results and dead letters are placed and balanced together."
    18  Timestamps         "Kafka timestamps in batch headers, and their index."
    18  WideRecords        "Kafka records whose key or headers exceed the native limits."
    18  KafkaGroupTopics   "The topics of an idle Kafka group."
    18  MessageSize        "A topic's maximum message size, and records above the default limit."
    18  KafkaSettings      "The Kafka settings of topics as they were set, and reserved topic names."
    18  PipelineReplays    "Pipeline replays, their drivers and their child replays."
    18  Rebalance          "Planned replica moves."
    18  ReplicationChanges "Changes of a topic's replication factor."
    18  QueueGrowth        "More partitions for a queue in use."
    18  TopicRestores      "Restores of single topics into a live cluster."
    19  HeldTime           "Job ids, producers, schedules and provider keys survive a wrong clock."
    19  OpenRevocations    "Revocations that last until a full list needs their slot."
    19  PartitionRecovery  "Recovery of one partition from its surviving replica."
    19  UndoneSettings     "The undo of an app's version takes back its limits and schedules."
    19  JobIdCounts        "The queue setting `job_ids`."
    19  EncodedReferences  "Percent-encoding in the `$ref` of a schema."
}

/// The constants that releases up to 0.4.0 exported.
pub(crate) mod aliases {
    macro_rules! aliases {
        ($($name:ident = $feature:ident,)*) => {
            $(
                #[doc(hidden)]
                #[deprecated(note = "use `Feature::format`")]
                pub const $name: u32 = super::Feature::$feature.format();
            )*
        };
    }

    aliases! {
        FORMAT_IDENTITY = TopicIds,
        FORMAT_CIRCUITS = Circuits,
        FORMAT_JOBS = JobOptions,
        FORMAT_ARTIFACTS = Artifacts,
        FORMAT_POLICIES = Policies,
        FORMAT_OUTCOMES = Outcomes,
        FORMAT_RIGS = Rigs,
        FORMAT_QUOTAS = Quotas,
        FORMAT_SCHEDULES = Schedules,
        FORMAT_ARCHIVE = Archive,
        FORMAT_RETRIES = RetryLinks,
        FORMAT_OPEN_PULSES = OpenPulses,
        FORMAT_CANARIES = Canaries,
        FORMAT_ZONES = NodeSettings,
        FORMAT_KAFKA = Kafka,
        FORMAT_COMPACTION = Compaction,
    }
}
