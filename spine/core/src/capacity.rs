//! How many partition replicas and connections fit into the limits of this process.
//!
//! ```text
//!   open files:  | other | peer, control, admin | logs ->        <- clients |
//!                 fixed shares                   4 per replica    a fifth at least
//! ```
//!
//! Clients may borrow files that logs do not need yet, except a margin for new replicas. Long logs need no more than short
//! ones: the store closes idle segments and stops mapping them (`arqon_storage::Descriptors`).

pub mod gate;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use arqon_proto::limits;
use arqon_storage::{Descriptors, ProcessLimits};

use self::gate::Gate;

/// Three descriptors for the segment that is written, and one for an older segment that is read.
const REPLICA_FILE_COUNT: u64 = 4;
/// A replica works with this many, but reopens files often.
const REPLICA_FILE_COUNT_MIN: u64 = 3;
/// Standard streams, listeners, the runtime, outgoing connections and files that are open for a moment.
const OTHER_FILE_COUNT_MIN: u64 = 48;
/// Replicas that can still be added when clients use their full share of file descriptors.
const SPARE_REPLICA_COUNT_MIN: u64 = 8;
const CLIENT_COUNT_MAX: u64 = (limits::CONNECTION_COUNT_MAX + limits::SHIELD_CONNECTION_COUNT_MAX) as u64;
/// Address space of a node without replicas: the binary, thread stacks and the allocator's arenas.
const BASE_ADDRESS_SIZE: u64 = 1 << 30;
/// Replicas get this many eighths of the remaining address space. Mapped segments, buffers and policies share the rest.
const REPLICA_ADDRESS_EIGHTHS: u64 = 3;
/// An idle replica takes about 0.7 MiB of address space, mapped segments aside; the rest is for its state.
const REPLICA_ADDRESS_SIZE: u64 = 3 << 19;
/// Even a node under a very low address-space limit holds the system topics and a few more.
const ADDRESS_REPLICA_COUNT_MIN: u64 = 32;
/// Half of all mappings are for segments, and a replica's allocations may take two of the others.
const REPLICA_MAP_COUNT: u64 = 4;

/// The most partition replicas that a node can hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLimit {
    pub count: u64,
    /// The process limit that determines `count`, such as `the open-file limit of 1024 (ulimit -n, LimitNOFILE)`.
    pub cause: String,
}

/// The division of the process's limits. Pure arithmetic.
#[derive(Clone, Copy, Debug)]
struct Shares(ProcessLimits);

impl Shares {
    fn peer_count(self) -> u64 {
        (self.0.file_count / 32).clamp(16, 1_024)
    }

    fn control_count(self) -> u64 {
        (self.0.file_count / 32).clamp(16, 1_024)
    }

    fn admin_count(self) -> u64 {
        (self.0.file_count / 64).clamp(8, 256)
    }

    /// Files that logs and clients divide between them.
    fn shared_count(self) -> u64 {
        let other_count = OTHER_FILE_COUNT_MIN + (self.0.file_count / 64).min(1_024);
        self.0.file_count.saturating_sub(other_count + self.peer_count() + self.control_count() + self.admin_count())
    }

    fn client_count_min(self) -> u64 {
        (self.0.file_count / 5).min(CLIENT_COUNT_MAX)
    }

    /// Replicas with `per_replica` files each that fit beside `client_count` connections and the metadata log.
    fn by_files(self, client_count: u64, per_replica: u64) -> u64 {
        (self.shared_count().saturating_sub(client_count.max(self.client_count_min())) / per_replica).saturating_sub(1)
    }

    fn by_address_space(self) -> u64 {
        let size = self.0.address_size.saturating_sub(BASE_ADDRESS_SIZE) / 8 * REPLICA_ADDRESS_EIGHTHS;
        (size / REPLICA_ADDRESS_SIZE).max(ADDRESS_REPLICA_COUNT_MIN)
    }

    fn by_maps(self) -> u64 {
        self.0.map_count / REPLICA_MAP_COUNT
    }

    fn replica_limit(self, client_count: u64) -> ReplicaLimit {
        let ProcessLimits { file_count, address_size, map_count } = self.0;
        let by_files = self.by_files(client_count, REPLICA_FILE_COUNT);
        let count = by_files.min(self.by_address_space()).min(self.by_maps());
        let cause = if count == by_files && client_count > self.client_count_min() {
            format!("the open-file limit of {file_count} (ulimit -n, LimitNOFILE), of which clients use {client_count}")
        } else if count == by_files {
            format!("the open-file limit of {file_count} (ulimit -n, LimitNOFILE)")
        } else if count == self.by_address_space() {
            format!("the address-space limit of {} MiB (ulimit -v, LimitAS)", address_size >> 20)
        } else {
            format!("vm.max_map_count = {map_count}")
        };
        ReplicaLimit { count, cause }
    }

    /// A third more than the limit: replicas that exist already are opened as long as that is safe.
    fn open_count_max(self) -> u64 {
        self.by_files(0, REPLICA_FILE_COUNT_MIN).min(self.by_address_space().min(self.by_maps()) / 3 * 4)
    }

    fn client_count_max(self, replica_count: u64) -> u64 {
        let by_files = self.by_files(0, REPLICA_FILE_COUNT);
        let planned_count = (replica_count + SPARE_REPLICA_COUNT_MIN.max(by_files / 4)).min(by_files);
        let left_count = self.shared_count().saturating_sub((planned_count + 1) * REPLICA_FILE_COUNT);
        left_count.clamp(self.client_count_min(), CLIENT_COUNT_MAX)
    }
}

