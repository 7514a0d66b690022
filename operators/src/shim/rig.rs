//! A shim on an exclusive queue: it is a gateway, and each request is a pulse.
//!
//! | the request | the pulse | the job |
//! |---|---|---|
//! | was certainly not sent | is abandoned | waits |
//! | succeeded | is finished | gets its result |
//! | was refused, or failed cleanly | is finished, by the hook if there is one | fails |
//! | has an unknown outcome | is open until the hook succeeds | is interrupted |
//! | is unanswered at a timeout or stop | ends with a late response, or by the hook | is interrupted |

use std::{pin::pin, sync::Arc, time::Duration};

use arqon_sdk::{Cost, Event, Interruption, NewEvent, Pulse, Replays, SilenceHook};
use tokio::{
    sync::{Mutex, oneshot},
    time::{Instant, timeout},
};

use super::{
    config::ShimConfig,
    delivery::{Delivery, Stage},
    operator::{CallError, ShimOperator, Worker},
};
use crate::{AttemptError, JobError, Operator, Rig, RigJob, RigKeys, framework::outcome_of};

/// With a hook, the time that an interrupted request has to end. Then it is cancelled, and the hook runs again.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// What the job learns of its request.
type Reply = Result<(Stage, Result<NewEvent, CallError>), Interruption>;

pub(super) struct ShimRig<W> {
    operator: Arc<ShimOperator<W>>,
    worst_case: Cost,
    has_hook: bool,
    /// Held while a request is in flight, which may be longer than its job is leased.
    in_flight: Arc<Mutex<()>>,
}

impl<W: Worker> ShimRig<W> {
    pub(super) fn new(operator: ShimOperator<W>, config: &ShimConfig, keys: &RigKeys) -> Self {
        let joules = keys.worst_case_joules.unwrap_or_default();
        let time = Duration::from_millis(config.timeout_ms);
        let worst_case = Cost { joules, time, ..Cost::default() };
        Self { operator: Arc::new(operator), worst_case, has_hook: keys.has_hook(), in_flight: Arc::default() }
    }
}

impl<W: Worker> Rig for ShimRig<W> {
    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        let event = job.event();
        let attempt = job.attempt();
        let in_flight = self.in_flight.clone().lock_owned().await;
        if !job.has_effects() {
            return self.operator.dispatch(event, attempt, job.replay()).await;
        }
        let (request, admission) = self.operator.admit(event, attempt, job.replay()).await?;
        // Only a hook can end a request when the budget runs out, so without one the whole timeout must fit.
        let pulse = if self.has_hook {
            job.fire_within_budget(self.worst_case).await?
        } else {
            job.fire(self.worst_case).await?
        };
        let operator = self.operator.clone();
        let worst_case = self.worst_case;
        let has_hook = self.has_hook;
        let exchange = Exchange { operator, job: event.clone(), request, worst_case, has_hook };
        let (reply, replied) = oneshot::channel();
        tokio::spawn(async move {
            exchange.run(pulse, reply).await;
            drop(in_flight);
        });
        let (stage, outcome) = match replied.await.map_err(|_| job.interrupted("the request's task failed"))? {
            Ok(ended) => ended,
            Err(Interruption::OutOfTime) if !has_hook => {
                let limit = worst_case.time.as_millis();
                return Err(job.interrupted(format_args!("the worker did not answer within {limit} ms")));
            }
            Err(interruption) => return Err(job.interrupted(interruption)),
        };
        match (stage, self.operator.conclude(event, attempt, admission, outcome)) {
            (Stage::Answered, Err(failed @ AttemptError::Ended(JobError::Failed(_)))) => Err(failed),
            (Stage::Sent | Stage::Answered, Err(error)) => Err(job.interrupted(error)),
            (_, concluded) => concluded,
        }
    }

    fn replays(&self) -> Replays {
        self.operator.replays()
    }

    fn replay_safe(&self) -> bool {
        self.operator.replay_safe()
    }

    fn silence_hook(&self) -> Option<SilenceHook> {
        let operator = self.has_hook.then(|| self.operator.clone())?;
        Some(SilenceHook::new(move || {
            let operator = operator.clone();
            async move { operator.worker.silence().await.map_err(|error| error.to_string()) }
        }))
    }

    async fn ready(&self) {
        drop(self.in_flight.lock().await);
        self.operator.ready().await;
    }
}

/// One request, which outlives its job if the service answers late.
struct Exchange<W: Worker> {
    operator: Arc<ShimOperator<W>>,
    job: Event,
    request: W::Request,
    worst_case: Cost,
    has_hook: bool,
}

impl<W: Worker> Exchange<W> {
    /// Ends `pulse` before it replies where it can, so that the pulse is reported before its job is settled.
    async fn run(self, pulse: Pulse, reply: oneshot::Sender<Reply>) {
        let started = Instant::now();
        let signal = pulse.signal().clone();
        let delivery = Delivery::new(signal.clone());
        let end = |outcome: &Result<NewEvent, CallError>| self.end(pulse, delivery.withhold(), outcome, started);
        let mut call = pin!(self.operator.worker.call(&self.job, &self.request, Some(&delivery)));
        let (outcome, interruption) = tokio::select! {
            biased;
            // A request that the hook has cut short may still report success.
            outcome = &mut call => (outcome, signal.interruption().filter(|_| self.has_hook)),
            interruption = signal.interrupted() => {
                let outcome = if delivery.withhold() == Stage::NotSent {
                    Err(CallError::Unreachable(interruption.to_string()))
                } else if self.has_hook {
                    timeout(GRACE_PERIOD, call).await.unwrap_or_else(|_| Err(CallError::Failed(interruption.to_string())))
                } else {
                    tracing::warn!("a request is unanswered; the shim takes no job until the worker answers or hangs up");
                    let _is_awaited = reply.send(Err(interruption));
                    return end(&call.await);
                };
                (outcome, Some(interruption))
            }
        };
        end(&outcome);
        let stage = delivery.withhold();
        let _is_awaited =
            reply.send(interruption.filter(|_| stage != Stage::NotSent).map_or(Ok((stage, outcome)), Err));
    }

    fn end(&self, pulse: Pulse, stage: Stage, outcome: &Result<NewEvent, CallError>, started: Instant) {
        let is_success = outcome.as_ref().is_ok_and(|result| outcome_of(result).is_success());
        match (stage, outcome) {
            (Stage::NotSent, _) => pulse.abandon(),
            (Stage::Answered, _) if is_success || !self.has_hook => {
                pulse.finish(Cost { time: started.elapsed(), ..self.worst_case });
            }
            (_, Ok(_)) => pulse.leave_open("the worker answered with an error"),
            // The rest is the worker's own text, which may quote the credential or the job.
            (_, Err(error)) => pulse.leave_open(error.to_string().split(": ").next().unwrap_or_default()),
        }
    }
}
