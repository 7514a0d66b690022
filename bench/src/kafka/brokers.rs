//! Starts Kafka brokers on loopback, each also a KRaft controller, and stops them on drop.

use std::{
    fs::File,
    net::TcpStream,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::Jars;
use crate::process::{Process, free_ports, last_line};

/// Any base64 UUID will do: the cluster is private to one run.
const CLUSTER_ID: &str = "YXJxb24tYmVuY2gta2Fma2";
/// Timeout for the brokers to accept clients.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Brokers(Vec<Broker>);

struct Broker {
    process: Process,
    address: String,
    log: PathBuf,
}

impl Brokers {
    pub(super) fn start(jars: &Jars, dir: &Path, count: usize) -> Result<Self, String> {
        let ports = free_ports(count * 2)?;
        let (clients, controllers) = ports.split_at(count);
        let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
        let mut brokers = Vec::new();
        for (id, port) in clients.iter().enumerate() {
            let [data, config, log] = ["data", "properties", "log"].map(|kind| dir.join(format!("kafka-{id}.{kind}")));
            std::fs::write(&config, config_text(id, &data, *port, controllers)).map_err(failed)?;
            let java = || {
                let mut command = jars.java();
                let output = File::create(&log).map_err(failed)?;
                command.stdout(output.try_clone().map_err(failed)?).stderr(output);
                Ok::<_, String>(command)
            };
            let mut format = java()?;
            format.args(["kafka.tools.StorageTool", "format", "--cluster-id", CLUSTER_ID, "--config"]).arg(&config);
            let status =
                format.status().map_err(|error| format!("cannot run java: {error}; install a JDK 17 or later"))?;
            if !status.success() {
                return Err(format!("cannot format the storage of Kafka broker {id}: {}", last_line(&log)));
            }
            let process = Process::start(java()?.arg("kafka.Kafka").arg(&config))?;
            brokers.push(Broker { process, address: format!("127.0.0.1:{port}"), log });
        }
        Ok(Self(brokers))
    }

    /// Waits until every broker accepts connections.
    pub(super) fn wait_ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + READY_TIMEOUT;
        for id in 0..self.0.len() {
            while TcpStream::connect(&self.0[id].address).is_err() {
                for (id, broker) in self.0.iter_mut().enumerate() {
                    if let Ok(Some(status)) = broker.process.0.try_wait() {
                        return Err(format!("Kafka broker {id} exited ({status}): {}", last_line(&broker.log)));
                    }
                }
                if Instant::now() > deadline {
                    return Err(format!("Kafka broker {id} is not ready after {} s", READY_TIMEOUT.as_secs()));
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(())
    }

    /// Comma-separated client addresses.
    pub(super) fn addresses(&self) -> String {
        self.0.iter().map(|broker| broker.address.as_str()).collect::<Vec<_>>().join(",")
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|broker| broker.process.0.id()).collect()
    }
}

/// Kafka's defaults, except that the kernel sizes the socket buffers, a write needs a majority of the replicas, and
/// retention is checked as often as in ArqonBus and frees space at once.
fn config_text(id: usize, data: &Path, port: u16, controllers: &[u16]) -> String {
    let voters: Vec<String> =
        controllers.iter().enumerate().map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
    format!(
        "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\ncontroller.listener.names=CONTROLLER\n\
         log.dirs={}\nauto.create.topics.enable=false\nmin.insync.replicas={}\nlog.segment.delete.delay.ms=0\n\
         log.retention.check.interval.ms=2000\nlog.initial.task.delay.ms=0\n\
         socket.send.buffer.bytes=-1\nsocket.receive.buffer.bytes=-1\nreplica.socket.receive.buffer.bytes=-1\n",
        voters.join(","),
        controllers[id],
        data.display(),
        controllers.len() / 2 + 1,
    )
}
