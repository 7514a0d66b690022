//! A scorer that is a Python function. The thread that waits for the comparison takes each sample and answers it, so
//! that no Rust thread calls into Python.

use antidote::{Mutex, MutexGuard};
use arqon_replay::{Scorer, ScorerError};
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};

type Question = (String, oneshot::Sender<Result<f64, ScorerError>>);

/// Holds one sample at a time.
#[derive(Debug, Default)]
pub struct FunctionScorer {
    question: Mutex<Option<Question>>,
    pub asked: Notify,
}

impl FunctionScorer {
    pub fn question(&self) -> MutexGuard<'_, Option<Question>> {
        self.question.lock()
    }
}

impl Scorer for FunctionScorer {
    fn score<'a>(&'a self, sample: &'a Value) -> BoxFuture<'a, Result<f64, ScorerError>> {
        let (reply, answer) = oneshot::channel();
        *self.question() = Some((sample.to_string(), reply));
        self.asked.notify_one();
        Box::pin(async { answer.await.unwrap_or_else(|_| Err(ScorerError::Failed("interrupted".to_owned()))) })
    }
}
