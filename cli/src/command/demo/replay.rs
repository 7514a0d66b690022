//! `arqon demo --replay`: releases version 2 of the worker, after replaying past jobs on it.
//!
//! Every step is an `arqon` command, printed as a user would type it.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arqon_sdk::{ConsumerOptions, From, ProducerOptions};
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use super::pictures::Pictures;
use super::{
    JOBS_TOPIC, NODE_COUNT, RESULTS_TOPIC, create_topic, shim_toml, spawn_shim, spawn_worker, write_shim_token,
};
use crate::connect;
use crate::local_cluster::LocalCluster;
use crate::{Failure, output};

/// The tolerance for version 2, which rounds an image's noise level to a whole number.
const RULES: &str = "[[rule]]\nschema = \"arqonbus.genesis.result.*\"\n\
                     tolerance = [{ path = \"seed.noise_sigma\", absolute = 0.5 }]\n";
const FILE: &str = "arqon-release.toml";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DONE_TIMEOUT: Duration = Duration::from_secs(120);

struct Environment<'a> {
    cluster: &'a LocalCluster,
    folder: &'a Path,
    is_silent: bool,
}

impl Environment<'_> {
    fn report(&self, text: impl std::fmt::Display) -> Result<(), Failure> {
        if self.is_silent { Ok(()) } else { output::line(text) }
    }

    /// Prints and runs an `arqon` command, and returns its exit code.
    async fn run(&self, args: &[&str]) -> Result<i32, Failure> {
        self.report(format_args!("\n$ arqon {}", args.join(" ")))?;
        let program = crate::local_cluster::own_program().map_err(Failure::failed)?;
        let layout = self.cluster.layout();
        let (out, errors) =
            if self.is_silent { (Stdio::null(), Stdio::null()) } else { (Stdio::inherit(), Stdio::inherit()) };
        let status = Command::new(program)
            .args(args)
            .current_dir(self.folder)
            .env("ARQON_SERVER", layout.servers())
            .env("ARQON_TOKEN", layout.token())
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(errors)
            .kill_on_drop(true)
            .status();
        Ok(status.await.map_err(Failure::failed)?.code().unwrap_or(-1))
    }

    /// As [`Self::run`], for a command that must exit with `code`.
    async fn expect(&self, args: &[&str], code: i32) -> Result<(), Failure> {
        let timed_out = |_| Failure::failed(format!("`arqon {}` did not finish within two minutes", args.join(" ")));
        match timeout(DONE_TIMEOUT, self.run(args)).await.map_err(timed_out)?? {
            found if found == code => Ok(()),
            found => Err(Failure::failed(format!("`arqon {}` exited with {found}, expected {code}", args.join(" ")))),
        }
    }
}

/// Runs the jobs on version 1, replays them on version 2, compares the results, and promotes version 2.
///
/// # Errors
/// A process fails to start, or a step has an unexpected outcome.
pub async fn show(jobs: usize, pictures: Arc<Pictures>, folder: &Path, is_silent: bool) -> Result<(), Failure> {
    let start = Instant::now();
    let cluster = LocalCluster::start(&folder.join("bus"), NODE_COUNT, false).await?;
    let env = Environment { cluster: &cluster, folder, is_silent };
    let layout = cluster.layout();
    let controls: Vec<&str> = layout.addresses().iter().map(|node| node.control.as_str()).collect();
    create_topic(&controls.join(","), layout.token()).await?;
    write_shim_token(&cluster, folder)?;
    let write_file =
        |rules| std::fs::write(folder.join(FILE), format!("sample = {jobs}\n{rules}")).map_err(Failure::failed);
    write_file("")?;

    let mut roles = Vec::new();
    roles.extend(version(&env, "1", &[], "").await?);
    env.report("started three nodes and version 1 of the worker")?;
    env.expect(&["app", "release", "genesis@1", "--queue", JOBS_TOPIC], 0).await?;
    env.report(format_args!("\npublishing {jobs} jobs"))?;
    publish(&env, 0..jobs, &pictures).await?;
    let versions_before = wait_for_results(&env, jobs).await?;

    env.report("\nversion 2 rounds the noise level of each image to a whole number; it receives no live jobs yet")?;
    let candidate = "replays = \"only\"\nreplay_safe = true\n";
    roles.extend(version(&env, "2", &["--noise-digits", "0"], candidate).await?);
    env.expect(&["app", "release", "genesis@2"], 3).await?;
    env.report(format_args!(
        "\na difference of up to 0.5 in the noise level is acceptable, so {FILE} gets this rule:\n{}",
        RULES.trim_end()
    ))?;
    write_file(RULES)?;
    env.expect(&["app", "release", "genesis@2"], 0).await?;

    let more = (jobs / 10).clamp(3, 50);
    publish(&env, jobs..jobs + more, &pictures).await?;
    let versions_after = wait_for_results(&env, jobs + more).await?;
    let by_new = versions_after.iter().filter(|version| *version == "2").count();
    for mut role in roles.into_iter().rev() {
        role.stop().await?;
    }
    cluster.stop().await?;
    if versions_before.iter().any(|version| version != "1") || by_new != more {
        return Err(Failure::failed(format!("{by_new} of the last {more} jobs went to version 2")));
    }
    let seconds = start.elapsed().as_secs_f64();
    if is_silent {
        return output::json(&json!({ "jobs": jobs, "replayed": jobs, "by_new_version": by_new, "seconds": seconds }));
    }
    output::line(format_args!("\nthe next {more} jobs went to version 2; the demo took {seconds:.0} s"))
}

