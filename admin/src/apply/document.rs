//! The keys and values of one YAML document, with their locations. Values stay text, so `1.10` is not read as `1.1`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_saphyr::Spanned;

use super::objects::Kind;
use crate::Error;
use crate::circuit::manifest::{API_VERSION, location, next_text, options, parse_error, unknown};
use crate::circuit::source::{Location, Source};

/// The keys of each kind of document, by the key that contains them.
fn keys(kind: Kind, section: &str) -> Vec<&'static str> {
    let keys: &[&str] = match (kind, section) {
        (_, "") => &["apiVersion", "kind", "metadata", "spec"],
        (_, "metadata") => &["name"],
        (Kind::Topic, "spec") => &[
            "class",
            "partitions",
            "replication",
            "retention",
            "retention_bytes",
            "strict_retention",
            "local_retention",
            "local_retention_bytes",
            "keep_key_order",
            "partitioner",
            "compression",
            "max_message_size",
            "compact",
            "compaction_delay",
            "compaction_lag",
            "tombstone_retention",
            "attempts_max",
            "unworked_jobs",
            "results",
            "exclusive",
            "answer_schema",
            "artifacts_of",
            "budget",
            "queue",
            "start_paused",
            "start_paused_groups",
            "schedules",
            "schemas",
            "kafka",
        ],
        (Kind::Topic, "queue") => &[
            "concurrency",
            "rate",
            "key_concurrency",
            "key_rate",
            "fair",
            "large_payloads",
            "require_silence",
            "require_idempotence",
            "job_ids",
        ],
        (Kind::Schedule, "spec") => return super::schedule::keys(),
        (Kind::Topic, "budget") => &["runs", "joules", "seconds"],
        (Kind::Policy, "spec") => &["module", "entrypoint", "input"],
        (Kind::Binding, "spec") => &["policy", "shadow", "override"],
        (Kind::Quota, "spec") => &[
            "partitions",
            "stored_bytes",
            "publish_events",
            "publish_bytes",
            "connections",
            "running_jobs",
            "circuits",
            "policies",
        ],
        (Kind::Operator, "spec") => &["stage", "slo", "load_test"],
        (Kind::Operator, "slo") => &["success", "latency", "latency_share"],
        (Kind::Operator, "load_test") => &[
            "topic",
            "cluster",
            "time",
            "replayed",
            "jobs",
            "failed",
            "handovers",
            "duration",
            "workers",
            "latency_p50",
            "latency_p99",
            "latency_max",
        ],
        _ => &[],
    };
    keys.to_vec()
}

/// The keys that contain others. The first is the document itself.
const SECTIONS: [&str; 7] = ["", "metadata", "spec", "budget", "queue", "slo", "load_test"];

#[derive(Clone, Debug)]
struct Entry {
    section: String,
    key: Spanned<String>,
    /// Absent for a section, and for a key that no kind has.
    value: Option<Spanned<String>>,
    /// The value of `schedules`.
    items: Vec<Entries>,
    /// The value of `schemas`.
    schemas: Vec<SchemaFile>,
    /// The value of `headers` or `kafka`.
    pairs: BTreeMap<String, String>,
}

/// An item of a topic's `schemas`.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaFile {
    pub name: String,
    /// Relative to the manifest.
    pub file: String,
}

/// The entries of a mapping, and of the sections in it.
#[derive(Clone, Debug)]
struct Entries(Vec<Entry>);

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fields")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let name = key.value.clone();
            let is_known = |kind| SECTIONS.iter().any(|section| keys(kind, section).contains(&&*name));
            let mut value = None;
            let mut inner = Vec::new();
            let mut items = Vec::new();
            let mut pairs = BTreeMap::new();
            let mut schemas = Vec::new();
            if SECTIONS[1..].contains(&&*name) {
                inner = map.next_value::<Option<Self>>()?.map_or_else(Vec::new, |entries| entries.0);
            } else if name == "schedules" {
                // An empty list lets `--prune` delete schedules, so it has to be explicit.
                let problem = || A::Error::custom("schedules has no value; write `schedules: []` for none");
                items = map.next_value::<Option<_>>()?.ok_or_else(problem)?;
            } else if name == "schemas" {
                let problem = || A::Error::custom("schemas has no value; write `schemas: []` for none");
                schemas = map.next_value::<Option<_>>()?.ok_or_else(problem)?;
            } else if name == "headers" || name == "kafka" {
                pairs = map.next_value()?;
            } else if Kind::ALL.into_iter().chain([Kind::Schedule]).any(is_known) {
                value = Some(next_text(&mut map, &name)?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
            inner.iter_mut().filter(|entry| entry.section.is_empty()).for_each(|entry| entry.section.clone_from(&name));
            self.0.push(Entry { section: String::new(), key, value, items, schemas, pairs });
            self.0.extend(inner);
        }
        Ok(self)
    }
}

/// A document of a known kind. A path is a key of `spec`, or `SECTION.KEY`.
#[derive(Debug)]
pub struct Document {
    pub kind: Kind,
    pub source: Arc<Source>,
    entries: Vec<Entry>,
}

