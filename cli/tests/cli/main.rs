//! End-to-end tests of the built binary.

#![expect(clippy::unwrap_used, reason = "a test fails at the first error")]

mod admin_port;
mod apply;
mod archive;
mod artifacts;
mod attempts;
mod audit;
mod backups;
mod bad_input;
mod capacity;
mod circuits;
mod composing;
mod consumer_groups;
mod credentials;
mod frozen;
mod job_ends;
mod job_listing;
mod languages;
mod large_payloads;
mod lifecycle;
mod manual;
mod membership;
mod metrics;
mod outcomes;
mod packages;
mod permissions;
mod pipes;
mod planted;
mod policies;
mod provenance;
mod queues;
mod quotas;
mod reading;
mod releases;
mod replays;
mod rigs;
mod running;
mod samples;
mod shim_pulses;
mod topics;
mod tour;
mod traces;
mod work_features;
mod work_pulses;
mod worker_shutdown;
