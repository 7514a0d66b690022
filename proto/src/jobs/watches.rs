//! The server's side of `WatchWork`, for one connection to a node or a Shield.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, Waker},
};

use antidote::{Mutex, MutexGuard};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, BoxFuture, abortable},
    stream::FuturesUnordered,
};
use prost::Message;

use crate::{limits, wire};

/// Resolves to whether work is ready.
pub type Watch = BoxFuture<'static, bool>;

/// A connection's watches. They advance only during its requests, so those of a frozen client lapse.
#[derive(Default)]
pub struct Watches(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` for a watch that was removed.
    running: FuturesUnordered<BoxFuture<'static, Option<(u64, bool)>>>,
    handles: BTreeMap<u64, AbortHandle>,
    ended: wire::WorkReady,
    /// The number of the current long poll, and its task.
    poll_number: u64,
    waker: Option<Waker>,
}

/// A request whose changes are made. Pass it to [`Watches::respond`].
#[derive(Debug)]
pub struct WatchTicket(Option<u64>);

impl Watches {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Makes a request's changes. Call it in the order of the requests. `start` gets each new watch's request and
    /// partition count, and may refuse it.
    ///
    /// # Errors
    /// The request adds too many watches.
    pub fn update(
        &self,
        request: wire::WatchWork,
        mut start: impl FnMut(wire::Work, u32) -> Option<Watch>,
    ) -> Result<WatchTicket, String> {
        if request.add.len() > limits::WATCH_COUNT_MAX {
            return Err(format!("add has {} watches, the limit is {}", request.add.len(), limits::WATCH_COUNT_MAX));
        }
        let state = &mut *self.state();
        for wire::WorkWatch { id, work, partition_count } in request.add {
            let is_allowed = work.len() <= limits::WATCH_SIZE_MAX && !state.handles.contains_key(&id);
            let work = is_allowed.then(|| wire::Work::decode(&work[..]).ok()).flatten();
            let Some((watch, handle)) = work.and_then(|work| start(work, partition_count)).map(abortable) else {
                state.ended.interrupted.push(id);
                continue;
            };
            state.handles.insert(id, handle);
            state.running.push(watch.map(move |is_ready| Some((id, is_ready.ok()?))).boxed());
        }
        request.remove.iter().filter_map(|id| state.handles.remove(id)).for_each(|handle| handle.abort());
        state.handles.extract_if(..request.remove_below, |_, _| true).for_each(|(_, handle)| handle.abort());
        if request.wait_ms == 0 {
            return Ok(WatchTicket(None));
        }
        state.poll_number += 1;
        state.waker.take().into_iter().for_each(Waker::wake);
        Ok(WatchTicket(Some(state.poll_number)))
    }

    /// The response to a request. A long poll waits until a watch ends, `timeout` resolves or another one replaces it.
    pub async fn respond(&self, WatchTicket(number): WatchTicket, timeout: impl Future) -> wire::WorkReady {
        let mut timeout = pin!(timeout);
        poll_fn(|context| {
            let mut state = self.state();
            match number {
                Some(number) if number != state.poll_number => return Poll::Ready(wire::WorkReady::default()),
                Some(_) => state.waker = Some(context.waker().clone()),
                None => {}
            }
            state.advance();
            let has_news = state.ended != wire::WorkReady::default();
            if has_news || number.is_none() || timeout.as_mut().poll(context).is_ready() {
                return Poll::Ready(std::mem::take(&mut state.ended));
            }
            Poll::Pending
        })
        .await
    }

    /// Ends all watches now.
    pub fn interrupt(&self) {
        let state = &mut *self.state();
        state.running.clear();
        state.ended.interrupted.extend(std::mem::take(&mut state.handles).into_keys());
        state.waker.iter().for_each(Waker::wake_by_ref);
    }
}

impl State {
    /// Runs the watches that can make progress. The others will wake the long poll.
    fn advance(&mut self) {
        let mut context = Context::from_waker(self.waker.as_ref().unwrap_or(Waker::noop()));
        while let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(&mut context) {
            let Some((id, is_ready)) = ended else { continue };
            self.handles.remove(&id);
            let list = if is_ready { &mut self.ended.ready } else { &mut self.ended.interrupted };
            list.push(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    /// Watch 1 is ready at once, 2 is refused, and the others never end.
    fn update(watches: &Watches, add: &[u32], remove: &[u64], wait_ms: u32) -> WatchTicket {
        let watch = |id: &u32| wire::WorkWatch { id: (*id).into(), partition_count: *id, ..Default::default() };
        let request =
            wire::WatchWork { add: add.iter().map(watch).collect(), remove: remove.to_vec(), wait_ms, remove_below: 0 };
        let start = |_, id| (id != 2).then(|| if id == 1 { ready(true).boxed() } else { pending().boxed() });
        watches.update(request, start).unwrap()
    }

    #[test]
    fn each_end_is_reported_once_and_never_to_a_replaced_poll() {
        let watches = Watches::default();
        let respond = |ticket| watches.respond(ticket, pending::<()>()).now_or_never();
        let response = |ready, interrupted| Some(wire::WorkReady { ready, interrupted });
        let replaced = update(&watches, &[3, 4], &[], 1);
        let current = update(&watches, &[1, 2], &[], 1);
        assert_eq!(respond(replaced), response(vec![], vec![]));
        assert_eq!(respond(current), response(vec![1], vec![2]));
        assert_eq!(respond(update(&watches, &[], &[3], 1)), None);
        watches.interrupt();
        assert_eq!(respond(update(&watches, &[], &[], 0)), response(vec![], vec![4]));
    }
}
