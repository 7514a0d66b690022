//! Cases that `scenarios.py` runs and measures by itself, each on a new cluster.

use std::{path::PathBuf, process::Stdio};

use arqon_jepsen::Cluster;
use serde_json::json;
use tokio::process::Command;

use super::{BATCH, PythonArgs, text};
use crate::{local::temporary_directory, scale::table::Line};

pub const CASES: [&str; 9] =
    ["celery", "dbos", "ray", "peers", "fairness", "partitions", "idle", "stream", "questions"];
const FILES: [(&str, &str); 4] = [
    ("streaming.py", include_str!("streaming.py")),
    ("scenarios.py", include_str!("scenarios.py")),
    ("task_queues.py", include_str!("task_queues.py")),
    ("workloads.py", include_str!("workloads.py")),
];
const UNITS: [&str; 7] = ["1/s", "us", "ms", "s", "x", "cores", "MB"];

/// Runs `case`, with a cluster of the binary `arqon` if there is one.
///
/// # Errors
/// The cluster does not start, or the script fails.
pub async fn run(args: &PythonArgs, case: &str, arqon: Option<PathBuf>) -> Result<Vec<Line>, String> {
    let temporary = temporary_directory(args.dir.as_deref())?;
    let dir = temporary.path();
    for (name, source) in FILES {
        std::fs::write(dir.join(name), source).map_err(text)?;
    }
    let cluster = match arqon {
        Some(arqon) => Some(Cluster::start(arqon, &dir.join("arqon"), args.nodes).await.map_err(text)?),
        None => None,
    };
    let settings = json!({
        "count": args.thousands * BATCH,
        "rounds": args.rounds,
        "nodes": cluster.as_ref().map(Cluster::pids).unwrap_or_default(),
        "celery_python": args.celery_python.as_ref().unwrap_or(&args.python).to_string_lossy(),
        "redis_server": args.redis_server.to_string_lossy(),
    });
    let mut command = Command::new(&args.python);
    command.arg(dir.join("scenarios.py")).arg(case).arg(settings.to_string());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    if let Some(cluster) = &cluster {
        command.env("ARQON_SERVER", cluster.server()).env("ARQON_TOKEN", cluster.token());
        command.env_remove("ARQON_TOKEN_FILE").env_remove("ARQON_CA").env_remove("ARQON_CONTROL");
    }
    let python = args.python.display();
    let script = command.spawn().map_err(|error| format!("--python {python}: {error}"))?;
    let output = script.wait_with_output().await.map_err(text)?;
    if !output.status.success() {
        return Err(format!("{case} with --python {python}: {}", output.status));
    }
    let figures: Vec<(String, String, f64, String)> = serde_json::from_slice(&output.stdout).map_err(text)?;
    let lines = figures.into_iter().map(|(figure, unit, value, remark)| {
        let unit = UNITS.into_iter().find(|known| *known == unit).unwrap_or_default();
        Line::new(case, figure, value, unit).remark(remark)
    });
    Ok(lines.collect())
}
