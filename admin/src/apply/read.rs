//! Reads the objects that files declare. The broker's own rules are checked later, by the plan.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use arqon_proto::quantity::{parse_size, parse_span as parse_duration};
use arqon_proto::{
    Compression, JobOptionSpec, QuotaKind, TopicClass, check_tenant, check_topic, kafka, limits, pack_module,
    results_topic_of, wire,
};
use ring::digest::{SHA256, digest};

use super::directory::{documents, manifests};
use super::document::{Document, one_of};
use super::objects::{Id, Kind, Objects, RETENTION_MS_DEFAULT, Topic, quota_key};
use crate::Error;
use crate::circuit::manifest::{self, DeclaredCircuit};
use crate::circuit::source::Source;
use crate::quantity::{parse_concurrency, parse_message_size, parse_micros, parse_rate, parse_runs, parse_seconds};
use crate::time::{millis, parse_time};

/// The share of jobs that a latency objective applies to, unless the file says otherwise.
const LATENCY_PPM_DEFAULT: u32 = 990_000;

/// The declared objects, and where each is declared.
#[derive(Debug, Default)]
pub struct Files {
    pub(super) objects: Objects,
    origins: BTreeMap<Id, (Document, Option<DeclaredCircuit>)>,
}

impl Files {
    /// # Errors
    /// The first error in a file, with its location; or there are no objects.
    pub fn read(paths: &[PathBuf]) -> Result<Self, Error> {
        let mut files = Self::default();
        for path in manifests(paths)? {
            for source in documents(&Source::read(&path)?) {
                files.add(Document::parse(source)?, path.parent().unwrap_or(&path))?;
            }
        }
        if files.origins.is_empty() {
            let paths: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
            let problem =
                "found no objects in *.yaml or *.yml files; check the path, or write some with `arqon export`";
            return Err(Error::failed(problem).at(paths.join(", ")));
        }
        Ok(files)
    }

    fn add(&mut self, document: Document, directory: &Path) -> Result<(), Error> {
        let objects = &mut self.objects;
        let mut circuit = None;
        let name = || document.required(if document.kind == Kind::Schedule { "name" } else { "metadata.name" }, text);
        let mut id = Id { kind: document.kind, name: String::new() };
        if !matches!(id.kind, Kind::Quota | Kind::Circuit) {
            id.name = name()?;
        }
        match document.kind {
            Kind::Quota => objects.quota = Some(quota(&document)?),
            Kind::Topic => {
                objects.topics.insert(name()?, topic(&document, directory)?);
                objects.paused_groups.insert(name()?, super::pauses::read(&document)?);
            }
            // Its topic has read it.
            Kind::Schedule => {}
            Kind::Policy => drop(objects.policies.insert(name()?, policy(&document, directory)?)),
            Kind::Operator => drop(objects.operators.insert(name()?, operator(&document)?)),
            Kind::Binding | Kind::ShadowBinding => {
                let binding = binding(&document, name()?)?;
                id = Id::of_binding(&binding);
                objects.bindings.insert(id.clone(), binding);
            }
            Kind::Circuit => {
                circuit = manifest::parse(&document.source)?.pop();
                if let Some(DeclaredCircuit { name, edges, start_paused: paused, .. }) = circuit.clone() {
                    id.name.clone_from(&name);
                    objects.circuits.insert(name.clone(), wire::Circuit { name, edges, paused, ..Default::default() });
                }
            }
        }
        if let Some((first, _)) = self.origins.get(&id) {
            let first = first.source.position(first.location("metadata.name"));
            return Err(document.failure("metadata.name", format!("{id} is also defined at {first}; remove one")));
        }
        document.schedules()?.into_iter().try_for_each(|schedule| self.add(schedule, directory))?;
        self.origins.insert(id, (document, circuit));
        Ok(())
    }

    /// Whether a file declares the object without this key.
    pub fn omits(&self, id: &Id, key: &str) -> bool {
        self.origins.get(id).is_some_and(|(document, _)| !document.has(key))
    }

    /// An error about an object, located at `field` if the object is in a file. `field` is a key or the broker's name
    /// for it.
    pub fn failure(&self, id: &Id, field: &str, problem: impl Display) -> Error {
        let problem = format!("{id}: {problem}");
        let field = JobOptionSpec::of(field).and_then(|option| option.edge_field).unwrap_or(field);
        match (self.origins.get(id), field) {
            (None, _) => Error::failed(problem),
            (Some((document, Some(circuit))), _) => document.source.failure(circuit.location(field), problem),
            (Some((document, None)), "results_topic") => document.failure("results", problem),
            (Some((document, None)), "concurrency") => document.failure("queue.concurrency", problem),
            (Some((document, None)), _) => document.failure(field.trim_end_matches("_per_second"), problem),
        }
    }
}

