//! The records of the operator topic.
//!
//! A *roster* is a set of operator instances that one record keeps alive, such as the tasks of a worker process. An
//! instance is in the roster that its latest registration names, until it leaves.

/// The topic of registrations and heartbeats.
pub const OPERATOR_TOPIC: &str = "system.control.operators";
/// Schema of a [`crate::wire::OperatorRegistration`].
pub const REGISTRATION_SCHEMA: &str = "arqonbus.operator.registration.v1";
/// Schema of a [`crate::wire::OperatorHeartbeat`].
pub const HEARTBEAT_SCHEMA: &str = "arqonbus.operator.heartbeat.v1";
/// Schema of a heartbeat for a whole roster. The payload is the number of its instances, in decimal.
pub const ROSTER_SCHEMA: &str = "arqonbus.operator.roster.v1";
/// The header that names the roster, on a registration and on a roster's heartbeat.
pub const ROSTER_HEADER: &str = "roster";
