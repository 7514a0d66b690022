#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SchemasChange {
    #[prost(message, repeated, tag = "1")]
    pub add: ::prost::alloc::vec::Vec<Schema>,
    #[prost(string, repeated, tag = "2")]
    pub remove: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "3")]
    pub replace: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct SetIssuerKeysCommand {
    #[prost(message, optional, tag = "1")]
    pub keys: ::core::option::Option<IssuerKeys>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RevokeTokensCommand {
    #[prost(message, optional, tag = "1")]
    pub revocation: ::core::option::Option<Revocation>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreTokensCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub id: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub subject: ::prost::alloc::string::String,
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RevokeTokensRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub id: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub subject: ::prost::alloc::string::String,
    #[prost(uint64, tag = "4")]
    pub before: u64,
    #[prost(uint64, tag = "5")]
    pub until: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RevokeTokensResponse {
    #[prost(message, optional, tag = "1")]
    pub revocation: ::core::option::Option<Revocation>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreTokensRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub id: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub subject: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreTokensResponse {}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListRevocationsRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListRevocationsResponse {
    #[prost(message, repeated, tag = "1")]
    pub revocations: ::prost::alloc::vec::Vec<Revocation>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct StepEntries {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(string, tag = "2")]
    pub group: ::prost::alloc::string::String,
    #[prost(uint64, repeated, tag = "3")]
    pub entries: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, tag = "4")]
    pub checkpoint: u64,
    #[prost(uint32, tag = "5")]
    pub checkpoint_count: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct StepZone {
    #[prost(string, tag = "1")]
    pub replay_group: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub zone: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub entries: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddPolicyCommand {
    #[prost(message, optional, tag = "1")]
    pub policy: ::core::option::Option<PolicyState>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RemovePolicyCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BindPolicyCommand {
    #[prost(message, optional, tag = "1")]
    pub binding: ::core::option::Option<PolicyBinding>,
    #[prost(bool, tag = "2")]
    pub append: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct UnbindPolicyCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub pattern: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub shadow: bool,
    #[prost(string, tag = "4")]
    pub policy: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Quota {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "2")]
    pub partitions: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub stored_bytes: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub publish_events_per_second: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub publish_bytes_per_second: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub connections: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "7")]
    pub running_jobs: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "8")]
    pub circuits: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "9")]
    pub policies: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TenantUsage {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub partitions: u64,
    #[prost(uint64, tag = "3")]
    pub stored_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub publish_events_per_second: u64,
    #[prost(uint64, tag = "5")]
    pub publish_bytes_per_second: u64,
    #[prost(uint64, tag = "6")]
    pub connections: u64,
    #[prost(uint64, tag = "7")]
    pub running_jobs: u64,
    #[prost(uint64, tag = "8")]
    pub circuits: u64,
    #[prost(uint64, tag = "9")]
    pub policies: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct SetQuotaRequest {
    #[prost(message, optional, tag = "1")]
    pub quota: ::core::option::Option<Quota>,
    #[prost(string, repeated, tag = "2")]
    pub unset: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListTenantsRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub all: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListTenantsResponse {
    #[prost(message, repeated, tag = "1")]
    pub tenants: ::prost::alloc::vec::Vec<TenantStatus>,
    #[prost(uint64, repeated, tag = "2")]
    pub silent_nodes: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TenantStatus {
    #[prost(message, optional, tag = "1")]
    pub quota: ::core::option::Option<Quota>,
    #[prost(message, optional, tag = "2")]
    pub usage: ::core::option::Option<TenantUsage>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct OperatorVersion {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub version: ::prost::alloc::string::String,
    #[prost(enumeration = "Stage", tag = "4")]
    pub stage: i32,
    #[prost(message, optional, tag = "5")]
    pub slo: ::core::option::Option<Slo>,
    #[prost(message, optional, tag = "6")]
    pub load_test: ::core::option::Option<LoadTest>,
    #[prost(string, tag = "7")]
    pub changed_by: ::prost::alloc::string::String,
    #[prost(uint64, tag = "8")]
    pub changed_ms: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Slo {
    #[prost(uint32, tag = "1")]
    pub success_ppm: u32,
    #[prost(uint64, tag = "2")]
    pub latency_ms: u64,
    #[prost(uint32, tag = "3")]
    pub latency_ppm: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LoadTest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub cluster: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub time_ms: u64,
    #[prost(bool, tag = "4")]
    pub replayed: bool,
    #[prost(uint64, tag = "5")]
    pub job_count: u64,
    #[prost(uint64, tag = "6")]
    pub failed_count: u64,
    #[prost(uint64, tag = "7")]
    pub duration_ms: u64,
    #[prost(uint32, tag = "8")]
    pub worker_count: u32,
    #[prost(uint64, tag = "9")]
    pub latency_p50_us: u64,
    #[prost(uint64, tag = "10")]
    pub latency_p99_us: u64,
    #[prost(uint64, tag = "11")]
    pub latency_max_us: u64,
    #[prost(uint64, tag = "12")]
    pub handover_count: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ChangeOperatorVersionRequest {
    #[prost(string, tag = "1")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub version: ::prost::alloc::string::String,
    #[prost(enumeration = "Stage", optional, tag = "3")]
    pub stage: ::core::option::Option<i32>,
    #[prost(message, optional, tag = "4")]
    pub slo: ::core::option::Option<Slo>,
    #[prost(message, optional, tag = "5")]
    pub load_test: ::core::option::Option<LoadTest>,
    #[prost(bool, tag = "6")]
    pub delete: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ChangeOperatorVersionCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "2")]
    pub change: ::core::option::Option<ChangeOperatorVersionRequest>,
    #[prost(string, tag = "3")]
    pub subject: ::prost::alloc::string::String,
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListOperatorVersionsRequest {
    #[prost(string, tag = "1")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub queues_of_version: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListOperatorVersionsResponse {
    #[prost(message, repeated, tag = "1")]
    pub versions: ::prost::alloc::vec::Vec<OperatorVersion>,
    #[prost(bool, tag = "2")]
    pub require_approval: bool,
    #[prost(string, repeated, tag = "3")]
    pub queues: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum Stage {
    Prototype = 0,
    Staging = 1,
    Production = 2,
}
impl Stage {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Prototype => "STAGE_PROTOTYPE",
            Self::Staging => "STAGE_STAGING",
            Self::Production => "STAGE_PRODUCTION",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "STAGE_PROTOTYPE" => Some(Self::Prototype),
            "STAGE_STAGING" => Some(Self::Staging),
            "STAGE_PRODUCTION" => Some(Self::Production),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LogStart {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ArchiveObject {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(fixed32, tag = "3")]
    pub crc: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Extent {
    #[prost(uint64, tag = "1")]
    pub first_index: u64,
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    #[prost(uint64, tag = "3")]
    pub last_term: u64,
    #[prost(uint64, tag = "4")]
    pub first_offset: u64,
    #[prost(uint64, tag = "5")]
    pub next_offset: u64,
    #[prost(uint64, tag = "6")]
    pub last_time_ms: u64,
    #[prost(uint64, tag = "7")]
    pub size: u64,
    #[prost(uint32, tag = "8")]
    pub level: u32,
    #[prost(message, optional, tag = "9")]
    pub object: ::core::option::Option<ArchiveObject>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ExtentPage {
    #[prost(message, repeated, tag = "1")]
    pub extents: ::prost::alloc::vec::Vec<Extent>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ArchiveIndex {
    #[prost(fixed64, tag = "1")]
    pub archive_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub extents: ::prost::alloc::vec::Vec<Extent>,
    #[prost(uint64, tag = "3")]
    pub next_index: u64,
    #[prost(uint64, tag = "4")]
    pub next_offset: u64,
    #[prost(message, optional, tag = "5")]
    pub local_start: ::core::option::Option<LogStart>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ArchiveState {
    #[prost(message, optional, tag = "1")]
    pub index: ::core::option::Option<ArchiveIndex>,
    #[prost(uint64, tag = "2")]
    pub changed_index: u64,
    #[prost(uint64, tag = "3")]
    pub pending_size: u64,
    #[prost(uint64, tag = "4")]
    pub pending_since_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ArchiveCommand {
    #[prost(oneof = "archive_command::Command", tags = "1, 2, 3, 4")]
    pub command: ::core::option::Option<archive_command::Command>,
}
/// Nested message and enum types in `ArchiveCommand`.
pub mod archive_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "1")]
        Begin(super::ArchiveBegin),
        #[prost(message, tag = "2")]
        Append(super::ExtentPage),
        #[prost(message, tag = "3")]
        LocalStart(super::LogStart),
        #[prost(bool, tag = "4")]
        End(bool),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ArchiveBegin {
    #[prost(fixed64, tag = "1")]
    pub archive_id: u64,
    #[prost(uint64, tag = "2")]
    pub size: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ClusterArchive {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(bool, tag = "2")]
    pub claimed: bool,
    #[prost(string, repeated, tag = "3")]
    pub sources: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "4")]
    pub disabled: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ClusterBackup {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(fixed64, tag = "3")]
    pub archive_id: u64,
    #[prost(string, tag = "4")]
    pub cluster: ::prost::alloc::string::String,
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
    #[prost(message, optional, tag = "6")]
    pub metadata: ::core::option::Option<ArchiveObject>,
    #[prost(bytes = "bytes", tag = "7")]
    pub metadata_digest: ::prost::bytes::Bytes,
    #[prost(bool, tag = "8")]
    pub encrypted: bool,
    #[prost(uint64, tag = "9")]
    pub next_group: u64,
    #[prost(message, repeated, tag = "10")]
    pub partitions: ::prost::alloc::vec::Vec<PartitionBackup>,
    #[prost(string, repeated, tag = "11")]
    pub sources: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, optional, tag = "12")]
    pub restored: ::core::option::Option<RestoreRecord>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartitionBackup {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub recoveries: u32,
    #[prost(message, optional, tag = "4")]
    pub checkpoint: ::core::option::Option<ArchiveObject>,
    #[prost(uint64, tag = "5")]
    pub checkpoint_index: u64,
    #[prost(message, optional, tag = "6")]
    pub index: ::core::option::Option<ArchiveIndex>,
    #[prost(message, optional, tag = "7")]
    pub log_start: ::core::option::Option<LogStart>,
    #[prost(uint64, tag = "8")]
    pub time_ms: u64,
    #[prost(bool, tag = "9")]
    pub stale: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreHold {
    #[prost(uint64, tag = "1")]
    pub backup_time_ms: u64,
    #[prost(uint64, tag = "2")]
    pub next_topic: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReleaseRetentionRequest {}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreRecord {
    #[prost(uint64, tag = "1")]
    pub backup_number: u64,
    #[prost(uint64, tag = "2")]
    pub backup_time_ms: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub nodes: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, repeated, tag = "4")]
    pub warnings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, tag = "5")]
    pub tenant: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReadBackupRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, optional, tag = "7")]
    pub needed_index: ::core::option::Option<u64>,
    #[prost(oneof = "read_backup_request::Step", tags = "2, 3, 4, 5, 6")]
    pub step: ::core::option::Option<read_backup_request::Step>,
}
/// Nested message and enum types in `ReadBackupRequest`.
pub mod read_backup_request {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Step {
        #[prost(message, tag = "2")]
        Checkpoint(super::CheckpointPart),
        #[prost(bool, tag = "3")]
        End(bool),
        #[prost(message, tag = "4")]
        Entries(super::EntryRange),
        #[prost(message, tag = "5")]
        UploadCheckpoint(super::CheckpointUpload),
        #[prost(uint64, tag = "6")]
        UploadThrough(u64),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CheckpointPart {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub position: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EntryRange {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub last: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CheckpointUpload {
    #[prost(uint64, optional, tag = "1")]
    pub known_index: ::core::option::Option<u64>,
    #[prost(uint64, tag = "2")]
    pub backup_time_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BackupPart {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(message, optional, tag = "4")]
    pub log_start: ::core::option::Option<LogStart>,
    #[prost(message, optional, tag = "5")]
    pub object: ::core::option::Option<ArchiveObject>,
    #[prost(message, optional, tag = "6")]
    pub archived: ::core::option::Option<ArchiveIndex>,
    #[prost(bool, tag = "15")]
    pub pending: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BackUpMetadataRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MetadataBackup {
    #[prost(message, optional, tag = "1")]
    pub manifest: ::core::option::Option<ClusterBackup>,
    #[prost(bytes = "bytes", tag = "2")]
    pub metadata: ::prost::bytes::Bytes,
    #[prost(uint64, repeated, tag = "3")]
    pub last_groups: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ArchiveStatusRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ArchiveStatusResponse {
    #[prost(string, tag = "1")]
    pub url: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub endpoint: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub region: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "4")]
    pub archive: ::core::option::Option<ClusterArchive>,
    #[prost(uint64, tag = "5")]
    pub backup_number: u64,
    #[prost(uint64, tag = "6")]
    pub backup_time_ms: u64,
    #[prost(string, repeated, tag = "7")]
    pub stale_partitions: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "8")]
    pub topics: ::prost::alloc::vec::Vec<TopicArchiveStatus>,
    #[prost(string, repeated, tag = "9")]
    pub problems: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, optional, tag = "10")]
    pub check: ::core::option::Option<ArchiveCheck>,
    #[prost(bool, tag = "11")]
    pub checking: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TopicArchiveStatus {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub local_size: u64,
    #[prost(uint64, tag = "4")]
    pub archived_size: u64,
    #[prost(uint64, tag = "5")]
    pub remote_events: u64,
    #[prost(uint64, tag = "6")]
    pub pending_size: u64,
    #[prost(uint64, tag = "7")]
    pub lag_ms: u64,
    #[prost(uint32, tag = "8")]
    pub unavailable_partitions: u32,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PartitionArchiveStatus {
    #[prost(uint64, tag = "1")]
    pub size: u64,
    #[prost(uint64, tag = "2")]
    pub local_start: u64,
    #[prost(uint64, tag = "3")]
    pub pending_size: u64,
    #[prost(uint64, tag = "4")]
    pub lag_ms: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DisableArchiveRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ArchiveCheck {
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    #[prost(uint64, tag = "2")]
    pub object_count: u64,
    #[prost(uint64, tag = "3")]
    pub repaired_count: u64,
    #[prost(uint64, tag = "4")]
    pub lost_count: u64,
    #[prost(message, repeated, tag = "5")]
    pub lost: ::prost::alloc::vec::Vec<LostObject>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LostObject {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub problem: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RepairArchiveRequest {
    #[prost(string, repeated, tag = "1")]
    pub suspects: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RepairArchiveResponse {
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CompactionCommand {
    #[prost(oneof = "compaction_command::Command", tags = "1, 2, 3, 4")]
    pub command: ::core::option::Option<compaction_command::Command>,
}
/// Nested message and enum types in `CompactionCommand`.
pub mod compaction_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "1")]
        Part(super::BasePart),
        #[prost(message, tag = "2")]
        Install(super::InstallBase),
        #[prost(uint64, tag = "3")]
        Start(u64),
        #[prost(uint64, tag = "4")]
        TrimFor(u64),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BasePart {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "3")]
    pub next_offset: u64,
    #[prost(uint64, tag = "4")]
    pub last_time_ms: u64,
    #[prost(uint64, tag = "5")]
    pub record_count: u64,
    #[prost(message, optional, tag = "6")]
    pub plan: ::core::option::Option<PassPlan>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PassPlan {
    #[prost(message, optional, tag = "1")]
    pub cut: ::core::option::Option<LogStart>,
    #[prost(uint64, tag = "2")]
    pub start: u64,
    #[prost(uint64, tag = "3")]
    pub started_ms: u64,
    #[prost(uint64, tag = "4")]
    pub tombstones_start: u64,
    #[prost(message, optional, tag = "5")]
    pub settings: ::core::option::Option<Compaction>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct InstallBase {
    #[prost(uint64, tag = "1")]
    pub previous_index: u64,
    #[prost(uint64, tag = "2")]
    pub part_count: u64,
    #[prost(message, optional, tag = "3")]
    pub cut: ::core::option::Option<LogStart>,
    #[prost(uint64, tag = "4")]
    pub cut_time_ms: u64,
    #[prost(uint64, tag = "5")]
    pub start: u64,
    #[prost(uint64, tag = "6")]
    pub started_ms: u64,
    #[prost(uint64, tag = "7")]
    pub tombstones_start: u64,
    #[prost(message, repeated, tag = "8")]
    pub horizons: ::prost::alloc::vec::Vec<TombstoneHorizon>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TombstoneHorizon {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BasePartRef {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(uint64, tag = "3")]
    pub next_offset: u64,
    #[prost(uint64, tag = "4")]
    pub last_time_ms: u64,
    #[prost(uint64, tag = "5")]
    pub record_count: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Base {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(message, repeated, tag = "2")]
    pub parts: ::prost::alloc::vec::Vec<BasePartRef>,
    #[prost(message, optional, tag = "3")]
    pub cut: ::core::option::Option<LogStart>,
    #[prost(uint64, tag = "4")]
    pub cut_time_ms: u64,
    #[prost(uint64, tag = "5")]
    pub start: u64,
    #[prost(uint64, tag = "6")]
    pub started_ms: u64,
    #[prost(uint64, tag = "7")]
    pub tombstones_start: u64,
    #[prost(message, repeated, tag = "8")]
    pub horizons: ::prost::alloc::vec::Vec<TombstoneHorizon>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CompactionState {
    #[prost(message, optional, tag = "1")]
    pub base: ::core::option::Option<Base>,
    #[prost(message, repeated, tag = "2")]
    pub pending: ::prost::alloc::vec::Vec<BasePartRef>,
    #[prost(uint64, tag = "3")]
    pub start: u64,
    #[prost(uint64, tag = "4")]
    pub dirty_size: u64,
    #[prost(uint64, tag = "5")]
    pub trimmed_for: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CompactionStatus {
    #[prost(uint64, tag = "1")]
    pub end: u64,
    #[prost(uint64, tag = "2")]
    pub record_count: u64,
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(uint64, tag = "4")]
    pub dirty_size: u64,
    #[prost(uint64, tag = "5")]
    pub pass_ms: u64,
    #[prost(string, tag = "6")]
    pub problem: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CompactTopicRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    #[prost(uint64, tag = "3")]
    pub ticket: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CompactTopicResponse {
    #[prost(uint64, tag = "1")]
    pub ticket: u64,
    #[prost(bool, tag = "2")]
    pub done: bool,
    #[prost(message, optional, tag = "3")]
    pub status: ::core::option::Option<CompactionStatus>,
    #[prost(string, tag = "4")]
    pub held_by: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ControlRecord {
    #[prost(message, repeated, tag = "1")]
    pub queue: ::prost::alloc::vec::Vec<QueueCommand>,
    #[prost(message, optional, tag = "2")]
    pub log_start: ::core::option::Option<LogStart>,
    #[prost(uint32, tag = "3")]
    pub partition_count: u32,
    #[prost(message, repeated, tag = "4")]
    pub forgotten: ::prost::alloc::vec::Vec<StampSource>,
    #[prost(message, repeated, tag = "5")]
    pub edges: ::prost::alloc::vec::Vec<EdgeCommand>,
    #[prost(message, repeated, tag = "6")]
    pub cursors: ::prost::alloc::vec::Vec<Cursor>,
    #[prost(uint64, repeated, tag = "7")]
    pub closed_edges: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "8")]
    pub consumers: ::prost::alloc::vec::Vec<ConsumerChange>,
    #[prost(message, optional, tag = "9")]
    pub jobs: ::core::option::Option<JobsCommand>,
    #[prost(message, repeated, tag = "10")]
    pub rig: ::prost::alloc::vec::Vec<RigCommand>,
    #[prost(message, optional, tag = "11")]
    pub archive: ::core::option::Option<ArchiveCommand>,
    #[prost(uint32, tag = "30")]
    pub partition_count_min: u32,
    #[prost(uint64, tag = "31")]
    pub write_fence: u64,
    #[prost(message, repeated, tag = "12")]
    pub kafka_groups: ::prost::alloc::vec::Vec<KafkaGroupChange>,
    #[prost(message, optional, tag = "13")]
    pub compaction: ::core::option::Option<CompactionCommand>,
    #[prost(uint64, optional, tag = "40")]
    pub held_time_ms: ::core::option::Option<u64>,
    #[prost(bytes = "bytes", tag = "50")]
    pub job_id_secret: ::prost::bytes::Bytes,
    #[prost(message, optional, tag = "51")]
    pub job_id_release: ::core::option::Option<JobIdRelease>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TimeHold {
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RigCommand {
    #[prost(oneof = "rig_command::Command", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub command: ::core::option::Option<rig_command::Command>,
}
/// Nested message and enum types in `RigCommand`.
pub mod rig_command {
    #[derive(Clone, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "1")]
        Acquire(super::RigHolder),
        #[prost(message, tag = "2")]
        Fire(super::RigFire),
        #[prost(message, tag = "3")]
        Report(super::RigReport),
        #[prost(bool, tag = "4")]
        Release(bool),
        #[prost(message, tag = "5")]
        Budget(super::BudgetChange),
        #[prost(message, tag = "6")]
        Open(super::OpenPulse),
        #[prost(message, tag = "7")]
        Close(super::ClosePulses),
        #[prost(string, tag = "8")]
        SilenceFailed(::prost::alloc::string::String),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ClosePulses {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub last: u64,
    #[prost(message, optional, tag = "3")]
    pub used: ::core::option::Option<Cost>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct JobsCommand {
    #[prost(message, repeated, tag = "1")]
    pub withdrawn: ::prost::alloc::vec::Vec<Withdrawal>,
    #[prost(uint64, repeated, tag = "2")]
    pub ended: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "3")]
    pub pauses: ::prost::alloc::vec::Vec<QueuePause>,
    #[prost(message, repeated, tag = "4")]
    pub handled: ::prost::alloc::vec::Vec<OffsetRange>,
    #[prost(uint64, repeated, tag = "5")]
    pub cancelled: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "6")]
    pub reports: ::prost::alloc::vec::Vec<JobReport>,
    #[prost(message, repeated, tag = "7")]
    pub skipped_firings: ::prost::alloc::vec::Vec<ScheduleSkip>,
    #[prost(string, repeated, tag = "8")]
    pub forgotten_schedules: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "9")]
    pub rewound_firings: ::prost::alloc::vec::Vec<ScheduleFiring>,
    #[prost(message, repeated, tag = "20")]
    pub step_index: ::prost::alloc::vec::Vec<StepEntries>,
    #[prost(message, repeated, tag = "21")]
    pub steps: ::prost::alloc::vec::Vec<StepRecord>,
    #[prost(message, repeated, tag = "22")]
    pub step_holds: ::prost::alloc::vec::Vec<ArtifactHold>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ScheduleSkip {
    #[prost(message, optional, tag = "1")]
    pub firing: ::core::option::Option<ScheduleFiring>,
    #[prost(string, tag = "2")]
    pub reason: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Withdrawal {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub due_ms: u64,
    #[prost(message, optional, tag = "3")]
    pub end: ::core::option::Option<JobEnd>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct JobEnd {
    #[prost(enumeration = "JobEndKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub reason: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueuePause {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub paused: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConsumerChange {
    #[prost(message, optional, tag = "1")]
    pub group: ::core::option::Option<ConsumerGroupKey>,
    #[prost(message, repeated, tag = "2")]
    pub commits: ::prost::alloc::vec::Vec<ConsumerCommit>,
    #[prost(message, repeated, tag = "3")]
    pub returned: ::prost::alloc::vec::Vec<ConsumerPartition>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub left: ::prost::alloc::vec::Vec<::prost::bytes::Bytes>,
    #[prost(message, repeated, tag = "5")]
    pub joined: ::prost::alloc::vec::Vec<ConsumerMember>,
    #[prost(message, repeated, tag = "6")]
    pub assigned: ::prost::alloc::vec::Vec<ConsumerAssign>,
    #[prost(message, repeated, tag = "7")]
    pub resets: ::prost::alloc::vec::Vec<ConsumerCommit>,
    #[prost(bool, tag = "8")]
    pub forgotten: bool,
    #[prost(uint32, tag = "9")]
    pub partition_count: u32,
    #[prost(uint32, tag = "60")]
    pub restored_recoveries: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ConsumerGroupKey {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "3")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(string, tag = "4")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ConsumerMember {
    #[prost(bytes = "bytes", tag = "1")]
    pub id: ::prost::bytes::Bytes,
    #[prost(string, tag = "2")]
    pub client: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub session_ms: u32,
    #[prost(string, tag = "4")]
    pub protocol: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "5")]
    pub metadata: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "6")]
    pub version: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ConsumerAssign {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub member: ::prost::bytes::Bytes,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Cursor {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeCommand {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(oneof = "edge_command::Command", tags = "2, 3, 4, 5")]
    pub command: ::core::option::Option<edge_command::Command>,
}
/// Nested message and enum types in `EdgeCommand`.
pub mod edge_command {
    #[derive(Clone, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "2")]
        Apply(super::EdgeApply),
        #[prost(message, tag = "3")]
        Stop(super::EdgeStop),
        #[prost(message, tag = "4")]
        Resume(super::EdgeResume),
        #[prost(message, tag = "5")]
        End(super::EdgeEnd),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeApply {
    #[prost(message, optional, tag = "1")]
    pub definition: ::core::option::Option<EdgeDefinition>,
    #[prost(bool, tag = "2")]
    pub earliest: bool,
    #[prost(uint64, tag = "3")]
    pub losses: u64,
    #[prost(uint64, tag = "4")]
    pub resumes: u64,
    #[prost(uint64, optional, tag = "20")]
    pub start: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeDefinition {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(string, tag = "2")]
    pub circuit: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub edge: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "4")]
    pub target: ::core::option::Option<EdgeTarget>,
    #[prost(message, optional, tag = "5")]
    pub failed: ::core::option::Option<EdgeTarget>,
    #[prost(uint32, tag = "6")]
    pub language: u32,
    #[prost(string, tag = "7")]
    pub when: ::prost::alloc::string::String,
    #[prost(string, tag = "8")]
    pub map: ::prost::alloc::string::String,
    #[prost(string, tag = "9")]
    pub key: ::prost::alloc::string::String,
    #[prost(string, tag = "10")]
    pub schema: ::prost::alloc::string::String,
    #[prost(string, tag = "11")]
    pub results: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "12")]
    pub job: ::core::option::Option<EdgeJobOptions>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeTarget {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "2")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "3")]
    pub partition_count: u32,
    #[prost(enumeration = "Partitioner", tag = "4")]
    pub partitioner: i32,
    #[prost(bool, tag = "5")]
    pub is_class_overridden: bool,
    #[prost(bool, tag = "6")]
    pub is_compacted: bool,
    #[prost(uint32, tag = "7")]
    pub message_size_max: u32,
    #[prost(uint64, tag = "8")]
    pub limit_changes: u64,
    #[prost(uint64, tag = "15")]
    pub edge_fence: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeStop {
    #[prost(uint64, tag = "1")]
    pub resumes: u64,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    #[prost(string, tag = "3")]
    pub reason: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeResume {
    #[prost(uint64, tag = "1")]
    pub resumes: u64,
    #[prost(enumeration = "EdgeStart", tag = "2")]
    pub from: i32,
    #[prost(uint64, tag = "3")]
    pub losses: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeEnd {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueCommand {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(
        oneof = "queue_command::Command",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12"
    )]
    pub command: ::core::option::Option<queue_command::Command>,
}
/// Nested message and enum types in `QueueCommand`.
pub mod queue_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "2")]
        Grant(super::QueueGrant),
        #[prost(message, tag = "3")]
        Ack(super::QueueAck),
        #[prost(message, tag = "4")]
        Nack(super::QueueNack),
        #[prost(message, tag = "5")]
        Renew(super::QueueRenew),
        #[prost(message, tag = "6")]
        Expire(super::QueueExpire),
        #[prost(message, tag = "7")]
        Bury(super::QueueBury),
        #[prost(message, tag = "8")]
        Delete(super::QueueDelete),
        #[prost(message, tag = "9")]
        RaiseFormat(super::RaiseFormatCommand),
        #[prost(message, tag = "10")]
        Hold(super::QueueHold),
        #[prost(message, tag = "11")]
        End(super::QueueEnd),
        #[prost(message, tag = "12")]
        Pass(super::QueuePass),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueuePass {
    #[prost(uint64, tag = "1")]
    pub end: u64,
    #[prost(uint64, tag = "2")]
    pub start: u64,
    #[prost(uint64, tag = "3")]
    pub queue_id: u64,
    #[prost(message, optional, tag = "4")]
    pub skips: ::core::option::Option<ReplaySkips>,
    #[prost(message, optional, tag = "5")]
    pub ended: ::core::option::Option<OffsetSet>,
    #[prost(bool, tag = "6")]
    pub named: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct OffsetSet {
    #[prost(uint64, tag = "1")]
    pub floor: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub above: ::prost::bytes::Bytes,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct OrderedJob {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(fixed64, tag = "2")]
    pub order: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueHold {
    #[prost(message, repeated, tag = "1")]
    pub jobs: ::prost::alloc::vec::Vec<OrderedJob>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueEnd {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
    #[prost(message, optional, tag = "2")]
    pub end: ::core::option::Option<JobEnd>,
    #[prost(uint32, tag = "3")]
    pub hold_ms: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueGrant {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
    #[prost(string, tag = "2")]
    pub worker: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub operator_version: ::prost::alloc::string::String,
    #[prost(uint32, tag = "5")]
    pub lease_ms: u32,
    #[prost(uint64, tag = "6")]
    pub queue_id: u64,
    #[prost(uint64, optional, tag = "7")]
    pub start: ::core::option::Option<u64>,
    #[prost(message, repeated, tag = "8")]
    pub ordered: ::prost::alloc::vec::Vec<OrderedJob>,
    #[prost(fixed64, tag = "9")]
    pub request: u64,
    #[prost(string, tag = "10")]
    pub operator: ::prost::alloc::string::String,
    #[prost(bool, tag = "11")]
    pub any_order: bool,
    #[prost(bool, tag = "15")]
    pub unmarked: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueAck {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueNack {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
    #[prost(uint32, tag = "2")]
    pub delay_ms: u32,
    #[prost(bool, tag = "3")]
    pub unstarted: bool,
    #[prost(string, tag = "4")]
    pub reason: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueRenew {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueExpire {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
    #[prost(bool, tag = "2")]
    pub unstarted: bool,
    #[prost(string, tag = "3")]
    pub reason: ::prost::alloc::string::String,
    #[prost(bool, tag = "4")]
    pub crashed: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueBury {
    #[prost(message, repeated, tag = "1")]
    pub ranges: ::prost::alloc::vec::Vec<OffsetRange>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueueDelete {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RaftRecord {
    #[prost(oneof = "raft_record::Entry", tags = "1, 2")]
    pub entry: ::core::option::Option<raft_record::Entry>,
}
/// Nested message and enum types in `RaftRecord`.
pub mod raft_record {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Entry {
        #[prost(bool, tag = "1")]
        Blank(bool),
        #[prost(message, tag = "2")]
        Membership(super::Membership),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Membership {
    #[prost(message, repeated, tag = "1")]
    pub configs: ::prost::alloc::vec::Vec<ReplicaSet>,
    #[prost(message, repeated, tag = "2")]
    pub nodes: ::prost::alloc::vec::Vec<ReplicaNode>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplicaSet {
    #[prost(uint64, repeated, tag = "1")]
    pub replicas: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplicaNode {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
    #[prost(string, tag = "3")]
    pub peer_address: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LogId {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Vote {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, optional, tag = "2")]
    pub voted_for: ::core::option::Option<u64>,
    #[prost(bool, tag = "3")]
    pub committed: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Checkpoint {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(message, optional, tag = "2")]
    pub applied: ::core::option::Option<LogId>,
    #[prost(message, optional, tag = "3")]
    pub membership_id: ::core::option::Option<LogId>,
    #[prost(message, optional, tag = "4")]
    pub membership: ::core::option::Option<Membership>,
    #[prost(bytes = "bytes", tag = "5")]
    pub state: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "6")]
    pub next_offset: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartitionState {
    #[prost(message, repeated, tag = "1")]
    pub producers: ::prost::alloc::vec::Vec<ProducerState>,
    #[prost(message, repeated, tag = "2")]
    pub job_scopes: ::prost::alloc::vec::Vec<JobScopeState>,
    #[prost(message, repeated, tag = "3")]
    pub queues: ::prost::alloc::vec::Vec<QueueState>,
    #[prost(uint64, tag = "4")]
    pub last_time_ms: u64,
    #[prost(message, optional, tag = "5")]
    pub log_start: ::core::option::Option<LogStart>,
    #[prost(message, repeated, tag = "6")]
    pub layouts: ::prost::alloc::vec::Vec<Layout>,
    #[prost(uint32, tag = "7")]
    pub format: u32,
    #[prost(message, repeated, tag = "8")]
    pub edges: ::prost::alloc::vec::Vec<EdgeState>,
    #[prost(message, repeated, tag = "9")]
    pub derived: ::prost::alloc::vec::Vec<DerivedState>,
    #[prost(bytes = "bytes", tag = "10")]
    pub closed_edges: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "11")]
    pub consumers: ::prost::alloc::vec::Vec<ConsumerGroupState>,
    #[prost(message, optional, tag = "12")]
    pub jobs: ::core::option::Option<JobsState>,
    #[prost(message, repeated, tag = "13")]
    pub artifacts: ::prost::alloc::vec::Vec<NamedArtifacts>,
    #[prost(message, optional, tag = "14")]
    pub rig: ::core::option::Option<RigState>,
    #[prost(message, repeated, tag = "15")]
    pub report_zones: ::prost::alloc::vec::Vec<ReportZone>,
    #[prost(message, repeated, tag = "70")]
    pub step_entries: ::prost::alloc::vec::Vec<StepEntries>,
    #[prost(message, repeated, tag = "71")]
    pub step_zones: ::prost::alloc::vec::Vec<StepZone>,
    #[prost(message, optional, tag = "16")]
    pub archive: ::core::option::Option<ArchiveState>,
    #[prost(message, optional, tag = "17")]
    pub rig_history: ::core::option::Option<RigHistory>,
    #[prost(message, optional, tag = "60")]
    pub ended_jobs: ::core::option::Option<OffsetSet>,
    #[prost(uint32, tag = "30")]
    pub partition_count_min: u32,
    #[prost(uint64, tag = "31")]
    pub write_fence: u64,
    #[prost(message, repeated, tag = "18")]
    pub kafka_groups: ::prost::alloc::vec::Vec<KafkaGroup>,
    #[prost(message, optional, tag = "19")]
    pub compaction: ::core::option::Option<CompactionState>,
    #[prost(message, repeated, tag = "40")]
    pub handover_targets: ::prost::alloc::vec::Vec<HandoverTarget>,
    #[prost(message, repeated, tag = "41")]
    pub time_index: ::prost::alloc::vec::Vec<TimeSpan>,
    #[prost(message, optional, tag = "42")]
    pub time_hold: ::core::option::Option<TimeHold>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TimeSpan {
    #[prost(uint64, tag = "1")]
    pub end: u64,
    #[prost(sint64, tag = "2")]
    pub highest_ms: i64,
    #[prost(uint64, tag = "3")]
    pub size: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct HandoverTarget {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub end: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RigHistory {
    #[prost(uint64, tag = "1")]
    pub recorded_from: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub pulsed: ::prost::bytes::Bytes,
    #[prost(string, repeated, tag = "3")]
    pub gateway_groups: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint64, tag = "4")]
    pub finished_floor: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub finished: ::prost::bytes::Bytes,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReportZone {
    #[prost(uint64, tag = "1")]
    pub zone: u64,
    #[prost(uint64, tag = "2")]
    pub first: u64,
    #[prost(uint64, tag = "3")]
    pub last: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct NamedArtifacts {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(string, tag = "3")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bool, tag = "4")]
    pub until_derived: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct JobsState {
    #[prost(uint64, repeated, tag = "1")]
    pub due_gaps: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub due_offsets: ::prost::alloc::vec::Vec<u64>,
    #[prost(bytes = "bytes", tag = "3")]
    pub parked: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "4")]
    pub priorities: ::prost::alloc::vec::Vec<PriorityState>,
    #[prost(uint64, repeated, tag = "5")]
    pub moved_first: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "6")]
    pub moved_to: ::prost::alloc::vec::Vec<u64>,
    #[prost(bytes = "bytes", tag = "7")]
    pub ids: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "8")]
    pub withdrawn: ::prost::alloc::vec::Vec<Withdrawal>,
    #[prost(string, repeated, tag = "9")]
    pub paused: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bytes = "bytes", tag = "10")]
    pub cancelled: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "11")]
    pub lanes: ::prost::alloc::vec::Vec<LaneState>,
    #[prost(bytes = "bytes", tag = "12")]
    pub joins: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "13")]
    pub schedules: ::prost::alloc::vec::Vec<ScheduleState>,
    #[prost(uint64, repeated, tag = "14")]
    pub retried: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "15")]
    pub retries: ::prost::alloc::vec::Vec<u64>,
    #[prost(bytes = "bytes", tag = "16")]
    pub expiring: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "30")]
    pub pins: ::prost::alloc::vec::Vec<PinState>,
    #[prost(uint32, tag = "31")]
    pub id_count_max: u32,
    #[prost(uint64, tag = "32")]
    pub ids_complete_from_ms: u64,
    #[prost(bytes = "bytes", tag = "40")]
    pub given_ids: ::prost::bytes::Bytes,
    #[prost(message, optional, tag = "41")]
    pub derived_ids: ::core::option::Option<DerivedJobIds>,
    #[prost(bytes = "bytes", tag = "42")]
    pub id_secret: ::prost::bytes::Bytes,
    #[prost(bytes = "bytes", tag = "48")]
    pub duplicates: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DerivedJobIds {
    #[prost(bytes = "bytes", tag = "1")]
    pub young: ::prost::bytes::Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub held: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "3")]
    pub partitions: ::prost::alloc::vec::Vec<JobParent>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct JobIdRelease {
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    #[prost(uint64, tag = "2")]
    pub derived_end: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub open_parents: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PinState {
    #[prost(fixed64, tag = "1")]
    pub pin: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub offsets: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LaneState {
    #[prost(string, tag = "1")]
    pub needs: ::prost::alloc::string::String,
    #[prost(sint32, tag = "2")]
    pub priority: i32,
    #[prost(fixed32, tag = "3")]
    pub share: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub offsets: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PriorityState {
    #[prost(sint32, tag = "1")]
    pub priority: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub offsets: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConsumerGroupState {
    #[prost(message, optional, tag = "1")]
    pub key: ::core::option::Option<ConsumerGroupKey>,
    #[prost(message, repeated, tag = "2")]
    pub members: ::prost::alloc::vec::Vec<ConsumerMember>,
    #[prost(message, repeated, tag = "3")]
    pub shares: ::prost::alloc::vec::Vec<ConsumerShareState>,
    #[prost(uint64, tag = "4")]
    pub empty_since_ms: u64,
    #[prost(uint32, tag = "5")]
    pub first_partition_count: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ConsumerShareState {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub owner: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    #[prost(bool, tag = "5")]
    pub ends: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub heir: ::prost::bytes::Bytes,
    #[prost(message, optional, tag = "7")]
    pub position: ::core::option::Option<ConsumerPosition>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EdgeState {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(uint64, tag = "2")]
    pub cursor: u64,
    #[prost(message, repeated, tag = "3")]
    pub boundaries: ::prost::alloc::vec::Vec<EdgeBoundary>,
    #[prost(uint64, tag = "4")]
    pub resumes: u64,
    #[prost(uint64, tag = "5")]
    pub losses: u64,
    #[prost(message, optional, tag = "6")]
    pub stopped: ::core::option::Option<EdgeStop>,
    #[prost(uint64, optional, tag = "15")]
    pub fenced_from: ::core::option::Option<u64>,
    #[prost(message, repeated, tag = "7")]
    pub target_layouts: ::prost::alloc::vec::Vec<Layout>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeBoundary {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(message, optional, tag = "2")]
    pub definition: ::core::option::Option<EdgeDefinition>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DerivedState {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    #[prost(uint32, tag = "3")]
    pub recoveries: u32,
    #[prost(uint64, tag = "4")]
    pub next: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ProducerState {
    #[prost(bytes = "bytes", tag = "1")]
    pub producer_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(uint64, tag = "3")]
    pub next_sequence: u64,
    #[prost(uint64, tag = "4")]
    pub last_time_ms: u64,
    #[prost(message, repeated, tag = "5")]
    pub batches: ::prost::alloc::vec::Vec<ProducerBatch>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ProducerBatch {
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    #[prost(uint32, tag = "2")]
    pub count: u32,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct JobScopeState {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    #[prost(string, tag = "3")]
    pub group: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub replay_id: ::prost::alloc::string::String,
    #[prost(uint64, tag = "5")]
    pub floor: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub above: ::prost::bytes::Bytes,
    #[prost(bytes = "bytes", tag = "7")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "8")]
    pub recoveries: u32,
    #[prost(bytes = "bytes", tag = "9")]
    pub cancelled: ::prost::bytes::Bytes,
    #[prost(uint64, tag = "10")]
    pub handover_end: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueueState {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    #[prost(uint64, tag = "3")]
    pub floor: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub settled: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "5")]
    pub leases: ::prost::alloc::vec::Vec<LeaseState>,
    #[prost(message, repeated, tag = "6")]
    pub pending: ::prost::alloc::vec::Vec<PendingState>,
    #[prost(uint64, tag = "7")]
    pub queue_id: u64,
    #[prost(message, repeated, tag = "8")]
    pub ahead: ::prost::alloc::vec::Vec<PriorityNext>,
    #[prost(message, repeated, tag = "9")]
    pub ordered: ::prost::alloc::vec::Vec<OrderedJob>,
    #[prost(uint64, tag = "10")]
    pub job_count: u64,
    #[prost(uint64, tag = "11")]
    pub any_order_end: u64,
    #[prost(message, repeated, tag = "12")]
    pub reports: ::prost::alloc::vec::Vec<JobReport>,
    #[prost(message, optional, tag = "13")]
    pub skips: ::core::option::Option<ReplaySkips>,
    #[prost(uint64, tag = "20")]
    pub unmarked_end: u64,
    #[prost(bool, tag = "30")]
    pub named: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PriorityNext {
    #[prost(sint32, tag = "1")]
    pub priority: i32,
    #[prost(uint64, tag = "2")]
    pub next: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LeaseState {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    #[prost(string, tag = "3")]
    pub worker: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub operator_version: ::prost::alloc::string::String,
    #[prost(uint32, tag = "6")]
    pub lease_ms: u32,
    #[prost(uint32, tag = "7")]
    pub unstarted: u32,
    #[prost(string, repeated, tag = "8")]
    pub reasons: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(fixed64, tag = "9")]
    pub request: u64,
    #[prost(uint32, tag = "10")]
    pub crashes: u32,
    #[prost(string, tag = "11")]
    pub operator: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PendingState {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    #[prost(uint32, tag = "3")]
    pub delay_ms: u32,
    #[prost(uint32, tag = "4")]
    pub unstarted: u32,
    #[prost(string, repeated, tag = "5")]
    pub reasons: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, optional, tag = "6")]
    pub end: ::core::option::Option<JobEnd>,
    #[prost(uint32, tag = "7")]
    pub crashes: u32,
    #[prost(uint32, tag = "8")]
    pub hold_ms: u32,
    #[prost(string, tag = "9")]
    pub operator: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MetadataCommand {
    #[prost(
        oneof = "metadata_command::Command",
        tags = "1, 2, 3, 4, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 30, 31, 32, 40, 41, 42, 43, 50, 51, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 62, 63, 70, 71, 72, 80, 90, 91, 100, 110, 115, 120, 160, 161, 162, 163, 170"
    )]
    pub command: ::core::option::Option<metadata_command::Command>,
}
/// Nested message and enum types in `MetadataCommand`.
pub mod metadata_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Command {
        #[prost(message, tag = "1")]
        CreateTopic(super::CreateTopicCommand),
        #[prost(message, tag = "2")]
        DeleteTopic(super::DeleteTopicCommand),
        #[prost(message, tag = "3")]
        AddLeaseKey(super::AddLeaseKeyCommand),
        #[prost(message, tag = "4")]
        FormCluster(super::FormClusterCommand),
        #[prost(message, tag = "10")]
        AddNode(super::AddNodeCommand),
        #[prost(message, tag = "11")]
        RemoveNode(super::RemoveNodeCommand),
        #[prost(message, tag = "12")]
        DrainNode(super::DrainNodeCommand),
        #[prost(message, tag = "13")]
        RejoinNode(super::RejoinNodeCommand),
        #[prost(message, tag = "14")]
        MovePartition(super::MovePartitionCommand),
        #[prost(message, tag = "15")]
        CancelMove(super::CancelMoveCommand),
        #[prost(message, tag = "16")]
        ReplaceReplica(super::ReplaceReplicaCommand),
        #[prost(message, tag = "17")]
        FinishMove(super::FinishMoveCommand),
        #[prost(message, tag = "18")]
        PreferLeader(super::PreferLeaderCommand),
        #[prost(message, tag = "19")]
        NodeSeen(super::NodeSeenCommand),
        #[prost(message, tag = "20")]
        ExtendPartition(super::ExtendPartitionCommand),
        #[prost(message, tag = "21")]
        UnsafeRecovery(super::UnsafeRecoveryCommand),
        #[prost(message, tag = "30")]
        AlterTopic(super::AlterTopicCommand),
        #[prost(message, tag = "31")]
        RaiseFormat(super::RaiseFormatCommand),
        #[prost(message, tag = "32")]
        ReserveTopics(super::ReservedTopics),
        #[prost(message, tag = "40")]
        ApplyCircuit(super::ApplyCircuitCommand),
        #[prost(message, tag = "41")]
        DeleteCircuit(super::DeleteCircuitCommand),
        #[prost(message, tag = "42")]
        PauseCircuit(super::PauseCircuitCommand),
        #[prost(message, tag = "43")]
        ResumeCircuit(super::ResumeCircuitCommand),
        #[prost(message, tag = "50")]
        StartReplay(super::StartReplayCommand),
        #[prost(message, tag = "51")]
        ChangeReplay(super::ChangeReplayCommand),
        #[prost(message, tag = "52")]
        FinishReplayPart(super::FinishReplayPartCommand),
        #[prost(message, tag = "53")]
        Promote(super::PromoteCommand),
        #[prost(message, tag = "54")]
        SetCanary(super::SetCanaryCommand),
        #[prost(message, tag = "55")]
        UpdateCanary(super::UpdateCanaryCommand),
        #[prost(message, tag = "56")]
        ChangeApp(super::ChangeAppCommand),
        #[prost(message, tag = "57")]
        EndDrain(super::EndDrainCommand),
        #[prost(message, tag = "58")]
        DriveReplay(super::DriveReplayCommand),
        #[prost(message, tag = "59")]
        RecordVerdict(super::VersionVerdict),
        #[prost(message, tag = "60")]
        AddPolicy(super::AddPolicyCommand),
        #[prost(message, tag = "61")]
        RemovePolicy(super::RemovePolicyCommand),
        #[prost(message, tag = "62")]
        BindPolicy(super::BindPolicyCommand),
        #[prost(message, tag = "63")]
        UnbindPolicy(super::UnbindPolicyCommand),
        #[prost(message, tag = "70")]
        SetIssuerKeys(super::SetIssuerKeysCommand),
        #[prost(message, tag = "71")]
        RevokeTokens(super::RevokeTokensCommand),
        #[prost(message, tag = "72")]
        RestoreTokens(super::RestoreTokensCommand),
        #[prost(message, tag = "80")]
        StopOperator(super::OperatorStop),
        #[prost(message, tag = "90")]
        SetQuota(super::SetQuotaRequest),
        #[prost(message, tag = "91")]
        ChangeOperatorVersion(super::ChangeOperatorVersionCommand),
        #[prost(message, tag = "100")]
        Schedule(super::ScheduleCommand),
        #[prost(message, tag = "110")]
        Archive(super::ClusterArchive),
        #[prost(message, tag = "115")]
        ReleaseRetention(super::ReleaseRetentionRequest),
        #[prost(message, tag = "120")]
        RecordSettings(super::RecordSettingsCommand),
        #[prost(message, tag = "160")]
        Rebalance(super::RebalanceCommand),
        #[prost(message, tag = "161")]
        ShrinkPartition(super::ShrinkPartitionCommand),
        #[prost(message, tag = "162")]
        UpdateGrowth(super::UpdateGrowthCommand),
        #[prost(message, tag = "163")]
        TopicRestore(super::TopicRestoreCommand),
        #[prost(message, tag = "170")]
        RecoverPartition(super::RecoverPartitionCommand),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ScheduleCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub time_ms: u64,
    #[prost(string, tag = "4")]
    pub topic: ::prost::alloc::string::String,
    #[prost(oneof = "schedule_command::Change", tags = "5, 6, 7")]
    pub change: ::core::option::Option<schedule_command::Change>,
}
/// Nested message and enum types in `ScheduleCommand`.
pub mod schedule_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Change {
        #[prost(message, tag = "5")]
        Set(super::Schedule),
        #[prost(bool, tag = "6")]
        Paused(bool),
        #[prost(bool, tag = "7")]
        Delete(bool),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PendingStops {
    #[prost(message, repeated, tag = "1")]
    pub stops: ::prost::alloc::vec::Vec<OperatorStop>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StartReplayCommand {
    #[prost(message, optional, tag = "1")]
    pub spec: ::core::option::Option<ReplaySpec>,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub request_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ChangeReplayCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(enumeration = "ReplayChange", tag = "4")]
    pub change: i32,
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FinishReplayPartCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(message, optional, tag = "4")]
    pub part: ::core::option::Option<ReplayPart>,
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PromoteCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "2")]
    pub promotion: ::core::option::Option<Promotion>,
    #[prost(bool, tag = "3")]
    pub undo: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Promotion {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub version: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "4")]
    pub retires: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, tag = "5")]
    pub replay: ::prost::alloc::string::String,
    #[prost(string, tag = "6")]
    pub manifest: ::prost::alloc::string::String,
    #[prost(uint64, tag = "7")]
    pub time_ms: u64,
    #[prost(bool, tag = "8")]
    pub matches_id: bool,
    #[prost(message, repeated, tag = "9")]
    pub retired_operators: ::prost::alloc::vec::Vec<RetiredOperator>,
    #[prost(string, tag = "10")]
    pub app: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "11")]
    pub groups: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, optional, tag = "12")]
    pub earlier_limits: ::core::option::Option<QueueSettingsChange>,
    #[prost(message, optional, tag = "13")]
    pub earlier_schedule: ::core::option::Option<Schedule>,
    #[prost(bool, tag = "14")]
    pub replay_unsafe: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RetiredOperator {
    #[prost(string, tag = "1")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub version: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Canary {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(message, optional, tag = "3")]
    pub promotion: ::core::option::Option<Promotion>,
    #[prost(uint32, tag = "4")]
    pub share: u32,
    #[prost(message, optional, tag = "5")]
    pub limits: ::core::option::Option<CanaryLimits>,
    #[prost(enumeration = "CanaryPhase", tag = "6")]
    pub phase: i32,
    #[prost(string, tag = "7")]
    pub reason: ::prost::alloc::string::String,
    #[prost(uint64, tag = "8")]
    pub ended_ms: u64,
    #[prost(message, repeated, tag = "9")]
    pub pools: ::prost::alloc::vec::Vec<WorkerPool>,
    #[prost(message, optional, tag = "10")]
    pub counts: ::core::option::Option<CanaryCounts>,
    #[prost(bool, tag = "11")]
    pub hung: bool,
    #[prost(message, optional, tag = "15")]
    pub score: ::core::option::Option<CanaryScore>,
    #[prost(string, tag = "16")]
    pub baseline: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CanaryLimits {
    #[prost(uint32, optional, tag = "1")]
    pub extra_failures: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "2")]
    pub latency_percent: ::core::option::Option<u32>,
    #[prost(uint64, optional, tag = "3")]
    pub min_jobs: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub grace_ms: ::core::option::Option<u64>,
    #[prost(uint32, optional, tag = "5")]
    pub score_loss: ::core::option::Option<u32>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CanaryScore {
    #[prost(string, tag = "1")]
    pub expression: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub lower_is_better: bool,
    #[prost(string, tag = "3")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "4")]
    pub readable: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct WorkerPool {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub canary: bool,
    #[prost(string, repeated, tag = "3")]
    pub labels: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "4")]
    pub labels_unknown: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryCounts {
    #[prost(message, optional, tag = "1")]
    pub old: ::core::option::Option<AttemptCounts>,
    #[prost(message, optional, tag = "2")]
    pub canary: ::core::option::Option<AttemptCounts>,
    #[prost(message, optional, tag = "3")]
    pub outcomes: ::core::option::Option<CanaryOutcomes>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryOutcomes {
    #[prost(message, optional, tag = "1")]
    pub old: ::core::option::Option<OutcomeCounts>,
    #[prost(message, optional, tag = "2")]
    pub canary: ::core::option::Option<OutcomeCounts>,
    #[prost(message, repeated, tag = "3")]
    pub cursors: ::prost::alloc::vec::Vec<CanaryCursor>,
    #[prost(uint64, tag = "4")]
    pub skipped: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct OutcomeCounts {
    #[prost(uint64, tag = "1")]
    pub succeeded: u64,
    #[prost(uint64, tag = "2")]
    pub failed: u64,
    #[prost(uint64, tag = "3")]
    pub open: u64,
    #[prost(uint64, tag = "4")]
    pub unknown: u64,
    #[prost(uint64, tag = "5")]
    pub handovers: u64,
    #[prost(uint64, tag = "6")]
    pub scored: u64,
    #[prost(uint64, tag = "7")]
    pub score_sum: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CanaryCursor {
    #[prost(uint64, optional, tag = "1")]
    pub next_offset: ::core::option::Option<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub old_open: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub canary_open: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AttemptCounts {
    #[prost(uint64, tag = "1")]
    pub jobs: u64,
    #[prost(uint64, tag = "2")]
    pub failures: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub run_times: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub p90_ms: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct App {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "3")]
    pub versions: ::prost::alloc::vec::Vec<AppVersion>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AppVersion {
    #[prost(string, tag = "1")]
    pub version: ::prost::alloc::string::String,
    #[prost(enumeration = "AppPhase", tag = "2")]
    pub phase: i32,
    #[prost(message, repeated, tag = "3")]
    pub queues: ::prost::alloc::vec::Vec<Promotion>,
    #[prost(uint64, tag = "4")]
    pub since_ms: u64,
    #[prost(string, tag = "5")]
    pub replaces: ::prost::alloc::string::String,
    #[prost(bool, tag = "6")]
    pub adopted: bool,
    #[prost(uint64, tag = "7")]
    pub deadline_ms: u64,
    #[prost(uint64, tag = "8")]
    pub grace_ms: u64,
    #[prost(string, tag = "9")]
    pub reason: ::prost::alloc::string::String,
    #[prost(bool, tag = "10")]
    pub rolled_back: bool,
    #[prost(bool, tag = "11")]
    pub left_none_live: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeAppCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub app: ::prost::alloc::string::String,
    #[prost(enumeration = "AppChange", tag = "3")]
    pub change: i32,
    #[prost(message, optional, tag = "4")]
    pub version: ::core::option::Option<AppVersion>,
    #[prost(message, optional, tag = "5")]
    pub adopted: ::core::option::Option<AppVersion>,
    #[prost(message, repeated, tag = "6")]
    pub canaries: ::prost::alloc::vec::Vec<Canary>,
    #[prost(uint64, tag = "7")]
    pub retry_of: u64,
    #[prost(uint64, tag = "8")]
    pub drain_ms: u64,
    #[prost(uint64, tag = "9")]
    pub drain_grace_ms: u64,
    #[prost(string, tag = "10")]
    pub reason: ::prost::alloc::string::String,
    #[prost(uint64, tag = "11")]
    pub time_ms: u64,
    #[prost(message, optional, tag = "12")]
    pub verdict: ::core::option::Option<VersionVerdict>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct VersionVerdict {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub app: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub version: ::prost::alloc::string::String,
    #[prost(enumeration = "VerdictOutcome", tag = "6")]
    pub outcome: i32,
    #[prost(enumeration = "VerdictSource", tag = "7")]
    pub source: i32,
    #[prost(string, tag = "8")]
    pub reason: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "9")]
    pub accepted: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint64, tag = "10")]
    pub job_count: u64,
    #[prost(string, tag = "11")]
    pub subject: ::prost::alloc::string::String,
    #[prost(uint64, tag = "12")]
    pub time_ms: u64,
    #[prost(uint64, tag = "13")]
    pub number: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EndDrainCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub app: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub version: ::prost::alloc::string::String,
    #[prost(uint64, tag = "4")]
    pub since_ms: u64,
    #[prost(string, tag = "5")]
    pub reason: ::prost::alloc::string::String,
    #[prost(uint64, tag = "6")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SetCanaryCommand {
    #[prost(message, optional, tag = "1")]
    pub canary: ::core::option::Option<Canary>,
    #[prost(uint64, tag = "2")]
    pub retry_of: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UpdateCanaryCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(message, repeated, tag = "3")]
    pub pools: ::prost::alloc::vec::Vec<WorkerPool>,
    #[prost(message, optional, tag = "4")]
    pub counts: ::core::option::Option<CanaryCounts>,
    #[prost(enumeration = "CanaryPhase", tag = "5")]
    pub phase: i32,
    #[prost(string, tag = "6")]
    pub reason: ::prost::alloc::string::String,
    #[prost(bool, tag = "7")]
    pub hung: bool,
    #[prost(uint64, tag = "8")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReplaySpec {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub source: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub results: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "5")]
    pub ranges: ::prost::alloc::vec::Vec<ReplayRange>,
    #[prost(string, tag = "6")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "7")]
    pub version: ::prost::alloc::string::String,
    #[prost(string, tag = "8")]
    pub filter: ::prost::alloc::string::String,
    #[prost(uint32, tag = "9")]
    pub sample: u32,
    #[prost(uint32, tag = "10")]
    pub rate: u32,
    #[prost(uint64, tag = "11")]
    pub job_count_max: u64,
    #[prost(uint64, tag = "12")]
    pub hold_bytes: u64,
    #[prost(bool, tag = "13")]
    pub effects: bool,
    #[prost(string, tag = "14")]
    pub baseline: ::prost::alloc::string::String,
    #[prost(bool, tag = "15")]
    pub matches_id: bool,
    #[prost(bytes = "bytes", repeated, tag = "16")]
    pub samples: ::prost::alloc::vec::Vec<::prost::bytes::Bytes>,
    #[prost(string, tag = "17")]
    pub sample_schema: ::prost::alloc::string::String,
    #[prost(bool, tag = "18")]
    pub may_skip: bool,
    #[prost(string, tag = "19")]
    pub pipeline: ::prost::alloc::string::String,
    #[prost(string, tag = "20")]
    pub parent: ::prost::alloc::string::String,
    #[prost(fixed64, tag = "21")]
    pub driver: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayRange {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub first: u64,
    #[prost(uint64, tag = "3")]
    pub end: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayPart {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(bool, tag = "2")]
    pub done: bool,
    #[prost(uint64, tag = "3")]
    pub jobs: u64,
    #[prost(bool, tag = "4")]
    pub cut_short: bool,
    #[prost(message, optional, tag = "5")]
    pub skips: ::core::option::Option<ReplaySkips>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplaySkips {
    #[prost(uint64, tag = "1")]
    pub filter_errors: u64,
    #[prost(uint64, tag = "2")]
    pub unmet_needs: u64,
    #[prost(string, tag = "3")]
    pub needs: ::prost::alloc::string::String,
    #[prost(uint64, tag = "4")]
    pub retried: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReplayState {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(message, optional, tag = "2")]
    pub spec: ::core::option::Option<ReplaySpec>,
    #[prost(enumeration = "ReplayPhase", tag = "3")]
    pub phase: i32,
    #[prost(message, repeated, tag = "4")]
    pub parts: ::prost::alloc::vec::Vec<ReplayPart>,
    #[prost(uint64, tag = "5")]
    pub created_ms: u64,
    #[prost(uint64, tag = "6")]
    pub ended_ms: u64,
    #[prost(bytes = "bytes", tag = "7")]
    pub request_id: ::prost::bytes::Bytes,
    #[prost(message, optional, tag = "8")]
    pub driver: ::core::option::Option<ReplayDriver>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayDriver {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(uint64, tag = "3")]
    pub jobs: u64,
    #[prost(string, tag = "4")]
    pub waits_for: ::prost::alloc::string::String,
    #[prost(bool, tag = "5")]
    pub done: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DriveReplayCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(message, optional, tag = "4")]
    pub driver: ::core::option::Option<ReplayDriver>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ApplyCircuitCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "3")]
    pub edges: ::prost::alloc::vec::Vec<EdgeSpec>,
    #[prost(uint64, optional, tag = "4")]
    pub expected_revision: ::core::option::Option<u64>,
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
    #[prost(uint64, tag = "6")]
    pub rollback_to: u64,
    #[prost(bytes = "bytes", tag = "7")]
    pub request_id: ::prost::bytes::Bytes,
    #[prost(string, repeated, tag = "8")]
    pub start_paused: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteCircuitCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub circuit_id: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PauseCircuitCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub circuit_id: u64,
    #[prost(string, tag = "4")]
    pub edge: ::prost::alloc::string::String,
    #[prost(bool, tag = "5")]
    pub paused: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ResumeCircuitCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub circuit_id: u64,
    #[prost(string, tag = "4")]
    pub edge: ::prost::alloc::string::String,
    #[prost(enumeration = "EdgeStart", tag = "5")]
    pub from: i32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeSpec {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub from: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub to: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub when: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub map: ::prost::alloc::string::String,
    #[prost(string, tag = "6")]
    pub key: ::prost::alloc::string::String,
    #[prost(string, tag = "7")]
    pub schema: ::prost::alloc::string::String,
    #[prost(string, tag = "8")]
    pub results: ::prost::alloc::string::String,
    #[prost(bool, tag = "9")]
    pub earliest: bool,
    #[prost(string, tag = "10")]
    pub operator: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "11")]
    pub job: ::core::option::Option<EdgeJobOptions>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgeJobOptions {
    #[prost(string, tag = "1")]
    pub others: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub order: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub priority: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub delay: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub ttl: ::prost::alloc::string::String,
    #[prost(string, tag = "6")]
    pub id: ::prost::alloc::string::String,
    #[prost(string, tag = "7")]
    pub needs: ::prost::alloc::string::String,
    #[prost(string, tag = "8")]
    pub fairness_key: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CircuitState {
    #[prost(uint64, tag = "1")]
    pub circuit_id: u64,
    #[prost(string, tag = "2")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "4")]
    pub revisions: ::prost::alloc::vec::Vec<CircuitRevision>,
    #[prost(message, repeated, tag = "5")]
    pub edges: ::prost::alloc::vec::Vec<CircuitEdge>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CircuitRevision {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(message, repeated, tag = "3")]
    pub edges: ::prost::alloc::vec::Vec<EdgeSpec>,
    #[prost(uint64, tag = "4")]
    pub rollback_to: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub request_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CircuitEdge {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub from_topic: u64,
    #[prost(uint64, tag = "4")]
    pub to_topic: u64,
    #[prost(uint64, tag = "5")]
    pub revision: u64,
    #[prost(uint32, tag = "6")]
    pub first_partition_count: u32,
    #[prost(bool, tag = "7")]
    pub paused: bool,
    #[prost(uint64, tag = "8")]
    pub resumes: u64,
    #[prost(enumeration = "EdgeStart", tag = "9")]
    pub resume_from: i32,
    #[prost(uint64, tag = "10")]
    pub limit_changes: u64,
    #[prost(message, optional, tag = "20")]
    pub history: ::core::option::Option<EdgeHistory>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RaiseFormatCommand {
    #[prost(uint32, tag = "1")]
    pub format: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FormClusterCommand {
    #[prost(message, repeated, tag = "1")]
    pub nodes: ::prost::alloc::vec::Vec<NodeInfo>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CreateTopicCommand {
    #[prost(message, optional, tag = "1")]
    pub config: ::core::option::Option<TopicConfig>,
    #[prost(bytes = "bytes", tag = "2")]
    pub request_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteTopicCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub topic_id: u64,
    #[prost(uint64, tag = "60")]
    pub group: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AlterTopicCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub topic_id: u64,
    #[prost(uint64, optional, tag = "4")]
    pub retention_ms: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub retention_bytes: ::core::option::Option<u64>,
    #[prost(uint32, optional, tag = "6")]
    pub attempts_max: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "7")]
    pub partitions: ::core::option::Option<u32>,
    #[prost(bool, tag = "8")]
    pub empty: bool,
    #[prost(bool, optional, tag = "9")]
    pub keeps_unworked: ::core::option::Option<bool>,
    #[prost(message, optional, tag = "10")]
    pub queue: ::core::option::Option<QueueSettingsChange>,
    #[prost(message, optional, tag = "70")]
    pub task: ::core::option::Option<QueueTask>,
    #[prost(string, tag = "71")]
    pub answer_schema: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "11")]
    pub local_retention_ms: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "12")]
    pub local_retention_bytes: ::core::option::Option<u64>,
    #[prost(bool, optional, tag = "30")]
    pub keep_key_order: ::core::option::Option<bool>,
    #[prost(uint32, optional, tag = "31")]
    pub compression: ::core::option::Option<u32>,
    #[prost(bool, optional, tag = "15")]
    pub strict_retention: ::core::option::Option<bool>,
    #[prost(message, optional, tag = "33")]
    pub compaction: ::core::option::Option<Compaction>,
    #[prost(message, optional, tag = "34")]
    pub schemas: ::core::option::Option<SchemasChange>,
    #[prost(message, optional, tag = "35")]
    pub kafka_settings: ::core::option::Option<KafkaSettingsChange>,
    #[prost(uint32, optional, tag = "36")]
    pub message_size_max: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "60")]
    pub replication: ::core::option::Option<u32>,
    #[prost(bool, tag = "61")]
    pub without_companions: bool,
    #[prost(bool, tag = "62")]
    pub spread_keys: bool,
    #[prost(bool, tag = "63")]
    pub forget_job_ids: bool,
    #[prost(bool, tag = "64")]
    pub release_retention: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct KafkaSettingsChange {
    #[prost(string, repeated, tag = "1")]
    pub expected: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, repeated, tag = "2")]
    pub settings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReservedTopics {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "2")]
    pub names: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddLeaseKeyCommand {
    #[prost(uint32, tag = "1")]
    pub key_id: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub secret: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddNodeCommand {
    #[prost(message, optional, tag = "1")]
    pub info: ::core::option::Option<NodeInfo>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RemoveNodeCommand {
    #[prost(uint64, tag = "1")]
    pub node: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DrainNodeCommand {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(bool, tag = "2")]
    pub cancel: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RejoinNodeCommand {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(uint64, tag = "2")]
    pub metadata_replica: u64,
    #[prost(bool, tag = "3")]
    pub all: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct NodeSeenCommand {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(uint64, tag = "2")]
    pub metadata_replica: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct MovePartitionCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CancelMoveCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplaceReplicaCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub replica: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FinishMoveCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub target: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ExtendPartitionCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UnsafeRecoveryCommand {
    #[prost(uint64, repeated, tag = "1")]
    pub lost: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(message, repeated, tag = "3")]
    pub groups: ::prost::alloc::vec::Vec<UnsafeGroup>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct UnsafeGroup {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub kept_offset: u64,
    #[prost(bool, tag = "3")]
    pub empty: bool,
    #[prost(uint64, tag = "4")]
    pub node: u64,
    #[prost(uint64, tag = "5")]
    pub replica: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PreferLeaderCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
    #[prost(bool, tag = "3")]
    pub pinned: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct NodeInfo {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(string, tag = "2")]
    pub client_address: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub peer_address: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub control_address: ::prost::alloc::string::String,
    #[prost(uint64, tag = "5")]
    pub metadata_replica: u64,
    #[prost(bool, tag = "6")]
    pub leaving: bool,
    #[prost(bool, tag = "7")]
    pub seen: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MetadataState {
    #[prost(message, repeated, tag = "1")]
    pub nodes: ::prost::alloc::vec::Vec<NodeInfo>,
    #[prost(message, repeated, tag = "2")]
    pub topics: ::prost::alloc::vec::Vec<TopicState>,
    #[prost(message, repeated, tag = "3")]
    pub lease_keys: ::prost::alloc::vec::Vec<LeaseKeyState>,
    #[prost(uint64, tag = "4")]
    pub next_group: u64,
    #[prost(uint64, tag = "5")]
    pub next_replica: u64,
    #[prost(uint64, tag = "6")]
    pub next_topic: u64,
    #[prost(message, repeated, tag = "7")]
    pub unsafe_recoveries: ::prost::alloc::vec::Vec<UnsafeRecoveryCommand>,
    #[prost(uint32, tag = "8")]
    pub format: u32,
    #[prost(message, repeated, tag = "10")]
    pub circuits: ::prost::alloc::vec::Vec<CircuitState>,
    #[prost(uint64, tag = "11")]
    pub next_circuit: u64,
    #[prost(uint64, tag = "12")]
    pub next_edge: u64,
    #[prost(message, repeated, tag = "13")]
    pub replays: ::prost::alloc::vec::Vec<ReplayState>,
    #[prost(uint64, tag = "14")]
    pub next_replay: u64,
    #[prost(message, repeated, tag = "15")]
    pub promotions: ::prost::alloc::vec::Vec<PromoteCommand>,
    #[prost(message, repeated, tag = "16")]
    pub policies: ::prost::alloc::vec::Vec<PolicyState>,
    #[prost(message, repeated, tag = "17")]
    pub policy_bindings: ::prost::alloc::vec::Vec<PolicyBinding>,
    #[prost(message, repeated, tag = "18")]
    pub issuer_keys: ::prost::alloc::vec::Vec<IssuerKeys>,
    #[prost(message, repeated, tag = "19")]
    pub revocations: ::prost::alloc::vec::Vec<Revocation>,
    #[prost(message, repeated, tag = "20")]
    pub operator_stops: ::prost::alloc::vec::Vec<OperatorStop>,
    #[prost(message, repeated, tag = "21")]
    pub quotas: ::prost::alloc::vec::Vec<Quota>,
    #[prost(message, repeated, tag = "22")]
    pub operator_versions: ::prost::alloc::vec::Vec<OperatorVersion>,
    #[prost(uint64, tag = "9")]
    pub identified_from: u64,
    #[prost(message, optional, tag = "23")]
    pub archive: ::core::option::Option<ClusterArchive>,
    #[prost(message, repeated, tag = "24")]
    pub canaries: ::prost::alloc::vec::Vec<Canary>,
    #[prost(message, repeated, tag = "30")]
    pub node_settings: ::prost::alloc::vec::Vec<NodeSettings>,
    #[prost(message, optional, tag = "25")]
    pub restore_hold: ::core::option::Option<RestoreHold>,
    #[prost(message, repeated, tag = "31")]
    pub schema_digests: ::prost::alloc::vec::Vec<SchemaDigest>,
    #[prost(message, repeated, tag = "32")]
    pub apps: ::prost::alloc::vec::Vec<App>,
    #[prost(message, repeated, tag = "33")]
    pub reserved_topics: ::prost::alloc::vec::Vec<ReservedTopics>,
    #[prost(message, optional, tag = "60")]
    pub rebalance: ::core::option::Option<Rebalance>,
    #[prost(message, repeated, tag = "61")]
    pub topic_restores: ::prost::alloc::vec::Vec<TopicRestore>,
    #[prost(uint32, tag = "62")]
    pub deleted_recoveries: u32,
    #[prost(message, repeated, tag = "70")]
    pub removals: ::prost::alloc::vec::Vec<CircuitState>,
    #[prost(message, repeated, tag = "71")]
    pub verdicts: ::prost::alloc::vec::Vec<VersionVerdict>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct SchemaDigest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "3")]
    pub sha256: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NodeSettings {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(string, tag = "2")]
    pub zone: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "3")]
    pub shared: ::prost::alloc::vec::Vec<SharedSetting>,
    #[prost(string, tag = "4")]
    pub kafka_address: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct SharedSetting {
    #[prost(string, tag = "1")]
    pub key: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub is_set: bool,
    #[prost(bytes = "bytes", tag = "3")]
    pub fingerprint: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RecordSettingsCommand {
    #[prost(message, repeated, tag = "1")]
    pub nodes: ::prost::alloc::vec::Vec<NodeSettings>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TopicState {
    #[prost(uint64, tag = "1")]
    pub topic_id: u64,
    #[prost(message, optional, tag = "2")]
    pub config: ::core::option::Option<TopicConfig>,
    #[prost(message, repeated, tag = "3")]
    pub partitions: ::prost::alloc::vec::Vec<PartitionPlacement>,
    #[prost(bytes = "bytes", tag = "4")]
    pub request_id: ::prost::bytes::Bytes,
    #[prost(bool, tag = "5")]
    pub keeps_unworked: bool,
    #[prost(uint32, tag = "6")]
    pub first_partition_count: u32,
    #[prost(message, optional, tag = "7")]
    pub queue: ::core::option::Option<QueueSettings>,
    #[prost(message, repeated, tag = "8")]
    pub schedules: ::prost::alloc::vec::Vec<Schedule>,
    #[prost(message, optional, tag = "70")]
    pub task: ::core::option::Option<QueueTask>,
    #[prost(bool, tag = "12")]
    pub strict_retention: bool,
    #[prost(message, repeated, tag = "13")]
    pub schemas: ::prost::alloc::vec::Vec<Schema>,
    #[prost(bool, tag = "47")]
    pub places_keys: bool,
    #[prost(message, optional, tag = "60")]
    pub growth: ::core::option::Option<QueueGrowth>,
    #[prost(bool, tag = "61")]
    pub restore_hold: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartitionPlacement {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, repeated, tag = "2")]
    pub replicas: ::prost::alloc::vec::Vec<ReplicaNode>,
    #[prost(message, repeated, tag = "3")]
    pub target: ::prost::alloc::vec::Vec<ReplicaNode>,
    #[prost(bool, tag = "4")]
    pub changed: bool,
    #[prost(message, repeated, tag = "5")]
    pub extra: ::prost::alloc::vec::Vec<ReplicaNode>,
    #[prost(bool, tag = "6")]
    pub pinned: bool,
    #[prost(uint32, tag = "7")]
    pub recoveries: u32,
    #[prost(uint32, tag = "8")]
    pub restores: u32,
    #[prost(uint64, optional, tag = "9")]
    pub restored_end: ::core::option::Option<u64>,
    #[prost(message, optional, tag = "60")]
    pub seed: ::core::option::Option<PartitionSeed>,
    #[prost(message, optional, tag = "61")]
    pub survivor: ::core::option::Option<Survivor>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Survivor {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub lost: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RecoverPartitionCommand {
    #[prost(message, optional, tag = "1")]
    pub kept: ::core::option::Option<UnsafeGroup>,
    #[prost(uint64, repeated, tag = "2")]
    pub replicas: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub lost_voters: ::prost::alloc::vec::Vec<u64>,
    #[prost(bool, tag = "4")]
    pub is_complete: bool,
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct LeaseKeyState {
    #[prost(uint32, tag = "1")]
    pub key_id: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub secret: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KafkaGroup {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(int32, tag = "3")]
    pub generation: i32,
    #[prost(string, tag = "4")]
    pub protocol_type: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub protocol: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "6")]
    pub members: ::prost::alloc::vec::Vec<KafkaMember>,
    #[prost(bool, tag = "7")]
    pub stable: bool,
    #[prost(uint64, tag = "8")]
    pub time_ms: u64,
    #[prost(string, repeated, tag = "9")]
    pub topics: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KafkaMember {
    #[prost(string, tag = "1")]
    pub id: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "2")]
    pub uuid: ::prost::bytes::Bytes,
    #[prost(string, optional, tag = "3")]
    pub instance_id: ::core::option::Option<::prost::alloc::string::String>,
    #[prost(string, tag = "4")]
    pub client_id: ::prost::alloc::string::String,
    #[prost(string, tag = "5")]
    pub host: ::prost::alloc::string::String,
    #[prost(uint32, tag = "6")]
    pub session_ms: u32,
    #[prost(uint32, tag = "7")]
    pub rebalance_ms: u32,
    #[prost(message, repeated, tag = "8")]
    pub protocols: ::prost::alloc::vec::Vec<KafkaProtocol>,
    #[prost(bytes = "bytes", tag = "9")]
    pub assignment: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "10")]
    pub topics: ::prost::alloc::vec::Vec<KafkaSubscription>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct KafkaProtocol {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "2")]
    pub metadata: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct KafkaSubscription {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "2")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "3")]
    pub partition_count: u32,
    #[prost(uint32, repeated, tag = "4")]
    pub assigned: ::prost::alloc::vec::Vec<u32>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KafkaGroupChange {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(oneof = "kafka_group_change::Change", tags = "3, 4, 5")]
    pub change: ::core::option::Option<kafka_group_change::Change>,
}
/// Nested message and enum types in `KafkaGroupChange`.
pub mod kafka_group_change {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Change {
        #[prost(message, tag = "3")]
        Store(super::KafkaGroup),
        #[prost(message, tag = "4")]
        Commit(super::KafkaCommit),
        #[prost(bool, tag = "5")]
        Delete(bool),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KafkaCommit {
    #[prost(int32, optional, tag = "1")]
    pub generation: ::core::option::Option<i32>,
    #[prost(message, repeated, tag = "2")]
    pub topics: ::prost::alloc::vec::Vec<KafkaTopicCommit>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KafkaTopicCommit {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "2")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "3")]
    pub partition_count: u32,
    #[prost(message, repeated, tag = "4")]
    pub partitions: ::prost::alloc::vec::Vec<ConsumerCommit>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Rebalance {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(message, repeated, tag = "2")]
    pub moves: ::prost::alloc::vec::Vec<RebalanceMove>,
    #[prost(uint64, tag = "3")]
    pub bytes_per_second: u64,
    #[prost(uint32, tag = "4")]
    pub next: u32,
    #[prost(uint32, tag = "5")]
    pub skipped_count: u32,
    #[prost(bool, tag = "6")]
    pub cancelled: bool,
    #[prost(uint32, repeated, tag = "7")]
    pub in_flight: ::prost::alloc::vec::Vec<u32>,
    #[prost(uint64, tag = "8")]
    pub done_size: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RebalanceMove {
    #[prost(uint64, repeated, tag = "1")]
    pub groups: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(uint64, tag = "4")]
    pub size: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RebalanceCommand {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(oneof = "rebalance_command::Change", tags = "2, 3, 4, 5")]
    pub change: ::core::option::Option<rebalance_command::Change>,
}
/// Nested message and enum types in `RebalanceCommand`.
pub mod rebalance_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Change {
        #[prost(message, tag = "2")]
        Start(super::Rebalance),
        #[prost(uint32, tag = "3")]
        Advance(u32),
        #[prost(uint32, tag = "4")]
        Skip(u32),
        #[prost(bool, tag = "5")]
        Cancel(bool),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ShrinkPartitionCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueueGrowth {
    #[prost(uint32, tag = "1")]
    pub key_partitions: u32,
    #[prost(uint32, tag = "2")]
    pub ready_partitions: u32,
    #[prost(bool, tag = "3")]
    pub older_workers: bool,
    #[prost(bool, tag = "4")]
    pub awaits_job_ids: bool,
    #[prost(uint64, tag = "5")]
    pub edge_fence: u64,
    #[prost(uint64, tag = "6")]
    pub write_fence: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct UpdateGrowthCommand {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub topic_id: u64,
    #[prost(uint32, tag = "4")]
    pub ready_partitions: u32,
    #[prost(bool, optional, tag = "5")]
    pub older_workers: ::core::option::Option<bool>,
    #[prost(uint64, tag = "6")]
    pub fence: u64,
    #[prost(enumeration = "SpreadStep", tag = "7")]
    pub spread_step: i32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TopicRestore {
    #[prost(bytes = "bytes", tag = "1")]
    pub request_id: ::prost::bytes::Bytes,
    #[prost(string, tag = "2")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "4")]
    pub url: ::prost::alloc::string::String,
    #[prost(uint64, tag = "5")]
    pub backup_number: u64,
    #[prost(uint64, tag = "6")]
    pub backup_time_ms: u64,
    #[prost(uint64, tag = "7")]
    pub time_ms: u64,
    #[prost(message, repeated, tag = "8")]
    pub topics: ::prost::alloc::vec::Vec<TopicState>,
    #[prost(uint64, tag = "9")]
    pub first_group: u64,
    #[prost(uint32, tag = "10")]
    pub recoveries: u32,
    #[prost(message, repeated, tag = "11")]
    pub partitions: ::prost::alloc::vec::Vec<RestoredPartition>,
    #[prost(enumeration = "TopicRestorePhase", tag = "12")]
    pub phase: i32,
    #[prost(string, tag = "13")]
    pub failure: ::prost::alloc::string::String,
    #[prost(uint64, repeated, tag = "14")]
    pub denied_edges: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, repeated, tag = "15")]
    pub edge_reports: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "16")]
    pub promotions: ::prost::alloc::vec::Vec<Promotion>,
    #[prost(message, repeated, tag = "17")]
    pub apps: ::prost::alloc::vec::Vec<App>,
    #[prost(message, repeated, tag = "18")]
    pub verdicts: ::prost::alloc::vec::Vec<VersionVerdict>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoredPartition {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub checkpoint: ::core::option::Option<ArchiveObject>,
    #[prost(uint64, tag = "3")]
    pub end: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartitionSeed {
    #[prost(message, optional, tag = "1")]
    pub checkpoint: ::core::option::Option<ArchiveObject>,
    #[prost(message, repeated, tag = "2")]
    pub voters: ::prost::alloc::vec::Vec<ReplicaNode>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TopicRestoreCommand {
    #[prost(bytes = "bytes", tag = "1")]
    pub request_id: ::prost::bytes::Bytes,
    #[prost(message, repeated, tag = "6")]
    pub edges: ::prost::alloc::vec::Vec<EdgePosition>,
    #[prost(oneof = "topic_restore_command::Change", tags = "2, 3, 4, 5")]
    pub change: ::core::option::Option<topic_restore_command::Change>,
}
/// Nested message and enum types in `TopicRestoreCommand`.
pub mod topic_restore_command {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Change {
        #[prost(message, tag = "2")]
        Start(super::TopicRestore),
        #[prost(message, tag = "3")]
        Copied(super::RestoredPartition),
        #[prost(bool, tag = "4")]
        Finish(bool),
        #[prost(string, tag = "5")]
        Fail(::prost::alloc::string::String),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EdgePosition {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub starts: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, tag = "3")]
    pub risk: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EdgeHistory {
    #[prost(uint64, repeated, tag = "1")]
    pub predecessors: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "2")]
    pub rewinds: ::prost::alloc::vec::Vec<TopicRewind>,
    #[prost(uint64, repeated, tag = "3")]
    pub starts: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, tag = "4")]
    pub risk: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TopicRewind {
    #[prost(uint64, tag = "1")]
    pub topic_id: u64,
    #[prost(uint32, tag = "2")]
    pub recoveries: u32,
    #[prost(uint64, tag = "3")]
    pub backup_time_ms: u64,
    #[prost(uint64, repeated, tag = "4")]
    pub ends: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum JobEndKind {
    None = 0,
    Cancelled = 1,
    Expired = 2,
    EffectUnknown = 3,
    Stranded = 4,
}
impl JobEndKind {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::None => "JOB_END_KIND_NONE",
            Self::Cancelled => "JOB_END_KIND_CANCELLED",
            Self::Expired => "JOB_END_KIND_EXPIRED",
            Self::EffectUnknown => "JOB_END_KIND_EFFECT_UNKNOWN",
            Self::Stranded => "JOB_END_KIND_STRANDED",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "JOB_END_KIND_NONE" => Some(Self::None),
            "JOB_END_KIND_CANCELLED" => Some(Self::Cancelled),
            "JOB_END_KIND_EXPIRED" => Some(Self::Expired),
            "JOB_END_KIND_EFFECT_UNKNOWN" => Some(Self::EffectUnknown),
            "JOB_END_KIND_STRANDED" => Some(Self::Stranded),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum EdgeStart {
    Cursor = 0,
    Earliest = 1,
    Latest = 2,
}
impl EdgeStart {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Cursor => "EDGE_START_CURSOR",
            Self::Earliest => "EDGE_START_EARLIEST",
            Self::Latest => "EDGE_START_LATEST",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "EDGE_START_CURSOR" => Some(Self::Cursor),
            "EDGE_START_EARLIEST" => Some(Self::Earliest),
            "EDGE_START_LATEST" => Some(Self::Latest),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum ReplayChange {
    None = 0,
    Pause = 1,
    Resume = 2,
    Cancel = 3,
    Delete = 4,
}
impl ReplayChange {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::None => "REPLAY_CHANGE_NONE",
            Self::Pause => "REPLAY_CHANGE_PAUSE",
            Self::Resume => "REPLAY_CHANGE_RESUME",
            Self::Cancel => "REPLAY_CHANGE_CANCEL",
            Self::Delete => "REPLAY_CHANGE_DELETE",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "REPLAY_CHANGE_NONE" => Some(Self::None),
            "REPLAY_CHANGE_PAUSE" => Some(Self::Pause),
            "REPLAY_CHANGE_RESUME" => Some(Self::Resume),
            "REPLAY_CHANGE_CANCEL" => Some(Self::Cancel),
            "REPLAY_CHANGE_DELETE" => Some(Self::Delete),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum CanaryPhase {
    Running = 0,
    Completed = 1,
    RolledBack = 2,
    Undone = 3,
}
impl CanaryPhase {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Running => "CANARY_PHASE_RUNNING",
            Self::Completed => "CANARY_PHASE_COMPLETED",
            Self::RolledBack => "CANARY_PHASE_ROLLED_BACK",
            Self::Undone => "CANARY_PHASE_UNDONE",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "CANARY_PHASE_RUNNING" => Some(Self::Running),
            "CANARY_PHASE_COMPLETED" => Some(Self::Completed),
            "CANARY_PHASE_ROLLED_BACK" => Some(Self::RolledBack),
            "CANARY_PHASE_UNDONE" => Some(Self::Undone),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum AppPhase {
    NotPromoted = 0,
    Live = 1,
    Canary = 2,
    Draining = 3,
    Retired = 4,
}
impl AppPhase {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::NotPromoted => "APP_PHASE_NOT_PROMOTED",
            Self::Live => "APP_PHASE_LIVE",
            Self::Canary => "APP_PHASE_CANARY",
            Self::Draining => "APP_PHASE_DRAINING",
            Self::Retired => "APP_PHASE_RETIRED",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "APP_PHASE_NOT_PROMOTED" => Some(Self::NotPromoted),
            "APP_PHASE_LIVE" => Some(Self::Live),
            "APP_PHASE_CANARY" => Some(Self::Canary),
            "APP_PHASE_DRAINING" => Some(Self::Draining),
            "APP_PHASE_RETIRED" => Some(Self::Retired),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum AppChange {
    Unspecified = 0,
    Promote = 1,
    Canary = 2,
    Undo = 3,
    Forget = 4,
}
impl AppChange {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Unspecified => "APP_CHANGE_UNSPECIFIED",
            Self::Promote => "APP_CHANGE_PROMOTE",
            Self::Canary => "APP_CHANGE_CANARY",
            Self::Undo => "APP_CHANGE_UNDO",
            Self::Forget => "APP_CHANGE_FORGET",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "APP_CHANGE_UNSPECIFIED" => Some(Self::Unspecified),
            "APP_CHANGE_PROMOTE" => Some(Self::Promote),
            "APP_CHANGE_CANARY" => Some(Self::Canary),
            "APP_CHANGE_UNDO" => Some(Self::Undo),
            "APP_CHANGE_FORGET" => Some(Self::Forget),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum VerdictOutcome {
    Unspecified = 0,
    Passed = 1,
    Refused = 2,
    Hotfix = 3,
    Overridden = 4,
}
impl VerdictOutcome {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Unspecified => "VERDICT_OUTCOME_UNSPECIFIED",
            Self::Passed => "VERDICT_OUTCOME_PASSED",
            Self::Refused => "VERDICT_OUTCOME_REFUSED",
            Self::Hotfix => "VERDICT_OUTCOME_HOTFIX",
            Self::Overridden => "VERDICT_OUTCOME_OVERRIDDEN",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "VERDICT_OUTCOME_UNSPECIFIED" => Some(Self::Unspecified),
            "VERDICT_OUTCOME_PASSED" => Some(Self::Passed),
            "VERDICT_OUTCOME_REFUSED" => Some(Self::Refused),
            "VERDICT_OUTCOME_HOTFIX" => Some(Self::Hotfix),
            "VERDICT_OUTCOME_OVERRIDDEN" => Some(Self::Overridden),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum VerdictSource {
    Promotion = 0,
    Release = 1,
    Undo = 2,
}
impl VerdictSource {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Promotion => "VERDICT_SOURCE_PROMOTION",
            Self::Release => "VERDICT_SOURCE_RELEASE",
            Self::Undo => "VERDICT_SOURCE_UNDO",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "VERDICT_SOURCE_PROMOTION" => Some(Self::Promotion),
            "VERDICT_SOURCE_RELEASE" => Some(Self::Release),
            "VERDICT_SOURCE_UNDO" => Some(Self::Undo),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum ReplayPhase {
    Running = 0,
    Paused = 1,
    Done = 2,
    Cancelled = 3,
}
impl ReplayPhase {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Running => "REPLAY_PHASE_RUNNING",
            Self::Paused => "REPLAY_PHASE_PAUSED",
            Self::Done => "REPLAY_PHASE_DONE",
            Self::Cancelled => "REPLAY_PHASE_CANCELLED",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "REPLAY_PHASE_RUNNING" => Some(Self::Running),
            "REPLAY_PHASE_PAUSED" => Some(Self::Paused),
            "REPLAY_PHASE_DONE" => Some(Self::Done),
            "REPLAY_PHASE_CANCELLED" => Some(Self::Cancelled),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum SpreadStep {
    None = 0,
    FenceWrites = 1,
    Commit = 2,
    Abort = 3,
}
impl SpreadStep {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::None => "SPREAD_STEP_NONE",
            Self::FenceWrites => "SPREAD_STEP_FENCE_WRITES",
            Self::Commit => "SPREAD_STEP_COMMIT",
            Self::Abort => "SPREAD_STEP_ABORT",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "SPREAD_STEP_NONE" => Some(Self::None),
            "SPREAD_STEP_FENCE_WRITES" => Some(Self::FenceWrites),
            "SPREAD_STEP_COMMIT" => Some(Self::Commit),
            "SPREAD_STEP_ABORT" => Some(Self::Abort),
            _ => None,
        }
    }
}
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum TopicRestorePhase {
    Unspecified = 0,
    Running = 1,
    Done = 2,
    Failed = 3,
}
impl TopicRestorePhase {
    /// String value of the enum field names used in the ProtoBuf definition.
    ///
    /// The values are not transformed in any way and thus are considered stable
    /// (if the ProtoBuf definition does not change) and safe for programmatic use.
    pub fn as_str_name(&self) -> &'static str {
        match self {
            Self::Unspecified => "TOPIC_RESTORE_PHASE_UNSPECIFIED",
            Self::Running => "TOPIC_RESTORE_PHASE_RUNNING",
            Self::Done => "TOPIC_RESTORE_PHASE_DONE",
            Self::Failed => "TOPIC_RESTORE_PHASE_FAILED",
        }
    }
    /// Creates an enum from field names used in the ProtoBuf definition.
    pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
        match value {
            "TOPIC_RESTORE_PHASE_UNSPECIFIED" => Some(Self::Unspecified),
            "TOPIC_RESTORE_PHASE_RUNNING" => Some(Self::Running),
            "TOPIC_RESTORE_PHASE_DONE" => Some(Self::Done),
            "TOPIC_RESTORE_PHASE_FAILED" => Some(Self::Failed),
            _ => None,
        }
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReadAuditRequest {
    #[prost(uint64, optional, tag = "1")]
    pub offset: ::core::option::Option<u64>,
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    #[prost(string, tag = "3")]
    pub subject: ::prost::alloc::string::String,
    #[prost(bool, tag = "4")]
    pub all: bool,
    #[prost(uint32, tag = "5")]
    pub wait_ms: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReadAuditResponse {
    #[prost(string, repeated, tag = "1")]
    pub records: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    #[prost(uint64, tag = "3")]
    pub end: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FetchAuditRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(message, optional, tag = "3")]
    pub read: ::core::option::Option<ReadAuditRequest>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FetchAuditAnswer {
    #[prost(oneof = "fetch_audit_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<fetch_audit_answer::Answer>,
}
/// Nested message and enum types in `FetchAuditAnswer`.
pub mod fetch_audit_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Page(super::ReadAuditResponse),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StartReplayRequest {
    #[prost(message, optional, tag = "1")]
    pub spec: ::core::option::Option<ReplaySpec>,
    #[prost(message, optional, tag = "2")]
    pub from: ::core::option::Option<ReplayPoint>,
    #[prost(message, optional, tag = "3")]
    pub to: ::core::option::Option<ReplayPoint>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayPoint {
    #[prost(oneof = "replay_point::At", tags = "1, 2")]
    pub at: ::core::option::Option<replay_point::At>,
}
/// Nested message and enum types in `ReplayPoint`.
pub mod replay_point {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum At {
        #[prost(uint64, tag = "1")]
        TimeMs(u64),
        #[prost(uint64, tag = "2")]
        Offset(u64),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListReplaysRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListReplaysResponse {
    #[prost(message, repeated, tag = "1")]
    pub replays: ::prost::alloc::vec::Vec<Replay>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DescribeReplayRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub with_labels: bool,
    #[prost(string, tag = "3")]
    pub labels_of: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Replay {
    #[prost(message, optional, tag = "1")]
    pub state: ::core::option::Option<ReplayState>,
    #[prost(message, repeated, tag = "2")]
    pub progress: ::prost::alloc::vec::Vec<ReplayProgress>,
    #[prost(message, repeated, tag = "3")]
    pub operators: ::prost::alloc::vec::Vec<OperatorStatus>,
    #[prost(uint32, optional, tag = "4")]
    pub worker_count: ::core::option::Option<u32>,
    #[prost(uint32, repeated, tag = "5")]
    pub trimmed: ::prost::alloc::vec::Vec<u32>,
    #[prost(string, repeated, tag = "6")]
    pub needs: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "7")]
    pub labels: ::prost::alloc::vec::Vec<WorkerLabels>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct WorkerLabels {
    #[prost(string, tag = "1")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub version: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "4")]
    pub labels: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "5")]
    pub live: bool,
    #[prost(enumeration = "WorkReplays", tag = "6")]
    pub replays: i32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayProgress {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    #[prost(uint64, tag = "3")]
    pub floor: u64,
    #[prost(uint64, tag = "4")]
    pub jobs: u64,
    #[prost(uint64, tag = "5")]
    pub leased: u64,
    #[prost(uint64, tag = "6")]
    pub pending: u64,
    #[prost(uint64, optional, tag = "7")]
    pub job_count: ::core::option::Option<u64>,
    #[prost(message, optional, tag = "8")]
    pub skips: ::core::option::Option<ReplaySkips>,
    #[prost(string, tag = "9")]
    pub waits_for: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReplayOutlook {
    #[prost(uint64, tag = "1")]
    pub job_count: u64,
    #[prost(message, repeated, tag = "2")]
    pub workers: ::prost::alloc::vec::Vec<ReplayWorker>,
    #[prost(message, optional, tag = "3")]
    pub skips: ::core::option::Option<ReplaySkips>,
    #[prost(string, tag = "4")]
    pub waits_for: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "5")]
    pub needs: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "6")]
    pub labels: ::prost::alloc::vec::Vec<WorkerLabels>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReplayWorker {
    #[prost(string, tag = "1")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub instance: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ChangeReplayRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(enumeration = "ReplayChange", tag = "2")]
    pub change: i32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DriveReplayRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(message, optional, tag = "3")]
    pub driver: ::core::option::Option<ReplayDriver>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FeedReplayRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint64, tag = "4")]
    pub first: u64,
    #[prost(message, repeated, tag = "5")]
    pub jobs: ::prost::alloc::vec::Vec<Event>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FeedReplayResponse {
    #[prost(uint64, tag = "1")]
    pub floor: u64,
    #[prost(uint64, tag = "2")]
    pub end: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PromoteOperatorRequest {
    #[prost(message, optional, tag = "1")]
    pub promotion: ::core::option::Option<Promotion>,
    #[prost(bool, tag = "2")]
    pub undo: bool,
    #[prost(message, optional, tag = "3")]
    pub verdict: ::core::option::Option<VersionVerdict>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PromoteOperatorResponse {
    #[prost(message, optional, tag = "1")]
    pub promotion: ::core::option::Option<Promotion>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListPromotionsRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListPromotionsResponse {
    #[prost(message, repeated, tag = "1")]
    pub promotions: ::prost::alloc::vec::Vec<Promotion>,
    #[prost(message, repeated, tag = "2")]
    pub canaries: ::prost::alloc::vec::Vec<Canary>,
    #[prost(message, repeated, tag = "3")]
    pub verdicts: ::prost::alloc::vec::Vec<VersionVerdict>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RecordVerdictRequest {
    #[prost(message, optional, tag = "1")]
    pub verdict: ::core::option::Option<VersionVerdict>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeCanaryRequest {
    #[prost(message, optional, tag = "1")]
    pub promotion: ::core::option::Option<Promotion>,
    #[prost(uint32, tag = "2")]
    pub share: u32,
    #[prost(message, optional, tag = "3")]
    pub limits: ::core::option::Option<CanaryLimits>,
    #[prost(uint64, tag = "4")]
    pub retry_of: u64,
    #[prost(bool, tag = "5")]
    pub undo: bool,
    #[prost(message, optional, tag = "6")]
    pub score: ::core::option::Option<CanaryScore>,
    #[prost(message, optional, tag = "7")]
    pub verdict: ::core::option::Option<VersionVerdict>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeAppRequest {
    #[prost(string, tag = "1")]
    pub app: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub version: ::prost::alloc::string::String,
    #[prost(enumeration = "AppChange", tag = "3")]
    pub change: i32,
    #[prost(message, repeated, tag = "4")]
    pub queues: ::prost::alloc::vec::Vec<Promotion>,
    #[prost(string, repeated, tag = "5")]
    pub removes: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, optional, tag = "6")]
    pub replaces: ::core::option::Option<::prost::alloc::string::String>,
    #[prost(uint32, tag = "7")]
    pub share: u32,
    #[prost(message, optional, tag = "8")]
    pub limits: ::core::option::Option<CanaryLimits>,
    #[prost(message, optional, tag = "9")]
    pub score: ::core::option::Option<CanaryScore>,
    #[prost(bool, tag = "10")]
    pub retry: bool,
    #[prost(uint64, optional, tag = "11")]
    pub drain_ms: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "12")]
    pub drain_grace_ms: ::core::option::Option<u64>,
    #[prost(bool, tag = "13")]
    pub dry_run: bool,
    #[prost(message, optional, tag = "14")]
    pub verdict: ::core::option::Option<VersionVerdict>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeAppResponse {
    #[prost(message, optional, tag = "1")]
    pub app: ::core::option::Option<AppStatus>,
    #[prost(bool, tag = "2")]
    pub changed: bool,
    #[prost(string, tag = "3")]
    pub version: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "4")]
    pub unserved: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListAppsRequest {
    #[prost(string, tag = "1")]
    pub app: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub with_jobs: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListAppsResponse {
    #[prost(message, repeated, tag = "1")]
    pub apps: ::prost::alloc::vec::Vec<AppStatus>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AppStatus {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "2")]
    pub versions: ::prost::alloc::vec::Vec<AppVersionStatus>,
    #[prost(message, repeated, tag = "3")]
    pub canaries: ::prost::alloc::vec::Vec<Canary>,
    #[prost(string, repeated, tag = "4")]
    pub unserved: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "5")]
    pub verdicts: ::prost::alloc::vec::Vec<VersionVerdict>,
    #[prost(message, repeated, tag = "6")]
    pub awaiting_answers: ::prost::alloc::vec::Vec<AwaitingAnswers>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AwaitingAnswers {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "2")]
    pub count: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AppVersionStatus {
    #[prost(message, optional, tag = "1")]
    pub record: ::core::option::Option<AppVersion>,
    #[prost(message, repeated, tag = "2")]
    pub queues: ::prost::alloc::vec::Vec<AppQueueStatus>,
    #[prost(bool, optional, tag = "3")]
    pub can_stop: ::core::option::Option<bool>,
    #[prost(string, repeated, tag = "4")]
    pub declared: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AppQueueStatus {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub operator_type: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub worker_count: u32,
    #[prost(uint64, optional, tag = "4")]
    pub pinned_jobs: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub running_jobs: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListConsumerGroupsRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub group: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListConsumerGroupsResponse {
    #[prost(message, repeated, tag = "1")]
    pub groups: ::prost::alloc::vec::Vec<ConsumerGroupStatus>,
    #[prost(uint32, repeated, tag = "2")]
    pub silent: ::prost::alloc::vec::Vec<u32>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConsumerGroupStatus {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "2")]
    pub members: ::prost::alloc::vec::Vec<ConsumerMember>,
    #[prost(message, repeated, tag = "3")]
    pub partitions: ::prost::alloc::vec::Vec<ConsumerPartitionStatus>,
    #[prost(uint64, tag = "4")]
    pub empty_since_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ConsumerPartitionStatus {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub owner: ::prost::bytes::Bytes,
    #[prost(message, optional, tag = "3")]
    pub committed: ::core::option::Option<ConsumerPosition>,
    #[prost(uint64, tag = "4")]
    pub log_start: u64,
    #[prost(uint64, tag = "5")]
    pub end: u64,
    #[prost(bool, tag = "6")]
    pub moves: bool,
    #[prost(bool, tag = "7")]
    pub waiting: bool,
    #[prost(uint64, tag = "8")]
    pub awaited_offset: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ResetConsumerGroupRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub group: ::prost::alloc::string::String,
    #[prost(uint32, optional, tag = "3")]
    pub partition: ::core::option::Option<u32>,
    #[prost(oneof = "reset_consumer_group_request::To", tags = "4, 5, 6, 7")]
    pub to: ::core::option::Option<reset_consumer_group_request::To>,
}
/// Nested message and enum types in `ResetConsumerGroupRequest`.
pub mod reset_consumer_group_request {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum To {
        #[prost(bool, tag = "4")]
        Earliest(bool),
        #[prost(bool, tag = "5")]
        Latest(bool),
        #[prost(uint64, tag = "6")]
        Offset(u64),
        #[prost(uint64, tag = "7")]
        TimeMs(u64),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ResetConsumerGroupResponse {
    #[prost(message, repeated, tag = "1")]
    pub partitions: ::prost::alloc::vec::Vec<ConsumerPartitionStatus>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ApplyCircuitRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(message, repeated, tag = "2")]
    pub edges: ::prost::alloc::vec::Vec<EdgeSpec>,
    #[prost(bool, tag = "3")]
    pub dry_run: bool,
    #[prost(uint64, optional, tag = "4")]
    pub expected_revision: ::core::option::Option<u64>,
    #[prost(uint64, tag = "5")]
    pub rollback_to: u64,
    #[prost(message, repeated, tag = "6")]
    pub earlier: ::prost::alloc::vec::Vec<Circuit>,
    #[prost(string, repeated, tag = "7")]
    pub start_paused: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ApplyCircuitResponse {
    #[prost(message, optional, tag = "1")]
    pub circuit: ::core::option::Option<Circuit>,
    #[prost(message, optional, tag = "2")]
    pub before: ::core::option::Option<Circuit>,
    #[prost(string, repeated, tag = "3")]
    pub warnings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListCircuitsRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListCircuitsResponse {
    #[prost(message, repeated, tag = "1")]
    pub circuits: ::prost::alloc::vec::Vec<Circuit>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Circuit {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub time_ms: u64,
    #[prost(message, repeated, tag = "4")]
    pub edges: ::prost::alloc::vec::Vec<EdgeSpec>,
    #[prost(string, repeated, tag = "5")]
    pub paused: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DescribeCircuitRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CircuitStatus {
    #[prost(message, optional, tag = "1")]
    pub circuit: ::core::option::Option<Circuit>,
    #[prost(message, repeated, tag = "2")]
    pub edges: ::prost::alloc::vec::Vec<EdgeStatus>,
    #[prost(message, repeated, tag = "3")]
    pub history: ::prost::alloc::vec::Vec<CircuitRevision>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EdgeStatus {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub paused: bool,
    #[prost(uint64, tag = "3")]
    pub lag: u64,
    #[prost(uint64, tag = "4")]
    pub derived: u64,
    #[prost(uint64, tag = "5")]
    pub passed: u64,
    #[prost(uint64, tag = "6")]
    pub failed: u64,
    #[prost(double, tag = "7")]
    pub per_second: f64,
    #[prost(string, repeated, tag = "8")]
    pub problems: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint32, repeated, tag = "9")]
    pub silent: ::prost::alloc::vec::Vec<u32>,
    #[prost(message, repeated, tag = "10")]
    pub operators: ::prost::alloc::vec::Vec<OperatorStatus>,
    #[prost(bool, tag = "11")]
    pub stopped: bool,
    #[prost(uint32, repeated, tag = "12")]
    pub silent_targets: ::prost::alloc::vec::Vec<u32>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteCircuitRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PauseCircuitRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub edge: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ResumeCircuitRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub edge: ::prost::alloc::string::String,
    #[prost(enumeration = "EdgeStart", tag = "3")]
    pub from: i32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CircuitChangeResponse {
    #[prost(message, optional, tag = "1")]
    pub circuit: ::core::option::Option<Circuit>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ClusterChangeResponse {}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FinishUpgradeRequest {}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddNodeRequest {
    #[prost(message, optional, tag = "1")]
    pub info: ::core::option::Option<NodeInfo>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RemoveNodeRequest {
    #[prost(uint64, tag = "1")]
    pub node: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DrainNodeRequest {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(bool, tag = "2")]
    pub cancel: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct MovePartitionRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint64, tag = "4")]
    pub from: u64,
    #[prost(uint64, tag = "5")]
    pub to: u64,
    #[prost(bool, tag = "6")]
    pub cancel: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TransferLeaderRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint64, tag = "4")]
    pub to: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CreateTopicRequest {
    #[prost(message, optional, tag = "1")]
    pub config: ::core::option::Option<TopicConfig>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteTopicRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteTopicResponse {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AlterTopicRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "2")]
    pub retention_ms: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub retention_bytes: ::core::option::Option<u64>,
    #[prost(uint32, optional, tag = "4")]
    pub attempts_max: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "5")]
    pub partitions: ::core::option::Option<u32>,
    #[prost(bool, optional, tag = "6")]
    pub keeps_unworked: ::core::option::Option<bool>,
    #[prost(uint64, optional, tag = "7")]
    pub local_retention_ms: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "8")]
    pub local_retention_bytes: ::core::option::Option<u64>,
    #[prost(bool, optional, tag = "30")]
    pub keep_key_order: ::core::option::Option<bool>,
    #[prost(uint32, optional, tag = "31")]
    pub compression: ::core::option::Option<u32>,
    #[prost(bool, optional, tag = "12")]
    pub strict_retention: ::core::option::Option<bool>,
    #[prost(message, optional, tag = "33")]
    pub compaction: ::core::option::Option<Compaction>,
    #[prost(message, optional, tag = "34")]
    pub schemas: ::core::option::Option<SchemasChange>,
    #[prost(message, optional, tag = "35")]
    pub kafka_settings: ::core::option::Option<KafkaSettingsChange>,
    #[prost(uint32, optional, tag = "36")]
    pub message_size_max: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "60")]
    pub replication: ::core::option::Option<u32>,
    #[prost(bool, tag = "61")]
    pub without_companions: bool,
    #[prost(bool, tag = "62")]
    pub spread_keys: bool,
    #[prost(bool, tag = "63")]
    pub forget_job_ids: bool,
    #[prost(bool, tag = "64")]
    pub release_retention: bool,
    #[prost(bool, tag = "70")]
    pub keep_keys: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TrimTopicRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, optional, tag = "2")]
    pub partition: ::core::option::Option<u32>,
    #[prost(oneof = "trim_topic_request::Before", tags = "3, 4")]
    pub before: ::core::option::Option<trim_topic_request::Before>,
}
/// Nested message and enum types in `TrimTopicRequest`.
pub mod trim_topic_request {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Before {
        #[prost(uint64, tag = "3")]
        BeforeOffset(u64),
        #[prost(uint64, tag = "4")]
        BeforeTimeMs(u64),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TrimTopicResponse {
    #[prost(message, repeated, tag = "1")]
    pub partitions: ::prost::alloc::vec::Vec<TrimmedPartition>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TrimmedPartition {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub log_start: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CreateGroupRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub group: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub all_jobs: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CreateGroupResponse {
    #[prost(uint32, tag = "1")]
    pub partition_count: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteGroupRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub group: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub force: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeleteGroupResponse {
    #[prost(uint32, tag = "1")]
    pub partition_count: u32,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListTopicsRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListTopicsResponse {
    #[prost(message, repeated, tag = "1")]
    pub topics: ::prost::alloc::vec::Vec<TopicDescription>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TopicStatus {
    #[prost(message, optional, tag = "1")]
    pub description: ::core::option::Option<TopicDescription>,
    #[prost(message, repeated, tag = "2")]
    pub partitions: ::prost::alloc::vec::Vec<PartitionStatus>,
    #[prost(message, repeated, tag = "3")]
    pub leaders: ::prost::alloc::vec::Vec<PartitionStatus>,
    #[prost(uint64, optional, tag = "4")]
    pub running_jobs_quota: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartitionStatus {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub log_start: u64,
    #[prost(uint64, tag = "3")]
    pub log_end: u64,
    #[prost(uint64, tag = "4")]
    pub committed: u64,
    #[prost(uint64, tag = "5")]
    pub term: u64,
    #[prost(bool, tag = "6")]
    pub leader: bool,
    #[prost(message, repeated, tag = "7")]
    pub queues: ::prost::alloc::vec::Vec<QueueStatus>,
    #[prost(uint64, tag = "8")]
    pub size: u64,
    #[prost(message, repeated, tag = "9")]
    pub holders: ::prost::alloc::vec::Vec<RetentionHolder>,
    #[prost(string, repeated, tag = "100")]
    pub working_groups: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, tag = "10")]
    pub refuses: ::prost::alloc::string::String,
    #[prost(uint64, tag = "11")]
    pub dropped_unworked: u64,
    #[prost(message, repeated, tag = "12")]
    pub edges: ::prost::alloc::vec::Vec<EdgeProgress>,
    #[prost(uint64, tag = "13")]
    pub scheduled: u64,
    #[prost(uint64, tag = "14")]
    pub due_ms: u64,
    #[prost(string, repeated, tag = "15")]
    pub paused: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint64, tag = "16")]
    pub artifacts_ms: u64,
    #[prost(message, optional, tag = "17")]
    pub replay: ::core::option::Option<ReplayOutlook>,
    #[prost(message, optional, tag = "18")]
    pub rig: ::core::option::Option<RigState>,
    #[prost(uint64, tag = "19")]
    pub raft_group: u64,
    #[prost(message, repeated, tag = "20")]
    pub backlogs: ::prost::alloc::vec::Vec<QueueBacklog>,
    #[prost(message, optional, tag = "21")]
    pub archive: ::core::option::Option<PartitionArchiveStatus>,
    #[prost(message, optional, tag = "22")]
    pub compaction: ::core::option::Option<CompactionStatus>,
    #[prost(uint64, optional, tag = "29")]
    pub joins_ms: ::core::option::Option<u64>,
    #[prost(message, repeated, tag = "30")]
    pub layouts: ::prost::alloc::vec::Vec<Layout>,
    #[prost(uint32, tag = "40")]
    pub partition_count_min: u32,
    #[prost(uint64, tag = "90")]
    pub write_fence: u64,
    #[prost(string, repeated, tag = "50")]
    pub handover_targets: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "70")]
    pub derived: ::prost::alloc::vec::Vec<DerivedState>,
    #[prost(message, optional, tag = "60")]
    pub growth: ::core::option::Option<PartitionGrowth>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueueBacklog {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub ready: u64,
    #[prost(uint64, tag = "3")]
    pub leased: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EdgeProgress {
    #[prost(uint64, tag = "1")]
    pub edge_id: u64,
    #[prost(uint64, tag = "2")]
    pub next: u64,
    #[prost(uint64, tag = "3")]
    pub derived: u64,
    #[prost(uint64, tag = "4")]
    pub passed: u64,
    #[prost(uint64, tag = "5")]
    pub failed: u64,
    #[prost(double, tag = "6")]
    pub per_second: f64,
    #[prost(string, repeated, tag = "7")]
    pub problems: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "8")]
    pub stopped: bool,
    #[prost(uint64, tag = "9")]
    pub revision: u64,
    #[prost(uint64, tag = "10")]
    pub resumes: u64,
    #[prost(uint32, tag = "11")]
    pub source_partition_count: u32,
    #[prost(uint32, tag = "12")]
    pub target_partition_count: u32,
    #[prost(uint64, tag = "15")]
    pub reached_fence: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RetentionHolder {
    #[prost(string, tag = "1")]
    pub kind: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub floor: u64,
    #[prost(uint64, tag = "4")]
    pub records: u64,
    #[prost(uint64, tag = "5")]
    pub size: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct QueueStatus {
    #[prost(string, tag = "1")]
    pub group: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub floor: u64,
    #[prost(uint64, tag = "3")]
    pub next: u64,
    #[prost(uint64, tag = "4")]
    pub leased: u64,
    #[prost(uint64, tag = "5")]
    pub pending: u64,
    #[prost(uint64, tag = "6")]
    pub held: u64,
    #[prost(uint64, tag = "8")]
    pub jobs: u64,
    #[prost(bool, tag = "7")]
    pub paused: bool,
    #[prost(bool, tag = "20")]
    pub named: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ClusterStatusRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ClusterStatusResponse {
    #[prost(string, tag = "1")]
    pub cluster: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub answered_by: u64,
    #[prost(uint64, tag = "3")]
    pub metadata_leader: u64,
    #[prost(message, repeated, tag = "4")]
    pub nodes: ::prost::alloc::vec::Vec<NodeStatus>,
    #[prost(uint32, tag = "5")]
    pub topic_count: u32,
    #[prost(uint32, tag = "6")]
    pub partition_count: u32,
    #[prost(uint32, tag = "7")]
    pub leaderless_count: u32,
    #[prost(message, repeated, tag = "8")]
    pub moves: ::prost::alloc::vec::Vec<MoveStatus>,
    #[prost(message, repeated, tag = "9")]
    pub unsafe_recoveries: ::prost::alloc::vec::Vec<UnsafeRecoveryCommand>,
    #[prost(uint32, tag = "10")]
    pub format: u32,
    #[prost(uint32, tag = "11")]
    pub format_newest: u32,
    #[prost(message, optional, tag = "12")]
    pub caller: ::core::option::Option<Caller>,
    #[prost(string, repeated, tag = "20")]
    pub zone_risks: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, optional, tag = "13")]
    pub restore_hold: ::core::option::Option<RestoreHold>,
    #[prost(message, optional, tag = "60")]
    pub rebalance: ::core::option::Option<RebalanceStatus>,
    #[prost(bool, tag = "61")]
    pub unbalanced: bool,
    #[prost(message, optional, tag = "62")]
    pub problems: ::core::option::Option<ProblemList>,
    #[prost(message, optional, tag = "63")]
    pub time_doubt: ::core::option::Option<TimeDoubt>,
    #[prost(string, repeated, tag = "64")]
    pub unguarded_rigs: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ProblemList {
    #[prost(message, repeated, tag = "1")]
    pub problems: ::prost::alloc::vec::Vec<Problem>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Problem {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(string, tag = "2")]
    pub kind: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub message: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TimeDoubt {
    #[prost(uint64, tag = "1")]
    pub clock_ms: u64,
    #[prost(uint64, tag = "2")]
    pub held_ms: u64,
    #[prost(uint64, tag = "3")]
    pub left_ms: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AcceptTimeRequest {
    #[prost(uint64, tag = "1")]
    pub clock_ms: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RecoverPartitionRequest {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint64, repeated, tag = "4")]
    pub lost: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, optional, tag = "5")]
    pub plan: ::core::option::Option<PartitionRecovery>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PartitionRecovery {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    #[prost(uint64, tag = "3")]
    pub log_start: u64,
    #[prost(uint64, tag = "4")]
    pub log_end: u64,
    #[prost(bool, tag = "5")]
    pub is_complete: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PreviewDeletionRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub restored: bool,
    #[prost(uint64, tag = "3")]
    pub retention_ms: u64,
    #[prost(uint64, tag = "4")]
    pub retention_bytes: u64,
    #[prost(message, optional, tag = "5")]
    pub trim: ::core::option::Option<TrimTopicRequest>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PreviewDeletionResponse {
    #[prost(message, repeated, tag = "1")]
    pub topics: ::prost::alloc::vec::Vec<TopicDeletion>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TopicDeletion {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "3")]
    pub events: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Caller {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub admin: bool,
    #[prost(string, repeated, tag = "3")]
    pub permissions: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct MoveStatus {
    #[prost(string, tag = "1")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(string, tag = "2")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint64, repeated, tag = "4")]
    pub from: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub to: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, tag = "6")]
    pub phase: ::prost::alloc::string::String,
    #[prost(uint64, tag = "7")]
    pub behind: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct NodeStatus {
    #[prost(message, optional, tag = "1")]
    pub info: ::core::option::Option<NodeInfo>,
    #[prost(bool, tag = "2")]
    pub reachable: bool,
    #[prost(uint32, tag = "3")]
    pub leader_count: u32,
    #[prost(uint32, tag = "4")]
    pub replica_count: u32,
    #[prost(string, repeated, tag = "5")]
    pub problems: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "6")]
    pub voter: bool,
    #[prost(string, tag = "7")]
    pub program: ::prost::alloc::string::String,
    #[prost(uint32, tag = "8")]
    pub peer_version_max: u32,
    #[prost(uint32, tag = "9")]
    pub format_max: u32,
    #[prost(string, tag = "10")]
    pub not_ready: ::prost::alloc::string::String,
    #[prost(uint64, tag = "11")]
    pub replica_count_max: u64,
    #[prost(string, tag = "20")]
    pub zone: ::prost::alloc::string::String,
    #[prost(string, repeated, tag = "21")]
    pub differing_settings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "22")]
    pub settings_known: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListOperatorsRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListOperatorsResponse {
    #[prost(message, repeated, tag = "1")]
    pub operators: ::prost::alloc::vec::Vec<OperatorStatus>,
    #[prost(message, repeated, tag = "2")]
    pub stops: ::prost::alloc::vec::Vec<OperatorStop>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OperatorStatus {
    #[prost(message, optional, tag = "1")]
    pub registration: ::core::option::Option<OperatorRegistration>,
    #[prost(bool, tag = "2")]
    pub live: bool,
    #[prost(uint64, tag = "3")]
    pub last_heartbeat_ms: u64,
    #[prost(uint32, tag = "4")]
    pub running_jobs: u32,
    #[prost(string, tag = "5")]
    pub waits_for: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddPolicyRequest {
    #[prost(message, optional, tag = "1")]
    pub policy: ::core::option::Option<PolicyState>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddPolicyResponse {
    #[prost(message, optional, tag = "1")]
    pub policy: ::core::option::Option<PolicyState>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RemovePolicyRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BindPolicyRequest {
    #[prost(message, optional, tag = "1")]
    pub binding: ::core::option::Option<PolicyBinding>,
    #[prost(bool, tag = "2")]
    pub replace: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct UnbindPolicyRequest {
    #[prost(string, tag = "1")]
    pub pattern: ::prost::alloc::string::String,
    #[prost(bool, tag = "2")]
    pub shadow: bool,
    #[prost(string, tag = "3")]
    pub policy: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListPoliciesRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListPoliciesResponse {
    #[prost(message, repeated, tag = "1")]
    pub policies: ::prost::alloc::vec::Vec<PolicyState>,
    #[prost(message, repeated, tag = "2")]
    pub bindings: ::prost::alloc::vec::Vec<PolicyBinding>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct GetPolicyRequest {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PartitionGrowth {
    #[prost(uint32, tag = "1")]
    pub limited_for: u32,
    #[prost(bool, optional, tag = "2")]
    pub older_workers: ::core::option::Option<bool>,
    #[prost(uint64, tag = "3")]
    pub job_ids_ms: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PlanRebalanceRequest {}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RebalancePlan {
    #[prost(message, optional, tag = "1")]
    pub rebalance: ::core::option::Option<Rebalance>,
    #[prost(string, repeated, tag = "2")]
    pub names: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(message, repeated, tag = "3")]
    pub before: ::prost::alloc::vec::Vec<NodeLoad>,
    #[prost(message, repeated, tag = "4")]
    pub after: ::prost::alloc::vec::Vec<NodeLoad>,
    #[prost(string, repeated, tag = "5")]
    pub warnings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct NodeLoad {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(uint32, tag = "2")]
    pub replica_count: u32,
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(uint32, tag = "4")]
    pub leader_count: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StartRebalanceRequest {
    #[prost(message, optional, tag = "1")]
    pub rebalance: ::core::option::Option<Rebalance>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CancelRebalanceRequest {}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RebalanceStatus {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint32, tag = "2")]
    pub move_count: u32,
    #[prost(uint32, tag = "3")]
    pub done_count: u32,
    #[prost(uint32, tag = "4")]
    pub skipped_count: u32,
    #[prost(uint64, tag = "5")]
    pub size: u64,
    #[prost(uint64, tag = "6")]
    pub done_size: u64,
    #[prost(bool, tag = "7")]
    pub running: bool,
    #[prost(bool, tag = "8")]
    pub cancelled: bool,
    #[prost(bool, tag = "9")]
    pub balances_leaders: bool,
    #[prost(uint64, tag = "10")]
    pub bytes_per_second: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RestoreTopicRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub backup_number: u64,
    #[prost(uint64, optional, tag = "3")]
    pub before_ms: ::core::option::Option<u64>,
    #[prost(string, tag = "4")]
    pub url: ::prost::alloc::string::String,
    #[prost(bool, tag = "5")]
    pub dry_run: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub request_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CancelTopicRestoreRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DescribeTopicRestoreRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TopicRestoreStatus {
    #[prost(enumeration = "TopicRestorePhase", tag = "1")]
    pub phase: i32,
    #[prost(uint64, tag = "2")]
    pub backup_number: u64,
    #[prost(uint64, tag = "3")]
    pub backup_time_ms: u64,
    #[prost(string, repeated, tag = "4")]
    pub topics: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(uint32, tag = "5")]
    pub partition_count: u32,
    #[prost(uint32, tag = "6")]
    pub copied_count: u32,
    #[prost(uint64, tag = "7")]
    pub size: u64,
    #[prost(string, repeated, tag = "8")]
    pub groups: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, repeated, tag = "9")]
    pub warnings: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(string, tag = "10")]
    pub failure: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DescribeTopicBackupRequest {
    #[prost(string, tag = "1")]
    pub topic: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TopicBackupStatus {
    #[prost(uint64, tag = "1")]
    pub backup_number: u64,
    #[prost(uint64, tag = "2")]
    pub backup_time_ms: u64,
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
    #[prost(string, tag = "4")]
    pub problem: ::prost::alloc::string::String,
}
/// Generated client implementations.
pub mod control_client {
    #![allow(
        unused_variables,
        dead_code,
        missing_docs,
        clippy::wildcard_imports,
        clippy::let_unit_value,
    )]
    use tonic::codegen::*;
    use tonic::codegen::http::Uri;
    #[derive(Debug, Clone)]
    pub struct ControlClient<T> {
        inner: tonic::client::Grpc<T>,
    }
    impl ControlClient<tonic::transport::Channel> {
        /// Attempt to create a new client by connecting to a given endpoint.
        pub async fn connect<D>(dst: D) -> Result<Self, tonic::transport::Error>
        where
            D: TryInto<tonic::transport::Endpoint>,
            D::Error: Into<StdError>,
        {
            let conn = tonic::transport::Endpoint::new(dst)?.connect().await?;
            Ok(Self::new(conn))
        }
    }
    impl<T> ControlClient<T>
    where
        T: tonic::client::GrpcService<tonic::body::Body>,
        T::Error: Into<StdError>,
        T::ResponseBody: Body<Data = Bytes> + std::marker::Send + 'static,
        <T::ResponseBody as Body>::Error: Into<StdError> + std::marker::Send,
    {
        pub fn new(inner: T) -> Self {
            let inner = tonic::client::Grpc::new(inner);
            Self { inner }
        }
        pub fn with_origin(inner: T, origin: Uri) -> Self {
            let inner = tonic::client::Grpc::with_origin(inner, origin);
            Self { inner }
        }
        pub fn with_interceptor<F>(
            inner: T,
            interceptor: F,
        ) -> ControlClient<InterceptedService<T, F>>
        where
            F: tonic::service::Interceptor,
            T::ResponseBody: Default,
            T: tonic::codegen::Service<
                http::Request<tonic::body::Body>,
                Response = http::Response<
                    <T as tonic::client::GrpcService<tonic::body::Body>>::ResponseBody,
                >,
            >,
            <T as tonic::codegen::Service<
                http::Request<tonic::body::Body>,
            >>::Error: Into<StdError> + std::marker::Send + std::marker::Sync,
        {
            ControlClient::new(InterceptedService::new(inner, interceptor))
        }
        /// Compress requests with the given encoding.
        ///
        /// This requires the server to support it otherwise it might respond with an
        /// error.
        #[must_use]
        pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
            self.inner = self.inner.send_compressed(encoding);
            self
        }
        /// Enable decompressing responses.
        #[must_use]
        pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
            self.inner = self.inner.accept_compressed(encoding);
            self
        }
        /// Limits the maximum size of a decoded message.
        ///
        /// Default: `4MB`
        #[must_use]
        pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
            self.inner = self.inner.max_decoding_message_size(limit);
            self
        }
        /// Limits the maximum size of an encoded message.
        ///
        /// Default: `usize::MAX`
        #[must_use]
        pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
            self.inner = self.inner.max_encoding_message_size(limit);
            self
        }
        pub async fn create_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::CreateTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicDescription>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/CreateTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "CreateTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn delete_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::DeleteTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::DeleteTopicResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DeleteTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DeleteTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_topics(
            &mut self,
            request: impl tonic::IntoRequest<super::ListTopicsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListTopicsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListTopics",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListTopics"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn describe_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::DescribeTopic>,
        ) -> std::result::Result<tonic::Response<super::TopicStatus>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DescribeTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DescribeTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn cluster_status(
            &mut self,
            request: impl tonic::IntoRequest<super::ClusterStatusRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterStatusResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ClusterStatus",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ClusterStatus"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_operators(
            &mut self,
            request: impl tonic::IntoRequest<super::ListOperatorsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListOperatorsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListOperators",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListOperators"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn alter_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::AlterTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicDescription>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/AlterTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "AlterTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn trim_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::TrimTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TrimTopicResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/TrimTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "TrimTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn compact_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::CompactTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CompactTopicResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/CompactTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "CompactTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn create_group(
            &mut self,
            request: impl tonic::IntoRequest<super::CreateGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CreateGroupResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/CreateGroup",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "CreateGroup"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn delete_group(
            &mut self,
            request: impl tonic::IntoRequest<super::DeleteGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::DeleteGroupResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DeleteGroup",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DeleteGroup"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn add_node(
            &mut self,
            request: impl tonic::IntoRequest<super::AddNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/AddNode",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "AddNode"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn remove_node(
            &mut self,
            request: impl tonic::IntoRequest<super::RemoveNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RemoveNode",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RemoveNode"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn drain_node(
            &mut self,
            request: impl tonic::IntoRequest<super::DrainNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DrainNode",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DrainNode"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn move_partition(
            &mut self,
            request: impl tonic::IntoRequest<super::MovePartitionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/MovePartition",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "MovePartition"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn transfer_leader(
            &mut self,
            request: impl tonic::IntoRequest<super::TransferLeaderRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/TransferLeader",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "TransferLeader"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn plan_rebalance(
            &mut self,
            request: impl tonic::IntoRequest<super::PlanRebalanceRequest>,
        ) -> std::result::Result<tonic::Response<super::RebalancePlan>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/PlanRebalance",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "PlanRebalance"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn start_rebalance(
            &mut self,
            request: impl tonic::IntoRequest<super::StartRebalanceRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/StartRebalance",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "StartRebalance"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn cancel_rebalance(
            &mut self,
            request: impl tonic::IntoRequest<super::CancelRebalanceRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/CancelRebalance",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "CancelRebalance"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn finish_upgrade(
            &mut self,
            request: impl tonic::IntoRequest<super::FinishUpgradeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/FinishUpgrade",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "FinishUpgrade"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn apply_circuit(
            &mut self,
            request: impl tonic::IntoRequest<super::ApplyCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ApplyCircuitResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ApplyCircuit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ApplyCircuit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_circuits(
            &mut self,
            request: impl tonic::IntoRequest<super::ListCircuitsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListCircuitsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListCircuits",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListCircuits"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn describe_circuit(
            &mut self,
            request: impl tonic::IntoRequest<super::DescribeCircuitRequest>,
        ) -> std::result::Result<tonic::Response<super::CircuitStatus>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DescribeCircuit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DescribeCircuit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn delete_circuit(
            &mut self,
            request: impl tonic::IntoRequest<super::DeleteCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DeleteCircuit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DeleteCircuit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn pause_circuit(
            &mut self,
            request: impl tonic::IntoRequest<super::PauseCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/PauseCircuit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "PauseCircuit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn resume_circuit(
            &mut self,
            request: impl tonic::IntoRequest<super::ResumeCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ResumeCircuit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ResumeCircuit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_consumer_groups(
            &mut self,
            request: impl tonic::IntoRequest<super::ListConsumerGroupsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListConsumerGroupsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListConsumerGroups",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListConsumerGroups"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn reset_consumer_group(
            &mut self,
            request: impl tonic::IntoRequest<super::ResetConsumerGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ResetConsumerGroupResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ResetConsumerGroup",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ResetConsumerGroup"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn pause_queue(
            &mut self,
            request: impl tonic::IntoRequest<super::PauseQueueRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PauseQueueResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/PauseQueue",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "PauseQueue"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_dead_letters(
            &mut self,
            request: impl tonic::IntoRequest<super::ListDeadLettersRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListDeadLettersResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListDeadLetters",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListDeadLetters"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn handle_dead_letters(
            &mut self,
            request: impl tonic::IntoRequest<super::HandleDeadLettersRequest>,
        ) -> std::result::Result<
            tonic::Response<super::HandleDeadLettersResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/HandleDeadLetters",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "HandleDeadLetters"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn start_replay(
            &mut self,
            request: impl tonic::IntoRequest<super::StartReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/StartReplay",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "StartReplay"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_replays(
            &mut self,
            request: impl tonic::IntoRequest<super::ListReplaysRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListReplaysResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListReplays",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListReplays"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn describe_replay(
            &mut self,
            request: impl tonic::IntoRequest<super::DescribeReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DescribeReplay",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DescribeReplay"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn change_replay(
            &mut self,
            request: impl tonic::IntoRequest<super::ChangeReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ChangeReplay",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ChangeReplay"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn drive_replay(
            &mut self,
            request: impl tonic::IntoRequest<super::DriveReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DriveReplay",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DriveReplay"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn feed_replay(
            &mut self,
            request: impl tonic::IntoRequest<super::FeedReplayRequest>,
        ) -> std::result::Result<
            tonic::Response<super::FeedReplayResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/FeedReplay",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "FeedReplay"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn promote_operator(
            &mut self,
            request: impl tonic::IntoRequest<super::PromoteOperatorRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PromoteOperatorResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/PromoteOperator",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "PromoteOperator"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_promotions(
            &mut self,
            request: impl tonic::IntoRequest<super::ListPromotionsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPromotionsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListPromotions",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListPromotions"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn change_canary(
            &mut self,
            request: impl tonic::IntoRequest<super::ChangeCanaryRequest>,
        ) -> std::result::Result<tonic::Response<super::Canary>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ChangeCanary",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ChangeCanary"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn change_app(
            &mut self,
            request: impl tonic::IntoRequest<super::ChangeAppRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ChangeAppResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ChangeApp",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ChangeApp"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn record_verdict(
            &mut self,
            request: impl tonic::IntoRequest<super::RecordVerdictRequest>,
        ) -> std::result::Result<tonic::Response<super::VersionVerdict>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RecordVerdict",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RecordVerdict"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_apps(
            &mut self,
            request: impl tonic::IntoRequest<super::ListAppsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListAppsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListApps",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListApps"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn add_policy(
            &mut self,
            request: impl tonic::IntoRequest<super::AddPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::AddPolicyResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/AddPolicy",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "AddPolicy"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn remove_policy(
            &mut self,
            request: impl tonic::IntoRequest<super::RemovePolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RemovePolicy",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RemovePolicy"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn bind_policy(
            &mut self,
            request: impl tonic::IntoRequest<super::BindPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/BindPolicy",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "BindPolicy"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn unbind_policy(
            &mut self,
            request: impl tonic::IntoRequest<super::UnbindPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/UnbindPolicy",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "UnbindPolicy"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_policies(
            &mut self,
            request: impl tonic::IntoRequest<super::ListPoliciesRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListPolicies",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListPolicies"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn get_policy(
            &mut self,
            request: impl tonic::IntoRequest<super::GetPolicyRequest>,
        ) -> std::result::Result<tonic::Response<super::PolicyState>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/GetPolicy",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "GetPolicy"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn revoke_tokens(
            &mut self,
            request: impl tonic::IntoRequest<super::RevokeTokensRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RevokeTokensResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RevokeTokens",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RevokeTokens"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn restore_tokens(
            &mut self,
            request: impl tonic::IntoRequest<super::RestoreTokensRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RestoreTokensResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RestoreTokens",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RestoreTokens"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_revocations(
            &mut self,
            request: impl tonic::IntoRequest<super::ListRevocationsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListRevocationsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListRevocations",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListRevocations"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn read_audit(
            &mut self,
            request: impl tonic::IntoRequest<super::ReadAuditRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ReadAuditResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ReadAudit",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ReadAudit"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn set_quota(
            &mut self,
            request: impl tonic::IntoRequest<super::SetQuotaRequest>,
        ) -> std::result::Result<tonic::Response<super::Quota>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/SetQuota",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "SetQuota"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_tenants(
            &mut self,
            request: impl tonic::IntoRequest<super::ListTenantsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListTenantsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListTenants",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListTenants"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn change_operator_version(
            &mut self,
            request: impl tonic::IntoRequest<super::ChangeOperatorVersionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::OperatorVersion>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ChangeOperatorVersion",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ChangeOperatorVersion"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn list_operator_versions(
            &mut self,
            request: impl tonic::IntoRequest<super::ListOperatorVersionsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListOperatorVersionsResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ListOperatorVersions",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ListOperatorVersions"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn archive_status(
            &mut self,
            request: impl tonic::IntoRequest<super::ArchiveStatusRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ArchiveStatusResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ArchiveStatus",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ArchiveStatus"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn repair_archive(
            &mut self,
            request: impl tonic::IntoRequest<super::RepairArchiveRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RepairArchiveResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RepairArchive",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RepairArchive"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn disable_archive(
            &mut self,
            request: impl tonic::IntoRequest<super::DisableArchiveRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DisableArchive",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DisableArchive"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn release_retention(
            &mut self,
            request: impl tonic::IntoRequest<super::ReleaseRetentionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ReleaseRetention",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ReleaseRetention"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn accept_time(
            &mut self,
            request: impl tonic::IntoRequest<super::AcceptTimeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/AcceptTime",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "AcceptTime"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn recover_partition(
            &mut self,
            request: impl tonic::IntoRequest<super::RecoverPartitionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PartitionRecovery>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RecoverPartition",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RecoverPartition"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn preview_deletion(
            &mut self,
            request: impl tonic::IntoRequest<super::PreviewDeletionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PreviewDeletionResponse>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/PreviewDeletion",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "PreviewDeletion"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn back_up_metadata(
            &mut self,
            request: impl tonic::IntoRequest<super::BackUpMetadataRequest>,
        ) -> std::result::Result<tonic::Response<super::MetadataBackup>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/BackUpMetadata",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "BackUpMetadata"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn read_backup(
            &mut self,
            request: impl tonic::IntoRequest<super::ReadBackupRequest>,
        ) -> std::result::Result<tonic::Response<super::BackupPart>, tonic::Status> {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/ReadBackup",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "ReadBackup"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn restore_topic(
            &mut self,
            request: impl tonic::IntoRequest<super::RestoreTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/RestoreTopic",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "RestoreTopic"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn cancel_topic_restore(
            &mut self,
            request: impl tonic::IntoRequest<super::CancelTopicRestoreRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/CancelTopicRestore",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "CancelTopicRestore"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn describe_topic_restore(
            &mut self,
            request: impl tonic::IntoRequest<super::DescribeTopicRestoreRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DescribeTopicRestore",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DescribeTopicRestore"));
            self.inner.unary(req, path, codec).await
        }
        pub async fn describe_topic_backup(
            &mut self,
            request: impl tonic::IntoRequest<super::DescribeTopicBackupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicBackupStatus>,
            tonic::Status,
        > {
            self.inner
                .ready()
                .await
                .map_err(|e| {
                    tonic::Status::unknown(
                        format!("Service was not ready: {}", e.into()),
                    )
                })?;
            let codec = tonic_prost::ProstCodec::default();
            let path = http::uri::PathAndQuery::from_static(
                "/arqonbus.v1.Control/DescribeTopicBackup",
            );
            let mut req = request.into_request();
            req.extensions_mut()
                .insert(GrpcMethod::new("arqonbus.v1.Control", "DescribeTopicBackup"));
            self.inner.unary(req, path, codec).await
        }
    }
}
/// Generated server implementations.
pub mod control_server {
    #![allow(
        unused_variables,
        dead_code,
        missing_docs,
        clippy::wildcard_imports,
        clippy::let_unit_value,
    )]
    use tonic::codegen::*;
    /// Generated trait containing gRPC methods that should be implemented for use with ControlServer.
    #[async_trait]
    pub trait Control: std::marker::Send + std::marker::Sync + 'static {
        async fn create_topic(
            &self,
            request: tonic::Request<super::CreateTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicDescription>,
            tonic::Status,
        >;
        async fn delete_topic(
            &self,
            request: tonic::Request<super::DeleteTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::DeleteTopicResponse>,
            tonic::Status,
        >;
        async fn list_topics(
            &self,
            request: tonic::Request<super::ListTopicsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListTopicsResponse>,
            tonic::Status,
        >;
        async fn describe_topic(
            &self,
            request: tonic::Request<super::DescribeTopic>,
        ) -> std::result::Result<tonic::Response<super::TopicStatus>, tonic::Status>;
        async fn cluster_status(
            &self,
            request: tonic::Request<super::ClusterStatusRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterStatusResponse>,
            tonic::Status,
        >;
        async fn list_operators(
            &self,
            request: tonic::Request<super::ListOperatorsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListOperatorsResponse>,
            tonic::Status,
        >;
        async fn alter_topic(
            &self,
            request: tonic::Request<super::AlterTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicDescription>,
            tonic::Status,
        >;
        async fn trim_topic(
            &self,
            request: tonic::Request<super::TrimTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TrimTopicResponse>,
            tonic::Status,
        >;
        async fn compact_topic(
            &self,
            request: tonic::Request<super::CompactTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CompactTopicResponse>,
            tonic::Status,
        >;
        async fn create_group(
            &self,
            request: tonic::Request<super::CreateGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CreateGroupResponse>,
            tonic::Status,
        >;
        async fn delete_group(
            &self,
            request: tonic::Request<super::DeleteGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::DeleteGroupResponse>,
            tonic::Status,
        >;
        async fn add_node(
            &self,
            request: tonic::Request<super::AddNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn remove_node(
            &self,
            request: tonic::Request<super::RemoveNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn drain_node(
            &self,
            request: tonic::Request<super::DrainNodeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn move_partition(
            &self,
            request: tonic::Request<super::MovePartitionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn transfer_leader(
            &self,
            request: tonic::Request<super::TransferLeaderRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn plan_rebalance(
            &self,
            request: tonic::Request<super::PlanRebalanceRequest>,
        ) -> std::result::Result<tonic::Response<super::RebalancePlan>, tonic::Status>;
        async fn start_rebalance(
            &self,
            request: tonic::Request<super::StartRebalanceRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn cancel_rebalance(
            &self,
            request: tonic::Request<super::CancelRebalanceRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn finish_upgrade(
            &self,
            request: tonic::Request<super::FinishUpgradeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn apply_circuit(
            &self,
            request: tonic::Request<super::ApplyCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ApplyCircuitResponse>,
            tonic::Status,
        >;
        async fn list_circuits(
            &self,
            request: tonic::Request<super::ListCircuitsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListCircuitsResponse>,
            tonic::Status,
        >;
        async fn describe_circuit(
            &self,
            request: tonic::Request<super::DescribeCircuitRequest>,
        ) -> std::result::Result<tonic::Response<super::CircuitStatus>, tonic::Status>;
        async fn delete_circuit(
            &self,
            request: tonic::Request<super::DeleteCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        >;
        async fn pause_circuit(
            &self,
            request: tonic::Request<super::PauseCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        >;
        async fn resume_circuit(
            &self,
            request: tonic::Request<super::ResumeCircuitRequest>,
        ) -> std::result::Result<
            tonic::Response<super::CircuitChangeResponse>,
            tonic::Status,
        >;
        async fn list_consumer_groups(
            &self,
            request: tonic::Request<super::ListConsumerGroupsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListConsumerGroupsResponse>,
            tonic::Status,
        >;
        async fn reset_consumer_group(
            &self,
            request: tonic::Request<super::ResetConsumerGroupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ResetConsumerGroupResponse>,
            tonic::Status,
        >;
        async fn pause_queue(
            &self,
            request: tonic::Request<super::PauseQueueRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PauseQueueResponse>,
            tonic::Status,
        >;
        async fn list_dead_letters(
            &self,
            request: tonic::Request<super::ListDeadLettersRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListDeadLettersResponse>,
            tonic::Status,
        >;
        async fn handle_dead_letters(
            &self,
            request: tonic::Request<super::HandleDeadLettersRequest>,
        ) -> std::result::Result<
            tonic::Response<super::HandleDeadLettersResponse>,
            tonic::Status,
        >;
        async fn start_replay(
            &self,
            request: tonic::Request<super::StartReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status>;
        async fn list_replays(
            &self,
            request: tonic::Request<super::ListReplaysRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListReplaysResponse>,
            tonic::Status,
        >;
        async fn describe_replay(
            &self,
            request: tonic::Request<super::DescribeReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status>;
        async fn change_replay(
            &self,
            request: tonic::Request<super::ChangeReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status>;
        async fn drive_replay(
            &self,
            request: tonic::Request<super::DriveReplayRequest>,
        ) -> std::result::Result<tonic::Response<super::Replay>, tonic::Status>;
        async fn feed_replay(
            &self,
            request: tonic::Request<super::FeedReplayRequest>,
        ) -> std::result::Result<
            tonic::Response<super::FeedReplayResponse>,
            tonic::Status,
        >;
        async fn promote_operator(
            &self,
            request: tonic::Request<super::PromoteOperatorRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PromoteOperatorResponse>,
            tonic::Status,
        >;
        async fn list_promotions(
            &self,
            request: tonic::Request<super::ListPromotionsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPromotionsResponse>,
            tonic::Status,
        >;
        async fn change_canary(
            &self,
            request: tonic::Request<super::ChangeCanaryRequest>,
        ) -> std::result::Result<tonic::Response<super::Canary>, tonic::Status>;
        async fn change_app(
            &self,
            request: tonic::Request<super::ChangeAppRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ChangeAppResponse>,
            tonic::Status,
        >;
        async fn record_verdict(
            &self,
            request: tonic::Request<super::RecordVerdictRequest>,
        ) -> std::result::Result<tonic::Response<super::VersionVerdict>, tonic::Status>;
        async fn list_apps(
            &self,
            request: tonic::Request<super::ListAppsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListAppsResponse>,
            tonic::Status,
        >;
        async fn add_policy(
            &self,
            request: tonic::Request<super::AddPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::AddPolicyResponse>,
            tonic::Status,
        >;
        async fn remove_policy(
            &self,
            request: tonic::Request<super::RemovePolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        >;
        async fn bind_policy(
            &self,
            request: tonic::Request<super::BindPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        >;
        async fn unbind_policy(
            &self,
            request: tonic::Request<super::UnbindPolicyRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        >;
        async fn list_policies(
            &self,
            request: tonic::Request<super::ListPoliciesRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListPoliciesResponse>,
            tonic::Status,
        >;
        async fn get_policy(
            &self,
            request: tonic::Request<super::GetPolicyRequest>,
        ) -> std::result::Result<tonic::Response<super::PolicyState>, tonic::Status>;
        async fn revoke_tokens(
            &self,
            request: tonic::Request<super::RevokeTokensRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RevokeTokensResponse>,
            tonic::Status,
        >;
        async fn restore_tokens(
            &self,
            request: tonic::Request<super::RestoreTokensRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RestoreTokensResponse>,
            tonic::Status,
        >;
        async fn list_revocations(
            &self,
            request: tonic::Request<super::ListRevocationsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListRevocationsResponse>,
            tonic::Status,
        >;
        async fn read_audit(
            &self,
            request: tonic::Request<super::ReadAuditRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ReadAuditResponse>,
            tonic::Status,
        >;
        async fn set_quota(
            &self,
            request: tonic::Request<super::SetQuotaRequest>,
        ) -> std::result::Result<tonic::Response<super::Quota>, tonic::Status>;
        async fn list_tenants(
            &self,
            request: tonic::Request<super::ListTenantsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListTenantsResponse>,
            tonic::Status,
        >;
        async fn change_operator_version(
            &self,
            request: tonic::Request<super::ChangeOperatorVersionRequest>,
        ) -> std::result::Result<tonic::Response<super::OperatorVersion>, tonic::Status>;
        async fn list_operator_versions(
            &self,
            request: tonic::Request<super::ListOperatorVersionsRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ListOperatorVersionsResponse>,
            tonic::Status,
        >;
        async fn archive_status(
            &self,
            request: tonic::Request<super::ArchiveStatusRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ArchiveStatusResponse>,
            tonic::Status,
        >;
        async fn repair_archive(
            &self,
            request: tonic::Request<super::RepairArchiveRequest>,
        ) -> std::result::Result<
            tonic::Response<super::RepairArchiveResponse>,
            tonic::Status,
        >;
        async fn disable_archive(
            &self,
            request: tonic::Request<super::DisableArchiveRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn release_retention(
            &self,
            request: tonic::Request<super::ReleaseRetentionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn accept_time(
            &self,
            request: tonic::Request<super::AcceptTimeRequest>,
        ) -> std::result::Result<
            tonic::Response<super::ClusterChangeResponse>,
            tonic::Status,
        >;
        async fn recover_partition(
            &self,
            request: tonic::Request<super::RecoverPartitionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PartitionRecovery>,
            tonic::Status,
        >;
        async fn preview_deletion(
            &self,
            request: tonic::Request<super::PreviewDeletionRequest>,
        ) -> std::result::Result<
            tonic::Response<super::PreviewDeletionResponse>,
            tonic::Status,
        >;
        async fn back_up_metadata(
            &self,
            request: tonic::Request<super::BackUpMetadataRequest>,
        ) -> std::result::Result<tonic::Response<super::MetadataBackup>, tonic::Status>;
        async fn read_backup(
            &self,
            request: tonic::Request<super::ReadBackupRequest>,
        ) -> std::result::Result<tonic::Response<super::BackupPart>, tonic::Status>;
        async fn restore_topic(
            &self,
            request: tonic::Request<super::RestoreTopicRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        >;
        async fn cancel_topic_restore(
            &self,
            request: tonic::Request<super::CancelTopicRestoreRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        >;
        async fn describe_topic_restore(
            &self,
            request: tonic::Request<super::DescribeTopicRestoreRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicRestoreStatus>,
            tonic::Status,
        >;
        async fn describe_topic_backup(
            &self,
            request: tonic::Request<super::DescribeTopicBackupRequest>,
        ) -> std::result::Result<
            tonic::Response<super::TopicBackupStatus>,
            tonic::Status,
        >;
    }
    #[derive(Debug)]
    pub struct ControlServer<T> {
        inner: Arc<T>,
        accept_compression_encodings: EnabledCompressionEncodings,
        send_compression_encodings: EnabledCompressionEncodings,
        max_decoding_message_size: Option<usize>,
        max_encoding_message_size: Option<usize>,
    }
    impl<T> ControlServer<T> {
        pub fn new(inner: T) -> Self {
            Self::from_arc(Arc::new(inner))
        }
        pub fn from_arc(inner: Arc<T>) -> Self {
            Self {
                inner,
                accept_compression_encodings: Default::default(),
                send_compression_encodings: Default::default(),
                max_decoding_message_size: None,
                max_encoding_message_size: None,
            }
        }
        pub fn with_interceptor<F>(
            inner: T,
            interceptor: F,
        ) -> InterceptedService<Self, F>
        where
            F: tonic::service::Interceptor,
        {
            InterceptedService::new(Self::new(inner), interceptor)
        }
        /// Enable decompressing requests with the given encoding.
        #[must_use]
        pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
            self.accept_compression_encodings.enable(encoding);
            self
        }
        /// Compress responses with the given encoding, if the client supports it.
        #[must_use]
        pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
            self.send_compression_encodings.enable(encoding);
            self
        }
        /// Limits the maximum size of a decoded message.
        ///
        /// Default: `4MB`
        #[must_use]
        pub fn max_decoding_message_size(mut self, limit: usize) -> Self {
            self.max_decoding_message_size = Some(limit);
            self
        }
        /// Limits the maximum size of an encoded message.
        ///
        /// Default: `usize::MAX`
        #[must_use]
        pub fn max_encoding_message_size(mut self, limit: usize) -> Self {
            self.max_encoding_message_size = Some(limit);
            self
        }
    }
    impl<T, B> tonic::codegen::Service<http::Request<B>> for ControlServer<T>
    where
        T: Control,
        B: Body + std::marker::Send + 'static,
        B::Error: Into<StdError> + std::marker::Send + 'static,
    {
        type Response = http::Response<tonic::body::Body>;
        type Error = std::convert::Infallible;
        type Future = BoxFuture<Self::Response, Self::Error>;
        fn poll_ready(
            &mut self,
            _cx: &mut Context<'_>,
        ) -> Poll<std::result::Result<(), Self::Error>> {
            Poll::Ready(Ok(()))
        }
        fn call(&mut self, req: http::Request<B>) -> Self::Future {
            match req.uri().path() {
                "/arqonbus.v1.Control/CreateTopic" => {
                    #[allow(non_camel_case_types)]
                    struct CreateTopicSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::CreateTopicRequest>
                    for CreateTopicSvc<T> {
                        type Response = super::TopicDescription;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::CreateTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::create_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = CreateTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DeleteTopic" => {
                    #[allow(non_camel_case_types)]
                    struct DeleteTopicSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DeleteTopicRequest>
                    for DeleteTopicSvc<T> {
                        type Response = super::DeleteTopicResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DeleteTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::delete_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DeleteTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListTopics" => {
                    #[allow(non_camel_case_types)]
                    struct ListTopicsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListTopicsRequest>
                    for ListTopicsSvc<T> {
                        type Response = super::ListTopicsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListTopicsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_topics(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListTopicsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DescribeTopic" => {
                    #[allow(non_camel_case_types)]
                    struct DescribeTopicSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::DescribeTopic>
                    for DescribeTopicSvc<T> {
                        type Response = super::TopicStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DescribeTopic>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::describe_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DescribeTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ClusterStatus" => {
                    #[allow(non_camel_case_types)]
                    struct ClusterStatusSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ClusterStatusRequest>
                    for ClusterStatusSvc<T> {
                        type Response = super::ClusterStatusResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ClusterStatusRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::cluster_status(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ClusterStatusSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListOperators" => {
                    #[allow(non_camel_case_types)]
                    struct ListOperatorsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListOperatorsRequest>
                    for ListOperatorsSvc<T> {
                        type Response = super::ListOperatorsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListOperatorsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_operators(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListOperatorsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/AlterTopic" => {
                    #[allow(non_camel_case_types)]
                    struct AlterTopicSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::AlterTopicRequest>
                    for AlterTopicSvc<T> {
                        type Response = super::TopicDescription;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::AlterTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::alter_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = AlterTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/TrimTopic" => {
                    #[allow(non_camel_case_types)]
                    struct TrimTopicSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::TrimTopicRequest>
                    for TrimTopicSvc<T> {
                        type Response = super::TrimTopicResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::TrimTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::trim_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = TrimTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/CompactTopic" => {
                    #[allow(non_camel_case_types)]
                    struct CompactTopicSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::CompactTopicRequest>
                    for CompactTopicSvc<T> {
                        type Response = super::CompactTopicResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::CompactTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::compact_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = CompactTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/CreateGroup" => {
                    #[allow(non_camel_case_types)]
                    struct CreateGroupSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::CreateGroupRequest>
                    for CreateGroupSvc<T> {
                        type Response = super::CreateGroupResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::CreateGroupRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::create_group(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = CreateGroupSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DeleteGroup" => {
                    #[allow(non_camel_case_types)]
                    struct DeleteGroupSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DeleteGroupRequest>
                    for DeleteGroupSvc<T> {
                        type Response = super::DeleteGroupResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DeleteGroupRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::delete_group(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DeleteGroupSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/AddNode" => {
                    #[allow(non_camel_case_types)]
                    struct AddNodeSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::AddNodeRequest>
                    for AddNodeSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::AddNodeRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::add_node(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = AddNodeSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RemoveNode" => {
                    #[allow(non_camel_case_types)]
                    struct RemoveNodeSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RemoveNodeRequest>
                    for RemoveNodeSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RemoveNodeRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::remove_node(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RemoveNodeSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DrainNode" => {
                    #[allow(non_camel_case_types)]
                    struct DrainNodeSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::DrainNodeRequest>
                    for DrainNodeSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DrainNodeRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::drain_node(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DrainNodeSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/MovePartition" => {
                    #[allow(non_camel_case_types)]
                    struct MovePartitionSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::MovePartitionRequest>
                    for MovePartitionSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::MovePartitionRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::move_partition(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = MovePartitionSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/TransferLeader" => {
                    #[allow(non_camel_case_types)]
                    struct TransferLeaderSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::TransferLeaderRequest>
                    for TransferLeaderSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::TransferLeaderRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::transfer_leader(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = TransferLeaderSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/PlanRebalance" => {
                    #[allow(non_camel_case_types)]
                    struct PlanRebalanceSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::PlanRebalanceRequest>
                    for PlanRebalanceSvc<T> {
                        type Response = super::RebalancePlan;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::PlanRebalanceRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::plan_rebalance(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = PlanRebalanceSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/StartRebalance" => {
                    #[allow(non_camel_case_types)]
                    struct StartRebalanceSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::StartRebalanceRequest>
                    for StartRebalanceSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::StartRebalanceRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::start_rebalance(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = StartRebalanceSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/CancelRebalance" => {
                    #[allow(non_camel_case_types)]
                    struct CancelRebalanceSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::CancelRebalanceRequest>
                    for CancelRebalanceSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::CancelRebalanceRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::cancel_rebalance(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = CancelRebalanceSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/FinishUpgrade" => {
                    #[allow(non_camel_case_types)]
                    struct FinishUpgradeSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::FinishUpgradeRequest>
                    for FinishUpgradeSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::FinishUpgradeRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::finish_upgrade(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = FinishUpgradeSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ApplyCircuit" => {
                    #[allow(non_camel_case_types)]
                    struct ApplyCircuitSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ApplyCircuitRequest>
                    for ApplyCircuitSvc<T> {
                        type Response = super::ApplyCircuitResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ApplyCircuitRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::apply_circuit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ApplyCircuitSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListCircuits" => {
                    #[allow(non_camel_case_types)]
                    struct ListCircuitsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListCircuitsRequest>
                    for ListCircuitsSvc<T> {
                        type Response = super::ListCircuitsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListCircuitsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_circuits(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListCircuitsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DescribeCircuit" => {
                    #[allow(non_camel_case_types)]
                    struct DescribeCircuitSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DescribeCircuitRequest>
                    for DescribeCircuitSvc<T> {
                        type Response = super::CircuitStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DescribeCircuitRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::describe_circuit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DescribeCircuitSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DeleteCircuit" => {
                    #[allow(non_camel_case_types)]
                    struct DeleteCircuitSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DeleteCircuitRequest>
                    for DeleteCircuitSvc<T> {
                        type Response = super::CircuitChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DeleteCircuitRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::delete_circuit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DeleteCircuitSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/PauseCircuit" => {
                    #[allow(non_camel_case_types)]
                    struct PauseCircuitSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::PauseCircuitRequest>
                    for PauseCircuitSvc<T> {
                        type Response = super::CircuitChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::PauseCircuitRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::pause_circuit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = PauseCircuitSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ResumeCircuit" => {
                    #[allow(non_camel_case_types)]
                    struct ResumeCircuitSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ResumeCircuitRequest>
                    for ResumeCircuitSvc<T> {
                        type Response = super::CircuitChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ResumeCircuitRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::resume_circuit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ResumeCircuitSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListConsumerGroups" => {
                    #[allow(non_camel_case_types)]
                    struct ListConsumerGroupsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListConsumerGroupsRequest>
                    for ListConsumerGroupsSvc<T> {
                        type Response = super::ListConsumerGroupsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListConsumerGroupsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_consumer_groups(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListConsumerGroupsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ResetConsumerGroup" => {
                    #[allow(non_camel_case_types)]
                    struct ResetConsumerGroupSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ResetConsumerGroupRequest>
                    for ResetConsumerGroupSvc<T> {
                        type Response = super::ResetConsumerGroupResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ResetConsumerGroupRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::reset_consumer_group(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ResetConsumerGroupSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/PauseQueue" => {
                    #[allow(non_camel_case_types)]
                    struct PauseQueueSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::PauseQueueRequest>
                    for PauseQueueSvc<T> {
                        type Response = super::PauseQueueResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::PauseQueueRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::pause_queue(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = PauseQueueSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListDeadLetters" => {
                    #[allow(non_camel_case_types)]
                    struct ListDeadLettersSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListDeadLettersRequest>
                    for ListDeadLettersSvc<T> {
                        type Response = super::ListDeadLettersResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListDeadLettersRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_dead_letters(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListDeadLettersSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/HandleDeadLetters" => {
                    #[allow(non_camel_case_types)]
                    struct HandleDeadLettersSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::HandleDeadLettersRequest>
                    for HandleDeadLettersSvc<T> {
                        type Response = super::HandleDeadLettersResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::HandleDeadLettersRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::handle_dead_letters(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = HandleDeadLettersSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/StartReplay" => {
                    #[allow(non_camel_case_types)]
                    struct StartReplaySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::StartReplayRequest>
                    for StartReplaySvc<T> {
                        type Response = super::Replay;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::StartReplayRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::start_replay(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = StartReplaySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListReplays" => {
                    #[allow(non_camel_case_types)]
                    struct ListReplaysSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListReplaysRequest>
                    for ListReplaysSvc<T> {
                        type Response = super::ListReplaysResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListReplaysRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_replays(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListReplaysSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DescribeReplay" => {
                    #[allow(non_camel_case_types)]
                    struct DescribeReplaySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DescribeReplayRequest>
                    for DescribeReplaySvc<T> {
                        type Response = super::Replay;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DescribeReplayRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::describe_replay(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DescribeReplaySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ChangeReplay" => {
                    #[allow(non_camel_case_types)]
                    struct ChangeReplaySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ChangeReplayRequest>
                    for ChangeReplaySvc<T> {
                        type Response = super::Replay;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ChangeReplayRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::change_replay(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ChangeReplaySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DriveReplay" => {
                    #[allow(non_camel_case_types)]
                    struct DriveReplaySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DriveReplayRequest>
                    for DriveReplaySvc<T> {
                        type Response = super::Replay;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DriveReplayRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::drive_replay(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DriveReplaySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/FeedReplay" => {
                    #[allow(non_camel_case_types)]
                    struct FeedReplaySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::FeedReplayRequest>
                    for FeedReplaySvc<T> {
                        type Response = super::FeedReplayResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::FeedReplayRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::feed_replay(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = FeedReplaySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/PromoteOperator" => {
                    #[allow(non_camel_case_types)]
                    struct PromoteOperatorSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::PromoteOperatorRequest>
                    for PromoteOperatorSvc<T> {
                        type Response = super::PromoteOperatorResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::PromoteOperatorRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::promote_operator(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = PromoteOperatorSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListPromotions" => {
                    #[allow(non_camel_case_types)]
                    struct ListPromotionsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListPromotionsRequest>
                    for ListPromotionsSvc<T> {
                        type Response = super::ListPromotionsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListPromotionsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_promotions(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListPromotionsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ChangeCanary" => {
                    #[allow(non_camel_case_types)]
                    struct ChangeCanarySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ChangeCanaryRequest>
                    for ChangeCanarySvc<T> {
                        type Response = super::Canary;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ChangeCanaryRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::change_canary(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ChangeCanarySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ChangeApp" => {
                    #[allow(non_camel_case_types)]
                    struct ChangeAppSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::ChangeAppRequest>
                    for ChangeAppSvc<T> {
                        type Response = super::ChangeAppResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ChangeAppRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::change_app(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ChangeAppSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RecordVerdict" => {
                    #[allow(non_camel_case_types)]
                    struct RecordVerdictSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RecordVerdictRequest>
                    for RecordVerdictSvc<T> {
                        type Response = super::VersionVerdict;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RecordVerdictRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::record_verdict(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RecordVerdictSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListApps" => {
                    #[allow(non_camel_case_types)]
                    struct ListAppsSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::ListAppsRequest>
                    for ListAppsSvc<T> {
                        type Response = super::ListAppsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListAppsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_apps(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListAppsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/AddPolicy" => {
                    #[allow(non_camel_case_types)]
                    struct AddPolicySvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::AddPolicyRequest>
                    for AddPolicySvc<T> {
                        type Response = super::AddPolicyResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::AddPolicyRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::add_policy(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = AddPolicySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RemovePolicy" => {
                    #[allow(non_camel_case_types)]
                    struct RemovePolicySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RemovePolicyRequest>
                    for RemovePolicySvc<T> {
                        type Response = super::ListPoliciesResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RemovePolicyRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::remove_policy(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RemovePolicySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/BindPolicy" => {
                    #[allow(non_camel_case_types)]
                    struct BindPolicySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::BindPolicyRequest>
                    for BindPolicySvc<T> {
                        type Response = super::ListPoliciesResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::BindPolicyRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::bind_policy(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = BindPolicySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/UnbindPolicy" => {
                    #[allow(non_camel_case_types)]
                    struct UnbindPolicySvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::UnbindPolicyRequest>
                    for UnbindPolicySvc<T> {
                        type Response = super::ListPoliciesResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::UnbindPolicyRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::unbind_policy(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = UnbindPolicySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListPolicies" => {
                    #[allow(non_camel_case_types)]
                    struct ListPoliciesSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListPoliciesRequest>
                    for ListPoliciesSvc<T> {
                        type Response = super::ListPoliciesResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListPoliciesRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_policies(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListPoliciesSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/GetPolicy" => {
                    #[allow(non_camel_case_types)]
                    struct GetPolicySvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::GetPolicyRequest>
                    for GetPolicySvc<T> {
                        type Response = super::PolicyState;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::GetPolicyRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::get_policy(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = GetPolicySvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RevokeTokens" => {
                    #[allow(non_camel_case_types)]
                    struct RevokeTokensSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RevokeTokensRequest>
                    for RevokeTokensSvc<T> {
                        type Response = super::RevokeTokensResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RevokeTokensRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::revoke_tokens(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RevokeTokensSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RestoreTokens" => {
                    #[allow(non_camel_case_types)]
                    struct RestoreTokensSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RestoreTokensRequest>
                    for RestoreTokensSvc<T> {
                        type Response = super::RestoreTokensResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RestoreTokensRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::restore_tokens(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RestoreTokensSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListRevocations" => {
                    #[allow(non_camel_case_types)]
                    struct ListRevocationsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListRevocationsRequest>
                    for ListRevocationsSvc<T> {
                        type Response = super::ListRevocationsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListRevocationsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_revocations(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListRevocationsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ReadAudit" => {
                    #[allow(non_camel_case_types)]
                    struct ReadAuditSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::ReadAuditRequest>
                    for ReadAuditSvc<T> {
                        type Response = super::ReadAuditResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ReadAuditRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::read_audit(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ReadAuditSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/SetQuota" => {
                    #[allow(non_camel_case_types)]
                    struct SetQuotaSvc<T: Control>(pub Arc<T>);
                    impl<T: Control> tonic::server::UnaryService<super::SetQuotaRequest>
                    for SetQuotaSvc<T> {
                        type Response = super::Quota;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::SetQuotaRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::set_quota(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = SetQuotaSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListTenants" => {
                    #[allow(non_camel_case_types)]
                    struct ListTenantsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListTenantsRequest>
                    for ListTenantsSvc<T> {
                        type Response = super::ListTenantsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListTenantsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_tenants(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListTenantsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ChangeOperatorVersion" => {
                    #[allow(non_camel_case_types)]
                    struct ChangeOperatorVersionSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ChangeOperatorVersionRequest>
                    for ChangeOperatorVersionSvc<T> {
                        type Response = super::OperatorVersion;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ChangeOperatorVersionRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::change_operator_version(&inner, request)
                                    .await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ChangeOperatorVersionSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ListOperatorVersions" => {
                    #[allow(non_camel_case_types)]
                    struct ListOperatorVersionsSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ListOperatorVersionsRequest>
                    for ListOperatorVersionsSvc<T> {
                        type Response = super::ListOperatorVersionsResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ListOperatorVersionsRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::list_operator_versions(&inner, request)
                                    .await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ListOperatorVersionsSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ArchiveStatus" => {
                    #[allow(non_camel_case_types)]
                    struct ArchiveStatusSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ArchiveStatusRequest>
                    for ArchiveStatusSvc<T> {
                        type Response = super::ArchiveStatusResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ArchiveStatusRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::archive_status(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ArchiveStatusSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RepairArchive" => {
                    #[allow(non_camel_case_types)]
                    struct RepairArchiveSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RepairArchiveRequest>
                    for RepairArchiveSvc<T> {
                        type Response = super::RepairArchiveResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RepairArchiveRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::repair_archive(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RepairArchiveSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DisableArchive" => {
                    #[allow(non_camel_case_types)]
                    struct DisableArchiveSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DisableArchiveRequest>
                    for DisableArchiveSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DisableArchiveRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::disable_archive(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DisableArchiveSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ReleaseRetention" => {
                    #[allow(non_camel_case_types)]
                    struct ReleaseRetentionSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ReleaseRetentionRequest>
                    for ReleaseRetentionSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ReleaseRetentionRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::release_retention(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ReleaseRetentionSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/AcceptTime" => {
                    #[allow(non_camel_case_types)]
                    struct AcceptTimeSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::AcceptTimeRequest>
                    for AcceptTimeSvc<T> {
                        type Response = super::ClusterChangeResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::AcceptTimeRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::accept_time(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = AcceptTimeSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RecoverPartition" => {
                    #[allow(non_camel_case_types)]
                    struct RecoverPartitionSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RecoverPartitionRequest>
                    for RecoverPartitionSvc<T> {
                        type Response = super::PartitionRecovery;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RecoverPartitionRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::recover_partition(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RecoverPartitionSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/PreviewDeletion" => {
                    #[allow(non_camel_case_types)]
                    struct PreviewDeletionSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::PreviewDeletionRequest>
                    for PreviewDeletionSvc<T> {
                        type Response = super::PreviewDeletionResponse;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::PreviewDeletionRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::preview_deletion(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = PreviewDeletionSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/BackUpMetadata" => {
                    #[allow(non_camel_case_types)]
                    struct BackUpMetadataSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::BackUpMetadataRequest>
                    for BackUpMetadataSvc<T> {
                        type Response = super::MetadataBackup;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::BackUpMetadataRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::back_up_metadata(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = BackUpMetadataSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/ReadBackup" => {
                    #[allow(non_camel_case_types)]
                    struct ReadBackupSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::ReadBackupRequest>
                    for ReadBackupSvc<T> {
                        type Response = super::BackupPart;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::ReadBackupRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::read_backup(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = ReadBackupSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/RestoreTopic" => {
                    #[allow(non_camel_case_types)]
                    struct RestoreTopicSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::RestoreTopicRequest>
                    for RestoreTopicSvc<T> {
                        type Response = super::TopicRestoreStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::RestoreTopicRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::restore_topic(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = RestoreTopicSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/CancelTopicRestore" => {
                    #[allow(non_camel_case_types)]
                    struct CancelTopicRestoreSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::CancelTopicRestoreRequest>
                    for CancelTopicRestoreSvc<T> {
                        type Response = super::TopicRestoreStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::CancelTopicRestoreRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::cancel_topic_restore(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = CancelTopicRestoreSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DescribeTopicRestore" => {
                    #[allow(non_camel_case_types)]
                    struct DescribeTopicRestoreSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DescribeTopicRestoreRequest>
                    for DescribeTopicRestoreSvc<T> {
                        type Response = super::TopicRestoreStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DescribeTopicRestoreRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::describe_topic_restore(&inner, request)
                                    .await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DescribeTopicRestoreSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                "/arqonbus.v1.Control/DescribeTopicBackup" => {
                    #[allow(non_camel_case_types)]
                    struct DescribeTopicBackupSvc<T: Control>(pub Arc<T>);
                    impl<
                        T: Control,
                    > tonic::server::UnaryService<super::DescribeTopicBackupRequest>
                    for DescribeTopicBackupSvc<T> {
                        type Response = super::TopicBackupStatus;
                        type Future = BoxFuture<
                            tonic::Response<Self::Response>,
                            tonic::Status,
                        >;
                        fn call(
                            &mut self,
                            request: tonic::Request<super::DescribeTopicBackupRequest>,
                        ) -> Self::Future {
                            let inner = Arc::clone(&self.0);
                            let fut = async move {
                                <T as Control>::describe_topic_backup(&inner, request).await
                            };
                            Box::pin(fut)
                        }
                    }
                    let accept_compression_encodings = self.accept_compression_encodings;
                    let send_compression_encodings = self.send_compression_encodings;
                    let max_decoding_message_size = self.max_decoding_message_size;
                    let max_encoding_message_size = self.max_encoding_message_size;
                    let inner = self.inner.clone();
                    let fut = async move {
                        let method = DescribeTopicBackupSvc(inner);
                        let codec = tonic_prost::ProstCodec::default();
                        let mut grpc = tonic::server::Grpc::new(codec)
                            .apply_compression_config(
                                accept_compression_encodings,
                                send_compression_encodings,
                            )
                            .apply_max_message_size_config(
                                max_decoding_message_size,
                                max_encoding_message_size,
                            );
                        let res = grpc.unary(method, req).await;
                        Ok(res)
                    };
                    Box::pin(fut)
                }
                _ => {
                    Box::pin(async move {
                        let mut response = http::Response::new(
                            tonic::body::Body::default(),
                        );
                        let headers = response.headers_mut();
                        headers
                            .insert(
                                tonic::Status::GRPC_STATUS,
                                (tonic::Code::Unimplemented as i32).into(),
                            );
                        headers
                            .insert(
                                http::header::CONTENT_TYPE,
                                tonic::metadata::GRPC_CONTENT_TYPE,
                            );
                        Ok(response)
                    })
                }
            }
        }
    }
    impl<T> Clone for ControlServer<T> {
        fn clone(&self) -> Self {
            let inner = self.inner.clone();
            Self {
                inner,
                accept_compression_encodings: self.accept_compression_encodings,
                send_compression_encodings: self.send_compression_encodings,
                max_decoding_message_size: self.max_decoding_message_size,
                max_encoding_message_size: self.max_encoding_message_size,
            }
        }
    }
    /// Generated gRPC service name
    pub const SERVICE_NAME: &str = "arqonbus.v1.Control";
    impl<T> tonic::server::NamedService for ControlServer<T> {
        const NAME: &'static str = SERVICE_NAME;
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PeerFrame {
    #[prost(uint64, tag = "1")]
    pub request_id: u64,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    #[prost(uint64, tag = "3")]
    pub target_replica: u64,
    #[prost(uint64, tag = "20")]
    pub session: u64,
    #[prost(
        oneof = "peer_frame::Body",
        tags = "4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 21, 22, 23, 24, 25"
    )]
    pub body: ::core::option::Option<peer_frame::Body>,
}
/// Nested message and enum types in `PeerFrame`.
pub mod peer_frame {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Body {
        #[prost(message, tag = "4")]
        Hello(super::PeerHello),
        #[prost(message, tag = "5")]
        Challenge(super::PeerChallenge),
        #[prost(message, tag = "6")]
        Proof(super::PeerProof),
        #[prost(message, tag = "7")]
        Ready(super::PeerReady),
        #[prost(message, tag = "8")]
        Error(super::PeerError),
        #[prost(message, tag = "9")]
        Append(super::AppendEntries),
        #[prost(message, tag = "10")]
        AppendReply(super::AppendReply),
        #[prost(message, tag = "11")]
        Vote(super::VoteRequest),
        #[prost(message, tag = "12")]
        VoteReply(super::VoteReply),
        #[prost(message, tag = "13")]
        PreVote(super::VoteRequest),
        #[prost(message, tag = "14")]
        Snapshot(super::SnapshotRequest),
        #[prost(message, tag = "15")]
        SnapshotReply(super::SnapshotReply),
        #[prost(message, tag = "16")]
        TransferLeader(super::TransferLeader),
        #[prost(message, tag = "17")]
        TransferReply(super::TransferReply),
        #[prost(message, tag = "18")]
        Forward(super::ForwardedRequest),
        #[prost(message, tag = "19")]
        ForwardReply(super::ForwardedReply),
        #[prost(message, tag = "21")]
        Beats(super::Beats),
        #[prost(message, tag = "22")]
        BeatsReply(super::BeatsReply),
        #[prost(message, tag = "23")]
        Entries(super::EntriesRequest),
        #[prost(message, tag = "24")]
        EntriesReply(super::EntriesReply),
        #[prost(message, tag = "25")]
        Relay(super::RelayRequest),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PeerHello {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(string, tag = "2")]
    pub cluster: ::prost::alloc::string::String,
    #[prost(uint64, tag = "3")]
    pub node: u64,
    #[prost(uint64, tag = "4")]
    pub target_node: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub nonce: ::prost::bytes::Bytes,
    #[prost(bool, tag = "6")]
    pub bulk: bool,
    #[prost(uint32, tag = "7")]
    pub version_max: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PeerChallenge {
    #[prost(bytes = "bytes", tag = "1")]
    pub nonce: ::prost::bytes::Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub proof: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "3")]
    pub version_min: u32,
    #[prost(uint32, tag = "4")]
    pub version_max: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PeerProof {
    #[prost(bytes = "bytes", tag = "1")]
    pub proof: ::prost::bytes::Bytes,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PeerReady {}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PeerError {
    #[prost(enumeration = "peer_error::Code", tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: ::prost::alloc::string::String,
}
/// Nested message and enum types in `PeerError`.
pub mod peer_error {
    #[derive(
        Clone,
        Copy,
        Debug,
        PartialEq,
        Eq,
        Hash,
        PartialOrd,
        Ord,
        ::prost::Enumeration
    )]
    #[repr(i32)]
    pub enum Code {
        Unspecified = 0,
        Refused = 1,
        NoReplica = 2,
        Quarantined = 3,
        Stopped = 4,
        Failed = 5,
        StorageFull = 6,
    }
    impl Code {
        /// String value of the enum field names used in the ProtoBuf definition.
        ///
        /// The values are not transformed in any way and thus are considered stable
        /// (if the ProtoBuf definition does not change) and safe for programmatic use.
        pub fn as_str_name(&self) -> &'static str {
            match self {
                Self::Unspecified => "CODE_UNSPECIFIED",
                Self::Refused => "CODE_REFUSED",
                Self::NoReplica => "CODE_NO_REPLICA",
                Self::Quarantined => "CODE_QUARANTINED",
                Self::Stopped => "CODE_STOPPED",
                Self::Failed => "CODE_FAILED",
                Self::StorageFull => "CODE_STORAGE_FULL",
            }
        }
        /// Creates an enum from field names used in the ProtoBuf definition.
        pub fn from_str_name(value: &str) -> ::core::option::Option<Self> {
            match value {
                "CODE_UNSPECIFIED" => Some(Self::Unspecified),
                "CODE_REFUSED" => Some(Self::Refused),
                "CODE_NO_REPLICA" => Some(Self::NoReplica),
                "CODE_QUARANTINED" => Some(Self::Quarantined),
                "CODE_STOPPED" => Some(Self::Stopped),
                "CODE_FAILED" => Some(Self::Failed),
                "CODE_STORAGE_FULL" => Some(Self::StorageFull),
                _ => None,
            }
        }
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AppendEntries {
    #[prost(message, optional, tag = "1")]
    pub vote: ::core::option::Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub prev: ::core::option::Option<LogId>,
    #[prost(message, optional, tag = "3")]
    pub leader_commit: ::core::option::Option<LogId>,
    #[prost(uint32, tag = "4")]
    pub entry_count: u32,
    #[prost(fixed64, optional, tag = "5")]
    pub prev_digest: ::core::option::Option<u64>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AppendReply {
    #[prost(oneof = "append_reply::Result", tags = "1, 2, 3, 4")]
    pub result: ::core::option::Option<append_reply::Result>,
}
/// Nested message and enum types in `AppendReply`.
pub mod append_reply {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Result {
        #[prost(message, tag = "1")]
        Matching(super::LogId),
        #[prost(bool, tag = "2")]
        MatchingNone(bool),
        #[prost(message, tag = "3")]
        Conflict(super::LogId),
        #[prost(message, tag = "4")]
        HigherVote(super::Vote),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct VoteRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: ::core::option::Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub last: ::core::option::Option<LogId>,
    #[prost(bool, tag = "3")]
    pub leader_transfer: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct VoteReply {
    #[prost(message, optional, tag = "1")]
    pub vote: ::core::option::Option<Vote>,
    #[prost(bool, tag = "2")]
    pub granted: bool,
    #[prost(message, optional, tag = "3")]
    pub last: ::core::option::Option<LogId>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SnapshotRequest {
    #[prost(message, optional, tag = "1")]
    pub vote: ::core::option::Option<Vote>,
    #[prost(message, optional, tag = "2")]
    pub last: ::core::option::Option<LogId>,
    #[prost(message, optional, tag = "3")]
    pub membership_id: ::core::option::Option<LogId>,
    #[prost(message, optional, tag = "4")]
    pub membership: ::core::option::Option<Membership>,
    #[prost(uint64, tag = "5")]
    pub size: u64,
    #[prost(uint64, tag = "6")]
    pub offset: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct SnapshotReply {
    #[prost(message, optional, tag = "1")]
    pub vote: ::core::option::Option<Vote>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TransferLeader {
    #[prost(message, optional, tag = "1")]
    pub from: ::core::option::Option<Vote>,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(message, optional, tag = "3")]
    pub last: ::core::option::Option<LogId>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TransferReply {
    #[prost(bool, tag = "1")]
    pub accepted: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct Beats {
    #[prost(uint64, repeated, tag = "1")]
    pub groups: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub targets: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub terms: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub leaders: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct BeatsReply {
    #[prost(uint64, repeated, tag = "1")]
    pub unknown: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub linked: ::prost::alloc::vec::Vec<u64>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RelayRequest {
    #[prost(uint64, tag = "1")]
    pub node: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EntriesRequest {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub last: u64,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct EntriesReply {
    #[prost(uint32, tag = "1")]
    pub entry_count: u32,
    #[prost(uint64, tag = "2")]
    pub log_first: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ForwardedRequest {
    #[prost(string, tag = "1")]
    pub kind: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ForwardedReply {
    #[prost(bool, tag = "1")]
    pub ok: bool,
    #[prost(string, tag = "2")]
    pub error: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StatusRequest {
    #[prost(uint64, repeated, tag = "1")]
    pub groups: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, optional, tag = "2")]
    pub replay: ::core::option::Option<ReplaySpec>,
    #[prost(string, tag = "3")]
    pub artifacts_topic: ::prost::alloc::string::String,
    #[prost(uint64, repeated, tag = "4")]
    pub related_groups: ::prost::alloc::vec::Vec<u64>,
    #[prost(string, repeated, tag = "5")]
    pub joined_topics: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    #[prost(bool, tag = "20")]
    pub derived: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StatusAnswer {
    #[prost(message, repeated, tag = "1")]
    pub partitions: ::prost::alloc::vec::Vec<PartitionStatus>,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CountDeletionsRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub trim: ::core::option::Option<TrimRequest>,
    #[prost(uint64, tag = "3")]
    pub retention_ms: u64,
    #[prost(uint64, tag = "4")]
    pub retention_bytes: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CountDeletionsAnswer {
    #[prost(oneof = "count_deletions_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<count_deletions_answer::Answer>,
}
/// Nested message and enum types in `CountDeletionsAnswer`.
pub mod count_deletions_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(uint64, tag = "1")]
        Count(u64),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct TrimRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(bool, tag = "4")]
    pub only_check: bool,
    #[prost(oneof = "trim_request::Before", tags = "2, 3")]
    pub before: ::core::option::Option<trim_request::Before>,
}
/// Nested message and enum types in `TrimRequest`.
pub mod trim_request {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Oneof)]
    pub enum Before {
        #[prost(uint64, tag = "2")]
        Offset(u64),
        #[prost(uint64, tag = "3")]
        TimeMs(u64),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TrimAnswer {
    #[prost(oneof = "trim_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<trim_answer::Answer>,
}
/// Nested message and enum types in `TrimAnswer`.
pub mod trim_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(uint64, tag = "1")]
        LogStart(u64),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ForgetGroupRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub force: bool,
    #[prost(bool, tag = "4")]
    pub only_check: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ForgetGroupAnswer {
    #[prost(oneof = "forget_group_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<forget_group_answer::Answer>,
}
/// Nested message and enum types in `ForgetGroupAnswer`.
pub mod forget_group_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(bool, tag = "1")]
        Known(bool),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeriveRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub previous: u64,
    #[prost(bool, tag = "3")]
    pub first: bool,
    #[prost(uint32, tag = "4")]
    pub partition_count: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeriveAnswer {
    #[prost(oneof = "derive_answer::Answer", tags = "1, 2, 3, 4, 5, 6")]
    pub answer: ::core::option::Option<derive_answer::Answer>,
}
/// Nested message and enum types in `DeriveAnswer`.
pub mod derive_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(uint64, tag = "1")]
        Written(u64),
        #[prost(uint64, tag = "2")]
        Known(u64),
        #[prost(uint64, tag = "3")]
        Lost(u64),
        #[prost(uint64, tag = "4")]
        Differs(u64),
        #[prost(message, tag = "5")]
        Error(super::Error),
        #[prost(bool, tag = "6")]
        Closed(bool),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SyncConsumerRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub key: ::core::option::Option<ConsumerGroupKey>,
    #[prost(uint32, tag = "3")]
    pub partition_count: u32,
    #[prost(message, optional, tag = "4")]
    pub sync: ::core::option::Option<ConsumerSync>,
    #[prost(uint32, tag = "5")]
    pub first_ordered_partition: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SyncConsumerAnswer {
    #[prost(oneof = "sync_consumer_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<sync_consumer_answer::Answer>,
}
/// Nested message and enum types in `SyncConsumerAnswer`.
pub mod sync_consumer_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Assignment(super::ConsumerAssignment),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeConsumersRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub key: ::core::option::Option<ConsumerGroupKey>,
    #[prost(message, repeated, tag = "3")]
    pub resets: ::prost::alloc::vec::Vec<ConsumerCommit>,
    #[prost(bool, tag = "4")]
    pub force: bool,
    #[prost(uint32, optional, tag = "60")]
    pub restored_partition_count: ::core::option::Option<u32>,
    #[prost(uint32, tag = "61")]
    pub restored_recoveries: u32,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeConsumersAnswer {
    #[prost(oneof = "change_consumers_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<change_consumers_answer::Answer>,
}
/// Nested message and enum types in `ChangeConsumersAnswer`.
pub mod change_consumers_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(uint32, tag = "1")]
        PartitionCount(u32),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ListConsumersRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub tenant: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "3")]
    pub topic_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListConsumersAnswer {
    #[prost(oneof = "list_consumers_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<list_consumers_answer::Answer>,
}
/// Nested message and enum types in `ListConsumersAnswer`.
pub mod list_consumers_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Groups(super::ConsumerGroups),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConsumerGroups {
    #[prost(message, repeated, tag = "1")]
    pub groups: ::prost::alloc::vec::Vec<ConsumerGroupState>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FeedRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub feed: ::core::option::Option<FeedReplayRequest>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FeedAnswer {
    #[prost(oneof = "feed_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<feed_answer::Answer>,
}
/// Nested message and enum types in `FeedAnswer`.
pub mod feed_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Window(super::FeedReplayResponse),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FindOffsetRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub list: ::core::option::Option<ListOffsets>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindOffsetAnswer {
    #[prost(oneof = "find_offset_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<find_offset_answer::Answer>,
}
/// Nested message and enum types in `FindOffsetAnswer`.
pub mod find_offset_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(uint64, tag = "1")]
        Offset(u64),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct PauseRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub pause: ::core::option::Option<QueuePause>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PauseAnswer {
    #[prost(oneof = "pause_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<pause_answer::Answer>,
}
/// Nested message and enum types in `PauseAnswer`.
pub mod pause_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(bool, tag = "1")]
        Done(bool),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct OpenJobsRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub offsets: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "3")]
    pub wait_ms: u32,
    #[prost(uint32, tag = "4")]
    pub results_wait_ms: u32,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AddGroupRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub all_jobs: bool,
    #[prost(bool, tag = "4")]
    pub named: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenJobsAnswer {
    #[prost(oneof = "open_jobs_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<open_jobs_answer::Answer>,
}
/// Nested message and enum types in `OpenJobsAnswer`.
pub mod open_jobs_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(bytes, tag = "1")]
        Offsets(::prost::bytes::Bytes),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct MovedKeysRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub worker_group: ::prost::alloc::string::String,
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    #[prost(uint32, tag = "4")]
    pub partition_count: u32,
    #[prost(uint64, tag = "5")]
    pub start: u64,
    #[prost(uint64, tag = "6")]
    pub end: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct MovedKeys {
    #[prost(fixed64, repeated, tag = "1")]
    pub keys: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub offsets: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, tag = "3")]
    pub searched_end: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MovedKeysAnswer {
    #[prost(oneof = "moved_keys_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<moved_keys_answer::Answer>,
}
/// Nested message and enum types in `MovedKeysAnswer`.
pub mod moved_keys_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Found(super::MovedKeys),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FindResultsRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub jobs_topic: ::prost::alloc::string::String,
    #[prost(bytes = "bytes", tag = "3")]
    pub topic_id: ::prost::bytes::Bytes,
    #[prost(uint32, tag = "4")]
    pub recoveries: u32,
    #[prost(uint64, repeated, tag = "5")]
    pub jobs: ::prost::alloc::vec::Vec<u64>,
    #[prost(enumeration = "Outcome", repeated, tag = "6")]
    pub outcomes: ::prost::alloc::vec::Vec<i32>,
    #[prost(uint64, tag = "7")]
    pub before: u64,
    #[prost(uint64, tag = "8")]
    pub since_ms: u64,
    #[prost(uint32, tag = "9")]
    pub limit: u32,
    #[prost(uint32, tag = "10")]
    pub timeout_ms: u32,
    #[prost(string, tag = "11")]
    pub operator_id: ::prost::alloc::string::String,
    #[prost(uint32, tag = "12")]
    pub restores: u32,
    #[prost(uint64, tag = "13")]
    pub from: u64,
    #[prost(string, optional, tag = "14")]
    pub worker_group: ::core::option::Option<::prost::alloc::string::String>,
    #[prost(bool, tag = "15")]
    pub for_steps: bool,
    #[prost(uint64, repeated, tag = "16")]
    pub moved_jobs: ::prost::alloc::vec::Vec<u64>,
    #[prost(bool, tag = "30")]
    pub only_answered: bool,
    #[prost(uint32, tag = "31")]
    pub wait_ms: u32,
    #[prost(bool, tag = "17")]
    pub with_handovers: bool,
    #[prost(uint64, tag = "18")]
    pub hold_until_ms: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindResultsAnswer {
    #[prost(oneof = "find_results_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<find_results_answer::Answer>,
}
/// Nested message and enum types in `FindResultsAnswer`.
pub mod find_results_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Found(super::FoundResults),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FoundResults {
    #[prost(message, repeated, tag = "1")]
    pub results: ::prost::alloc::vec::Vec<ResultSummary>,
    #[prost(uint64, optional, tag = "2")]
    pub before: ::core::option::Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub next: ::core::option::Option<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub contested: ::prost::alloc::vec::Vec<u64>,
    #[prost(uint64, tag = "5")]
    pub job_end: u64,
    #[prost(message, optional, tag = "30")]
    pub answered: ::core::option::Option<OffsetSet>,
    #[prost(bool, tag = "6")]
    pub of_worker_group: bool,
    #[prost(message, repeated, tag = "7")]
    pub links: ::prost::alloc::vec::Vec<ResultLink>,
    #[prost(uint64, tag = "8")]
    pub handover_end: u64,
    #[prost(uint64, optional, tag = "9")]
    pub held_ms: ::core::option::Option<u64>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ResultLink {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(string, tag = "2")]
    pub link: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindStepsRequest {
    #[prost(uint32, tag = "31")]
    pub wait_ms: u32,
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, repeated, tag = "2")]
    pub steps: ::prost::alloc::vec::Vec<StepAddress>,
    #[prost(uint64, tag = "3")]
    pub search_from: u64,
    #[prost(bool, tag = "10")]
    pub hold: bool,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct StepAddress {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(string, optional, tag = "2")]
    pub job_id: ::core::option::Option<::prost::alloc::string::String>,
    #[prost(bytes = "bytes", tag = "10")]
    pub event_id: ::prost::bytes::Bytes,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindStepsAnswer {
    #[prost(oneof = "find_steps_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<find_steps_answer::Answer>,
}
/// Nested message and enum types in `FindStepsAnswer`.
pub mod find_steps_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Found(super::FoundSteps),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FoundSteps {
    #[prost(message, repeated, tag = "1")]
    pub steps: ::prost::alloc::vec::Vec<FoundStep>,
    #[prost(uint64, tag = "2")]
    pub handover_end: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct FoundStep {
    #[prost(message, optional, tag = "1")]
    pub step: ::core::option::Option<PipelineStep>,
    #[prost(string, tag = "2")]
    pub link: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub parent_topic: ::prost::alloc::string::String,
    #[prost(uint64, optional, tag = "4")]
    pub search_from: ::core::option::Option<u64>,
    #[prost(bool, tag = "10")]
    pub held: bool,
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ScheduleStatesRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ScheduleStatesAnswer {
    #[prost(oneof = "schedule_states_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<schedule_states_answer::Answer>,
}
/// Nested message and enum types in `ScheduleStatesAnswer`.
pub mod schedule_states_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        States(super::ScheduleStates),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ScheduleStates {
    #[prost(message, repeated, tag = "1")]
    pub states: ::prost::alloc::vec::Vec<ScheduleState>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct DeadLettersRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub offsets: ::prost::alloc::vec::Vec<u64>,
    #[prost(bool, tag = "3")]
    pub retry: bool,
    #[prost(string, tag = "4")]
    pub jobs_topic: ::prost::alloc::string::String,
    #[prost(bool, tag = "5")]
    pub lists_refusals: bool,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeadLettersAnswer {
    #[prost(oneof = "dead_letters_answer::Answer", tags = "1, 2, 3")]
    pub answer: ::core::option::Option<dead_letters_answer::Answer>,
}
/// Nested message and enum types in `DeadLettersAnswer`.
pub mod dead_letters_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Letters(super::DeadLetters),
        #[prost(message, tag = "2")]
        Handled(super::HandleDeadLettersResponse),
        #[prost(message, tag = "3")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BackupAnswer {
    #[prost(oneof = "backup_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<backup_answer::Answer>,
}
/// Nested message and enum types in `BackupAnswer`.
pub mod backup_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Part(super::BackupPart),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct ReadRigRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReadRigAnswer {
    #[prost(oneof = "read_rig_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<read_rig_answer::Answer>,
}
/// Nested message and enum types in `ReadRigAnswer`.
pub mod read_rig_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Rig(super::RigState),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObserveCanaryRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(message, optional, tag = "3")]
    pub promotion: ::core::option::Option<Promotion>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObserveCanaryAnswer {
    #[prost(oneof = "observe_canary_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<observe_canary_answer::Answer>,
}
/// Nested message and enum types in `ObserveCanaryAnswer`.
pub mod observe_canary_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Observation(super::CanaryObservation),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryObservation {
    #[prost(message, optional, tag = "1")]
    pub finished: ::core::option::Option<CanaryCounts>,
    #[prost(message, optional, tag = "2")]
    pub running: ::core::option::Option<CanaryCounts>,
    #[prost(message, repeated, tag = "3")]
    pub pools: ::prost::alloc::vec::Vec<WorkerPool>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryResultsRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub canary: ::core::option::Option<Canary>,
    #[prost(uint64, optional, tag = "3")]
    pub next_offset: ::core::option::Option<u64>,
    #[prost(uint32, tag = "4")]
    pub handover_count_max: u32,
    #[prost(uint64, repeated, tag = "5")]
    pub offsets: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "6")]
    pub results: ::prost::alloc::vec::Vec<CanaryResult>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryResultsAnswer {
    #[prost(oneof = "canary_results_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<canary_results_answer::Answer>,
}
/// Nested message and enum types in `CanaryResultsAnswer`.
pub mod canary_results_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Results(super::CanaryResults),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CanaryResults {
    #[prost(message, repeated, tag = "1")]
    pub results: ::prost::alloc::vec::Vec<CanaryResult>,
    #[prost(uint64, tag = "2")]
    pub next_offset: u64,
    #[prost(uint64, tag = "3")]
    pub end_offset: u64,
    #[prost(uint64, tag = "4")]
    pub skipped: u64,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CanaryResult {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub job: u64,
    #[prost(string, tag = "3")]
    pub group: ::prost::alloc::string::String,
    #[prost(bool, tag = "4")]
    pub canary: bool,
    #[prost(bool, tag = "5")]
    pub failed: bool,
    #[prost(string, optional, tag = "6")]
    pub link: ::core::option::Option<::prost::alloc::string::String>,
    #[prost(uint32, optional, tag = "7")]
    pub score: ::core::option::Option<u32>,
}
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct RenewWorkerRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, tag = "2")]
    pub worker_group: ::prost::alloc::string::String,
    #[prost(string, tag = "3")]
    pub worker: ::prost::alloc::string::String,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RenewWorkerAnswer {
    #[prost(oneof = "renew_worker_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<renew_worker_answer::Answer>,
}
/// Nested message and enum types in `RenewWorkerAnswer`.
pub mod renew_worker_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Settled(super::Settled),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CompactRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub ticket: u64,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CompactAnswer {
    #[prost(oneof = "compact_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<compact_answer::Answer>,
}
/// Nested message and enum types in `CompactAnswer`.
pub mod compact_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Progress(super::CompactTopicResponse),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObserveAppRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, optional, tag = "2")]
    pub queue: ::core::option::Option<Promotion>,
}
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObserveAppAnswer {
    #[prost(oneof = "observe_app_answer::Answer", tags = "1, 2")]
    pub answer: ::core::option::Option<observe_app_answer::Answer>,
}
/// Nested message and enum types in `ObserveAppAnswer`.
pub mod observe_app_answer {
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Answer {
        #[prost(message, tag = "1")]
        Observation(super::AppObservation),
        #[prost(message, tag = "2")]
        Error(super::Error),
    }
}
#[derive(Clone, Copy, PartialEq, Eq, Hash, ::prost::Message)]
pub struct AppObservation {
    #[prost(enumeration = "AppPhase", tag = "1")]
    pub phase: i32,
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    #[prost(uint64, tag = "3")]
    pub pinned_jobs: u64,
    #[prost(uint64, tag = "4")]
    pub pinned_end: u64,
    #[prost(uint64, tag = "5")]
    pub running_jobs: u64,
    #[prost(bool, tag = "6")]
    pub has_open_jobs: bool,
    #[prost(bool, optional, tag = "7")]
    pub gets_live_jobs: ::core::option::Option<bool>,
    #[prost(uint64, tag = "8")]
    pub awaiting_answers: u64,
}
