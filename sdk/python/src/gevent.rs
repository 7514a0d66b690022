//! Waits without blocking the other greenlets of a thread. `runtime/greenlets.py` is the other half.

use std::{
    future::Future,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use pyo3::{intern, prelude::*, sync::PyOnceLock, types::PyDict};
use tokio::sync::Notify;

use crate::{
    finalization::call_python,
    pending::Pending,
    process::{Process, ProcessLocal},
};

/// The function that suspends the caller until an operation is done, if the caller is one of gevent's greenlets.
pub fn waiter(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
    static WAITER: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    // A server such as gunicorn may load gevent after this package.
    if !MODULES.import(py, "sys", "modules")?.contains(intern!(py, "gevent"))? {
        return Ok(None);
    }
    let waiter = call_python(|| WAITER.import(py, "arqonbus.runtime.greenlets", "waiter")?.call0())?;
    Ok((!waiter.is_none()).then_some(waiter))
}

#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Polls `work` in this greenlet, which `waiter` suspends in between. Fails if gevent throws an exception into it.
pub fn block_on<T: Send>(waiter: &Bound<'_, PyAny>, work: impl Future<Output = T> + Send) -> PyResult<T> {
    // Timers and locks point into the future, and gevent reuses the stack of a suspended greenlet.
    let mut work = Box::pin(work);
    let wakeup = Arc::<Wakeup>::default();
    let waker = Waker::from(wakeup.clone());
    loop {
        let polled = waiter.py().detach(|| {
            let _runtime = Process::current().runtime.enter();
            work.as_mut().poll(&mut Context::from_waker(&waker))
        });
        if let Poll::Ready(done) = polled {
            return Ok(done);
        }
        let wakeup = wakeup.clone();
        let woken = Pending::new(async move {
            wakeup.0.notified().await;
            Ok(())
        });
        // Unlike a thread, a greenlet also exists in a forked child.
        let suspended = ProcessLocal::new(work);
        waiter.call1((woken,))?;
        work = suspended.take()?;
    }
}
