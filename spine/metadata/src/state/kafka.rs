//! The stored Kafka settings of topics, and the names that are not created on first use.

use std::{collections::BTreeSet, sync::Arc};

use arqon_proto::limits::KAFKA_SETTING_COUNT_MAX;
use arqon_proto::{Feature, check_tenant, check_topic, limits, wire};
use arqon_spine_core::error::{Error, invalid};

use super::MetadataState;

/// The field of the error for a change that was computed from outdated Kafka settings.
pub const KAFKA_SETTINGS_CONFLICT: &str = "kafka_settings.expected";

/// Replaces the Kafka settings. A repeated command succeeds again.
pub(super) fn change_settings(config: &mut wire::TopicConfig, change: &wire::KafkaSettingsChange) -> Result<(), Error> {
    if config.kafka_settings != change.expected && config.kafka_settings != change.settings {
        let problem = format!("the Kafka settings of topic {:?} were changed in the meantime; retry", config.name);
        return Err(invalid(KAFKA_SETTINGS_CONFLICT, problem));
    }
    config.kafka_settings.clone_from(&change.settings);
    Ok(())
}

impl MetadataState {
    /// Only bounds them. Readers ignore invalid entries, so a later version can add names without a new format.
    pub(super) fn check_kafka_settings(&self, config: &wire::TopicConfig) -> Result<(), Error> {
        let count = config.kafka_settings.len();
        let size: usize = config.kafka_settings.iter().map(String::len).sum();
        if count > KAFKA_SETTING_COUNT_MAX || size > limits::KAFKA_SETTINGS_SIZE_MAX {
            let problem = format!(
                "{count} Kafka settings take {size} bytes, the limits are {KAFKA_SETTING_COUNT_MAX} and {} bytes; remove some",
                limits::KAFKA_SETTINGS_SIZE_MAX
            );
            return Err(invalid("kafka_settings", problem));
        }
        if count == 0 { Ok(()) } else { self.require_feature(Feature::KafkaSettings) }
    }

    /// The names that only an explicit request may create, oldest first.
    pub fn reserved_topics(&self, tenant: &str) -> &[String] {
        self.reserved_topics.get(tenant).map(|reserved| reserved.names.as_slice()).unwrap_or_default()
    }

    pub(super) fn reserve_topics(&mut self, command: wire::ReservedTopics) -> Result<(), Error> {
        self.require_feature(Feature::KafkaSettings)?;
        check_tenant("tenant", &command.tenant)?;
        command.names.iter().try_for_each(|name| check_topic(name))?;
        self.update_reserved_topics(&command.tenant, &command.names);
        Ok(())
    }

    /// Adds names, and releases those of existing topics.
    pub(super) fn update_reserved_topics(&mut self, tenant: &str, added: &[String]) {
        let mut seen = BTreeSet::new();
        let all = self.reserved_topics(tenant).iter().chain(added);
        let mut names: Vec<_> = all.filter(|name| self.topic(tenant, name).is_none()).cloned().collect();
        names.retain(|name| seen.insert(name.clone()));
        names.drain(..names.len().saturating_sub(limits::RESERVED_TOPIC_COUNT_MAX));
        if names.is_empty() {
            self.reserved_topics.remove(tenant);
        } else {
            let reserved = wire::ReservedTopics { tenant: tenant.to_owned(), names };
            self.reserved_topics.insert(tenant.to_owned(), Arc::new(reserved));
        }
    }
}
