//! Receipts, and deliveries that resolve to them.

use std::sync::Arc;

use arqon_sdk::{Completed, Error};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{pending::Pending, process::ProcessLocal};

#[pyclass(frozen, get_all, module = "arqonbus._core")]
pub struct Receipt {
    pub topic: String,
    pub partition: u32,
    /// -1 if another attempt's result is stored and its offset is unknown.
    pub offset: i64,
    pub time_ms: u64,
    pub duplicate: bool,
}

impl Receipt {
    /// The receipt of a job's result.
    pub fn of_result(topic: String, partition: u32, completed: &Completed) -> Self {
        let offset = completed.offset.and_then(|offset| i64::try_from(offset).ok()).unwrap_or(-1);
        Self { topic, partition, offset, time_ms: 0, duplicate: completed.duplicate }
    }
}

impl From<arqon_sdk::Receipt> for Receipt {
    fn from(receipt: arqon_sdk::Receipt) -> Self {
        Self {
            topic: receipt.topic.to_string(),
            partition: receipt.partition,
            offset: i64::try_from(receipt.offset).unwrap_or(i64::MAX),
            time_ms: receipt.time_ms,
            duplicate: receipt.is_duplicate(),
        }
    }
}

#[pymethods]
impl Receipt {
    /// For `pickle`, with `__getnewargs__`.
    #[new]
    fn new(topic: String, partition: u32, offset: i64, time_ms: u64, duplicate: bool) -> Self {
        Self { topic, partition, offset, time_ms, duplicate }
    }

    fn __getnewargs__(&self) -> (&str, u32, i64, u64, bool) {
        (&self.topic, self.partition, self.offset, self.time_ms, self.duplicate)
    }

    fn __repr__(&self) -> String {
        let duplicate = if self.duplicate { ", duplicate=True" } else { "" };
        format!("Receipt({:?}, partition={}, offset={}{duplicate})", self.topic, self.partition, self.offset)
    }
}

/// The pending receipt of a sent event.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Delivery(ProcessLocal<Arc<Mutex<State>>>);

enum State {
    InFlight(arqon_sdk::Delivery),
    Known(Result<arqon_sdk::Receipt, Error>),
}

impl Delivery {
    pub fn new(delivery: arqon_sdk::Delivery) -> Self {
        Self(ProcessLocal::new(Arc::new(Mutex::new(State::InFlight(delivery)))))
    }
}

#[pymethods]
impl Delivery {
    /// May be called repeatedly.
    fn receipt(&self) -> PyResult<Pending> {
        let state = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let mut state = state.lock().await;
            let outcome = match &mut *state {
                State::InFlight(delivery) => delivery.await,
                State::Known(outcome) => outcome.clone(),
            };
            *state = State::Known(outcome.clone());
            outcome.map(Receipt::from)
        }))
    }
}