impl Document {
    /// Parses a document, and checks its keys unless it is a circuit.
    ///
    /// # Errors
    /// The first error, with its location.
    pub fn parse(source: Source) -> Result<Self, Error> {
        let Entries(entries) = serde_saphyr::from_str_with_options(&source.text, options())
            .map_err(|error| parse_error(&source, &error, "manifest"))?;
        let mut document = Self { kind: Kind::Topic, source: source.into(), entries };
        if !document.has(".apiVersion") && !document.has(".kind") {
            let problem = format!(
                "not a manifest, which starts with `apiVersion: {API_VERSION}`; move other YAML files out of the directory"
            );
            return Err(document.failure("", problem));
        }
        document.check_keys(|entry| entry.section.is_empty())?;
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::ShadowBinding);
        let kinds: Vec<_> = kinds.map(|kind| (kind.manifest_name(), kind)).collect();
        document.kind = document.required(".kind", |text| one_of(text, &kinds))?;
        document.required(".apiVersion", |text| one_of(text, &[(API_VERSION, ())]))?;
        document.check_keys(|_| document.kind != Kind::Circuit)?;
        Ok(document)
    }

    fn check_keys(&self, is_checked: impl Fn(&Entry) -> bool) -> Result<(), Error> {
        for entry in self.entries.iter().filter(|entry| is_checked(entry)) {
            let expected = keys(self.kind, &entry.section);
            if !expected.contains(&&*entry.key.value) {
                return Err(self.source.failure(location(&entry.key), unknown(&entry.key.value, &expected)));
            }
        }
        Ok(())
    }

    fn entry(&self, path: &str) -> Option<&Entry> {
        let (section, key) = path.split_once('.').unwrap_or(("spec", path));
        self.entries.iter().find(|entry| entry.section == section && entry.key.value == key)
    }

    /// The schedules of a topic, each as the `spec` of a document.
    ///
    /// # Errors
    /// One has an unknown key.
    pub fn schedules(&self) -> Result<Vec<Self>, Error> {
        let document = |Entries(mut entries)| {
            entries.iter_mut().for_each(|entry| entry.section = "spec".to_owned());
            let document = Self { kind: Kind::Schedule, source: self.source.clone(), entries };
            document.check_keys(|_| true).map(|()| document)
        };
        self.entry("schedules").into_iter().flat_map(|entry| entry.items.clone()).map(document).collect()
    }

    pub fn schemas(&self) -> Option<&[SchemaFile]> {
        self.entry("schemas").map(|entry| &*entry.schemas)
    }

    pub fn pairs(&self, key: &str) -> BTreeMap<String, String> {
        self.entry(key).map(|entry| entry.pairs.clone()).unwrap_or_default()
    }

    /// A value with its surrounding whitespace; empty if it is omitted.
    pub fn verbatim(&self, path: &str) -> String {
        self.entry(path).and_then(|entry| entry.value.clone()).map(|text| text.value).unwrap_or_default()
    }

    pub fn has(&self, path: &str) -> bool {
        self.entry(path).is_some()
    }

    /// Where the value is. An omitted one is located at its section, or else at the name of the object.
    pub fn location(&self, path: &str) -> Location {
        let section = path.split_once('.').map_or("", |(section, _)| section);
        let entry = [path, section, "metadata.name"].into_iter().find_map(|path| self.entry(path));
        let entry = entry.or(self.entries.first());
        entry.map_or(Location { line: 1, column: 1 }, |entry| location(entry.value.as_ref().unwrap_or(&entry.key)))
    }

    pub fn failure(&self, path: &str, problem: impl fmt::Display) -> Error {
        self.source.failure(self.location(path), problem)
    }

    /// # Errors
    /// The value is empty, or `parse` rejects it.
    pub fn optional<T>(&self, path: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, Error> {
        let Some(value) = self.entry(path).and_then(|entry| entry.value.as_ref()) else { return Ok(None) };
        let parsed = match value.value.trim() {
            "" => Err("the value is empty; provide one or remove the line".to_owned()),
            text => parse(text).map_err(|problem| match problem.contains(&format!("{text:?}")) {
                true => problem,
                false => format!("{text:?}: {problem}"),
            }),
        };
        parsed.map(Some).map_err(|problem| self.failure(path, format!("{}: {problem}", path.trim_start_matches('.'))))
    }

    /// # Errors
    /// As [`Self::optional`], or the key is missing.
    pub fn required<T>(&self, path: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, Error> {
        let missing = || match path.split_once('.').unwrap_or(("spec", path)) {
            ("", key) => self.failure(path, format!("{key:?} is missing; add it")),
            (_, key) if self.kind == Kind::Schedule => self.failure(path, format!("a schedule needs a {key:?}")),
            (section, key) => self.failure(path, format!("{key:?} is missing; add it to {section:?}")),
        };
        self.optional(path, parse)?.ok_or_else(missing)
    }
}

/// # Errors
/// `text` is none of the choices.
pub fn one_of<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let names = || choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    let found = choices.iter().find(|(name, _)| *name == text);
    found.map(|(_, value)| *value).ok_or_else(|| format!("expected one of {}", names()))
}