fn topic(document: &Document, directory: &Path) -> Result<Topic, Error> {
    let topic_name = |name: &str| check_topic(name).map(|()| name.to_owned()).map_err(|error| error.to_string());
    let positive = |text: &str| match number(text)? {
        0_u32 => Err("the minimum is 1".to_owned()),
        count => Ok(count),
    };
    let name = document.required("metadata.name", topic_name)?;
    let classes = [TopicClass::Events, TopicClass::Jobs, TopicClass::Streams, TopicClass::Results, TopicClass::Dead];
    let class = document.optional("class", |text| one_of(text, &classes.map(|class| (class.name(), class))))?;
    let class = class.unwrap_or(TopicClass::of(&name));
    let is_jobs = class == TopicClass::Jobs;
    if let Some(key) = ["attempts_max", "unworked_jobs", "results", "answer_schema", "queue", "schedules"]
        .into_iter()
        .chain(super::pauses::KEYS)
        .find(|key| !is_jobs && document.has(key))
    {
        let problem = format!("{key} only applies to jobs topics; remove it, or name the topic {name}.jobs");
        return Err(document.failure(key, problem));
    }
    let exclusive = document.optional("exclusive", boolean)?.unwrap_or(false);
    if document.has("budget") && !exclusive {
        return Err(document.failure("budget", "only an exclusive queue has a budget; add `exclusive: true`"));
    }
    let artifacts_of = document.optional("artifacts_of", topic_name)?;
    let partitioner = document.optional("partitioner", str::parse::<wire::Partitioner>)?;
    let partitioner = partitioner.unwrap_or(wire::Partitioner::of_new_topic(artifacts_of.is_some()));
    let compaction = compaction(document)?;
    let retention_ms = match (compaction, &artifacts_of) {
        (Some(_), _) => 0,
        (None, Some(_)) => limits::ARTIFACT_RETENTION_MS_MIN,
        (None, None) => RETENTION_MS_DEFAULT,
    };
    let (attempts_max, results) = match is_jobs {
        true => (limits::ATTEMPT_COUNT_DEFAULT, results_topic_of(&name)),
        false => (0, String::new()),
    };
    let answer_schema = document.optional("answer_schema", |text| crate::schemas::read_definition(text.as_bytes()))?;
    let config = wire::TopicConfig {
        class: class.name().to_owned(),
        partitions: document.optional("partitions", positive)?.unwrap_or(0),
        replication: document.optional("replication", positive)?.unwrap_or(0),
        retention_ms: document.optional("retention", duration_ms)?.unwrap_or(retention_ms),
        retention_bytes: document.optional("retention_bytes", parse_size)?.unwrap_or(0),
        local_retention_ms: document.optional("local_retention", duration_ms)?.unwrap_or(0),
        local_retention_bytes: document.optional("local_retention_bytes", parse_size)?.unwrap_or(0),
        attempts_max: document.optional("attempts_max", positive)?.unwrap_or(attempts_max),
        results_topic: document.optional("results", topic_name)?.unwrap_or(results),
        artifacts_of: artifacts_of.unwrap_or_default(),
        keep_key_order: document.optional("keep_key_order", boolean)?.unwrap_or(false),
        compression: document.optional("compression", str::parse::<Compression>)?.map_or(0, Compression::number),
        partitioner: partitioner.into(),
        compaction,
        kafka_settings: kafka_settings(document)?,
        message_size_max: document.optional("max_message_size", parse_message_size)?.unwrap_or(0),
        answer_schema: answer_schema.unwrap_or_default(),
        exclusive,
        name,
        tenant: String::new(),
    };
    let keeps_unworked = document.optional("unworked_jobs", |text| one_of(text, &[("keep", true), ("drop", false)]))?;
    let budget = wire::Budget {
        runs: document.optional("budget.runs", parse_runs)?,
        microjoules: document.optional("budget.joules", parse_micros)?,
        microseconds: document.optional("budget.seconds", parse_seconds)?,
    };
    let queue = wire::QueueSettingsChange {
        concurrency: document.optional("queue.concurrency", parse_concurrency)?,
        rate: document.optional("queue.rate", parse_rate)?,
        key_concurrency: document.optional("queue.key_concurrency", parse_concurrency)?,
        key_rate: document.optional("queue.key_rate", parse_rate)?,
        fair: document.optional("queue.fair", boolean)?,
        large_payloads: document.optional("queue.large_payloads", boolean)?,
        require_silence: document.optional("queue.require_silence", boolean)?,
        require_idempotence: document.optional("queue.require_idempotence", boolean)?,
        job_ids: document.optional("queue.job_ids", parse_concurrency)?,
    };
    let schedule = |item: &Document| Ok((item.required("name", text)?, super::schedule::read(item)?));
    let schedules = document.schedules()?.iter().map(schedule).collect::<Result<_, Error>>()?;
    let schedules = document.has("schedules").then_some(schedules);
    let strict_retention = document.optional("strict_retention", boolean)?;
    let schemas = schemas(document, directory)?;
    Ok(Topic {
        config,
        strict_retention,
        keeps_unworked: keeps_unworked.unwrap_or(is_jobs),
        budget,
        queue,
        schedules,
        schemas,
    })
}