/// The limits of this node, and its use of them.
pub struct Capacity {
    shares: Shares,
    descriptors: Option<Arc<Descriptors>>,
    /// Partition replicas that the metadata places here.
    replica_count: AtomicU64,
    pub clients: Arc<Gate>,
    pub control: Arc<Gate>,
}

impl Capacity {
    /// Without `descriptors`, as in the simulation, the process has no limits.
    pub fn new(descriptors: Option<Arc<Descriptors>>) -> Self {
        let shares = Shares(descriptors.as_ref().map_or(ProcessLimits::NONE, |descriptors| descriptors.limits()));
        let capacity = Self {
            shares,
            descriptors,
            replica_count: AtomicU64::new(0),
            clients: Gate::new("client", 0),
            control: Gate::new("control", shares.control_count()),
        };
        capacity.divide_files();
        capacity
    }

    /// Peer connections that may be accepted at a time.
    pub fn peer_count_max(&self) -> usize {
        self.shares.peer_count() as usize
    }

    /// Connections that the admin port may have at a time.
    pub fn admin_count_max(&self) -> usize {
        self.shares.admin_count() as usize
    }

    /// How many replicas this node can hold beside the clients that it has now.
    pub fn replica_limit(&self) -> ReplicaLimit {
        self.shares.replica_limit(self.clients.count())
    }

    /// Replicas beyond this number stay closed.
    pub fn open_count_max(&self) -> usize {
        usize::try_from(self.shares.open_count_max()).unwrap_or(usize::MAX)
    }

    pub fn replica_count(&self) -> u64 {
        self.replica_count.load(Relaxed)
    }

    /// Descriptors that logs hold now.
    pub fn log_file_count(&self) -> u64 {
        self.descriptors.as_ref().map_or(0, |descriptors| descriptors.open_count())
    }

    /// Whether the open-file limit, and not the protocol's, bounds the number of clients.
    pub fn is_short_of_files(&self) -> bool {
        self.clients.count_max() < CLIENT_COUNT_MAX
    }

    /// Reserves files for the `count` replicas that the metadata places here.
    pub fn set_replica_count(&self, count: u64) {
        let has_changed = self.replica_count.swap(count, Relaxed) != count;
        self.divide_files();
        if has_changed && let Some(shortage) = self.shortage() {
            tracing::error!("{shortage}");
        }
    }

    /// Gives logs the file descriptors that are neither used by nor reserved for clients.
    pub fn divide_files(&self) {
        let client_count_max = self.shares.client_count_max(self.replica_count());
        self.clients.set_count_max(client_count_max);
        if let Some(descriptors) = &self.descriptors {
            let client_count = client_count_max.max(self.clients.count());
            descriptors.set_open_count_max(self.shares.shared_count().saturating_sub(client_count));
        }
    }

    /// One line if more replicas are placed here than fit, as after a restart with a lower limit.
    pub fn shortage(&self) -> Option<String> {
        let placed_count = self.replica_count();
        let ReplicaLimit { count, cause } = self.shares.replica_limit(0);
        (placed_count > count).then(|| {
            format!(
                "the node has {placed_count} partition replicas but can hold {count} under {cause}; raise that limit and \
                 restart the node, or delete topics"
            )
        })
    }

    /// One line if new clients cannot connect.
    pub fn connection_problem(&self) -> Option<String> {
        let at_limit = || {
            let count = self.clients.count_max();
            let remedy =
                if self.is_short_of_files() { "; raise its open-file limit (ulimit -n, LimitNOFILE)" } else { "" };
            self.clients
                .is_full()
                .then(|| format!("the node has reached its limit of {count} client connections{remedy}"))
        };
        self.clients.failure().or_else(|| self.control.failure()).or_else(at_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(file_count: u64) -> Shares {
        Shares(ProcessLimits { file_count, map_count: 65_530, ..ProcessLimits::NONE })
    }

    #[test]
    fn the_tightest_limit_applies_and_is_reported() {
        let limit = |shares: Shares| (shares.replica_limit(0).count, shares.replica_limit(0).cause);
        assert_eq!(limit(files(1_024)), (168, "the open-file limit of 1024 (ulimit -n, LimitNOFILE)".into()));
        assert_eq!(limit(files(1 << 20)), (16_382, "vm.max_map_count = 65530".into()));
        let small = Shares(ProcessLimits { address_size: 8 << 30, ..files(1 << 20).0 });
        assert_eq!(limit(small), (1_792, "the address-space limit of 8192 MiB (ulimit -v, LimitAS)".into()));
        assert_eq!(files(0).replica_limit(0).count, 0);
        assert_eq!(Shares(ProcessLimits::NONE).client_count_max(20_000), CLIENT_COUNT_MAX);
    }

    #[test]
    fn clients_get_a_minimum_of_descriptors_but_never_those_of_logs() {
        for file_count in [256, 1_000, 1_024, 4_096, 20_000, 65_536, 1 << 20] {
            let shares = files(file_count);
            let limit = shares.replica_limit(0).count;
            for replica_count in [0, 5, limit / 2, limit - 1, limit] {
                let client_count = shares.client_count_max(replica_count);
                assert!(client_count >= (file_count / 5).min(CLIENT_COUNT_MAX));
                let left = shares.replica_limit(client_count).count;
                assert!(left >= limit.min(replica_count + SPARE_REPLICA_COUNT_MIN), "{file_count}, {replica_count}");
                assert!(client_count + (left + 1) * REPLICA_FILE_COUNT <= shares.shared_count());
            }
        }
    }
}
