//! The requests of workers that contain other requests: `Complete` and `WatchWork`.

use std::time::Duration;

use arqon_proto::{Needs, Watch, limits, wire};
use futures_util::FutureExt;
use tokio::time::sleep;
use wire::{ErrorCode, frame::Body};

use super::{POLL_SIZE_MIN, Requests, error, overloaded};

impl Requests {
    /// The client sends a removed part as a request of its own, and then learns what its token lacks.
    pub(super) fn remove_denied(&self, request: &mut wire::Complete) {
        request.ack.take_if(|ack| !ack.need().is_met_by(&self.session));
        request.next.take_if(|next| !next.need().is_met_by(&self.session));
    }

    pub(super) async fn handle_watch(&mut self, request_id: u64, request: wire::WatchWork) -> bool {
        let size = POLL_SIZE_MIN.min(self.responder.shared.config.limits.receive_size);
        let Ok(held) = self.polls_size.clone().try_acquire_many_owned(size as u32) else {
            let rejection = overloaded("too many long polls are pending; retry later".to_owned());
            return self.responder.reject(request_id, rejection).await;
        };
        let wait = Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
        let update = match self.watches.update(request, |work, count| self.start_watch(work, count)) {
            Ok(update) => update,
            Err(problem) => {
                return self.responder.reject(request_id, error(ErrorCode::ValidationError, problem, "add")).await;
            }
        };
        let responder = self.responder.clone();
        let watches = self.watches.clone();
        self.polls.spawn(async move {
            responder.send(request_id, Body::WorkReady(watches.respond(update, sleep(wait)).await)).await;
            drop(held);
        });
        true
    }

    fn start_watch(&self, work: wire::Work, partition_count: u32) -> Option<Watch> {
        self.charge_rate(1).ok().filter(|()| work.need().is_met_by(&self.session))?;
        let held = self.watches_size.clone().try_acquire_many_owned(limits::WATCH_SIZE_MAX as u32).ok()?;
        let responder = self.responder.clone();
        let watch = async move {
            let _held = held;
            responder.client.watch_work(work, partition_count).await
        };
        Some(watch.boxed())
    }
}
