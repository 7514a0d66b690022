//! The requests that a node sends to a particular other node. `routing/leader_requests.rs` has those that go to
//! whichever node leads a partition.

use std::time::Duration;

use arqon_proto::{Batch, NodeId, wire};
use arqon_raft::Host;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use super::{
    Body, Numbers, Opaque, Rpc, call_with_timeout,
    status::{HealthReport, ReplicaLog, ReplicaStatus, Report},
    usage::{UsageReport, UsageRequest},
};

macro_rules! requests {
    ($($(#[$doc:meta])* $name:ident = $kind:literal: $request:ty => $response:ty;)*) => {$(
        $(#[$doc])*
        pub enum $name {}

        impl Rpc for $name {
            const KIND: &'static str = $kind;
            type Request = $request;
            type Response = $response;
        }
    )*};
}

requests! {
    /// Forwards a command to the metadata leader and returns its outcome.
    SubmitCommand = "metadata": Opaque => Opaque;
    /// Asks the metadata leader for the log index that a starting node must apply.
    GetCommitted = "metadata-committed": () => Numbers<1>;
    /// Responds once the node acts on the metadata through this index.
    RefreshMetadata = "refresh-metadata": u64 => bool;
    /// Asks what the cluster knows about a node id.
    LookUpNode = "who": Numbers<1> => NodeLookup;
    /// Like [`LookUpNode`], but forwarded on behalf of that node; only the leader answers.
    LookUpNodeOnLeader = "who-leader": Numbers<1> => NodeLookup;
    /// Replaces a node's lost replicas and returns the id of its new metadata replica.
    Rejoin = "rejoin": Lost => Numbers<1>;
    /// Returns the id that identifies the process of a starting node.
    GetProcessId = "life": () => Numbers<1>;
    /// Asks the leader of a group (the first number) to transfer leadership to a node (the second).
    TransferLeader = "transfer-leader": Numbers<2> => ();
    /// Announces that the sender has transferred leaderships.
    AnnounceTransfers = "announce-transfers": () => ();
    /// Announces that a node is shutting down, and should not be made a leader.
    AnnounceShutdown = "announce-shutdown": Numbers<1> => ();
    /// Health check.
    GetHealth = "health": () => HealthReport;
    /// Asks for a node's part of the tenants' use.
    GetUsage = "usage": UsageRequest => UsageReport;
    /// Asks what a node knows about the archive.
    GetArchiveReport = "archive": () => ArchiveReport;
    /// Has the metadata leader start a check of the archive. Other nodes refuse.
    StartArchiveCheck = "check-archive": wire::RepairArchiveRequest => wire::RepairArchiveResponse;
    /// Has the metadata leader take a backup unless the last one has these partitions up to their committed offsets.
    /// Other nodes refuse.
    BackUpNow = "back-up-now": wire::StatusAnswer => ();
    /// Asks what a node has of a group's log. A node that is still opening the replica refuses.
    GetReplicaLog = "replica-log": Numbers<1> => ReplicaLog;
    /// Has a node upload a lost object from its replica, and returns whether it did.
    UploadAgain = "upload-again": LostExtent => bool;
    /// Asks for a node's status report.
    GetReport = "report": () => Report;
    /// Asks only for `next_group`, and for which of some groups are `led`. Nodes of 0.6.0 send their whole report.
    GetLedGroups = "report": wire::StatusRequest => Report;
    /// Asks for the status report of a third node, which the sender cannot reach.
    RelayReport = "relay-report": Numbers<1> => Report;
    /// Asks for the status of a node's replicas.
    GetReplicaStatus = "standing": () => ReplicaStatus;
    /// Returns the status of those requested partitions that the node leads.
    GetStatus = "status": wire::StatusRequest => wire::StatusAnswer;
    /// Nodes of 0.6.0 ask this before they spread the keys of a queue, and need only a response.
    GetClientCaches = "client-caches": () => ();
    /// Tells the metadata leader that a client presented an unknown key for this issuer.
    RefetchKeys = "ask-provider": Opaque => ();
    /// Asks the metadata leader for the issuers' keys and the revocations. Other nodes refuse.
    GetIdentity = "identity": () => wire::Identity;
    /// Asks whether a node has accepted a token that a revocation names.
    HasSeenToken = "has-seen-token": wire::Revocation => bool;
    /// Announces an operator stop, and returns the gateways that have confirmed it to the node.
    AnnounceStop = "announce-stop": wire::OperatorStop => wire::StopStatus;
    /// Has the metadata leader update a canary's counts. Returns which of the given limits they exceed; empty if none.
    ReviewCanary = "review-canary": wire::Canary => String;
    /// Forwards a produce request (tenant, request, batch) to a partition leader and returns its client response.
    RoutedProduce = "produce": Opaque => Opaque;
    /// Sends the outputs of a circuit edge to the leader of the target partition.
    Derive = "derive": Outputs => wire::DeriveAnswer;
}

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The newest format that a node supports, or `None` if it does not respond.
pub async fn format_max(host: &Host, node: NodeId) -> Option<u32> {
    let report = call_with_timeout::<GetReport>(REPORT_TIMEOUT, host, node, &()).await.ok()?;
    Some(report.format_max.max(1))
}

/// What the responding node knows about the requesting node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeLookup {
    /// The responding node has no metadata either and would bootstrap a cluster.
    #[prost(bool, tag = "1")]
    pub fresh: bool,
    /// A cluster exists, and the remaining fields come from its leader.
    #[prost(bool, tag = "2")]
    pub formed: bool,
    /// The id of the requesting node's metadata replica; 0 if it is not a member.
    #[prost(uint64, tag = "3")]
    pub metadata_replica: u64,
    /// That replica has caught up once.
    #[prost(bool, tag = "4")]
    pub seen: bool,
    /// The address of a running node that responds under this id; empty if there is none.
    #[prost(string, tag = "5")]
    pub running_at: String,
}

/// A node's view of the archive.
#[derive(Clone, PartialEq, Message)]
pub struct ArchiveReport {
    /// Its configuration has an archive.
    #[prost(bool, tag = "1")]
    pub is_configured: bool,
    /// What fails there, one line each.
    #[prost(string, repeated, tag = "2")]
    pub problems: Vec<String>,
    /// It is checking the archive's objects.
    #[prost(bool, tag = "3")]
    pub is_checking: bool,
    /// It knows of a complete check, whose result should be in the store.
    #[prost(bool, tag = "4")]
    pub has_checked: bool,
    /// The objects that its reads found missing or damaged.
    #[prost(message, repeated, tag = "5")]
    pub read_losses: Vec<wire::LostObject>,
}

/// Entries whose object the archive has lost.
#[derive(Clone, PartialEq, Message)]
pub struct LostExtent {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, required, tag = "2")]
    pub extent: wire::Extent,
}

