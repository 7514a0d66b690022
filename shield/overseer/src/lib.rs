//! The Overseer is the policy engine. It evaluates events against third-party policies compiled to WebAssembly: OPA
//! modules or bundles (`opa build -t wasm`), and Redpanda-style data transforms.
//!
//! ```text
//! module -- Policy::new --> compiled once --+-- opa: input as JSON -> JSON result -> decision ---+
//!                                           |                                                    +--> Evaluation
//! event -- evaluate --> tenant's instance --+-- transform: record in -> records out -------------+
//! ```
//!
//! A guest has no access to files, the network, a clock, randomness or the environment. Its fuel, time and memory are
//! limited, and any guest failure blocks the event. An engine failure is not a verdict: see [`Policy::try_evaluate`].
//!
//! ```no_run
//! use arqon_overseer::{Event, Policy, Settings, Verdict};
//!
//! let policy = Policy::new(&std::fs::read("policy.wasm")?, &Settings::default())?;
//! let event = Event { topic: "orders", payload: br#"{"price": 10}"#, ..Event::default() };
//! if policy.evaluate("acme", &event).verdict == Verdict::Block { /* reject the event */ }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod batches;
mod builtins;
mod bundle;
mod cpu_shares;
mod data_use;
mod decision;
mod engine;
mod evaluation;
mod evaluator;
mod event;
mod opa;
mod policy;
mod transform;
mod wasi;

pub use evaluation::{Evaluation, Verdict};
pub use evaluator::Evaluator;
pub use event::Event;
pub use policy::{EngineFailure, Input, LoadError, Policy, Settings};
