//! The live workers of apps, and the versions and queues that they have registered.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::provenance::REPLAY_UNSAFE_CAPABILITY;
use arqon_proto::wire::{AppVersion, OperatorRegistration, Promotion};
use arqon_spine_core::operators::Operators;

/// The live workers of one app.
#[derive(Default)]
pub struct AppWorkers(Vec<OperatorRegistration>);

impl AppWorkers {
    /// By the name of the app.
    pub fn of_tenant(operators: &Operators, tenant: &str) -> BTreeMap<String, Self> {
        let mut by_app = BTreeMap::<String, Self>::new();
        let live = operators.list(tenant).into_iter().filter(|it| it.live).filter_map(|it| it.registration);
        for worker in live.filter(|worker| !worker.app.is_empty()) {
            by_app.entry(worker.app.clone()).or_default().0.push(worker);
        }
        by_app
    }

    pub fn of(operators: &Operators, tenant: &str, app: &str) -> Self {
        Self::of_tenant(operators, tenant).remove(app).unwrap_or_default()
    }

    pub fn versions(&self) -> BTreeSet<&str> {
        self.0.iter().map(|worker| worker.version.as_str()).collect()
    }

    /// A version as its workers have registered it, with one queue for each topic and operator type.
    pub fn version(&self, version: &str) -> AppVersion {
        let mut groups = BTreeMap::<[&str; 3], BTreeSet<String>>::new();
        for worker in self.0.iter().filter(|worker| worker.version == version) {
            for queue in &worker.app_queues {
                let key = [&queue.topic, &worker.operator_type, &worker.app].map(String::as_str);
                groups.entry(key).or_default().insert(queue.group.clone());
            }
        }
        let queues = groups.into_iter().map(|(key, groups)| {
            let [topic, operator_type, app] = key.map(str::to_owned);
            let groups = groups.into_iter().collect();
            Promotion { topic, operator_type, version: version.to_owned(), app, groups, ..Default::default() }
        });
        AppVersion { version: version.to_owned(), queues: queues.collect(), ..Default::default() }
    }

    /// The queues that the code of a version knows, including those whose workers have not registered.
    pub fn declared_topics(&self, version: &str) -> Vec<String> {
        let workers = self.0.iter().filter(|worker| worker.version == version);
        let topics = BTreeSet::from_iter(workers.flat_map(|worker| worker.app_topics.split_terminator(',')));
        topics.into_iter().map(str::to_owned).collect()
    }

    /// Whether the task that serves a queue of a version sets this option in its code.
    pub fn declares(&self, queue: &Promotion, option: &str) -> bool {
        self.serving(queue).any(|worker| worker.task_options.iter().any(|name| name == option))
    }

    /// Whether the task that serves a queue of a version refuses replays without effects.
    pub fn is_replay_unsafe(&self, queue: &Promotion) -> bool {
        self.serving(queue).any(|worker| worker.capabilities.iter().any(|name| name == REPLAY_UNSAFE_CAPABILITY))
    }

    /// The processes of a version that serve one of its queues.
    pub fn count(&self, queue: &Promotion) -> u32 {
        self.serving(queue).count() as u32
    }

    fn serving(&self, queue: &Promotion) -> impl Iterator<Item = &OperatorRegistration> {
        let of_version =
            self.0.iter().filter(|it| it.version == queue.version && it.operator_type == queue.operator_type);
        of_version.filter(|it| it.app_queues.iter().any(|own| own.topic == queue.topic))
    }
}
