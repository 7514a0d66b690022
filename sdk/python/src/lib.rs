//! The compiled half of the Python package `arqonbus`: bindings to the Rust client for the code in `arqonbus/`.
//!
//! ```text
//!   Python threads ── Pending::wait ────────┐ (without the GIL)
//!   event loops ───── Pending::start ───────┼── runtime of the process ── arqon_sdk
//!        ▲                                  │
//!        └── Mailbox ◄── outcomes ──────────┘
//! ```
//!
//! Rust threads never call into the interpreter. A thread that waits for the GIL could not renew leases, nor exit with
//! the interpreter. Rust puts its output in queues instead, and Python threads poll them.

mod admin;
mod artifacts;
mod certificate;
mod client;
mod consumer;
mod error;
mod event;
mod executor;
mod exit;
mod finalization;
mod gateway;
mod gevent;
mod group;
mod handle;
mod history;
mod job;
mod job_events;
mod join;
mod listing;
mod log;
mod mailbox;
mod packed;
mod pending;
mod pipeline;
mod preemptible;
mod presence;
mod process;
mod producer;
mod pulse;
mod questions;
mod queue;
mod receipt;
mod rigs;
mod schedule;
#[cfg(unix)]
mod signals;
mod silence;
#[cfg(unix)]
mod sockets;
mod streams;
mod submitter;
mod token;
mod topic;
mod wakeup;
mod worker;

use pyo3::prelude::*;

#[pymodule]
mod _core {
    #[pymodule_export]
    use crate::{
        admin::AdminCall,
        artifacts::{ArtifactWriter, find_artifact, get_artifact, put_artifact, read_artifact, write_artifact},
        certificate::certificate_refusal,
        client::{Client, connect},
        consumer::Consumer,
        error::forked,
        event::{Event, NewEvent},
        executor::{Attempt, Call, Executor, Lane, Queue, StepCall, Steps},
        exit::{fail_exit, flush_before_exit},
        finalization::prepare_finalization,
        gateway::{silence_before_exit, silence_on_signals},
        group::GroupConsumer,
        handle::{JobHandle, JobLog},
        history::History,
        job::{Job, ack_all},
        job_events::JobEvents,
        join::{JoinedOutcomes, submit_join},
        listing::{FailedJobs, failed_jobs, job_by_id, list_jobs, may_have_fired},
        log::{end_log, next_log_lines},
        mailbox::{Mailbox, Outcome},
        packed::{Packed, pack, unpack},
        pending::Pending,
        presence::Presence,
        process::after_fork,
        producer::{Producer, settled},
        pulse::Pulse,
        questions::{create_question_queue, open_questions, set_answer_schema},
        queue::{
            configure_queue, dead_letters, declare_queue, handle_dead_letters, pause_queue, queue_settings,
            resolve_payload,
        },
        receipt::{Delivery, Receipt},
        rigs::{acknowledge_pulses, budget, resume_operator, stop_operator},
        schedule::{delete_schedule, pause_schedule, schedules, set_schedule},
        silence::{Silence, SilenceCalls, silence_channel},
        streams::{StreamReader, StreamWriter, read_streams, write_stream},
        submitter::Submitter,
        token::TokenCalls,
        topic::Topic,
        worker::Worker,
    };
    #[cfg(unix)]
    #[pymodule_export]
    use crate::{signals::flush_on_sigterm, sockets::sockets};

    #[pymodule_export]
    const PROFILE: &str = if cfg!(debug_assertions) { "development" } else { "release" };
}
