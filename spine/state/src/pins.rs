//! The retained jobs that are pinned to a version of an app. They stay in their lanes, so pins cost a queue nothing while
//! it has one version.

use std::collections::BTreeMap;

use arqon_proto::{DecodeError, limits, wire::PinState};
use roaring::RoaringTreemap;

use super::offsets::{to_bytes, to_offsets};

/// Offsets by the hash of an app version.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Pins(BTreeMap<u64, RoaringTreemap>);

impl Pins {
    pub(crate) fn record(&mut self, offset: u64, pin: u64) {
        if pin == 0 {
            return;
        }
        self.0.entry(pin).or_default().insert(offset);
        if self.0.len() > limits::PIN_COUNT_MAX {
            let oldest = self.0.values().filter_map(RoaringTreemap::max).min();
            self.0.retain(|_, offsets| RoaringTreemap::max(offsets) > oldest);
        }
    }

    pub(crate) fn get(&self, pin: u64) -> Option<&RoaringTreemap> {
        self.0.get(&pin)
    }

    /// Drops the jobs below `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        self.0.retain(|_, offsets| {
            offsets.remove_range(..offset);
            !offsets.is_empty()
        });
    }

    pub(crate) fn encode(&self) -> Vec<PinState> {
        self.0.iter().map(|(pin, offsets)| PinState { pin: *pin, offsets: to_bytes(offsets) }).collect()
    }

    pub(crate) fn decode(states: &[PinState]) -> Result<Self, DecodeError> {
        let mut pins = Self::default();
        for state in states {
            pins.0.insert(state.pin, to_offsets(&state.offsets, "pinned jobs")?);
        }
        Ok(pins)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_releases_evict_only_unused_pins() {
        let mut pins = Pins::default();
        for release in 2..400 {
            pins.record(2 * release, 1);
            pins.record(2 * release + 1, release);
        }
        assert_eq!(pins.0.len(), limits::PIN_COUNT_MAX);
        assert_eq!([1, 2, 399].map(|pin| pins.get(pin).map(RoaringTreemap::len)), [Some(398), None, Some(1)]);
        assert_eq!(Pins::decode(&pins.encode()).unwrap(), pins);
        pins.trim(800);
        assert_eq!(pins, Pins::default());
    }
}
