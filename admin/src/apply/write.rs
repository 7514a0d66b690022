//! The settings of objects as keys and values, in the units that files use, and their YAML form.

use std::fmt::Write;
use std::time::{Duration, UNIX_EPOCH};

use arqon_proto::lifecycle::percent;
use arqon_proto::{QuotaKind, TopicClass, kafka, results_topic_of, wire};

use super::objects::{Kind, Topic, is, quota_key};
use crate::circuit::manifest::{API_VERSION, LIST_KEY, START_PAUSED_KEY};
use crate::quantity::{MICRO, UNLIMITED, format_rate};
use crate::time::format_duration;

/// Paths, as in `Document`, with their values. A setting that does not apply, or has no limit, is left out.
pub type Fields = Vec<(String, String)>;

pub fn present(fields: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Fields {
    fields.into_iter().filter_map(|(path, value)| Some((path.to_owned(), value?))).collect()
}

pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

pub fn topic(topic: &Topic) -> Fields {
    let Topic { config, keeps_unworked, strict_retention, budget, queue, schedules: _, schemas: _ } = topic;
    let wire::QueueSettingsChange {
        concurrency,
        rate,
        key_concurrency,
        key_rate,
        fair,
        large_payloads,
        require_silence,
        require_idempotence,
        job_ids,
    } = *queue;
    let count = |count: u32| (count > 0).then(|| count.to_string());
    let per_period = |rate: wire::Rate| (rate.count > 0).then(|| format_rate(rate));
    let switch = |is_on: bool| is_on.then(|| true.to_string());
    let safeguard = |is_on: bool| (is_on || config.exclusive).then(|| is_on.to_string());
    let is_jobs = is(config, TopicClass::Jobs);
    let usual_partitioner = wire::Partitioner::of_new_topic(!config.artifacts_of.is_empty());
    let codec = arqon_proto::Compression::of_setting(config.compression);
    let limit = |limit: Option<u64>| limit.filter(|limit| *limit != UNLIMITED);
    let micros = |amount: u64| (amount as f64 / MICRO).to_string();
    let mut fields = present([
        ("class", (!is(config, TopicClass::of(&config.name))).then(|| config.class.clone())),
        ("partitions", Some(config.partitions.to_string())),
        ("partitioner", (config.partitioner() != usual_partitioner).then(|| config.partitioner().name().to_owned())),
        ("replication", (config.replication > 0).then(|| config.replication.to_string())),
        ("retention", Some(duration(config.retention_ms))),
        ("retention_bytes", (config.retention_bytes > 0).then(|| size(config.retention_bytes))),
        ("strict_retention", strict_retention.map(|is_strict| is_strict.to_string())),
        ("local_retention", (config.local_retention_ms > 0).then(|| duration(config.local_retention_ms))),
        ("local_retention_bytes", (config.local_retention_bytes > 0).then(|| size(config.local_retention_bytes))),
        ("keep_key_order", switch(config.keep_key_order)),
        ("compression", (config.compression > 0).then(|| codec.name().to_owned())),
        ("max_message_size", (config.message_size_max > 0).then(|| size(config.message_size_max.into()))),
        ("compact", switch(config.compaction.is_some())),
        ("compaction_delay", config.compaction.map(|it| duration(it.delay_ms))),
        ("compaction_lag", config.compaction.map(|it| duration(it.lag_ms))),
        ("tombstone_retention", config.compaction.map(|it| duration(it.tombstone_ms))),
        ("attempts_max", is_jobs.then(|| config.attempts_max.to_string())),
        ("unworked_jobs", is_jobs.then(|| if *keeps_unworked { "keep" } else { "drop" }.to_owned())),
        ("results", non_empty(&config.results_topic).filter(|name| *name != results_topic_of(&config.name))),
        ("exclusive", config.exclusive.then(|| true.to_string())),
        ("answer_schema", non_empty(&config.answer_schema)),
        ("artifacts_of", non_empty(&config.artifacts_of)),
        ("budget.runs", limit(budget.runs).map(|runs| runs.to_string())),
        ("budget.joules", limit(budget.microjoules).map(micros)),
        ("budget.seconds", limit(budget.microseconds).map(micros)),
        ("queue.concurrency", concurrency.and_then(count)),
        ("queue.rate", rate.and_then(per_period)),
        ("queue.key_concurrency", key_concurrency.and_then(count)),
        ("queue.key_rate", key_rate.and_then(per_period)),
        ("queue.fair", fair.and_then(switch)),
        ("queue.large_payloads", large_payloads.and_then(switch)),
        ("queue.require_silence", require_silence.and_then(safeguard)),
        ("queue.require_idempotence", require_idempotence.and_then(safeguard)),
        ("queue.job_ids", job_ids.and_then(count)),
    ]);
    fields.extend(kafka::beyond_native(config).into_iter().map(|(name, value)| (format!("kafka.{name}"), value)));
    fields
}

/// `module` identifies the module by a path or a hash.
pub fn policy(policy: &wire::PolicyState, module: String) -> Fields {
    let input = if policy.input() == wire::PolicyInput::Payload { "payload" } else { "event" };
    present([("module", Some(module)), ("entrypoint", non_empty(&policy.entrypoint)), ("input", non_empty(input))])
}

/// `all` are the tenant's bindings. One from before format 20 is an override wherever there is a wider one.
pub fn binding<'a>(binding: &wire::PolicyBinding, mut all: impl Iterator<Item = &'a wire::PolicyBinding>) -> Fields {
    let names: Vec<_> = binding.policies().map(String::as_str).collect();
    let overrides = match binding.mode() {
        wire::BindingMode::Unspecified => all.any(|other| binding.is_narrower_than(other)),
        mode => mode == wire::BindingMode::Override,
    };
    let switch = |is_on: bool| is_on.then(|| true.to_string());
    present([("policy", Some(names.join(", "))), ("shadow", switch(binding.shadow)), ("override", switch(overrides))])
}

