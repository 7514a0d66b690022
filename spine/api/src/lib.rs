//! Every operation that a client can request, implemented and authorized once for all ports.
//!
//! An operation takes the caller's session and a request message, checks the permission first, and returns a response
//! message or an [`Error`](arqon_spine_core::error::Error). It knows nothing about frames or gRPC. The permission that each request
//! needs is in `arqon_proto::Needs`.

mod access;
mod added_partitions;
mod approvals;
mod apps;
mod archive;
mod audit;
mod canaries;
mod circuits;
mod cluster;
mod deletions;
pub mod dry_run;
mod groups;
mod job_listing;
mod jobs;
mod lifecycle;
mod listing;
mod operators;
mod pipelines;
mod policies;
mod queues;
mod quotas;
mod rebalance;
mod records;
mod recovery;
mod replays;
mod rigs;
mod schedules;
pub(crate) mod schemas;
mod stops;
mod tokens;
mod topic_restore;
mod topics;
mod verdicts;

pub use access::{Credentials, authorize};
pub use archive::ArchiveApi;
pub(crate) use circuits::{job_options, restore_warnings};
pub use groups::check_group_name;
pub use jobs::WorkerConnection;
pub use lifecycle::ChangedVersion;
pub use listing::Listing;
pub(crate) use schedules::check as check_schedule;
pub use tokens::Revoked;

use std::sync::Arc;

use arqon_spine_cluster::{
    apps::DrainMonitor,
    audit::AuditLog,
    backup::Backups,
    canaries::CanaryMonitor,
    cluster::{Health, Reports},
    identity::Identity,
    policies::Policies,
    quotas::Quotas,
    routing::{Router, statuses::PartitionStatuses},
    stops::Stops,
};
use arqon_spine_core::operators::Operators;

/// The components that the operations are built from.
pub struct Dependencies {
    pub router: Arc<Router>,
    pub statuses: PartitionStatuses,
    pub reports: Arc<Reports>,
    pub operators: Arc<Operators>,
    pub stops: Arc<Stops>,
    pub quotas: Arc<Quotas>,
    pub health: Arc<Health>,
    pub policies: Arc<Policies>,
    pub identity: Arc<Identity>,
    /// `None` if the node has no archive.
    pub backups: Option<Arc<Backups>>,
    /// The cluster's name.
    pub cluster: String,
    /// `auth.strict_permissions` of the configuration.
    pub strict_permissions: bool,
    /// `auth.require_approval` of the configuration.
    pub require_approval: bool,
}

/// All operations, by subject.
pub struct Api {
    pub topics: topics::TopicApi,
    pub records: records::RecordApi,
    pub jobs: jobs::JobApi,
    pub job_listing: job_listing::JobListingApi,
    pub queues: queues::QueueApi,
    pub schedules: schedules::ScheduleApi,
    pub rigs: rigs::RigApi,
    pub stops: stops::StopApi,
    pub groups: groups::GroupApi,
    pub circuits: circuits::CircuitApi,
    pub replays: replays::ReplayApi,
    pub operators: operators::OperatorApi,
    pub policies: policies::PolicyApi,
    pub lifecycle: lifecycle::LifecycleApi,
    pub quotas: quotas::QuotaApi,
    pub audit: audit::AuditApi,
    pub tokens: tokens::TokenApi,
    pub archive: Arc<ArchiveApi>,
    pub cluster: cluster::ClusterApi,
}

impl Api {
    pub fn new(dependencies: Dependencies) -> Self {
        let Dependencies {
            router,
            statuses,
            reports,
            operators,
            stops,
            quotas,
            health,
            policies,
            identity,
            backups,
            cluster,
            strict_permissions,
            require_approval,
        } = dependencies;
        let log = Arc::new(AuditLog::new(router.clone(), health.clone()));
        let approvals = Arc::new(approvals::Approvals::new(router.metadata.clone(), require_approval));
        let access = Arc::new(access::WorkerAccess::new(router.clone(), identity.clone(), strict_permissions));
        Self {
            topics: topics::TopicApi {
                router: router.clone(),
                statuses: statuses.clone(),
                reports: reports.clone(),
                access: access.clone(),
            },
            records: records::RecordApi { router: router.clone(), operators: operators.clone() },
            rigs: rigs::RigApi {
                approvals: approvals.clone(),
                router: router.clone(),
                operators: operators.clone(),
                stops: stops.clone(),
                access: access.clone(),
            },
            stops: stops::StopApi {
                router: router.clone(),
                operators: operators.clone(),
                stops: stops.clone(),
                health: health.clone(),
            },
            jobs: jobs::JobApi {
                approvals: approvals.clone(),
                router: router.clone(),
                operators: operators.clone(),
                access,
            },
            job_listing: job_listing::JobListingApi { router: router.clone() },
            queues: queues::QueueApi { router: router.clone() },
            schedules: schedules::ScheduleApi { router: router.clone(), health: health.clone() },
            groups: groups::GroupApi { router: router.clone(), statuses: statuses.clone() },
            circuits: circuits::CircuitApi {
                router: router.clone(),
                statuses: statuses.clone(),
                operators: operators.clone(),
                health: health.clone(),
            },
            replays: replays::ReplayApi {
                router: router.clone(),
                statuses: statuses.clone(),
                operators: operators.clone(),
                health: health.clone(),
            },
            operators: operators::OperatorApi {
                drains: Arc::new(DrainMonitor {
                    router: router.clone(),
                    operators: operators.clone(),
                    health: health.clone(),
                    audit: log.clone(),
                    require_approval,
                }),
                canaries: Arc::new(CanaryMonitor::new(router.clone(), health.clone(), log.clone(), require_approval)),
                stops,
                approvals: approvals.clone(),
                router: router.clone(),
                statuses: statuses.clone(),
                operators: operators.clone(),
                health: health.clone(),
            },
            policies: policies::PolicyApi { router: router.clone(), health: health.clone(), policies },
            lifecycle: lifecycle::LifecycleApi {
                router: router.clone(),
                statuses: statuses.clone(),
                operators,
                health: health.clone(),
                approvals: approvals.clone(),
            },
            quotas: quotas::QuotaApi { router: router.clone(), quotas },
            audit: audit::AuditApi { router: router.clone(), log },
            archive: Arc::new(ArchiveApi {
                router: router.clone(),
                statuses: statuses.clone(),
                health: health.clone(),
                backups,
                cluster: cluster.clone(),
            }),
            tokens: tokens::TokenApi { router: router.clone(), health, identity },
            cluster: cluster::ClusterApi { router, statuses, reports, cluster },
        }
    }
}
