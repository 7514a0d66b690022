//! When tombstones expire. Their time starts with their first pass, because a reader could get the value until then.

use arqon_proto::wire::{Base, TombstoneHorizon};

/// Passes within this fraction of the tombstone retention share a horizon, which bounds the number of horizons.
const STEP_DIVISOR: u64 = 16;
/// Also bounds it while nothing may expire.
const HORIZON_COUNT_MAX: usize = 64;

/// The offset before which all tombstones had their first pass by `expiry_ms`.
pub(super) fn first_kept(base: &Base, expiry_ms: u64) -> u64 {
    let expired = base.horizons.iter().take_while(|horizon| horizon.time_ms <= expiry_ms);
    expired.last().map_or(base.tombstones_start, |horizon| horizon.offset)
}

/// The horizons after a pass that has dropped the tombstones before `first_kept`, and may have met `new` ones.
pub(super) fn horizons(
    base: &Base,
    first_kept: u64,
    new: Option<TombstoneHorizon>,
    retention_ms: u64,
) -> Vec<TombstoneHorizon> {
    let mut horizons: Vec<_> = base.horizons.iter().copied().filter(|horizon| horizon.offset > first_kept).collect();
    if let Some(new) = new {
        let step_ms = (retention_ms / STEP_DIVISOR).max(1);
        let is_full = horizons.len() >= HORIZON_COUNT_MAX;
        horizons.pop_if(|last| is_full || last.time_ms / step_ms == new.time_ms / step_ms);
        horizons.push(new);
    }
    horizons
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_horizons_expire_a_little_late_and_never_early() {
        let mut base = Base::default();
        for now_ms in 1..5_000_u64 {
            let expiry_ms = now_ms.saturating_sub(1_600);
            base.tombstones_start = first_kept(&base, expiry_ms);
            assert!((expiry_ms.saturating_sub(100)..=expiry_ms).contains(&base.tombstones_start), "{now_ms}");
            let new = TombstoneHorizon { offset: now_ms, time_ms: now_ms };
            base.horizons = horizons(&base, base.tombstones_start, Some(new), 1_600);
            assert!(base.horizons.len() <= 17);
        }
    }
}
