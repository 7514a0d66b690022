//! The objects that files declare and a tenant has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use arqon_proto::{QUARANTINE_TOPIC, QuotaKind, TopicClass, VERDICTS_TOPIC, wire};

pub use crate::settings::TopicSettings as Topic;

/// The default retention of a topic, as in `arqon topic create`.
pub const RETENTION_MS_DEFAULT: u64 = arqon_proto::limits::RETENTION_MS_DEFAULT;
/// The topics that the bus creates for a tenant as a whole.
pub const TENANT_TOPICS: [&str; 2] = [VERDICTS_TOPIC, QUARANTINE_TOPIC];

/// The type of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Quota,
    Policy,
    Binding,
    /// A binding with `shadow: true`. A pattern can have one binding of each kind.
    ShadowBinding,
    Topic,
    Circuit,
    Operator,
    /// Declared in the document of its topic.
    Schedule,
}

impl Kind {
    /// The kinds that have documents of their own.
    pub const ALL: [Self; 7] =
        [Self::Quota, Self::Policy, Self::Binding, Self::ShadowBinding, Self::Topic, Self::Circuit, Self::Operator];

    /// The value of `kind` in a file.
    pub fn manifest_name(self) -> &'static str {
        match self {
            Self::Quota => "Quota",
            Self::Policy => "Policy",
            Self::Binding | Self::ShadowBinding => "PolicyBinding",
            Self::Topic | Self::Schedule => "Topic",
            Self::Circuit => "Circuit",
            Self::Operator => "OperatorVersion",
        }
    }

    /// The name in plans and in `--only`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Policy => "policy",
            Self::Binding => "binding",
            Self::ShadowBinding => "shadow-binding",
            Self::Topic => "topic",
            Self::Circuit => "circuit",
            Self::Operator => "operator",
            Self::Schedule => "schedule",
        }
    }
}

/// Identifies an object within its tenant. The quota has an empty name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub kind: Kind,
    pub name: String,
}

impl Id {
    pub fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }

    pub fn of_binding(binding: &wire::PolicyBinding) -> Self {
        Self::new(if binding.shadow { Kind::ShadowBinding } else { Kind::Binding }, &binding.pattern)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.name {
            "" => f.write_str(self.kind.word()),
            name => write!(f, "{} {name}", self.kind.word()),
        }
    }
}

/// Objects by name. The module of a policy is compressed.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    pub quota: Option<wire::Quota>,
    pub policies: BTreeMap<String, wire::PolicyState>,
    pub bindings: BTreeMap<Id, wire::PolicyBinding>,
    pub topics: BTreeMap<String, Topic>,
    /// Only in files: the groups that start paused, by queue. An empty name means all.
    pub paused_groups: BTreeMap<String, BTreeSet<String>>,
    pub circuits: BTreeMap<String, wire::Circuit>,
    /// By `TYPE@VERSION`.
    pub operators: BTreeMap<String, wire::OperatorVersion>,
}

impl Objects {
    pub fn ids(&self) -> BTreeSet<Id> {
        let mut ids: BTreeSet<Id> = self.bindings.keys().cloned().collect();
        ids.extend(self.quota.iter().map(|_| Id::new(Kind::Quota, "")));
        ids.extend(self.policies.keys().map(|name| Id::new(Kind::Policy, name)));
        ids.extend(self.topics.keys().map(|name| Id::new(Kind::Topic, name)));
        ids.extend(self.circuits.keys().map(|name| Id::new(Kind::Circuit, name)));
        ids.extend(self.operators.keys().map(|name| Id::new(Kind::Operator, name)));
        ids
    }

    /// The topics that the bus creates from the settings of a jobs topic, each with the jobs topics that use it.
    /// `existing` says which replay topics there are.
    pub fn companions(&self, existing: &Self) -> BTreeMap<String, Vec<&Topic>> {
        let mut companions = BTreeMap::<_, Vec<_>>::new();
        for topic in self.topics.values().filter(|topic| is(&topic.config, TopicClass::Jobs)) {
            let name = &topic.config.name;
            let mut names = vec![topic.config.results_topic.clone(), format!("{name}.dead")];
            let manifests = format!("{}.replays", name.strip_suffix(".jobs").unwrap_or(name));
            let results = format!("{manifests}.results");
            // A replay creates both topics. If only `X.replays` exists, it is an unrelated topic of the user's.
            if existing.topics.get(&results).is_some_and(|topic| is(&topic.config, TopicClass::Results)) {
                names.extend([manifests, results]);
            }
            names.into_iter().for_each(|name| companions.entry(name).or_default().push(topic));
        }
        companions
    }

    /// Whether the bus creates this topic for the tenant, or for the failed events of one of these circuits.
    pub fn implies(&self, topic: &str) -> bool {
        TENANT_TOPICS.contains(&topic) || topic.strip_suffix(".failed").is_some_and(|it| self.circuits.contains_key(it))
    }
}

pub fn is(config: &wire::TopicConfig, class: TopicClass) -> bool {
    config.class == class.name()
}

pub fn retention(config: &wire::TopicConfig) -> (u64, u64) {
    (config.retention_ms, config.retention_bytes)
}

pub fn local_retention(config: &wire::TopicConfig) -> (u64, u64) {
    (config.local_retention_ms, config.local_retention_bytes)
}

/// The key of a limit in files, which is its flag in `arqon quota set`.
pub fn quota_key(kind: QuotaKind) -> &'static str {
    kind.name().trim_end_matches("_per_second")
}
