//! The demo's final summary, as text or JSON.

use serde_json::{Value, json};

use super::verify::Verification;

/// The outcome of a run.
#[derive(Debug)]
pub struct Summary {
    /// Jobs that were acknowledged.
    pub jobs: usize,
    /// What the replicas hold.
    pub verification: Verification,
    /// The weakest durability of any acknowledgement.
    pub durability: &'static str,
    /// Node that was killed.
    pub node_killed: u64,
    /// The jobs leased on it at that time.
    pub leased_at_node_kill: u64,
    /// From the kill to the next acknowledged job on a partition that it led.
    pub failover_ms: f64,
    /// Jobs leased when the shim was killed.
    pub leased_at_shim_kill: u64,
    /// From sending a job to its acknowledgement.
    pub publish_ms: (f64, f64),
    /// From sending a job to seeing its result.
    pub job_ms: (f64, f64),
    /// Duration of the run.
    pub seconds: f64,
}

impl Summary {
    /// Whether every job has exactly one correct result, and at least one job was redelivered.
    #[must_use]
    pub fn passed(&self) -> bool {
        let verification = &self.verification;
        verification.lost == 0
            && verification.duplicates == 0
            && verification.failed == 0
            && verification.results == self.jobs
            && verification.redelivered >= 1
            && verification.replicas_agree
    }

    /// The document of `--json`.
    #[must_use]
    pub fn document(&self) -> Value {
        json!({
            "passed": self.passed(),
            "jobs": self.jobs,
            "results": self.verification.results,
            "lost": self.verification.lost,
            "duplicates": self.verification.duplicates,
            "redelivered": self.verification.redelivered,
            "failed": self.verification.failed,
            "replicas_agree": self.verification.replicas_agree,
            "node_killed": self.node_killed,
            "leased_at_node_kill": self.leased_at_node_kill,
            "failover_ms": round(self.failover_ms),
            "shim_killed": true,
            "leased_at_shim_kill": self.leased_at_shim_kill,
            "durability": self.durability,
            "publish_p50_ms": round(self.publish_ms.0),
            "publish_p99_ms": round(self.publish_ms.1),
            "job_p50_ms": round(self.job_ms.0),
            "job_p99_ms": round(self.job_ms.1),
            "seconds": round(self.seconds),
            "errors": self.verification.errors,
        })
    }

    /// The lines for a terminal.
    #[must_use]
    pub fn text(&self) -> String {
        let verification = &self.verification;
        let agree = if verification.replicas_agree { "all three replicas agree" } else { "the replicas differ" };
        let mut text = format!(
            "jobs         {}\nresults      {} ({agree}, each redrawn from its seed)\nlost         {}\n\
             duplicates   {}\nfailed       {}\nredelivered  {}\nerrors       {}\n\
             node killed  {} (jobs leased: {}), next acknowledgement after {:.0} ms\n\
             shim killed  (jobs leased: {})\ndurability   {}\n\
             publish      p50 {:.1} ms, p99 {:.1} ms\njob          p50 {:.1} ms, p99 {:.1} ms\ntime         {:.1} s\n",
            self.jobs,
            verification.results,
            verification.lost,
            verification.duplicates,
            verification.failed,
            verification.redelivered,
            verification.errors.len(),
            self.node_killed,
            self.leased_at_node_kill,
            self.failover_ms,
            self.leased_at_shim_kill,
            self.durability,
            self.publish_ms.0,
            self.publish_ms.1,
            self.job_ms.0,
            self.job_ms.1,
            self.seconds,
        );
        for error in &verification.errors {
            text.push_str(&format!("  error: {error}\n"));
        }
        text.push_str(if self.passed() { "\nEvery job has exactly one result." } else { "\nFAILED" });
        text
    }
}

fn round(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Summary {
        Summary {
            jobs: 3,
            verification: Verification { results: 3, redelivered: 1, replicas_agree: true, ..Verification::default() },
            durability: "majority-fsync",
            node_killed: 2,
            leased_at_node_kill: 4,
            failover_ms: 812.34,
            leased_at_shim_kill: 4,
            publish_ms: (1.0, 2.0),
            job_ms: (3.0, 4.0),
            seconds: 5.0,
        }
    }

    #[test]
    fn a_run_with_any_defect_fails() {
        assert!(good().passed());
        let defects: [fn(&mut Summary); 6] = [
            |summary| summary.verification.lost = 1,
            |summary| summary.verification.duplicates = 1,
            |summary| summary.verification.failed = 1,
            |summary| summary.verification.results = 2,
            |summary| summary.verification.redelivered = 0,
            |summary| summary.verification.replicas_agree = false,
        ];
        for defect in defects {
            let mut summary = good();
            defect(&mut summary);
            assert!(!summary.passed(), "{summary:?}");
            assert_eq!(summary.document()["passed"], false);
        }
    }

    #[test]
    fn the_json_document_has_the_documented_fields() {
        let document = good().document();
        for name in ["jobs", "results", "lost", "duplicates", "redelivered", "failed", "node_killed", "failover_ms"] {
            assert!(document[name].is_number(), "{name}");
        }
        assert_eq!(document["failover_ms"], 812.3);
        assert_eq!(document["durability"], "majority-fsync");
    }
}