/// Starts one version of the worker, and its shim.
async fn version(
    env: &Environment<'_>,
    version: &str,
    more: &[&str],
    config: &str,
) -> Result<[crate::local_cluster::Process; 2], Failure> {
    let (worker, url) = spawn_worker(env.cluster, &format!("genesis-worker-{version}"), more).await?;
    let path = env.folder.join(format!("shim-{version}.toml"));
    let text = shim_toml(&env.cluster.layout().servers(), &url, version);
    std::fs::write(&path, format!("app = \"genesis\"\n{config}{text}")).map_err(Failure::failed)?;
    let shim = spawn_shim(env.cluster, &format!("http-shim-{version}"), &path).await?;
    let layout = env.cluster.layout();
    let mut control = connect::Control::connect(&layout.addresses()[0].control, layout.token()).await?;
    let has_registered = async {
        loop {
            let apps = arqon_replay::app::list(&mut control, false, &|_| {}).await.unwrap_or_default();
            let mut known = apps.iter().flat_map(|app| &app.versions).filter_map(|it| it.record.as_ref());
            if known.any(|record| record.version == version) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let timed_out = |_| Failure::failed(format!("version {version} of the worker did not start within two minutes"));
    timeout(DONE_TIMEOUT, has_registered).await.map_err(timed_out)?;
    Ok([worker, shim])
}

async fn publish(env: &Environment<'_>, jobs: std::ops::Range<usize>, pictures: &Pictures) -> Result<(), Failure> {
    let layout = env.cluster.layout();
    let client = connect::client(&layout.servers(), layout.token()).await?;
    let producer = client.producer(JOBS_TOPIC, ProducerOptions::default()).await?;
    let mut sent = Vec::new();
    for index in jobs {
        sent.push(producer.send(pictures.job(index)?).await.map_err(|rejected| Failure::from(rejected.error))?);
    }
    for delivery in sent {
        delivery.await?;
    }
    Ok(())
}

/// Waits until there are `count` live results, and returns the version that produced each.
async fn wait_for_results(env: &Environment<'_>, count: usize) -> Result<Vec<String>, Failure> {
    let layout = env.cluster.layout();
    let client = connect::client(&layout.servers(), layout.token()).await?;
    let options = ConsumerOptions { from: From::Earliest, ..Default::default() };
    let mut results = client.consumer(RESULTS_TOPIC, options).await?;
    let mut versions = Vec::new();
    let read = async {
        while versions.len() < count {
            let Some(event) = results.next().await? else { break };
            versions.push(event.cause.map(|cause| cause.operator_version).unwrap_or_default());
        }
        Ok::<_, Failure>(())
    };
    let read = timeout(DONE_TIMEOUT, read).await;
    let found = versions.len();
    read.map_err(|_| Failure::failed(format!("only {found} of {count} results arrived within two minutes")))??;
    Ok(versions)
}
