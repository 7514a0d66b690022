//! Submits the jobs of a sweep in batches, and awaits all their results in one task.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::retry_headers;
use arqon_sdk::{Error, NewEvent, Receipt};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, ready},
    stream::FuturesUnordered,
};
use pyo3::prelude::*;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use crate::{
    client::Client,
    event,
    handle::{JobHandle, final_outcome},
    mailbox::{Mailbox, Poster},
    pending::{Pending, outcome_for_python, seconds_of, within},
    process::{Process, ProcessLocal},
    producer::{DROP_FLUSH_TIMEOUT, Producer},
};

/// Jobs are sent after this time even without a flush, in case the source of the next job blocks.
const LINGER: Duration = Duration::from_millis(5);

/// A job's number, and its receipt once it is stored.
type Storing = BoxFuture<'static, (u64, Result<Receipt, Error>)>;

/// Dropping it ends the wait for results. Jobs that were flushed are still written.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Submitter(ProcessLocal<Arc<Shared>>);

struct Shared {
    producer: arqon_sdk::Producer,
    unsent: Mutex<Vec<(u64, Arc<NewEvent>)>>,
    /// Large payloads are uploaded one at a time, which keeps their jobs in order.
    upload: Arc<tokio::sync::Mutex<()>>,
    /// The sweep limits the number of jobs, and so the length of this queue.
    requests: mpsc::UnboundedSender<Request>,
    writes: watch::Sender<Writes>,
}

/// What has become of the submitted jobs.
#[derive(Default)]
struct Writes {
    unconfirmed_count: usize,
    has_duplicates: bool,
    /// Why a job was not stored. An invalid job counts least, since it says nothing about the others.
    error: Option<Error>,
}

impl Writes {
    /// Returns whether it was the last unconfirmed job.
    fn confirm(&mut self, receipt: &Result<Receipt, Error>) -> bool {
        self.unconfirmed_count -= 1;
        self.has_duplicates |= receipt.as_ref().is_ok_and(Receipt::is_duplicate);
        if let Err(error) = receipt
            && self.error.as_ref().is_none_or(|known| matches!(known.code_name(), "INVALID" | "VALIDATION_ERROR"))
        {
            self.error = Some(error.clone());
        }
        self.unconfirmed_count == 0
    }
}

enum Request {
    Await(Vec<Storing>),
    Handles(oneshot::Sender<Vec<arqon_sdk::JobHandle>>),
}

impl Shared {
    /// Passes the unsent jobs to the producer. Holds the lock meanwhile, which keeps them in order.
    fn flush(&self) {
        let _runtime = Process::current().runtime.enter();
        let mut unsent = self.unsent.lock();
        let start = |(number, job)| {
            let writes = self.writes.clone();
            let confirm = move |receipt| {
                writes.send_if_modified(|writes| writes.confirm(&receipt));
                (number, receipt)
            };
            let mut storing = store(self.producer.clone(), self.upload.clone(), job).map(confirm).boxed();
            (&mut storing).now_or_never().map_or(storing, |done| ready(done).boxed())
        };
        if !unsent.is_empty() {
            self.writes.send_modify(|writes| writes.unconfirmed_count += unsent.len());
            self.request(Request::Await(unsent.drain(..).map(start).collect()));
        }
    }

    fn request(&self, request: Request) {
        // The task ends early only with the runtime, as the process exits.
        let _ = self.requests.send(request);
    }
}

#[pymethods]
impl Submitter {
    #[new]
    fn new(client: &Client, producer: &Producer, mailbox: &Mailbox) -> PyResult<Self> {
        let (requests, queue) = mpsc::unbounded_channel();
        Process::current().runtime.spawn(await_results(client.inner()?.clone(), mailbox.poster()?, queue));
        let shared = Shared {
            producer: producer.inner()?.clone(),
            unsent: Mutex::default(),
            upload: Arc::default(),
            requests,
            writes: Default::default(),
        };
        Ok(Self(ProcessLocal::new(Arc::new(shared))))
    }

