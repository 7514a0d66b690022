//! Job counters and run times per operator version. Every node reports its own share.

use std::{
    collections::BTreeSet,
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use arqon_proto::TopicClass;
use arqon_spine_partition::{RUN_TIME_BOUNDS_MS, VersionCounters, VersionLabels};
use prometheus_client::{
    encoding::{EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter},
    registry::Unit,
};
use tokio::time::Instant;

use super::{MetricSources, writer::MetricWriter};

type Labels<'a> = [(&'static str, &'a str); 4];
type Counter = fn(&VersionCounters) -> &AtomicU64;

pub(super) fn encode(out: &mut MetricWriter<'_>, node: &MetricSources) -> fmt::Result {
    let published = node.router.metadata.published();
    let running = node.operators.live_versions();
    let live = |operator_type: &str, version: &str| VersionLabels::new(operator_type, version, false);
    let jobs_topics = published.state.topics().filter(|topic| topic.config.class == TopicClass::Jobs.name());
    let tenants: BTreeSet<&str> = jobs_topics.map(|topic| &*topic.config.tenant).collect();
    let recorded = published.state.operator_versions().map(|at| (&*at.tenant, live(&at.operator_type, &at.version)));
    let exported = node.partitions.versions.export(
        recorded.chain(tenants.into_iter().map(|tenant| (tenant, live("", "")))),
        running.iter().map(|(tenant, operator_type, version)| (&**tenant, live(operator_type, version))),
        Instant::now(),
    );
    let versions: Vec<_> =
        exported.iter().map(|(tenant, version, counters)| (labels(tenant, version), &**counters)).collect();

    let help = "Jobs that the version finished, successfully or not; `kind` is live or replay";
    counters(out, "operator_version_jobs", help, &versions, &[(None, |counters| &counters.finished_count)])?;
    let reasons: [(_, Counter); 2] = [
        (Some("failed"), |counters| &counters.failed_count),
        (Some("dead_lettered"), |counters| &counters.dead_lettered_count),
    ];
    let help = "Finished jobs with a failed result (failed) or without attempts left (dead_lettered)";
    counters(out, "operator_version_job_failures", help, &versions, &reasons)?;
    let reasons: [(_, Counter); 2] = [
        (Some("nacked"), |counters| &counters.nacked_count),
        (Some("lease_expired"), |counters| &counters.lease_expired_count),
    ];
    let help = "Started attempts that ended without an ack: nacked or lease_expired";
    counters(out, "operator_version_attempt_failures", help, &versions, &reasons)?;
    let help = "Finished jobs that handed over; if the next job fails, that counts for its own worker";
    counters(out, "operator_version_handovers", help, &versions, &[(None, |counters| &counters.handover_count)])?;
    let help = "Acked jobs that took longer than the latency target of the version's SLO";
    counters(out, "operator_version_slow_jobs", help, &versions, &[(None, |counters| &counters.slow_count)])?;
    run_times(out, &versions)
}

fn labels<'a>(tenant: &'a str, labels: &'a VersionLabels) -> Labels<'a> {
    let kind = if labels.is_replay { "replay" } else { "live" };
    [("tenant", tenant), ("operator_type", &labels.operator_type), ("version", &labels.version), ("kind", kind)]
}

/// A counter family with one series for each version and reason.
fn counters(
    out: &mut MetricWriter<'_>,
    name: &str,
    help: &str,
    versions: &[(Labels<'_>, &VersionCounters)],
    reasons: &[(Option<&str>, Counter)],
) -> fmt::Result {
    let mut encoder = out.0.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, counters) in versions {
        for (reason, counter) in reasons {
            let labels: Vec<_> = labels.iter().copied().chain(reason.map(|reason| ("reason", reason))).collect();
            ConstCounter::new(counter(counters).load(Relaxed)).encode(encoder.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn run_times(out: &mut MetricWriter<'_>, versions: &[(Labels<'_>, &VersionCounters)]) -> fmt::Result {
    let help = "Time from the lease of a job, or the reported start of a prefetched one, to its ack";
    let mut encoder =
        out.0.encode_descriptor("operator_version_job_duration", help, Some(&Unit::Seconds), MetricType::Histogram)?;
    for (labels, counters) in versions {
        let bounds = RUN_TIME_BOUNDS_MS.iter().map(|ms| *ms as f64 / 1e3).chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(counters.run_time_buckets.iter().map(|count| count.load(Relaxed))).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = counters.run_time_sum_us.load(Relaxed) as f64 / 1e6;
        encoder.encode_family(labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}
