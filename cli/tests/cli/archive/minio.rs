//! A MinIO server that a test can pause, kill and restart.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::TIMEOUT;
use super::processes::Process;
use crate::running::{eventually, own_host};

const BUCKET: &str = "bus";
const USER: &str = "test";
const PASSWORD: &str = "testsecret";

pub struct Minio {
    drive: PathBuf,
    address: SocketAddrV4,
    process: Option<Process>,
}

impl Minio {
    /// Runs the binary that `ARQON_TEST_MINIO` names, or else `minio`.
    pub fn start(drive: &Path) -> Self {
        // With one drive, every directory is a bucket.
        fs::create_dir_all(drive.join(BUCKET)).unwrap();
        let mut minio = Self { drive: drive.to_owned(), address: SocketAddrV4::new(own_host(), 9000), process: None };
        minio.restart();
        minio
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn restart(&mut self) {
        self.kill();
        let mut command = Command::new(std::env::var_os("ARQON_TEST_MINIO").unwrap_or_else(|| "minio".into()));
        command.args(["server", "--quiet", "--address", &self.address.to_string()]).arg(&self.drive);
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        self.process = Some(Process::spawn(command.env("HOME", self.drive.parent().unwrap()).stdout(Stdio::null())));
        eventually("MinIO is ready", TIMEOUT, || self.health().is_ok_and(|response| response.contains(" 200 OK")));
    }

    fn health(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(self.address)?;
        let mut response = String::new();
        write!(stream, "GET /minio/health/cluster HTTP/1.0\r\nhost: {}\r\n\r\n", self.address)?;
        stream.read_to_string(&mut response).map(|_| response)
    }

    pub fn url(prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// Where MinIO stores the objects under `prefix`.
    pub fn directory(&self, prefix: &str) -> PathBuf {
        self.drive.join(BUCKET).join(prefix)
    }

    /// The lines of `[archive]` that give access to this server.
    pub fn settings(&self) -> String {
        format!("endpoint = \"http://{}\"\naccess_key_id = {USER:?}\nsecret_access_key = {PASSWORD:?}\n", self.address)
    }

    /// The same as environment variables.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let endpoint = ("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        vec![endpoint, ("AWS_ACCESS_KEY_ID", USER.into()), ("AWS_SECRET_ACCESS_KEY", PASSWORD.into())]
    }

    /// Kills `node` between a request of at least `size_min` bytes and the response. The server then gets the request.
    pub fn kill_during_upload(&self, node: Process, size_min: u64) {
        let server = self.process.as_ref().unwrap();
        eventually("the node uploads an object", TIMEOUT, || {
            server.signal(Signal::STOP);
            // Requests collect in the sockets meanwhile.
            std::thread::sleep(Duration::from_millis(40));
            let is_uploading = self.unread_size(&node) >= size_min;
            if is_uploading {
                node.signal(Signal::KILL);
            }
            server.signal(Signal::CONT);
            is_uploading
        });
    }

    /// The most bytes that `client` has sent on one connection and the server has not read.
    fn unread_size(&self, client: &Process) -> u64 {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", client.0.id())).unwrap();
        let files: Vec<_> = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();
        // Columns: 1 local address, 2 remote address, 4 send and receive queues, 9 inode.
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let rows: Vec<Vec<_>> = table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        let own = rows.iter().filter(|row| files.contains(&format!("socket:[{}]", row[9]).into()));
        let own: Vec<_> = own.map(|row| row[1]).collect();
        let server = format!("{:08X}:{:04X}", u32::from_ne_bytes(self.address.ip().octets()), self.address.port());
        let accepted = rows.iter().filter(|row| row[1] == server && own.contains(&row[2]));
        accepted.map(|row| u64::from_str_radix(&row[4][9..], 16).unwrap()).max().unwrap_or(0)
    }
}
