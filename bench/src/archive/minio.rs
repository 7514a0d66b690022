//! A MinIO server on loopback with one bucket. Requests go through `curl`, which shares no code with the nodes.

use std::{
    fs::File,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use tokio::time::Instant;

use super::testbed::wait_for;
use crate::{
    process::{Process, free_ports, last_line},
    scale::text,
};

const USER: &str = "bench";
const BUCKET: &str = "bench";
/// Concurrent downloads, as many as a node makes.
const DOWNLOAD_COUNT: &str = "8";

/// An object in a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Object {
    pub name: String,
    pub size: u64,
}

/// A running server. Dropping it kills the server and deletes its data.
pub struct Minio {
    _process: Process,
    _data: tempfile::TempDir,
    endpoint: String,
    secret: String,
}

impl Minio {
    pub async fn start(binary: &Path, dir: &Path) -> Result<Self, String> {
        let data = tempfile::tempdir_in(dir).map_err(text)?;
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let secret = format!("{:032x}", rand::random::<u128>());
        let log = data.path().join("minio.log");
        let mut command = Command::new(binary);
        command.arg("server").arg(data.path().join("drive")).args(["--address", &address, "--certs-dir"]);
        command.arg(data.path().join("certs")).env_clear().env("HOME", data.path());
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", &secret)]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let output = File::create(&log).map_err(text)?;
        command.stdin(Stdio::null()).stdout(output.try_clone().map_err(text)?).stderr(output);
        let endpoint = format!("http://{address}");
        let minio = Self { _process: Process::start(&mut command)?, _data: data, endpoint, secret };
        let created = wait_for("MinIO", async || minio.curl(&["-X", "PUT", &minio.url("")], Stdio::null()).await);
        created.await.map_err(|error| format!("{error}; its log ends with: {}", last_line(&log)))?;
        Ok(minio)
    }

    /// The `[archive]` section of a node that uses the bucket.
    pub fn section(&self) -> String {
        let Self { endpoint, secret, .. } = self;
        format!(
            "\n[archive]\nurl = \"s3://{BUCKET}/archive\"\nendpoint = \"{endpoint}\"\nregion = \"us-east-1\"\n\
             access_key_id = \"{USER}\"\nsecret_access_key = \"{secret}\"\n"
        )
    }

    /// All objects, sorted by name.
    pub async fn list(&self) -> Result<Vec<Object>, String> {
        let mut objects: Vec<Object> = Vec::new();
        loop {
            let marker = objects.last().map_or(String::new(), |last| last.name.replace('/', "%2F"));
            let page = self.curl(&[self.url(&format!("?marker={marker}"))], Stdio::piped()).await?;
            objects.extend(parse_listing(&page).ok_or("cannot parse MinIO's listing")?);
            if element(&page, "IsTruncated") != Some("true") {
                return Ok(objects);
            }
        }
    }

    /// Downloads and discards `objects`, and returns the time taken.
    pub async fn download(&self, objects: &[&Object]) -> Result<Duration, String> {
        let mut arguments = Vec::from(["--parallel", "--parallel-max", DOWNLOAD_COUNT].map(str::to_owned));
        arguments.extend(objects.iter().map(|object| self.url(&object.name)));
        let begin = Instant::now();
        self.curl(&arguments, Stdio::null()).await.map(|_| begin.elapsed())
    }

    fn url(&self, path: &str) -> String {
        format!("{}/{BUCKET}/{path}", self.endpoint)
    }

    async fn curl(&self, arguments: &[impl AsRef<std::ffi::OsStr>], stdout: Stdio) -> Result<String, String> {
        let mut command = tokio::process::Command::new("curl");
        command.args(["-q", "--no-progress-meter", "--fail", "--fail-early", "--noproxy", "*", "--max-time", "60"]);
        command.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{USER}:{}", self.secret)]);
        command.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(arguments);
        command.stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped()).kill_on_drop(true);
        let child = command.spawn().map_err(|error| format!("cannot run curl: {error}"))?;
        let output = child.wait_with_output().await.map_err(text)?;
        match output.status.success() {
            true => String::from_utf8(output.stdout).map_err(text),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }
}

/// The objects of the largest partition whose names end in `extension`, in log order.
pub fn of_largest_partition<'a>(objects: &'a [Object], extension: &str) -> Vec<&'a Object> {
    let folder = |object: &'a Object| object.name.rsplit_once('/').map(|(folder, _)| folder);
    let partitions = objects.chunk_by(|a, b| a.name.rsplit('/').nth(1) == b.name.rsplit('/').nth(1));
    let partitions = partitions.filter(|all| folder(&all[0]).is_some_and(|folder| folder.contains("/partitions/")));
    let largest = partitions.max_by_key(|all| all.iter().map(|object| object.size).sum::<u64>());
    largest.into_iter().flatten().filter(|object| object.name.ends_with(extension)).collect()
}

fn parse_listing(xml: &str) -> Option<Vec<Object>> {
    let parse =
        |item| Some(Object { name: element(item, "Key")?.to_owned(), size: element(item, "Size")?.parse().ok()? });
    xml.split("<Contents>").skip(1).map(parse).collect()
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_partition_is_found_in_a_listing() {
        let listed =
            [("metadata/1", 99), ("partitions/1/1.log", 7), ("partitions/2/1.log", 5), ("partitions/2/1.state", 3)];
        let xml = listed.map(|(name, size)| format!("<Contents><Key>a/{name}</Key><Size>{size}</Size></Contents>"));
        let objects = parse_listing(&xml.concat()).unwrap();
        assert_eq!(
            of_largest_partition(&objects, ".log"),
            [&Object { name: "a/partitions/2/1.log".to_owned(), size: 5 }]
        );
        assert_eq!(parse_listing("<Contents><Key>a</Key></Contents>"), None);
    }
}
