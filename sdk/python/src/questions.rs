//! Queues of questions.

use arqon_sdk::TopicOptions;
use pyo3::prelude::*;

use crate::{client::Client, event::Event, pending::Pending};

const PAGE_COUNT: u32 = 1_000;

#[pyfunction]
pub fn create_question_queue(client: &Client, topic: String, partitions: u32, schema: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let options = TopicOptions { partitions, ..Default::default() };
    Ok(Pending::new(async move { client.create_question_queue(&topic, options, &schema).await.map(drop) }))
}

#[pyfunction]
pub fn set_answer_schema(client: &Client, topic: String, schema: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { client.set_answer_schema(&topic, &schema).await }))
}

#[pyfunction]
pub fn open_questions(client: &Client, topic: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let mut page = client.open_questions(&topic, PAGE_COUNT, None).await?;
        let mut questions = page.questions;
        while let Some(cursor) = page.cursor {
            page = client.open_questions(&topic, PAGE_COUNT, Some(&cursor)).await?;
            questions.extend(page.questions);
        }
        Ok(Vec::from_iter(questions.into_iter().rev().map(|(job, record)| (job.offset, Event::from(record)))))
    }))
}
