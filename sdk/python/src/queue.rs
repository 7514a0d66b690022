//! Queue administration: pause, resume and dead letters.

use pyo3::prelude::*;

use crate::{client::Client, event::Event, pending::Pending};

#[pyfunction]
pub fn pause_queue(client: &Client, topic: String, group: Option<String>, paused: bool) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        match paused {
            true => client.pause_queue(&topic, group.as_deref()).await,
            false => client.resume_queue(&topic, group.as_deref()).await,
        }
    }))
}

#[pyfunction]
pub fn dead_letters(client: &Client, topic: String, limit: Option<usize>) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let (mut letters, mut read) = (client.dead_letters(&topic).await?, Vec::new());
        while limit.is_none_or(|limit| read.len() < limit)
            && let Some(dead_letter) = letters.next().await?
        {
            read.push(Event::from(dead_letter));
        }
        Ok(read)
    }))
}

#[pyfunction]
pub fn handle_dead_letters(
    client: &Client,
    topic: String,
    letters: Vec<PyRef<'_, Event>>,
    retry: bool,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let letters: Vec<_> = letters.iter().map(|dead_letter| dead_letter.inner().clone()).collect();
    Ok(Pending::new(async move {
        match retry {
            true => client.retry_dead_letters(&topic, &letters).await,
            false => client.drop_dead_letters(&topic, &letters).await,
        }
    }))
}