/// Failed results on their way from a results partition to its jobs partition, as a request or a response.
#[derive(Clone, PartialEq, Message)]
pub struct FailedResults {
    /// The Raft group that gets the request.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub canary_id: u64,
    #[prost(message, repeated, tag = "3")]
    pub failed: Vec<FailedJobs>,
    #[prost(message, optional, tag = "4")]
    pub error: Option<wire::Error>,
}

/// The jobs of one worker group and version whose first attempt had a failed result.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FailedJobs {
    #[prost(string, tag = "1")]
    pub group: String,
    #[prost(bool, tag = "2")]
    pub is_canary: bool,
    #[prost(uint64, repeated, tag = "3")]
    pub offsets: Vec<u64>,
}

/// What a node has lost.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lost {
    /// The requesting node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The id of its previous metadata replica.
    #[prost(uint64, tag = "2")]
    pub metadata_replica: u64,
    /// Whether its partitions are lost too.
    #[prost(bool, tag = "3")]
    pub all: bool,
    /// Identifies the requesting process.
    #[prost(uint64, tag = "4")]
    pub process_id: u64,
}

/// A batch produced by an edge, with its destination.
pub struct Outputs {
    pub request: wire::DeriveRequest,
    pub batch: Batch,
}

// Layout: request size (4 bytes) | request | batch
impl Body for Outputs {
    fn to_bytes(&self) -> Bytes {
        let request = self.request.encode_to_vec();
        let mut out = BytesMut::with_capacity(4 + request.len() + self.batch.header.batch_size());
        out.put_u32_le(request.len() as u32);
        out.extend_from_slice(&request);
        self.batch.encode_into(&mut out);
        out.freeze()
    }

    fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        let size = bytes.try_get_u32_le().ok()? as usize;
        if size > bytes.len() {
            return None;
        }
        let request = wire::DeriveRequest::decode(bytes.split_to(size)).ok()?;
        let batch = Batch::split_from(&mut bytes).ok()?;
        Some(Self { request, batch })
    }
}