    fn submit(&self, number: u64, job: &event::NewEvent, retry_of: Option<(String, u32, u64)>) -> PyResult<()> {
        let shared = self.0.get()?;
        let mut job = job.shared();
        if let Some((topic, partition, offset)) = retry_of {
            // `NewEvent::retry_of` would remove the delay and expiry time, but here they are meant for the new run.
            Arc::make_mut(&mut job).headers.extend(retry_headers(&topic, partition, offset));
        }
        let mut unsent = shared.unsent.lock();
        unsent.push((number, job));
        if unsent.len() == 1 {
            let shared = shared.clone();
            Process::current().runtime.spawn(async move {
                sleep(LINGER).await;
                tokio::task::coop::unconstrained(async { shared.flush() }).await;
            });
        }
        Ok(())
    }

    fn flush(&self) -> PyResult<()> {
        self.0.get()?.flush();
        Ok(())
    }

    #[getter]
    fn has_stored_only_new_jobs(&self) -> PyResult<bool> {
        let shared = self.0.get()?;
        shared.flush();
        let writes = shared.writes.borrow();
        Ok(writes.unconfirmed_count == 0 && !writes.has_duplicates && writes.error.is_none())
    }

    fn stored(&self, timeout: f64) -> PyResult<Pending> {
        let shared = self.0.get()?;
        let timeout = seconds_of("timeout", timeout)?;
        shared.flush();
        let mut writes = shared.writes.subscribe();
        Ok(Pending::new(async move {
            loop {
                let before = writes.borrow().unconfirmed_count;
                within(timeout, writes.wait_for(|writes| writes.unconfirmed_count == 0).map(drop)).await;
                let Writes { unconfirmed_count, ref error, .. } = *writes.borrow();
                if unconfirmed_count == 0 || unconfirmed_count == before {
                    return error.clone().filter(|_| unconfirmed_count == 0).map_or(Ok(unconfirmed_count), Err);
                }
            }
        }))
    }

    fn handles(&self) -> PyResult<Pending> {
        let shared = self.0.get()?;
        let (reply, handles) = oneshot::channel();
        shared.flush();
        shared.request(Request::Handles(reply));
        Ok(Pending::new(async move {
            Ok(handles.await.map_err(|_| Error::Closed)?.into_iter().map(JobHandle::from).collect::<Vec<_>>())
        }))
    }
}

/// Writes a job, through an outage of any length. Resending is safe, because the producer deduplicates an identical
/// event.
async fn store(
    producer: arqon_sdk::Producer,
    upload: Arc<tokio::sync::Mutex<()>>,
    job: Arc<NewEvent>,
) -> Result<Receipt, Error> {
    let _upload = if job.is_large() { Some(upload.lock().await) } else { None };
    loop {
        // Boxed, so that this future is small while it waits for the receipt.
        let receipt = async { Box::pin(producer.send(NewEvent::clone(&job))).await?.await };
        match receipt.await {
            Err(error) if error.is_transient() => {}
            receipt => return receipt,
        }
    }
}

/// Posts each job's outcome to the mailbox, until the submitter is dropped.
async fn await_results(client: arqon_sdk::Client, mailbox: Poster, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut storing = FuturesUnordered::<Storing>::new();
    let mut awaiting = FuturesUnordered::new();
    let mut handles = BTreeMap::new();
    let mut handle_requests = Vec::new();
    loop {
        let ended = tokio::select! {
            biased;
            request = requests.recv() => {
                match request {
                    Some(Request::Await(jobs)) => storing.extend(jobs),
                    Some(Request::Handles(reply)) => handle_requests.push(reply),
                    None => break,
                }
                None
            }
            Some((number, receipt)) = storing.next() => match receipt {
                Ok(receipt) => {
                    let job = client.job(&receipt);
                    let earlier_run = receipt.is_duplicate().then_some((receipt.partition, receipt.offset));
                    handles.insert(number, job.clone());
                    awaiting.push(async move { (number, final_outcome(&job).await.map(|ended| (ended, earlier_run))) });
                    None
                }
                Err(error) => Some((number, Err(error))),
            },
            Some(ended) = awaiting.next() => Some(ended),
        };
        if let Some((number, outcome)) = ended {
            handles.remove(&number);
            mailbox.post(number, outcome_for_python(outcome).await);
        }
        if storing.is_empty() {
            // The caller may have stopped waiting.
            handle_requests.drain(..).for_each(|reply| drop(reply.send(handles.values().cloned().collect())));
        }
    }
    drop(awaiting);
    // Some jobs may still wait for buffer space.
    within(DROP_FLUSH_TIMEOUT, storing.for_each(|_| ready(()))).await;
}