pub fn quota(quota: &wire::Quota) -> Fields {
    let text = |key: &str, limit: u64| if key.ends_with("_bytes") { size(limit) } else { limit.to_string() };
    present(QuotaKind::ALL.map(|kind| (quota_key(kind), kind.limit(quota).map(|limit| text(quota_key(kind), limit)))))
}

pub fn operator(version: &wire::OperatorVersion) -> Fields {
    let mut fields = vec![("stage".into(), version.stage().name().to_owned())];
    if let Some(slo) = version.slo {
        fields.push(("slo.success".into(), percent(slo.success_ppm)));
        if slo.latency_ms > 0 {
            fields.push(("slo.latency".into(), duration(slo.latency_ms)));
            fields.push(("slo.latency_share".into(), percent(slo.latency_ppm)));
        }
    }
    if let Some(test) = &version.load_test {
        // RFC 3339 ends with the year 9999.
        let time = UNIX_EPOCH + Duration::from_millis(test.time_ms.min(253_402_300_799_999));
        let micros = |micros| Some(humantime::format_duration(Duration::from_micros(micros)).to_string());
        fields.extend(present([
            ("load_test.topic", non_empty(&test.topic)),
            ("load_test.cluster", non_empty(&test.cluster)),
            ("load_test.time", Some(humantime::format_rfc3339_millis(time).to_string())),
            ("load_test.replayed", Some(test.replayed.to_string())),
            ("load_test.jobs", Some(test.job_count.to_string())),
            ("load_test.failed", Some(test.failed_count.to_string())),
            ("load_test.handovers", (test.handover_count > 0).then(|| test.handover_count.to_string())),
            ("load_test.duration", Some(duration(test.duration_ms))),
            ("load_test.workers", Some(test.worker_count.to_string())),
            ("load_test.latency_p50", micros(test.latency_p50_us)),
            ("load_test.latency_p99", micros(test.latency_p99_us)),
            ("load_test.latency_max", micros(test.latency_max_us)),
        ]));
    }
    fields
}

pub fn duration(duration_ms: u64) -> String {
    format_duration(Duration::from_millis(duration_ms))
}

