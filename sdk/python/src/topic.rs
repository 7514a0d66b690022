//! A topic, as a server describes it.

use arqon_sdk::wire::TopicDescription;
use pyo3::prelude::*;

#[pyclass(frozen, get_all, module = "arqonbus._core")]
pub struct Topic {
    name: String,
    topic_class: String,
    partition_count: usize,
    replication: u32,
    results_topic: String,
    attempts_max: u32,
    exclusive: bool,
    format: u32,
}

impl From<TopicDescription> for Topic {
    fn from(description: TopicDescription) -> Self {
        Self {
            name: description.topic,
            topic_class: description.class,
            partition_count: description.partitions.len(),
            replication: description.replication,
            results_topic: description.results_topic,
            attempts_max: description.attempts_max,
            exclusive: description.exclusive,
            format: description.format,
        }
    }
}

#[pymethods]
impl Topic {
    fn __repr__(&self) -> String {
        format!("Topic({:?}, partition_count={}, replication={})", self.name, self.partition_count, self.replication)
    }
}