fn kafka_settings(document: &Document) -> Result<Vec<String>, Error> {
    let mut settings = kafka::Settings::default();
    for (name, value) in document.pairs("kafka") {
        let change = kafka::Change::Set(Some(value.as_str()));
        settings.change(&name, change).map_err(|problem| document.failure("kafka", problem))?;
    }
    Ok(settings.to_stored())
}

fn schemas(document: &Document, directory: &Path) -> Result<Option<Vec<(String, String)>>, Error> {
    let Some(items) = document.schemas() else { return Ok(None) };
    let mut schemas = Vec::new();
    for item in items {
        if schemas.iter().any(|(name, _)| *name == item.name) {
            return Err(document.failure("schemas", format!("schema {} is listed twice", item.name)));
        }
        let path = directory.join(&item.file);
        let file = File::open(&path).map_err(|error| format!("{error}; the path is relative to this file"));
        let schema = file.and_then(|file| crate::schemas::read(&item.name, file));
        let schema = schema.map_err(|problem| document.failure("schemas", format!("{}: {problem}", path.display())))?;
        schemas.push((schema.name, schema.definition));
    }
    Ok(Some(schemas))
}

fn compaction(document: &Document) -> Result<Option<wire::Compaction>, Error> {
    if document.optional("compact", boolean)? != Some(true) {
        return match ["compaction_delay", "compaction_lag", "tombstone_retention"]
            .into_iter()
            .find(|key| document.has(key))
        {
            Some(key) => Err(document.failure(key, format!("{key} needs `compact: true`"))),
            None => Ok(None),
        };
    }
    // On the wire 0 selects a default.
    let stated = |key| document.optional(key, duration_ms).map(|time_ms| time_ms.map_or(0, |it| it.max(1)));
    Ok(Some(wire::Compaction {
        delay_ms: stated("compaction_delay")?,
        tombstone_ms: stated("tombstone_retention")?,
        lag_ms: document.optional("compaction_lag", duration_ms)?.unwrap_or(0),
    }))
}

fn policy(document: &Document, directory: &Path) -> Result<wire::PolicyState, Error> {
    let module = |path: &str| {
        let path = directory.join(path);
        let mut module = Vec::new();
        let size_max = limits::POLICY_MODULE_SIZE_MAX;
        let read = File::open(&path).and_then(|file| file.take(size_max as u64 + 1).read_to_end(&mut module));
        read.map_err(|error| format!("cannot read {}: {error}; the path is relative to this file", path.display()))?;
        let packed = pack_module(&module).ok_or_else(|| format!("the module exceeds the limit of {size_max} bytes"))?;
        Ok((packed, digest(&SHA256, &module).as_ref().to_vec()))
    };
    let (module, hash) = document.required("module", module)?;
    let inputs = [("event", wire::PolicyInput::Event), ("payload", wire::PolicyInput::Payload)];
    Ok(wire::PolicyState {
        name: document.required("metadata.name", text)?,
        module,
        hash: hash.into(),
        entrypoint: document.optional("entrypoint", text)?.unwrap_or_default(),
        input: document.optional("input", |text| one_of(text, &inputs))?.unwrap_or_default().into(),
        ..Default::default()
    })
}

fn quota(document: &Document) -> Result<wire::Quota, Error> {
    if !document.has(".spec") {
        return Err(document.failure("", "\"spec\" is missing; write `spec: {}` for a quota without limits"));
    }
    let tenant = document.optional("metadata.name", text)?.unwrap_or_default();
    let mut quota = wire::Quota { tenant, ..Default::default() };
    for kind in QuotaKind::ALL {
        let key = quota_key(kind);
        let parse = |text: &str| match text {
            "none" | "unlimited" => Ok(None),
            _ if key.ends_with("_bytes") => parse_size(text).map(Some),
            _ => number(text).map(Some),
        };
        *kind.limit_mut(&mut quota) = document.optional(key, parse)?.flatten();
    }
    Ok(quota)
}

