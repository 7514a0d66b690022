//! Preserves the timestamps of a topic that has, or once had, Kafka's `LogAppendTime`.

use arqon_proto::{Record, RecordLimit, wire};
use prost::Message;

use crate::{Control, Error};

/// Replaces `LogAppendTime`, which would give every record the time of the restore. Returns the change that undoes this.
pub(super) fn defer_append_time(config: &mut wire::TopicConfig) -> Option<wire::KafkaSettingsChange> {
    let settings = config.kafka_settings.clone();
    let entry = config.kafka_settings.iter_mut().find(|entry| *entry == "message.timestamp.type=LogAppendTime")?;
    "message.timestamp.type=CreateTime".clone_into(entry);
    Some(wire::KafkaSettingsChange { expected: config.kafka_settings.clone(), settings })
}

/// Applies the deferred change, unless the topic already existed with other settings.
pub(super) async fn enable_append_time(
    control: &mut Control,
    topic: &wire::TopicDescription,
    change: Option<wire::KafkaSettingsChange>,
) -> Result<(), Error> {
    let kafka_settings = change.filter(|change| change.expected == topic.kafka_settings);
    if kafka_settings.is_some() {
        let request = control.request(wire::AlterTopicRequest {
            topic: topic.topic.clone(),
            kafka_settings,
            ..Default::default()
        });
        control.client().alter_topic(request).await?;
    }
    Ok(())
}

/// Stores `time_ms` as the record's own timestamp, if the record has room for it.
pub(super) fn set_timestamp(record: &mut Record, time_ms: i64) {
    let Ok(mut extension) = wire::RecordExtension::decode(&record.extension[..]) else { return };
    extension.create_time_ms = Some(time_ms);
    let limit = RecordLimit::of_stored(&record.parts());
    let original = std::mem::replace(&mut record.extension, extension.encode_to_vec().into());
    if record.parts().check_within(limit).is_err() {
        record.extension = original;
    }
}
