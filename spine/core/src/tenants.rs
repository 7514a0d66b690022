//! Each tenant's use of its quotas on this node, and the last reports of the other nodes.
//!
//! ```text
//!   tenant.rs  one tenant's use
//!   writes.rs  publish rates and stored bytes
//!   client.rs  a client's connection slot, and the throttling of its writes
//!   jobs.rs    running jobs: shares the limit between nodes and queues
//! ```

mod client;
mod jobs;
mod tenant;
mod writes;

use std::time::Duration;

pub use self::{client::ClientQuota, jobs::QueueSlots, tenant::Tenant, writes::Charge};

/// A node's report no longer counts after this time. By then other nodes have taken over its partitions and clients.
const REPORT_LIFETIME: Duration = Duration::from_secs(2);
