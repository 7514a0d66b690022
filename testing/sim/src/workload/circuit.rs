//! A circuit that derives some events of the log into another topic. [`derives`] mirrors its filter.

use std::time::Duration;

use arqon_proto::wire::{self, EdgeSpec};
use tokio::time::sleep;

use super::{append::LOG_TOPIC, authorized, call_control};
use crate::cluster::Access;

/// The circuit's target topic.
pub const DERIVED: &str = "sim.derived";
const WHEN: &str = "event.offset % 3 != 1";
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Whether the event at this offset is derived.
#[must_use]
pub fn derives(offset: u64) -> bool {
    offset % 3 != 1
}

/// Applies the circuit, trying each node in turn until it succeeds.
pub async fn apply(access: &Access) {
    let edge = EdgeSpec {
        name: "some".to_owned(),
        from: LOG_TOPIC.to_owned(),
        to: DERIVED.to_owned(),
        when: WHEN.to_owned(),
        earliest: true,
        ..Default::default()
    };
    let request = wire::ApplyCircuitRequest { name: "sim".to_owned(), edges: vec![edge], ..Default::default() };
    for index in 0.. {
        let request = request.clone();
        let applied =
            call_control(access, index, async |mut control| control.apply_circuit(authorized(access, request)).await)
                .await;
        match applied {
            Ok(_) => return,
            Err(status) => tracing::debug!("cannot apply the circuit: {}", status.message()),
        }
        sleep(RETRY_DELAY).await;
    }
}
