//! Operations for hardware: the pulses and budgets of exclusive queues.

use std::sync::Arc;

use arqon_proto::{Session, wire};
use arqon_spine_cluster::{
    routing::{Router, leader_requests::ReadRig, placement},
    stops::Stops,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    operators::Operators,
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::Clearance;

use super::{Credentials, access::WorkerAccess, approvals::Approvals, authorize};

/// Reads the rig of an exclusive queue from its leader. The read is linearizable.
pub(super) async fn read(router: &Router, topic: &Topic) -> Result<wire::RigState, Error> {
    let placement = placement(topic, 0)?;
    router.call_at_leader::<ReadRig>(placement, &wire::ReadRigRequest { group: placement.group }).await
}

/// Keeps a queue from being deleted while it is the only record that hardware may be on.
pub(super) async fn check_no_pulse(router: &Router, tenant: &str, name: &str) -> Result<(), Error> {
    let state = &router.metadata.published().state;
    let Some(topic) = state.topic(tenant, name).filter(|topic| topic.config.exclusive) else {
        return Ok(());
    };
    let rig = match read(router, topic).await {
        // Deleting it is the way out for a halted partition.
        Err(Error { kind: ErrorKind::Halted { .. }, .. }) => return Ok(()),
        rig => rig?,
    };
    let problem = match rig.holder.is_some_and(|holder| holder.firing) {
        true => format!("{name} has a pulse in progress; stop its operator first"),
        false if rig.open.is_empty() => return Ok(()),
        false => format!(
            "{name} has an open pulse; check the hardware, then run `arqon queue acknowledge {name} --reason TEXT`"
        ),
    };
    Err(invalid("topic", problem))
}

/// Serves client requests for rigs.
pub struct RigApi {
    pub(super) router: Arc<Router>,
    pub(super) operators: Arc<Operators>,
    pub(super) stops: Arc<Stops>,

    pub(super) access: Arc<WorkerAccess>,
    pub(super) approvals: Arc<Approvals>,
}

impl RigApi {
    pub async fn fire(&self, session: &Session, request: wire::Fire) -> Result<wire::RigState, Error> {
        self.access.authorize_worker(session, &request)?;
        // A node that is catching up may not know a stop yet.
        self.router.require_started()?;
        let partition = self.router.partition(session, &request.topic, 0)?;
        if request.operator_id.is_empty() {
            return Err(invalid("operator_id", "only a registered operator may fire, so that it can be stopped"));
        }
        let operator = self.operators.admit(session, &request.operator_id, &request.worker)?;
        let name = &operator.operator_type;
        let topic = request.topic.clone();
        // A stop from before format 18 lists no queues, so the log says whether this is one of its type's rigs.
        let has_fired = |kind| partition.status().rig.is_some_and(|rig| rig.operator_types.contains(&kind));
        let applies = |stop: &wire::OperatorStop| {
            stop.operator_type == *name || stop.holds(&topic) || (stop.now && has_fired(stop.operator_type.clone()))
        };
        let check_running = || match self.stops.of_tenant(&session.tenant).into_iter().rfind(applies) {
            Some(stop) => {
                let stopped = if stop.operator_type == *name { name } else { &topic };
                let command = wire::OperatorStop::resume_command(&stop.operator_type);
                Err(error(ErrorKind::OperatorStopped, format!("{stopped} is stopped until `{command}`")))
            }
            None => Ok(()),
        };
        let stopped =
            check_running().and_then(|()| self.approvals.check_worker(session, name, &operator.version)).err();
        let rig = partition
            .fire(request, Clearance { limits: operator.resource_limits.unwrap_or_default(), stopped })
            .await?;
        // A pulse is committed and then reads the stops. A stop is committed and then reads the pulses. Both reads are
        // linearizable, so at least one sees the other.
        if !self.router.metadata.refresh().await {
            return Err(error(
                ErrorKind::Overloaded,
                "cannot check for an emergency stop without a metadata leader; retry",
            ));
        }
        check_running()?;
        let require_silence = Some(self.router.current_topic(&session.tenant, &topic)?.queue.require_silence);
        Ok(wire::RigState { require_silence, ..rig })
    }

    pub async fn silence(&self, session: &Session, request: wire::SilenceRig) -> Result<wire::RigState, Error> {
        self.access.authorize_worker(session, &request)?;
        let partition = self.router.partition(session, &request.topic, 0)?;
        let operator = self.operators.admit(session, &request.operator_id, &request.worker)?;
        let refusal = self.approvals.check_worker(session, &operator.operator_type, &operator.version).err();
        partition.silence(request, refusal).await
    }

    pub async fn acknowledge(
        &self,
        session: &Session,
        request: wire::AcknowledgePulses,
    ) -> Result<wire::RigState, Error> {
        authorize(session, &request)?;
        if request.reason.trim().is_empty() {
            return Err(invalid("reason", "the reason is empty; say how you know that the hardware is off"));
        }
        self.router.partition(session, &request.topic, 0)?.acknowledge_pulses(request.through).await
    }

    pub async fn report_pulse(
        &self,
        credentials: &Credentials,
        request: wire::ReportPulse,
    ) -> Result<wire::RigState, Error> {
        let session = self.access.authorize_settlement(credentials, &request)?;
        self.router.partition(&session, &request.topic, 0)?.report_pulse(request).await
    }

    pub async fn change_budget(&self, session: &Session, request: wire::ChangeBudget) -> Result<wire::RigState, Error> {
        authorize(session, &request)?;
        self.router.partition(session, &request.topic, 0)?.change_budget(request.change).await
    }
}
