//! The Rust operator of the worker tests. It runs a command for each job.

use std::{
    env,
    error::Error,
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use arqon_operators::{ExitSignals, JobError, Operator, RunOptions, Subprocess, run};
use arqon_sdk::{Client, Credentials, Event, NewEvent, Options, wire::OperatorRegistration};
use clap::Parser;
use tokio::io::AsyncWriteExt;

/// Run a command for each job of the worker tests
#[derive(Parser)]
struct Worker {
    operator_type: String,
    script: String,
    lease_seconds: u64,
    drain_seconds: u64,
    timeout_seconds: u64,
}

impl Worker {
    async fn call(&self, input: &[u8]) -> io::Result<ExitStatus> {
        let mut process = Subprocess::spawn("sh", |sh| sh.arg("-c").arg(&self.script).stdin(Stdio::piped()))?;
        process.stdin.as_mut().expect("the input is piped").write_all(input).await?;
        process.wait().await
    }
}

impl Operator for Worker {
    async fn run(&self, job: &Event, _attempt: u32) -> Result<NewEvent, JobError> {
        let status = self.call(&job.payload).await.map_err(|error| JobError::failed(error.to_string()))?;
        if status.code() == Some(3) {
            return Err(JobError::retry(Duration::ZERO, "the service has failed"));
        }
        Ok(NewEvent::new("{}"))
    }

    fn job_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.timeout_seconds))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let worker = Worker::parse();
    let credentials = Credentials::token_file(env::var("ARQON_TOKEN_FILE")?);
    let client = Client::connect_with(Options::new([env::var("ARQON_SERVER")?], ""), credentials).await?;
    let registration = OperatorRegistration {
        operator_id: worker.operator_type.clone(),
        operator_type: worker.operator_type.clone(),
        version: "1".to_owned(),
        hardware_profile: "cpu".to_owned(),
        stage: "staging".to_owned(),
        ..OperatorRegistration::default()
    };
    let mut options = RunOptions::new(format!("{}.jobs", worker.operator_type), worker.operator_type.clone());
    options.parallelism = 2;
    options.lease = Duration::from_secs(worker.lease_seconds);
    options.drain = Duration::from_secs(worker.drain_seconds);
    let mut signals = ExitSignals::listen()?;
    Ok(run(&client, registration, options, worker, signals.wait()).await?)
}
