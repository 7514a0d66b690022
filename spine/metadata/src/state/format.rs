//! The cluster's format version, which gates the features it may use and the data it may store. It only increases.
//!
//! A binary that does not support the command raising the format stops its metadata replica at that entry, and refuses
//! to restart on that data. So data in a newer format is never read by a binary that would silently ignore it.

use arqon_proto::{AUDIT_TOPIC, CONSUMER_TOPIC, FORMAT_MIN, Feature, SYSTEM_TENANT, TopicClass, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use bytes::Bytes;

use super::MetadataState;

/// Number of partitions that coordinate consumer groups. Changing it would map groups to other partitions, so only a
/// new cluster may use a different value.
const CONSUMER_PARTITION_COUNT: u32 = 4;
const CONSUMER_REPLICATION: u32 = 3;
/// Log retention of each of those partitions, in bytes. Trimmed entries are covered by the partition state.
const CONSUMER_RETENTION_SIZE: u64 = 64 << 20;
const AUDIT_REPLICATION: u32 = 3;
/// Audit records are kept for 400 days, or up to this many bytes.
const AUDIT_RETENTION_MS: u64 = 400 * 24 * 3_600_000;
const AUDIT_RETENTION_SIZE: u64 = 2 << 30;

impl MetadataState {
    /// The cluster's format version.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.format.max(1)
    }

    /// Whether the format allows this version to serve clients. A new or older cluster raises it by itself.
    #[must_use]
    pub fn may_serve(&self) -> bool {
        self.format() >= FORMAT_MIN
    }

    /// A rejected command is in the log too, and must be rejected again whenever that log is applied.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED while the cluster's format is an older one.
    pub fn require_feature(&self, feature: Feature) -> Result<(), Error> {
        if self.format() >= feature.format() {
            return Ok(());
        }
        let message = "the cluster upgrade is not finished; run `arqon cluster finish-upgrade` once all nodes run this \
             version";
        Err(error(ErrorKind::UpgradeUnfinished, message))
    }

    /// Whether a new cluster has yet to choose its format. It gets its first lease key after that.
    pub(crate) fn is_bootstrapping(&self) -> bool {
        self.nodes.is_empty() || (self.format() == 1 && self.lease_keys.is_empty())
    }

    /// Whether any topic other than the internal ones was ever created.
    #[must_use]
    pub(crate) fn had_topics(&self) -> bool {
        // Ids start at 1, and internal topics are never deleted.
        self.next_topic > 1 + self.topics_of(SYSTEM_TENANT).count() as u64
    }

    pub(super) fn raise_format(&mut self, format: u32) -> Result<(), Error> {
        if self.nodes.is_empty() {
            return Err(error(ErrorKind::Overloaded, "the cluster is not bootstrapped yet"));
        }
        if format <= self.format() {
            return Err(invalid("format", format!("the cluster already has format {}", self.format())));
        }
        if self.format() < Feature::TopicIds.format() && format >= Feature::TopicIds.format() {
            self.identified_from = self.next_topic;
        }
        let is_first_with_consumers =
            self.format() < Feature::ConsumerGroups.format() && format >= Feature::ConsumerGroups.format();
        let is_first_with_audit = self.format() < Feature::Audit.format() && format >= Feature::Audit.format();
        self.format = format;
        if is_first_with_consumers {
            let consumers = wire::TopicConfig {
                tenant: SYSTEM_TENANT.to_owned(),
                name: CONSUMER_TOPIC.to_owned(),
                class: TopicClass::System.name().to_owned(),
                partitions: CONSUMER_PARTITION_COUNT,
                replication: CONSUMER_REPLICATION,
                retention_bytes: CONSUMER_RETENTION_SIZE,
                ..Default::default()
            };
            self.place(consumers, &Bytes::new());
        }
        if is_first_with_audit {
            let audit = wire::TopicConfig {
                tenant: SYSTEM_TENANT.to_owned(),
                name: AUDIT_TOPIC.to_owned(),
                class: TopicClass::System.name().to_owned(),
                partitions: 1,
                replication: AUDIT_REPLICATION,
                retention_ms: AUDIT_RETENTION_MS,
                retention_bytes: AUDIT_RETENTION_SIZE,
                ..Default::default()
            };
            self.place(audit, &Bytes::new());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::metadata_command::Command;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn create(state: &mut MetadataState, name: &str, request: &'static [u8]) {
        let config = wire::TopicConfig {
            tenant: "acme".to_owned(),
            name: name.to_owned(),
            retention_ms: 1,
            ..Default::default()
        };
        let command = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::from_static(request) };
        run(state, Command::CreateTopic(command)).unwrap();
    }

    #[test]
    fn only_topics_created_after_the_upgrade_are_identified_by_id() {
        let mut state = MetadataState::default();
        let raise =
            |state: &mut MetadataState, format| run(state, Command::RaiseFormat(wire::RaiseFormatCommand { format }));
        raise(&mut state, 2).unwrap_err();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        create(&mut state, "old.jobs", b"0123456789abcdef");
        raise(&mut state, 2).unwrap();
        raise(&mut state, 2).unwrap_err();
        create(&mut state, "new.jobs", b"0123456789abcdef");
        let again = MetadataState::decode(&state.encode()).unwrap();
        assert_eq!(again, state);
        for (name, is_new) in [("old.jobs", false), ("old.results", false), ("new.jobs", true), ("new.results", true)] {
            let topic = again.topic("acme", name).unwrap();
            assert_eq!(topic.is_identified, is_new, "{name}");
            assert_eq!(topic.keeps_unworked, is_new && name.ends_with("jobs"), "{name}");
        }
        let uuids: std::collections::HashSet<_> = again.topics().map(|topic| topic.uuid()).collect();
        assert_eq!(uuids.len(), again.topics().count());
    }
}
