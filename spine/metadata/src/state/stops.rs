//! Operator stops. Lifted stops are kept up to a limit, so that a delayed copy of their command has no effect.

use arqon_proto::{Feature, check_stop_name, check_tenant, limits::STOPPED_TYPE_COUNT_MAX, wire::OperatorStop};
use arqon_spine_core::error::{Error, invalid};

use super::MetadataState;

impl MetadataState {
    /// The stops that are in effect, at most one per tenant and name.
    pub fn operator_stops(&self) -> impl Iterator<Item = &OperatorStop> {
        self.operator_stops.iter().filter(|stop| !stop.lifted)
    }

    /// Whether `stop` is committed. It may have been lifted since.
    #[must_use]
    pub fn has_operator_stop(&self, stop: &OperatorStop) -> bool {
        self.operator_stops.iter().any(|known| is_same_type(known, stop) && known.id == stop.id)
    }

    /// Whether the stop with this id was lifted, or replaced by a later one.
    #[must_use]
    pub fn is_stop_lifted(&self, tenant: &str, id: u64) -> bool {
        self.operator_stops.iter().any(|stop| stop.tenant == tenant && stop.id == id && stop.lifted)
    }

    pub(super) fn stop_operator(&mut self, mut stop: OperatorStop) -> Result<(), Error> {
        self.require_feature(Feature::Rigs)?;
        check_tenant("tenant", &stop.tenant)?;
        if self.format() >= Feature::RigStops.format() {
            check_stop_name(&stop.operator_type)?;
        } else {
            check_tenant("operator_type", &stop.operator_type)?;
            stop.queues.clear();
        }
        let stops = &mut self.operator_stops;
        if let Some(known) = stops.iter_mut().find(|known| is_same_type(known, &stop) && known.id == stop.id) {
            known.lifted |= stop.lifted;
            if known.lifted {
                known.queues.clear();
            } else {
                known.hold(stop.queues);
            }
            return Ok(());
        }
        if let Some(last) = stops.iter_mut().find(|last| is_same_type(last, &stop) && !last.lifted && !stop.lifted) {
            // Only a lift ends an emergency stop.
            (stop.now, last.lifted) = (stop.now || last.now, true);
            stop.hold(std::mem::take(&mut last.queues));
        }
        if stops.iter().filter(|known| known.tenant == stop.tenant).count() >= STOPPED_TYPE_COUNT_MAX {
            let oldest =
                stops.iter().position(|known| known.tenant == stop.tenant && known.lifted).ok_or_else(|| {
                    invalid(
                        "operator_type",
                        format!("{STOPPED_TYPE_COUNT_MAX} operator types are stopped, which is the limit"),
                    )
                })?;
            stops.remove(oldest);
        }
        stops.push(stop);
        Ok(())
    }
}

fn is_same_type(one: &OperatorStop, other: &OperatorStop) -> bool {
    one.tenant == other.tenant && one.operator_type == other.operator_type
}