/// The size in the largest unit that keeps it exact.
fn size(size: u64) -> String {
    let units = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("kB", 1_000),
    ];
    let unit = units.into_iter().find(|(_, unit)| size > 0 && size.is_multiple_of(*unit));
    unit.map_or_else(|| size.to_string(), |(name, unit)| format!("{}{name}", size / unit))
}

fn head(kind: Kind, name: &str) -> String {
    format!("apiVersion: {API_VERSION}\nkind: {}\nmetadata:\n  name: {}\n", kind.manifest_name(), scalar(name, ""))
}

/// The manifest of any object but a circuit.
pub fn manifest(kind: Kind, name: &str, fields: &Fields) -> String {
    head(kind, name) + "spec:\n" + &mapping(fields, "  ")
}

fn mapping(fields: &Fields, indent: &str) -> String {
    let mut text = String::new();
    let mut open = "";
    for (path, value) in fields {
        let (section, key) = path.split_once('.').unwrap_or(("", path));
        if section != open && !section.is_empty() {
            text += &format!("{indent}{section}:\n");
        }
        open = section;
        let indent = format!("{indent}{}", if section.is_empty() { "" } else { "  " });
        let value = if key == LIST_KEY { quoted(value) } else { scalar(value, &indent) };
        text += &format!("{indent}{}: {value}\n", if section == "headers" { quoted(key) } else { key.to_owned() });
    }
    text
}

/// A key of `spec` with a list of named items; nothing if there are none.
pub fn list<'a>(key: &str, items: impl Iterator<Item = (&'a str, Fields)>) -> String {
    let item = |(name, fields)| format!("    - name: {}\n{}", scalar(name, ""), mapping(&fields, "      "));
    non_empty(&items.map(item).collect::<String>()).map(|items| format!("  {key}:\n{items}")).unwrap_or_default()
}

pub fn circuit_manifest(circuit: &wire::Circuit) -> String {
    let fields = |edge| present(crate::circuit::fields(edge).into_iter().map(|(key, value)| (key, non_empty(value))));
    let pause = |name: &String| present([(START_PAUSED_KEY, circuit.paused.contains(name).then(|| true.to_string()))]);
    let edges = circuit.edges.iter().map(|edge| (&*edge.name, [fields(edge), pause(&edge.name)].concat()));
    manifest(Kind::Circuit, &circuit.name, &Fields::new()) + &list("edges", edges)
}

/// `text` in the most readable YAML style that preserves it, as the value of a key at `indent`.
fn scalar(text: &str, indent: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " ._-/@%*+".contains(c))
        && !text.eq_ignore_ascii_case("null");
    if text.trim() != text || text.chars().any(|c| c != '\n' && needs_escape(c)) {
        quoted(text)
    } else if text.contains('\n') {
        let indented = |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("\n{indent}  {line}") };
        format!("|-{}", text.lines().map(indented).collect::<String>())
    } else if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}

fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}'..='\u{ffff}')
}

fn quoted(text: &str) -> String {
    let mut quoted = String::new();
    for c in text.chars() {
        // Writing to a string cannot fail.
        let _ = match c {
            '"' | '\\' => write!(quoted, "\\{c}"),
            c if needs_escape(c) => write!(quoted, "\\u{:04x}", u32::from(c)),
            c => write!(quoted, "{c}"),
        };
    }
    format!("\"{quoted}\"")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn any_text_survives_yaml() {
        for text in [
            "a.b",
            "null",
            "~",
            "*",
            "1.10",
            "a: b # c",
            "it's \"x\"",
            " a",
            "a\n\n  b\n---\nc",
            "a\tb\r\n\\",
            "\u{85}ä",
        ] {
            let parsed: BTreeMap<String, String> =
                serde_saphyr::from_str(&format!("k: {}\n", scalar(text, ""))).unwrap();
            assert_eq!(parsed["k"], text);
        }
    }

    #[test]
    fn sizes_are_exact() {
        assert_eq!([0, 1_025, 10_000_000_000, 3 << 29].map(size), ["0", "1025", "10GB", "1536MiB"]);
    }
}
