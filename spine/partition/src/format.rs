//! Raises the format of the partition's log to that of the cluster.
//!
//! Even a new log starts at format 1. Below [`FORMAT_MIN`] its leader is not ready, so this entry comes before every
//! write, lease and leader task.
//!
//! [`FORMAT_MIN`]: arqon_proto::FORMAT_MIN

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass,
    wire::{self, queue_command::Command},
};
use arqon_raft::ProposeError;
use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Duration, sleep},
};

use super::{Replica, log::WeakSubmitQueue, queue::unrecorded_pulse};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs until `closing` turns true or the group stops.
pub(super) async fn run(replica: Arc<Replica>, submissions: WeakSubmitQueue, mut closing: watch::Receiver<bool>) {
    let mut status = replica.group.watch();
    let mut settings = replica.settings.subscribe();
    let follow = async {
        loop {
            let is_leader = status.borrow_and_update().is_leader;
            settings.mark_unchanged();
            if is_leader && next_entry(&replica).is_some() {
                if Box::pin(raise(&replica, &submissions)).await.is_err() {
                    sleep(RETRY_DELAY).await;
                }
                continue;
            }
            tokio::select! {
                changed = status.changed() => if changed.is_err() { return },
                _ = settings.changed() => {}
            }
        }
    };
    tokio::select! {
        _ = closing.wait_for(|is_closing| *is_closing) => {}
        () = follow => {}
    }
}

async fn raise(replica: &Replica, submissions: &WeakSubmitQueue) -> Result<(), ProposeError> {
    let term = replica.status.borrow().term;
    // A new leader may have yet to apply an earlier raise, and must not open its pulse again.
    replica.group.confirm_leader().await?;
    let Some(record) = next_entry(replica) else { return Ok(()) };
    let submissions = submissions.upgrade().ok_or(ProposeError::NotLeader { leader: None })?;
    submissions.propose_control(term, record).await.map(drop)
}

fn next_entry(replica: &Replica) -> Option<wire::ControlRecord> {
    let format = replica.settings().format;
    let logged = replica.machine.lock().state.format();
    let needs_secret = replica.class == TopicClass::Jobs
        && format >= Feature::JobIdPayloads.format()
        && replica.machine.lock().state.jobs().ids().secret().is_none();
    (logged < format || needs_secret).then(|| {
        let command = Some(Command::RaiseFormat(wire::RaiseFormatCommand { format }));
        wire::ControlRecord {
            queue: vec![wire::QueueCommand { group: String::new(), command }],
            rig: Vec::from_iter(unrecorded_pulse(replica, logged)),
            job_id_secret: if needs_secret { new_secret() } else { Bytes::new() },
            ..Default::default()
        }
    })
}

#[expect(clippy::disallowed_methods, reason = "readers must not be able to guess the key")]
fn new_secret() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 32]>())
}
