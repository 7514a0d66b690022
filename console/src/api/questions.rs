//! Questions: jobs that no worker runs, and that a client answers.

use arqon_proto::wire;
use serde_json::{Value, json};

use super::{documents, jobs, selection};
use crate::call::Call;
use crate::error::Error;

/// `null` unless the queue has questions.
pub(super) fn answer_schema(topic: &wire::TopicDescription) -> Value {
    serde_json::from_str(&topic.answer_schema).unwrap_or_default()
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let topic = call.required("topic")?;
    let page = call.client().open_questions(topic, selection::limit(&call)?, call.get("cursor")).await?;
    let questions = page.questions.iter().map(|(job, input)| {
        json!({
            "position": format!("{topic}/{}/{}", job.partition, job.offset),
            "job_id": documents::optional(&job.job_id),
            "time_ms": documents::int64(job.time_ms),
            "input": documents::event(input),
        })
    });
    let answer_schema = answer_schema(&call.client().describe_topic(topic).await?);
    Ok(json!({ "questions": Vec::from_iter(questions), "answer_schema": answer_schema, "cursor": page.cursor }))
}

pub(super) async fn answer(call: Call) -> Result<Value, Error> {
    Ok(json!({ "answered_by": jobs::named(&call)?.answer(call.body.clone()).await? }))
}
