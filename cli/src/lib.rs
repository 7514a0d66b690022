//! The `arqon` binary, which exposes all ArqonBus components as subcommands.
//!
//! ```text
//!   command ─┬─ node, shield, operator ── role             (from a file until a signal)
//!            ├─ console ── connect                         (the web console, through console/)
//!            ├─ up, demo ── local_cluster                  (roles as children on this machine)
//!            ├─ cluster, topic, group, circuit ── connect  (gRPC control plane)
//!            ├─ publish, consume, work ── connect          (frames, through sdk/)
//!            ├─ trace, replay, topic backup ── connect     (through admin/)
//!            └─ token, log, doctor                         (no server)
//! ```
//!
//! Each command has its own file, such as `command/topic.rs`. Each subcommand has a file in the command's directory,
//! such as `command/topic/trim.rs`; the command's file lists the subcommands and holds their shared code. Code shared
//! by several commands is next to `command.rs`.
//!
//! Standard output carries only results: with `--json`, one JSON document, or one per line. Errors are one line on
//! standard error.

#[cfg(target_env = "gnu")]
mod allocator;
mod change;
mod command;
mod confirm;
mod connect;
mod failure;
mod files;
mod first_process;
mod health;
mod local_cluster;
mod logging;
mod object_stores;
mod otlp;
mod output;
mod platform;
mod policy_engine;
mod progress;
mod providers;
mod role;
mod safeguard;
mod signals;
mod time;
mod version;

pub use command::main;
pub use failure::Failure;
