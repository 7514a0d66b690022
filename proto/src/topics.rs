//! Names, partitions and settings of topics.
//!
//! ```text
//!   edges.rs        renamed circuit edges, and their default job options
//!   growth.rs       the description of a queue that got partitions while it was in use
//!   kafka.rs        a topic's settings as Kafka clients see them
//!   key_order.rs    the default that keeps key order when partitions are added
//!   name.rs         names of topics, tenants, groups and schemas
//!   partitioner.rs  the hashes that map a key to a partition
//!   settings.rs     the control calls that change settings
//! ```

#[cfg(feature = "control")]
mod edges;
pub(crate) mod growth;
#[cfg(feature = "control")]
pub mod kafka;
#[cfg(feature = "control")]
mod key_order;
pub(crate) mod name;
pub(crate) mod partitioner;
pub(crate) mod settings;
