//! Gets tokens from a Python callback.

use std::sync::Arc;

use antidote::Mutex;
use arqon_sdk::Credentials;
use pyo3::prelude::*;
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};

use crate::{pending::block_on, process::ProcessLocal};

type Reply = oneshot::Sender<Result<String, String>>;

/// Token requests, which a Python thread answers one at a time.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct TokenCalls {
    calls: ProcessLocal<Arc<AsyncMutex<mpsc::Receiver<Reply>>>>,
    caller: Mutex<Option<mpsc::Sender<Reply>>>,
    answering: Mutex<Option<Reply>>,
}

impl TokenCalls {
    /// The credentials that send their requests here. Returns `None` after the first call.
    pub fn credentials(&self) -> Option<Credentials> {
        let caller = self.caller.lock().take()?;
        Some(Credentials::token_from_async(move || {
            let caller = caller.clone();
            async move {
                let (reply, answer) = oneshot::channel();
                let gone = |_| "the token thread has stopped".to_owned();
                caller.send(reply).await.map_err(|_| gone(()))?;
                answer.await.map_err(|_| gone(()))?
            }
        }))
    }

    fn answer(&self, answer: Result<String, String>) {
        let reply = self.answering.lock().take();
        // The requester may be gone.
        let _delivered = reply.map(|reply| reply.send(answer));
    }
}

#[pymethods]
impl TokenCalls {
    #[new]
    fn new() -> Self {
        let (caller, calls) = mpsc::channel(1);
        let calls = ProcessLocal::new(Arc::new(AsyncMutex::new(calls)));
        Self { calls, caller: Mutex::new(Some(caller)), answering: Mutex::default() }
    }

    fn wait(&self, py: Python<'_>) -> PyResult<bool> {
        let calls = self.calls.get()?;
        let call = block_on(py, async { calls.lock().await.recv().await })?;
        let is_wanted = call.is_some();
        *self.answering.lock() = call;
        Ok(is_wanted)
    }

    fn succeed(&self, token: String) {
        self.answer(Ok(token));
    }

    fn fail(&self, reason: String) {
        self.answer(Err(reason));
    }
}
