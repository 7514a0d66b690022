//! Topics and their consumer groups.

use arqon_admin::{Point, parse_point};
use arqon_proto::wire::{self, reset_consumer_group_request::To};
use serde_json::{Value, json};

use crate::call::{Call, control};
use crate::error::Error;
use crate::protobuf::to_json;

pub(super) async fn all(call: &Call) -> Result<Vec<wire::TopicDescription>, Error> {
    let mut topics = control!(call, list_topics, wire::ListTopicsRequest {}).await?.topics;
    topics.sort_by(|one, other| one.topic.cmp(&other.topic));
    Ok(topics)
}

pub(super) async fn status(call: &Call, topic: &str) -> Result<wire::TopicStatus, Error> {
    control!(call, describe_topic, wire::DescribeTopic { topic: topic.to_owned() }).await
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let row = |topic: &wire::TopicDescription| {
        json!({
            "topic": topic.topic,
            "class": if topic.artifacts_of.is_empty() { &topic.class } else { "artifacts" },
            "partition_count": topic.partitions.len(),
            "exclusive": topic.exclusive,
            "has_questions": topic.has_questions(),
        })
    };
    Ok(json!({ "topics": Vec::from_iter(all(&call).await?.iter().map(row)) }))
}

pub(super) async fn describe(call: Call) -> Result<Value, Error> {
    Ok(to_json(&status(&call, call.required("topic")?).await?))
}

pub(super) async fn groups(call: Call) -> Result<Value, Error> {
    let request = wire::ListConsumerGroupsRequest { topic: call.text("topic"), group: String::new() };
    Ok(to_json(&control!(call, list_consumer_groups, request).await?))
}

pub(super) async fn reset_group(call: Call) -> Result<Value, Error> {
    call.required("to")?;
    let to = call.parse("to", |text| match text.trim() {
        "earliest" => Ok(To::Earliest(true)),
        "latest" => Ok(To::Latest(true)),
        point => parse_point(point).map(|point| match point {
            Point::Offset(offset) => To::Offset(offset),
            Point::Time(time_ms) => To::TimeMs(time_ms),
        }),
    })?;
    let topic = call.text("topic");
    let group = call.text("group");
    let partition = call.partition()?;
    let request = wire::ResetConsumerGroupRequest { topic, group, partition, to };
    Ok(to_json(&control!(call, reset_consumer_group, request).await?))
}
