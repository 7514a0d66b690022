//! The Rust operator of the worker tests. It calls the service in `service.py` for each job.

use std::{env, error::Error, io, time::Duration};

use arqon_operators::{ExitSignals, JobError, Operator, RunOptions, run};
use arqon_sdk::{Client, Credentials, Event, NewEvent, Options, wire::OperatorRegistration};
use clap::Parser;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Call the service of the worker tests
#[derive(Parser)]
struct Worker {
    operator_type: String,
    /// The service's port on the loopback address
    port: u16,
    /// The name by which the service knows this worker
    name: String,
    lease_seconds: u64,
    drain_seconds: u64,
}

impl Worker {
    async fn call(&self, body: &[u8]) -> io::Result<String> {
        let head = format!("POST / HTTP/1.0\r\nworker: {}\r\ncontent-length: {}\r\n\r\n", self.name, body.len());
        let mut service = TcpStream::connect(("127.0.0.1", self.port)).await?;
        service.write_all(&[head.as_bytes(), body].concat()).await?;
        let mut response = String::new();
        service.read_to_string(&mut response).await?;
        Ok(response)
    }
}

impl Operator for Worker {
    async fn run(&self, job: &Event, _attempt: u32) -> Result<NewEvent, JobError> {
        self.call(&job.payload).await.map_err(|error| JobError::failed(error.to_string()))?;
        Ok(NewEvent::new("{}"))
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
