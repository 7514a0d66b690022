//! The Rust gateway for the device in `device.py`.

use std::{io, process::ExitCode};

use arqon_daemon::{Config, Daemon, Kind};
use arqon_operators::{AttemptError, Rig, RigJob};
use arqon_sdk::{Cost, NewEvent, SilenceHook};
use clap::Parser;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Drive the device of the gateway tests
#[derive(Clone, Parser)]
struct Gateway {
    operator_type: String,
    /// The device's port on the loopback address
    port: u16,
    /// The name by which the device knows this gateway
    name: String,
    /// Supply a silence hook
    #[arg(long)]
    hook: bool,
    #[command(flatten)]
    daemon: arqon_daemon::Args,
}

impl Gateway {
    async fn call(&self, action: &str, body: &[u8]) -> io::Result<()> {
        let head =
            format!("POST /{action} HTTP/1.0\r\ngateway: {}\r\ncontent-length: {}\r\n\r\n", self.name, body.len());
        let mut device = TcpStream::connect(("127.0.0.1", self.port)).await?;
        let mut response = String::new();
        device.write_all(&[head.as_bytes(), body].concat()).await?;
        device.read_to_string(&mut response).await?;
        match response.split(' ').nth(1) {
            Some("200") => Ok(()),
            status => Err(io::Error::other(format!("the device answered {}", status.unwrap_or("nothing")))),
        }
    }
}

impl Rig for Gateway {
    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        let pulse = job.fire(Cost::default()).await?;
        if let Err(error) = self.call("pulse", &job.event().payload).await {
            pulse.leave_open(error.to_string());
            return Err(job.interrupted(error));
        }
        pulse.finish(Cost::default());
        Ok(NewEvent::new("{}"))
    }

    fn silence_hook(&self) -> Option<SilenceHook> {
        let gateway = self.hook.then(|| self.clone())?;
        Some(SilenceHook::new(move || {
            let gateway = gateway.clone();
            async move { gateway.call("off", b"").await.map_err(|error| error.to_string()) }
        }))
    }
}

fn main() -> ExitCode {
    let gateway = Gateway::parse();
    let kind = Kind { operator_type: gateway.operator_type.clone().leak(), hardware_profile: "cpu" };
    arqon_daemon::main(kind, &gateway.daemon, async {
        let config = Config::<()>::load(kind, gateway.daemon.config.as_deref())?;
        Daemon::connect(kind, &config).await?.run(gateway.clone()).await
    })
}
