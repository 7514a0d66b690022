//! Administration of hardware: budgets, open pulses and operator stops.

use std::convert::Infallible;

use arqon_proto::wire::{self, frame::Body};

use super::Client;
use crate::{
    error::{Error, invalid_name},
    job_scope::JobScope,
    silence::{HookGuard, SilenceHook},
    worker::{
        not_ready,
        options::{Replays, WorkerOptions},
    },
};

impl Client {
    /// Returns the budget of an exclusive queue, what it has spent, and which lease has the hardware. A `change` is
    /// applied first, and requires the `admin` permission on the topic.
    ///
    /// # Errors
    /// `VALIDATION_ERROR` if the queue is not exclusive, `AUTHORIZATION_DENIED`, or a timeout. Safe to retry.
    pub async fn budget(&self, topic: &str, change: Option<wire::BudgetChange>) -> Result<wire::RigState, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        let request = wire::ChangeBudget { topic: topic.to_owned(), change };
        match self.router().dispatch(Body::ChangeBudget(request), &[]).await? {
            (Body::Rig(rig), _) => Ok(*rig),
            _ => Err(Error::unexpected(topic)),
        }
    }

    /// States that the hardware of an exclusive queue is off, which closes its open pulses up to the id `through` (see
    /// [`wire::RigState::open`]). `reason` goes into the audit log. Requires the `admin` permission on the topic.
    ///
    /// # Errors
    /// As [`Client::budget`].
    pub async fn acknowledge_pulses(&self, topic: &str, through: u64, reason: &str) -> Result<wire::RigState, Error> {
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        let request = wire::AcknowledgePulses { topic: topic.to_owned(), through, reason: reason.to_owned() };
        match self.router().dispatch(Body::AcknowledgePulses(request), &[]).await? {
            (Body::Rig(rig), _) => Ok(*rig),
            _ => Err(Error::unexpected(topic)),
        }
    }

    /// Gives the gateway `worker` of the exclusive queue `topic` a hook, until the guard is dropped. The hook runs:
    ///
    /// - as soon as a pulse of this gateway is interrupted;
    /// - when such a pulse ends without confirmation (see [`crate::Pulse`]);
    /// - when a pulse of any gateway is open and the rig is free, and so before the next job. A gateway that takes only
    ///   `replays` may have no hardware, so it does this only once it has tried to fire.
    ///
    /// If it fails, it is retried, and the queue starts no job until the pulse is closed.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the queue is not exclusive or the worker has no operator id, or as [`Client::describe_topic`].
    pub async fn set_silence_hook(
        &self,
        topic: &str,
        worker: &WorkerOptions,
        replays: Replays,
        hook: SilenceHook,
    ) -> Result<HookGuard, Error> {
        worker.check()?;
        if !self.describe_topic(topic).await?.exclusive {
            return Err(Error::invalid("silence", format!("needs an exclusive queue, and {topic} is not one")));
        }
        if worker.operator_id.is_none() {
            return Err(Error::invalid(
                "operator_id",
                "is missing; only a registered operator may have a silence hook",
            ));
        }
        let silencer = self.session.silencers.open(self.router(), worker.request(topic, Vec::new()));
        Ok(silencer.set_hook(hook, replays != Replays::Only))
    }

    /// Lets this client's silence hooks finish, and waits a few seconds for its pulses to be reported. Call it before the
    /// process exits: after dropping or returning the jobs, which interrupts their pulses, and before deregistering.
    pub async fn wait_for_pulses(&self) {
        self.session.silencers.wait_for_pulses().await;
    }

    /// Stops all operators of a type until [`Client::resume_operator`]: they get no jobs and may not fire. With `now`,
    /// pulses in progress are interrupted too, and only [`wire::StopStatus::silent`] says that the hardware is off.
    /// The type's rigs then stay stopped for every type. Requires `admin:operators`.
    ///
    /// Instead of a type, `operator_type` may be an exclusive queue, or `*` for all of the tenant's.
    ///
    /// The request goes to all servers at once, so that an unresponsive one does not delay it. To avoid waiting for such a
    /// server when connecting, use [`Client::lazy`].
    ///
    /// # Errors
    /// `AUTHORIZATION_DENIED`, `UNSUPPORTED_VERSION`, or no server responds.
    pub async fn stop_operator(&self, operator_type: &str, now: bool, reason: &str) -> Result<wire::StopStatus, Error> {
        arqon_proto::check_stop_name(operator_type).map_err(invalid_name)?;
        let operator_type = operator_type.to_owned();
        let reason = reason.to_owned();
        let id = rand::random_range(1..=u64::MAX);
        let stop = wire::OperatorStop { operator_type, id, now, reason, ..Default::default() };
        let request = Body::StopOperator(wire::StopOperator { stop: Some(stop) });
        stop_status(self.router().dispatch(request, &[]).await?.0)
    }

    /// Lifts the stop with this name, and returns it; `None` if there was none. Requires `admin:operators`.
    ///
    /// # Errors
    /// As [`Client::stop_operator`]; `OPERATOR_STOPPED` if it was stopped again in the meantime, or is a queue that
    /// another stop holds.
    pub async fn resume_operator(&self, operator_type: &str) -> Result<Option<wire::OperatorStop>, Error> {
        JobScope::require_effects("resume an operator")?;
        arqon_proto::check_stop_name(operator_type).map_err(invalid_name)?;
        let request = wire::WatchStop { operator_type: operator_type.to_owned(), ..Default::default() };
        let mut status = stop_status(self.router().dispatch(Body::WatchStop(request.into()), &[]).await?.0)?;
        let lifted = status.stop.take();
        if let Some(stop) = &lifted {
            let request = wire::StopOperator { stop: Some(wire::OperatorStop { lifted: true, ..stop.clone() }) };
            status = stop_status(self.router().dispatch(Body::StopOperator(request), &[]).await?.0)?;
            status.stop.take_if(|current| current.id == stop.id);
        }
        let cause = match (status.stop, status.held_by.first()) {
            (Some(other), _) => format!("by another request from {}", other.subject),
            (None, Some(name)) => format!("until `{}`", wire::OperatorStop::resume_command(name)),
            (None, None) => return Ok(lifted),
        };
        Err(Error::server(wire::ErrorCode::OperatorStopped, format!("{operator_type} is still stopped, {cause}")))
    }

    /// Reports why `worker` takes no jobs from `topic`, such as a missing device, until the future is dropped. Waiting
    /// jobs show `reason` if no other worker can take them.
    pub async fn report_not_ready(&self, topic: &str, worker: &WorkerOptions, reason: &str) -> Infallible {
        let work = wire::Work { not_ready: reason.to_owned(), ..worker.request(topic, Vec::new()) };
        not_ready::report(self.router().clone(), work).await
    }

    /// Lets this client confirm emergency stops for the process `worker` of an operator. A [`crate::Worker`] of an
    /// exclusive queue starts this itself; call it if the operator may be registered for long before it takes jobs.
    ///
    /// # Errors
    /// As [`Client::describe_topic`].
    pub async fn watch_stops(&self, topic: &str, operator_id: &str, worker: &str) -> Result<(), Error> {
        self.session.interlocks.open(self.router(), &self.describe_topic(topic).await?, operator_id, worker);
        Ok(())
    }
}

fn stop_status(response: Body) -> Result<wire::StopStatus, Error> {
    match response {
        Body::StopStatus(status) => Ok(*status),
        _ => Err(Error::unexpected("a node")),
    }
}
