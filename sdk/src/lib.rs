//! The Rust client for ArqonBus: producers, consumers and queue workers.
//!
//! ```text
//!   executor                      runs user code for the jobs of any number of queues
//!   client                        the public entry point; no module below imports it
//!   worker  streams               leases and runs jobs; chunked streams
//!   heartbeat                     keeps operators registered
//!   large_payload                 payloads that travel as artifacts
//!   artifacts                     large blobs
//!   session                       the state that one client shares with the modules above
//!   silence                       silence hooks and open pulses
//!   interlock                     emergency stops
//!   producer                      batching, sequence numbers and in-order retries
//!   jobs                          job options, listings, status, logs, results and dead letters
//!   consumer                      plain and group consumers, and their positions
//!   transport                     routing, retries, connections, TCP and WebSocket
//!   job_scope                     whether the caller handles a replayed job
//!   event  error  options  credentials  topic  limits  output_file
//! ```
//!
//! Imports point down this list.
//!
//! The client sends the same frames over TCP to the Spine (the broker cluster) and over WebSocket to a Shield (the
//! gateway). If a server fails, requests are retried until their timeout, provided that a retry cannot change the
//! outcome. All internal queues and waits are bounded.
//!
//! ```no_run
//! # async fn example() -> Result<(), arqon_sdk::Error> {
//! use arqon_sdk::{Client, ConsumerOptions, From, NewEvent, Options, ProducerOptions};
//!
//! let client = Client::connect(Options::new(["127.0.0.1:7700"], "token")).await?;
//! let producer = client.producer("greetings", ProducerOptions::default()).await?;
//! let receipt = producer.publish(NewEvent::new("hello").key("world")).await?;
//! println!("at {}/{}", receipt.partition, receipt.offset);
//!
//! let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
//! let mut consumer = client.consumer("greetings", options).await?;
//! while let Some(event) = consumer.next().await? {
//!     println!("{} bytes", event.payload.len());
//! }
//! # Ok(()) }
//! ```

#[cfg(feature = "artifacts")]
mod artifacts;
mod client;
mod consumer;
mod credentials;
mod error;
mod event;
#[doc(hidden)]
pub mod executor;
#[doc(hidden)]
pub mod heartbeat;
mod interlock;
mod job_scope;
mod jobs;
mod large_payload;
mod limits;
mod options;
mod output_file;
mod packed;
mod producer;
mod session;
mod silence;
mod streams;
mod topic;
mod transport;
mod worker;

pub use arqon_proto::provenance::{CALIBRATION_HEADER, COMMIT_HEADER, INSTRUMENT_HEADER, JobLink};
pub use arqon_proto::{Compression, EventType, JoinedJobs, Outcome, partition_of, wire, wire::Durability, wire::frame};
#[cfg(feature = "artifacts")]
pub use artifacts::{Artifact, ArtifactReader, ArtifactWriter};
#[doc(hidden)]
pub use client::shared::SharedConnections;
pub use client::{
    Client,
    joins::{FollowUp, Join, JoinWriter},
    questions::OpenQuestions,
    refusals::Retried,
    retries::FailedJobs,
    schedules::Schedule,
};
/// Alias of [`From`] that does not shadow the standard `From` trait when imported.
pub use consumer::offsets::From as Start;
pub use consumer::{
    Consumer, ConsumerOptions,
    group::{GroupConsumer, GroupOptions, Next},
    offsets::From,
    position::Position,
};
pub use credentials::Credentials;
#[doc(hidden)]
pub use credentials::warn_if_public;
pub use error::Error;
pub use event::{Event, NewEvent, TOMBSTONE_HEADER};
pub use job_scope::JobScope;
pub use jobs::{
    cancellation::CancelledPipeline,
    dead_letters::DeadLetters,
    events::{EventsPosition, JobEvent, JobEventKind, JobEvents},
    handle::{JobHandle, JobOutcome},
    joined::{JoinedOutcome, JoinedOutcomes},
    listing::{JobFilter, JobPage},
    log::JobLog,
    options::RerunSteps,
    parent::Parent,
    pipeline::Skipped,
    step_list::{ListedStep, StepList},
    steps::JobSteps,
    version_pin::VersionPin,
};
pub use limits::LARGE_PAYLOAD_SIZE_MAX;
pub use options::Options;
#[doc(hidden)]
pub use output_file::OutputFile;
#[doc(hidden)]
pub use packed::{PACKED_HEADER, Packed, Part};
pub use producer::{
    Producer, ProducerOptions, SendError,
    delivery::{Delivery, Receipt},
    lane::Submitted,
};
pub use silence::{HookGuard, SilenceHook};
pub use streams::{StreamItem, StreamOptions, StreamReader, StreamReaderOptions, StreamWriter};
#[doc(hidden)]
pub use topic::check_existing_topic;
pub use topic::{CompactedTopicOptions, QueueOptions, TopicOptions};
pub use transport::fetch::Fetched;
#[doc(hidden)]
pub use worker::admission::Admission;
#[doc(hidden)]
pub use worker::slots::Slots;
#[doc(hidden)]
pub use worker::steps::{CallSpec, StepCall};
#[doc(hidden)]
pub use worker::turns::Turns;
pub use worker::{
    Worker,
    approval::Approval,
    job::{Completed, Job, Replay},
    options::{Replays, WorkerOptions},
    pulse::{Cost, Interruption, Pulse, PulseSignal, Refusal},
    reporter::Reporter,
    steps::{Step, Steps},
};
