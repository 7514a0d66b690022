//! CPU, memory and disk writes of a side, from /proc, and the counters of ArqonBus's nodes.

use std::time::Duration;

use arqon_jepsen::Cluster;
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::sleep;

use crate::{cpu, load::Schedule, machine::proc_field};

/// Resources used in the measured time.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Usage {
    pub server_cpu_s: f64,
    pub client_cpu_s: f64,
    /// Sum of the servers' peak resident memory, in bytes.
    pub memory_size: u64,
    /// Bytes that the servers wrote to files; 0 if the kernel does not count them.
    pub written_size: u64,
}

/// Measures a load that starts now.
///
/// # Errors
/// A process has exited.
pub async fn usage(servers: &[u32], client: u32, schedule: Schedule) -> Result<Usage, String> {
    sleep(schedule.warm_up).await;
    for pid in servers {
        // Reset the peak RSS. Where this is not permitted, the peak includes the warm-up.
        let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }
    let server_cpu_s = cpu::seconds(servers)?;
    let client_cpu_s = cpu::seconds(&[client])?;
    let written_size = sum(servers, "io", "write_bytes");
    sleep(Duration::from_secs(schedule.seconds)).await;
    Ok(Usage {
        server_cpu_s: cpu::seconds(servers)? - server_cpu_s,
        client_cpu_s: cpu::seconds(&[client])? - client_cpu_s,
        memory_size: sum(servers, "status", "VmHWM") << 10,
        written_size: sum(servers, "io", "write_bytes").saturating_sub(written_size),
    })
}

/// What the nodes counted.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Counts {
    /// Requests of clients.
    pub requests: f64,
    /// Raft entries, each counted once.
    pub entries: f64,
    /// Flushes of all nodes.
    pub flushes: f64,
}

/// Counts during a load that starts now. `None` without a cluster, or if a node does not respond.
pub async fn counts(cluster: Option<&Cluster>, schedule: Schedule) -> Option<Counts> {
    let cluster = cluster?;
    let (before, after) = tokio::join!(counts_after(cluster, schedule.warm_up), counts_after(cluster, schedule.time()));
    before.zip(after).map(|(before, after)| Counts {
        requests: after.requests - before.requests,
        entries: after.entries - before.entries,
        flushes: after.flushes - before.flushes,
    })
}

async fn counts_after(cluster: &Cluster, delay: Duration) -> Option<Counts> {
    sleep(delay).await;
    let (requests, entries, flushes) = tokio::join!(
        total(cluster, "arqon_requests"),
        total(cluster, "arqon_log_appended_entries"),
        total(cluster, "arqon_log_flushes")
    );
    // Every node has a replica of every log.
    Some(Counts { requests: requests?, entries: entries? / cluster.nodes().len() as f64, flushes: flushes? })
}

async fn total(cluster: &Cluster, metric: &str) -> Option<f64> {
    join_all(cluster.nodes().into_iter().map(|node| cluster.metric(node, metric))).await.into_iter().sum()
}

fn sum(pids: &[u32], file: &str, field: &str) -> u64 {
    let values = pids.iter().filter_map(|pid| proc_field(&format!("/proc/{pid}/{file}"), field));
    values.filter_map(|value| value.trim_end_matches(" kB").parse::<u64>().ok()).sum()
}