fn operator(document: &Document) -> Result<wire::OperatorVersion, Error> {
    let (operator_type, version) = document.required("metadata.name", |name| {
        let (operator_type, version) = name.split_once('@').ok_or("expected TYPE@VERSION, as in genesis@2")?;
        check_tenant("operator type", operator_type).map_err(|error| error.to_string())?;
        Ok((operator_type.to_owned(), version.to_owned()))
    })?;
    let stages = [wire::Stage::Prototype, wire::Stage::Staging, wire::Stage::Production].map(|it| (it.name(), it));
    Ok(wire::OperatorVersion {
        operator_type,
        version,
        stage: document.required("stage", |text| one_of(text, &stages))?.into(),
        slo: document.has("slo").then(|| slo(document)).transpose()?,
        load_test: document.has("load_test").then(|| load_test(document)).transpose()?,
        ..Default::default()
    })
}

fn slo(document: &Document) -> Result<wire::Slo, Error> {
    let success_ppm = document.required("slo.success", percentage)?;
    if !document.has("slo.latency") && !document.has("slo.latency_share") {
        return Ok(wire::Slo { success_ppm, ..Default::default() });
    }
    let latency_ms = document.required("slo.latency", |text| match duration_ms(text)? {
        0 => Err("the minimum is 1ms".to_owned()),
        latency_ms => Ok(latency_ms),
    })?;
    let latency_ppm = document.optional("slo.latency_share", percentage)?.unwrap_or(LATENCY_PPM_DEFAULT);
    Ok(wire::Slo { success_ppm, latency_ms, latency_ppm })
}

fn load_test(document: &Document) -> Result<wire::LoadTest, Error> {
    let time_ms = |text: &str| {
        let time = parse_time(text).map_err(|_| "expected a time such as 2031-05-01T12:00:00Z")?;
        Ok(time.duration_since(UNIX_EPOCH).map_or(0, millis))
    };
    let micros = |text: &str| parse_duration(text).map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    Ok(wire::LoadTest {
        topic: document.required("load_test.topic", text)?,
        cluster: document.optional("load_test.cluster", text)?.unwrap_or_default(),
        time_ms: document.required("load_test.time", time_ms)?,
        replayed: document.required("load_test.replayed", boolean)?,
        job_count: document.required("load_test.jobs", number)?,
        failed_count: document.required("load_test.failed", number)?,
        handover_count: document.optional("load_test.handovers", number)?.unwrap_or(0),
        duration_ms: document.required("load_test.duration", duration_ms)?,
        worker_count: document.required("load_test.workers", number)?,
        latency_p50_us: document.required("load_test.latency_p50", micros)?,
        latency_p99_us: document.required("load_test.latency_p99", micros)?,
        latency_max_us: document.required("load_test.latency_max", micros)?,
    })
}

fn binding(document: &Document, pattern: String) -> Result<wire::PolicyBinding, Error> {
    let listed = document.required("policy", text)?;
    let mut names: Vec<String> = Vec::new();
    for name in listed.split(',').map(str::trim) {
        if names.iter().any(|known| known == name) {
            return Err(document.failure("policy", format!("policy {name:?} is listed twice")));
        }
        names.push(name.to_owned());
    }
    let mode = match document.optional("override", boolean)? {
        Some(true) => wire::BindingMode::Override,
        Some(false) => wire::BindingMode::Add,
        None => wire::BindingMode::Unspecified,
    };
    Ok(wire::PolicyBinding {
        pattern,
        policy: names.remove(0),
        later_policies: names,
        shadow: document.optional("shadow", boolean)?.unwrap_or(false),
        mode: mode.into(),
        ..Default::default()
    })
}

pub fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn number<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let number: u64 = text.replace('_', "").parse().map_err(|_| "expected a whole number, such as 1000")?;
    T::try_from(number).map_err(|_| "the number is too large".to_owned())
}

pub fn boolean(text: &str) -> Result<bool, String> {
    match &*text.to_lowercase() {
        "true" | "yes" | "on" => Ok(true),
        "false" | "no" | "off" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

pub fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration(text).map(millis)
}

/// In parts per million. The sign is required, because `0.99` could mean 99% or 0.99%.
fn percentage(text: &str) -> Result<u32, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim_end().parse::<f64>().ok());
    let ppm = percent.map(|percent| (percent * 1e4).round()).filter(|ppm| (1.0..1e6).contains(ppm));
    ppm.map(|ppm| ppm as u32).ok_or_else(|| "expected a percentage above 0% and below 100%, such as 99.9%".to_owned())
}
