//! Decides from the logs of exclusive queues whether the hardware of a stop is silent.

use arqon_proto::wire::{Gateway, OpenPulse, OperatorStop, QueuePulse, RigState, StopStatus};

/// What the logs say, read after the stop was committed.
pub(super) struct Evidence<'a> {
    stop: &'a OperatorStop,
    /// The type's rigs that the stop did not hold when they were read.
    pub(super) unheld: Vec<String>,
    /// The stop names a rig, or the type that last fired one, so its name is no mistake.
    has_rig: bool,
    open: Vec<QueuePulse>,
    /// Workers whose job has not fired. A handler that never fires may drive hardware all the same.
    busy: Vec<String>,
    unchecked: Vec<String>,
    has_unreadable: bool,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(stop: &'a OperatorStop) -> Self {
        Self {
            stop,
            unheld: Vec::new(),
            has_rig: false,
            open: Vec::new(),
            busy: Vec::new(),
            unchecked: Vec::new(),
            has_unreadable: false,
        }
    }

    /// Adds a queue whose partition has been recovered or restored `recoveries` times. With `is_served`, a gateway
    /// of the type works on it, if only as a standby.
    pub(super) fn add(&mut self, topic: &str, rig: RigState, recoveries: u32, is_served: bool) {
        if recoveries > rig.recoveries {
            self.add_unreadable(topic, "it has just been restored or recovered");
        }
        let is_own = |name: &str| name == self.stop.operator_type;
        self.has_rig |= self.stop.names(topic) || rig.operator_types.last().is_some_and(|name| is_own(name));
        // It is the same hardware, whichever type has fired it.
        let users = rig.operator_types.iter().chain(rig.holder.iter().map(|holder| &holder.operator_type));
        let is_held = self.stop.holds(topic);
        let is_own_rig =
            is_held || is_served || users.map(String::as_str).chain(topic.strip_suffix(".jobs")).any(is_own);
        self.unheld.extend((is_own_rig && !is_held).then(|| topic.to_owned()));
        // A claim only runs the silence hook, and outlives a gateway that exits during it.
        let job = rig.holder.iter().filter(|holder| holder.claim == 0);
        let unfired = job.filter(|holder| holder.pulse.is_none() && (is_held || is_own(&holder.operator_type)));
        self.busy.extend(unfired.map(|holder| holder.worker.clone()));
        let firing = rig.holder.filter(|holder| holder.firing).map(|holder| OpenPulse {
            holder: Some(holder),
            reason: "its gateway has not reported its end".to_owned(),
            ..Default::default()
        });
        for pulse in rig.open.into_iter().chain(firing) {
            let fired_by = pulse.holder.as_ref().map_or("", |holder| &holder.operator_type);
            if is_own_rig || is_own(fired_by) || fired_by.is_empty() {
                self.open.push(QueuePulse { topic: topic.to_owned(), pulse: Some(pulse) });
            }
        }
    }

    pub(super) fn add_unreadable(&mut self, topic: &str, cause: &str) {
        self.unchecked.push(format!("cannot read the log of {topic}: {cause}"));
        self.has_unreadable = true;
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.has_unreadable
    }

    /// Completes `status`, which has the registered gateways by whether they have confirmed the stop.
    pub(super) fn conclude(mut self, mut status: StopStatus) -> StopStatus {
        self.busy.retain(|worker| status.confirmed.iter().all(|gateway| gateway.instance != *worker));
        status.unchecked.append(&mut self.unchecked);
        let is_clear =
            self.open.is_empty() && self.busy.is_empty() && status.unchecked.is_empty() && status.not_stored.is_empty();
        // Without a rig in the logs, only its gateways can show that the type drives hardware through pulses.
        status.silent = is_clear && (self.has_rig || (!status.confirmed.is_empty() && status.unconfirmed.is_empty()));
        if status.silent {
            status.unconfirmed.clear();
        }
        // The list of unconfirmed gateways names whatever may still be on.
        let gateway = |instance| Gateway { operator_id: self.stop.operator_type.clone(), instance };
        let holders = self.open.iter().filter_map(|open| open.pulse.as_ref()?.holder.as_ref());
        for worker in holders.map(|holder| holder.worker.clone()).chain(self.busy) {
            status.unconfirmed.extend(status.confirmed.extract_if(.., |gateway| gateway.instance == worker));
            if status.unconfirmed.iter().all(|gateway| gateway.instance != worker) {
                status.unconfirmed.push(gateway(worker));
            }
        }
        if !is_clear && status.unconfirmed.is_empty() {
            status.unconfirmed.push(gateway(String::new()));
        }
        StopStatus { open: self.open, ..status }
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::{RigFire, RigHolder};

    use super::*;

    fn stop_of(name: &str) -> OperatorStop {
        OperatorStop { operator_type: name.into(), ..Default::default() }
    }

    #[test]
    fn a_claim_to_silence_the_rig_leaves_the_decision_to_its_pulses() {
        for (open, is_silent) in [(vec![], true), (vec![OpenPulse::default()], false)] {
            let stop = stop_of("lamp.jobs");
            let holder = Some(RigHolder { worker: "standby".into(), claim: 1, ..Default::default() });
            let mut evidence = Evidence::new(&stop);
            evidence.add("lamp.jobs", RigState { holder, open, ..Default::default() }, 0, false);
            assert_eq!(evidence.conclude(StopStatus::default()).silent, is_silent);
        }
    }

    #[test]
    fn a_standbys_confirmation_is_silence_only_if_the_log_agrees() {
        let rig = |kind: &str, fires: Option<bool>| {
            let holder = fires.map(|firing| RigHolder {
                worker: "active".into(),
                operator_type: kind.into(),
                pulse: firing.then(RigFire::default),
                firing,
                ..Default::default()
            });
            RigState { holder, operator_types: vec![kind.into()], ..Default::default() }
        };
        let idle = || rig("lamp", None);
        let left_by = |kind| RigState {
            open: vec![OpenPulse { holder: rig(kind, Some(true)).holder, ..Default::default() }],
            ..idle()
        };
        for (case, rig, recoveries, is_silent) in [
            ("idle", idle(), 0, true),
            ("another rig fires", rig("pump", Some(true)), 0, true),
            ("firing", rig("lamp", Some(true)), 0, false),
            ("fired before the upgrade", rig("", Some(true)), 0, false),
            ("a job that has not fired", rig("lamp", Some(false)), 0, false),
            ("open", left_by("lamp"), 0, false),
            ("left open by another type", left_by("pump"), 0, false),
            ("restored", idle(), 1, false),
        ] {
            let stop = stop_of("lamp");
            let mut evidence = Evidence::new(&stop);
            evidence.add("bench.jobs", rig, recoveries, false);
            let confirmed = vec![Gateway { operator_id: "lamp".into(), instance: "standby".into() }];
            let status = evidence.conclude(StopStatus { confirmed, ..Default::default() });
            assert_eq!((status.silent, status.unconfirmed.is_empty()), (is_silent, is_silent), "{case}");
        }
    }

    #[test]
    fn an_unknown_type_is_not_silent() {
        assert!(!Evidence::new(&stop_of("lmap")).conclude(StopStatus::default()).silent);
    }
}
