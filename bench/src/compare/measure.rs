//! CPU, memory and disk writes of a side, from /proc.

use std::time::Duration;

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
    let (server_cpu_s, client_cpu_s) = (cpu::seconds(servers)?, cpu::seconds(&[client])?);
    let written_size = sum(servers, "io", "write_bytes");
    sleep(Duration::from_secs(schedule.seconds)).await;
    Ok(Usage {
        server_cpu_s: cpu::seconds(servers)? - server_cpu_s,
        client_cpu_s: cpu::seconds(&[client])? - client_cpu_s,
        memory_size: sum(servers, "status", "VmHWM") << 10,
        written_size: sum(servers, "io", "write_bytes").saturating_sub(written_size),
    })
}

fn sum(pids: &[u32], file: &str, field: &str) -> u64 {
    let values = pids.iter().filter_map(|pid| proc_field(&format!("/proc/{pid}/{file}"), field));
    values.filter_map(|value| value.trim_end_matches(" kB").parse::<u64>().ok()).sum()
}
