//! Tests of complete nodes in this process, with real ports, real disks and raw frames.
#![expect(clippy::disallowed_methods, reason = "these tests are not simulated, and use real clocks and random ids")]
#![expect(clippy::disallowed_types, reason = "these tests are clients, and see wire error codes")]

mod apps;
mod artifacts;
mod audit;
mod certificates;
mod clocks;
mod completions;
mod consumers;
mod damage;
mod disks;
mod fixtures;
mod groups;
mod leaders;
mod lost_data;
mod members;
mod metadata_log;
mod one_node;
mod outdated;
mod panics;
mod partitioners;
mod permissions;
mod pipeline_replays;
mod pipelines;
mod policies;
mod producers;
mod providers;
mod queue_growth;
mod ready;
mod rebalance;
mod results;
mod revocation;
mod rotation;
mod settings;
mod shields;
mod shutdown;
mod stalled_clients;
mod streams;
mod three_nodes;
mod tls;
mod tokens;
mod topics;
mod upgrade;
mod workers;
