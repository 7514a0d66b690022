//! Writes events to one topic.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arqon_sdk::Error;
use futures_util::future::{BoxFuture, FutureExt};
use pyo3::{
    prelude::*,
    types::{PyBytes, PyList},
};

use crate::{
    event::NewEvent,
    exit::Buffer,
    mailbox::Outcome,
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
    receipt::{Delivery, Receipt},
};

/// Timeout for flushing a producer that was dropped without being closed.
pub const DROP_FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

#[pyclass(frozen, module = "arqonbus._core")]
pub struct Producer {
    producer: ProcessLocal<Arc<arqon_sdk::Producer>>,
    /// Whether `send` was used. The callers of the other methods get an exception, even if they stop waiting.
    has_sent: AtomicBool,
}

impl Producer {
    pub fn new(producer: arqon_sdk::Producer) -> Self {
        let producer = Arc::new(producer);
        Process::current().buffers.add(&producer);
        Self { producer: ProcessLocal::new(producer), has_sent: AtomicBool::new(false) }
    }

    pub fn inner(&self) -> PyResult<&arqon_sdk::Producer> {
        Ok(self.producer.get()?)
    }
}

impl Buffer for arqon_sdk::Producer {
    fn flush_and_close(&self, timeout: Duration) -> BoxFuture<'_, Option<String>> {
        self.close_within(timeout).map(|count| (count > 0).then(|| format!("{count} events that were sent"))).boxed()
    }
}

/// Dropping a producer does not cancel the events that it has accepted.
impl Drop for Producer {
    fn drop(&mut self) {
        let Some(producer) = self.producer.ours().cloned() else { return };
        let has_sent = *self.has_sent.get_mut();
        finish(async move {
            if let Err(error) = producer.flush().await
                && has_sent
            {
                Process::current().buffers.report_loss(&format!("a client was dropped: {error}"));
            }
            Ok(())
        });
    }
}

/// Finishes the work of a dropped object in the background.
pub fn finish(work: impl Future<Output = Result<(), Error>> + Send + 'static) {
    let process = Process::current();
    process.flushing.send_modify(|count| *count += 1);
    process.runtime.spawn(async move {
        let _is_written = within(DROP_FLUSH_TIMEOUT, work).await;
        process.flushing.send_modify(|count| *count -= 1);
    });
}

/// Waits until all dropped producers have finished flushing. Returns whether they have written their events.
#[pyfunction]
pub fn settled() -> Pending {
    Pending::new(async {
        let mut flushing = Process::current().flushing.subscribe();
        let _none_is_left = flushing.wait_for(|count| *count == 0).await;
        Ok(!Process::current().buffers.has_lost())
    })
}

#[pymethods]
impl Producer {
    fn submit(&self, job: &NewEvent) -> PyResult<Pending> {
        if !self.producer.get()?.takes_jobs() {
            return Err(crate::error::invalid("topic", "is not a jobs topic; use a name that ends in .jobs"));
        }
        self.publish(job)
    }

    fn first_invalid(&self, events: Vec<PyRef<'_, NewEvent>>) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let events: Vec<_> = events.iter().map(|event| event.shared()).collect();
        Ok(Pending::new(async move {
            for (index, event) in events.iter().enumerate() {
                if let Err(error) = producer.check(event).await {
                    return Ok(Some((index, Outcome::from(Err(error)))));
                }
            }
            Ok(None)
        }))
    }

    fn publish(&self, event: &NewEvent) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let event = event.event().clone();
        Ok(Pending::new(async move { producer.publish(event).await.map(Receipt::from) }))
    }

    fn publish_many(&self, events: &Bound<'_, PyList>) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let event = |event: Bound<'_, PyAny>| match event.cast::<PyBytes>() {
            Ok(payload) => Ok(arqon_sdk::NewEvent::new(payload.as_bytes().to_vec())),
            Err(_) => Ok(event.cast::<NewEvent>()?.get().event().clone()),
        };
        let events = events.iter().map(event).collect::<PyResult<Vec<_>>>()?;
        Ok(Pending::new(async move {
            let mut deliveries = Vec::with_capacity(events.len());
            let mut failed = None;
            for event in events {
                match producer.send(event).await {
                    Ok(delivery) => deliveries.push(delivery),
                    Err(rejected) => {
                        failed = Some(rejected.error);
                        break;
                    }
                }
            }
            let mut receipts = Vec::with_capacity(deliveries.len());
            for delivery in deliveries {
                match delivery.await {
                    Ok(receipt) => receipts.push(Receipt::from(receipt)),
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
            failed.map_or(Ok(receipts), Err)
        }))
    }

    fn send(&self, event: &NewEvent) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let event = event.event().clone();
        self.has_sent.store(true, Ordering::Relaxed);
        Ok(Pending::new(async move { Ok(Delivery::new(producer.send(event).await?)) }))
    }

    fn flush(&self) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let has_sent = self.has_sent.load(Ordering::Relaxed);
        Ok(Pending::new(async move {
            let flushed = producer.flush().await;
            if has_sent { flushed } else { Ok(()) }
        }))
    }

    fn close(&self, grace: f64) -> PyResult<Pending> {
        let producer = self.producer.get()?.clone();
        let grace = seconds_of("grace", grace)?;
        let has_sent = self.has_sent.load(Ordering::Relaxed);
        Ok(Pending::new(async move {
            match within(grace, producer.close()).await {
                Some(Err(error)) if has_sent => Err(error),
                Some(_) => Ok(0),
                None => Ok(producer.close_within(Duration::ZERO).await),
            }
        }))
    }
}
