//! Log entries and cluster backups in an object store. ADR 39 has the design.
//!
//! ```text
//!   URL/owner                                 the id of the only cluster that writes here
//!   URL/partitions/GROUP/INDEX-CRC.log        entries, through INDEX
//!                       /INDEX-CRC.page       a list of extents
//!                       /INDEX-CRC.state      a checkpoint
//!   URL/metadata/NUMBER-CRC                   the cluster's metadata
//!   URL/backups/NUMBER                        a manifest, which names the objects of one backup
//!   URL/newest                                the number of a recent backup, where listings start
//!   URL/check                                 the result of the last check
//!
//!   upkeep.rs    deletes, copies and verifies objects     extents.rs   the index of a partition, without I/O
//!   backup.rs    manifests and metadata                   archive.rs   objects with checksums; the owner
//!   reader.rs    reads by offset, index or time           store.rs     the object store as a trait
//!   cache.rs     downloads, shared by all readers         memory.rs    a store in memory
//!   search.rs    finds a backup among many
//!   check.rs     finds and repairs lost objects
//! ```
//!
//! This crate does no I/O of its own and starts no thread, so it runs in the simulation.

mod archive;
mod backup;
mod cache;
pub mod check;
pub mod extents;
mod memory;
mod reader;
mod search;
mod store;
#[cfg(test)]
mod tests;
pub mod upkeep;

pub use archive::{Archive, Counters, Encoded};
pub use backup::{BACKUP_VERSION, BackupKey, ListedBackup};
pub use cache::Cache;
pub use memory::MemoryStore;
pub use reader::Reader;
pub use store::{Connector, Error, ErrorKind, Listed, ObjectStore, PutMode};
