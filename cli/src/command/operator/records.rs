//! The text and JSON forms of SLOs, load tests and the records of operator versions.

use std::time::Duration;

use arqon_proto::{lifecycle::percent, limits::LOAD_TEST_JOB_COUNT_MAX, wire};
use arqon_replay::lifecycle::Evidence;
use serde_json::{Value, json};

use crate::output::counted;
use crate::time::{format_duration, format_time};

/// A latency with about three significant digits.
pub(super) fn latency_text(latency_us: u64) -> String {
    match latency_us as f64 {
        us if us < 9_995.0 => format!("{:.2}ms", us / 1e3),
        us if us < 999_500.0 => format!("{:.0}ms", us / 1e3),
        us => format!("{:.2}s", us / 1e6),
    }
}

pub(super) fn slo_text(slo: &wire::Slo) -> String {
    let success = format!("{} succeed", percent(slo.success_ppm));
    match slo.latency_ms {
        0 => success,
        ms => format!("{success}, {} within {}", percent(slo.latency_ppm), format_duration(Duration::from_millis(ms))),
    }
}

fn jobs_per_second(test: &wire::LoadTest) -> f64 {
    test.job_count as f64 * 1e3 / test.duration_ms.max(1) as f64
}

pub(super) fn load_test_text(test: &wire::LoadTest) -> String {
    let [p50, p99, max] = [test.latency_p50_us, test.latency_p99_us, test.latency_max_us].map(latency_text);
    let handovers = match test.handover_count {
        0 => String::new(),
        count => format!(", {count} handed over (final outcome unknown)"),
    };
    format!(
        "{} of {} on {}, {} failed{handovers}, {:.1} jobs/s, latency p50 {p50}, p99 {p99}, max {max} \
         (cluster {:?}, {})",
        counted(test.job_count, if test.replayed { "past job" } else { "sample job" }),
        test.topic,
        counted(test.worker_count, "worker"),
        test.failed_count,
        jobs_per_second(test),
        test.cluster,
        format_time(test.time_ms),
    )
}

/// What the load test shows about the SLO, one line per objective. Empty unless the record has both.
pub(super) fn evidence_lines(record: &wire::OperatorVersion) -> Vec<String> {
    let Some((slo, test)) = record.slo.as_ref().zip(record.load_test.as_ref()) else { return Vec::new() };
    let line = |evidence: Evidence, objective: &str| {
        let shown = format!(
            "the load test of {} shows with {} confidence that at least {} {objective}",
            counted(test.job_count, "job"),
            percent(Evidence::CONFIDENCE_PPM),
            percent(evidence.lower_bound_ppm),
        );
        if evidence.is_sufficient() {
            return format!("{shown}, which confirms the SLO's {}", percent(evidence.objective_ppm));
        }
        let count = evidence.needed_job_count();
        let remedy = if count > LOAD_TEST_JOB_COUNT_MAX {
            format!(", and a load test runs at most {LOAD_TEST_JOB_COUNT_MAX}")
        } else if count > test.job_count {
            format!(" (`arqon operator load-test {} --count {count}`)", record.name())
        } else {
            ", and more if some do not".to_owned()
        };
        format!(
            "{shown}; confirming {} takes {} if all do{remedy}",
            percent(evidence.objective_ppm),
            counted(count, "job")
        )
    };
    let in_time = format!("finish within {}", format_duration(Duration::from_millis(slo.latency_ms)));
    let success = Evidence::of_final_success(slo, test);
    let mut lines = vec![if test.handover_count == 0 || success.is_sufficient() {
        line(success, "succeed")
    } else {
        format!(
            "it is unknown whether {} succeed: {} handed over, and the load test ran no later task",
            percent(slo.success_ppm),
            counted(test.handover_count, "job")
        )
    }];
    lines.extend(Evidence::of_latency(slo, test).map(|evidence| line(evidence, &in_time)));
    lines
}

fn evidence_document(record: &wire::OperatorVersion) -> Option<Value> {
    let (slo, test) = record.slo.as_ref().zip(record.load_test.as_ref())?;
    let objective = |evidence: Evidence| {
        json!({
            "ratio_lower_bound": f64::from(evidence.lower_bound_ppm) / 1e6,
            "sufficient": evidence.is_sufficient(),
            "jobs_needed": evidence.needed_job_count(),
        })
    };
    Some(json!({
        "confidence": f64::from(Evidence::CONFIDENCE_PPM) / 1e6,
        "success": objective(Evidence::of_success(slo, test)),
        "final_success": objective(Evidence::of_final_success(slo, test)),
        "latency": Evidence::of_latency(slo, test).map(objective),
    }))
}

pub(super) fn document(record: &wire::OperatorVersion) -> Value {
    let slo = |slo: wire::Slo| {
        let has_latency = slo.latency_ms > 0;
        json!({
            "success_ratio": f64::from(slo.success_ppm) / 1e6,
            "latency_ms": has_latency.then_some(slo.latency_ms),
            "latency_ratio": has_latency.then(|| f64::from(slo.latency_ppm) / 1e6),
        })
    };
    let load_test = |test: &wire::LoadTest| {
        json!({
            "topic": test.topic, "cluster": test.cluster, "time_ms": test.time_ms, "replayed": test.replayed,
            "jobs": test.job_count, "errors": test.failed_count, "workers": test.worker_count,
            "duration_ms": test.duration_ms, "jobs_per_second": jobs_per_second(test),
            "latency_p50_us": test.latency_p50_us, "latency_p99_us": test.latency_p99_us,
            "latency_max_us": test.latency_max_us, "handovers": test.handover_count,
        })
    };
    let is_changed = record.changed_ms > 0;
    json!({
        "operator_type": record.operator_type,
        "version": record.version,
        "stage": record.stage().name(),
        "changed_by": is_changed.then_some(&record.changed_by),
        "changed_ms": is_changed.then_some(record.changed_ms),
        "slo": record.slo.map(slo),
        "load_test": record.load_test.as_ref().map(load_test),
        "slo_evidence": evidence_document(record),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(job_count: u64) -> wire::OperatorVersion {
        wire::OperatorVersion {
            operator_type: "words".to_owned(),
            version: "2".to_owned(),
            slo: Some(wire::Slo { success_ppm: 999_000, latency_ms: 2_000, latency_ppm: 990_000 }),
            load_test: Some(wire::LoadTest { job_count, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn an_approval_says_what_its_number_of_jobs_can_show() {
        assert_eq!(
            evidence_lines(&record(4))[0],
            "the load test of 4 jobs shows with 95% confidence that at least 47.287% succeed; confirming 99.9% takes \
             2995 jobs if all do (`arqon operator load-test words@2 --count 2995`)"
        );
        assert_eq!(
            document(&record(4))["slo_evidence"]["success"],
            json!({ "ratio_lower_bound": 0.47287, "sufficient": false, "jobs_needed": 2_995 })
        );
        assert!(evidence_lines(&record(299))[1].ends_with("finish within 2s, which confirms the SLO's 99%"));

        let untested = wire::OperatorVersion { load_test: None, ..record(0) };
        assert!(evidence_lines(&untested).is_empty());
        assert!(document(&untested)["slo_evidence"].is_null());
    }
}
