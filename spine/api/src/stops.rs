//! Operator stops, and the evidence that an emergency stop has silenced the hardware.

mod evidence;

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use arqon_proto::{Session, check_stop_name, limits, wire};
use arqon_spine_cluster::{cluster::Health, routing::Router, stops::Stops};
use arqon_spine_core::{
    error::{Error, invalid},
    operators::Operators,
    peer::{call_all, call_with_timeout, requests::AnnounceStop},
    state::{REASON_SIZE_MAX, truncated},
};
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use wire::metadata_command::Command;

use self::evidence::Evidence;
use super::{authorize, rigs};

/// How long an emergency stop waits for pulses to end.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(10);
/// How long it waits for access to the logs, which may take an election.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// A call that takes longer is repeated, because its leader may be frozen.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What gateways have confirmed to other nodes.
#[derive(Default)]
struct Confirmations {
    /// Operator ids and instances.
    gateways: BTreeSet<(String, String)>,
    topics: BTreeSet<String>,
}

type Confirmed = watch::Sender<Confirmations>;

/// Serves client requests for operator stops.
pub struct StopApi {
    pub(super) router: Arc<Router>,
    pub(super) operators: Arc<Operators>,
    pub(super) stops: Arc<Stops>,
    pub(super) health: Arc<Health>,
}

impl StopApi {
    /// Stops an operator type or rigs, or lifts a stop. See [`wire::StopOperator`].
    ///
    /// # Errors
    /// VALIDATION_ERROR; any error from the metadata group, except for an emergency stop.
    pub async fn stop(&self, session: &Session, request: wire::StopOperator) -> Result<wire::StopStatus, Error> {
        authorize(session, &request)?;
        let stop = request.stop.filter(|stop| stop.id != 0).ok_or_else(|| invalid("stop", "a stop needs an id"))?;
        check_stop_name(&stop.operator_type)?;
        match self.router.require_started() {
            Ok(()) => {}
            // A node that restarts without a quorum does not catch up, and must still take an emergency stop.
            Err(_) if stop.now && !stop.lifted => {}
            Err(starting) => return Err(starting),
        }
        let mut stop = wire::OperatorStop {
            tenant: session.tenant.clone(),
            queues: Vec::new(),
            reason: truncated(&stop.reason, REASON_SIZE_MAX).to_owned(),
            subject: truncated(&session.subject, limits::NAME_SIZE_MAX).to_owned(),
            time_ms: self.health.clock.now_ms(),
            now: stop.now || self.stops.current(&session.tenant, &stop.operator_type).is_some_and(|last| last.now),
            ..stop
        };
        if stop.now && !stop.lifted {
            // These are known without a quorum. The logs may show more.
            let mut rigs = self.operators.confirmations(&stop).topics;
            rigs.push(format!("{}.jobs", stop.operator_type));
            stop.hold(rigs.into_iter().filter(|name| self.is_rig(&session.tenant, name)));
        }
        let wire::OperatorStop { tenant, operator_type, subject, now, lifted, .. } = &stop;
        tracing::warn!(tenant, operator_type, subject, now, lifted, "operator stop requested");

        if stop.now && !stop.lifted {
            self.stops.announce(&stop);
            let elsewhere = Confirmed::default();
            return tokio::select! {
                biased;
                never = self.collect_confirmations(&stop, &elsewhere) => match never {},
                status = self.await_silence(&stop, &elsewhere) => Ok(status),
            };
        }
        self.router.metadata.submit(Command::StopOperator(stop.clone())).await?;
        self.router.metadata.refresh().await;
        if !stop.lifted {
            // So that no node leases another job once the response is sent.
            self.stops.announce(&stop);
            call_all::<AnnounceStop>(CONFIRMATION_TIMEOUT, &self.router.host, self.router.others(), &stop).await;
        }
        let held_by = self.other_stops(tenant, operator_type);
        Ok(wire::StopStatus { stop: self.stops.current(tenant, operator_type), held_by, ..Default::default() })
    }

    fn is_rig(&self, tenant: &str, name: &str) -> bool {
        self.router.metadata.published().state.topic(tenant, name).is_some_and(|topic| topic.config.exclusive)
    }

    /// If `name` is an exclusive queue, the other names under which it is stopped.
    fn other_stops(&self, tenant: &str, name: &str) -> Vec<String> {
        let holding = self.stops.of_tenant(tenant).into_iter().filter(|stop| stop.holds(name));
        holding.map(|stop| stop.operator_type).filter(|other| other != name && self.is_rig(tenant, name)).collect()
    }

    /// Announces an emergency stop to the other nodes. Each is polled on its own, so that a frozen one delays no other.
    async fn collect_confirmations(&self, stop: &wire::OperatorStop, confirmed: &Confirmed) -> Infallible {
        let poll = |node| async move {
            loop {
                let response = call_with_timeout::<AnnounceStop>(CALL_TIMEOUT, &self.router.host, node, stop).await;
                let status = response.unwrap_or_default();
                confirmed.send_modify(|all| {
                    all.gateways.extend(status.confirmed.into_iter().map(|it| (it.operator_id, it.instance)));
                    all.topics.extend(status.topics);
                });
                sleep(CONFIRMATION_INTERVAL).await;
            }
        };
        join_all(self.router.others().into_iter().map(poll)).await;
        std::future::pending().await
    }

    /// Commits an emergency stop, and waits until the logs show that the hardware is silent or the time is over.
    async fn await_silence(&self, stop: &wire::OperatorStop, elsewhere: &Confirmed) -> wire::StopStatus {
        let started = Instant::now();
        let no_quorum = |_| Err("the metadata has no quorum".to_owned());
        let not_stored = timeout(LOG_TIMEOUT, self.commit(stop)).await.unwrap_or_else(no_quorum).err();
        let mut silent_after = None;
        loop {
            // Before the logs are read, so that a later pulse on any of these queues sees the stop.
            let stop = &self.stops.with_queues(stop);
            let mut status = self.operators.confirmations(stop);
            let is_confirmed = |it: &mut wire::Gateway| {
                elsewhere.borrow().gateways.contains(&(it.operator_id.clone(), it.instance.clone()))
            };
            status.confirmed.extend(status.unconfirmed.extract_if(.., is_confirmed));
            let mut topics = elsewhere.borrow().topics.clone();
            topics.extend(status.topics.drain(..));
            let evidence = self.read_logs(stop, &topics).await;
            let mut wait = if evidence.is_complete() { CONFIRMATION_TIMEOUT } else { LOG_TIMEOUT };
            if not_stored.is_none() && !evidence.unheld.is_empty() {
                status.unchecked.push(format!("the stop does not hold {} yet", evidence.unheld.join(", ")));
                self.extend(stop, evidence.unheld.clone()).await;
                wait = LOG_TIMEOUT;
            }
            (status.stop, status.not_stored) = (Some(stop.clone()), not_stored.clone().unwrap_or_default());
            // Idle gateways cannot change the outcome, but the response names those that have confirmed.
            let have_all_confirmed = status.unconfirmed.is_empty();
            if self.stops.current(&stop.tenant, &stop.operator_type).is_none() {
                status.unchecked.push("the stop was lifted in the meantime".to_owned());
            }
            let status = evidence.conclude(status);
            silent_after = silent_after.or(Some(started.elapsed())).filter(|_| status.silent);
            if (have_all_confirmed && status.unconfirmed.is_empty()) || started.elapsed() >= wait {
                let confirmed_ms = silent_after.unwrap_or(started.elapsed()).as_millis() as u32;
                return wire::StopStatus { confirmed_ms, ..status };
            }
            sleep(CONFIRMATION_INTERVAL).await;
        }
    }

    /// Returns once this node has applied the stop, and so knows every queue that was created before it.
    async fn commit(&self, stop: &wire::OperatorStop) -> Result<(), String> {
        let metadata = &self.router.metadata;
        let submit = async {
            loop {
                if let Ok(submitted) = timeout(CALL_TIMEOUT, metadata.submit(Command::StopOperator(stop.clone()))).await
                {
                    break submitted;
                }
            }
        };
        tokio::select! {
            Err(cause) = submit => Err(cause.message),
            () = self.stops.wait_until(|| metadata.published().state.has_operator_stop(stop)) => Ok(()),
        }
    }

    /// Makes one attempt to add `queues` to `stop`, or to the stop that has replaced it.
    async fn extend(&self, stop: &wire::OperatorStop, queues: Vec<String>) {
        let Some(mut current) = self.stops.current(&stop.tenant, &stop.operator_type) else { return };
        current.hold(queues);
        let extended = async {
            self.router.metadata.submit(Command::StopOperator(current)).await.is_ok()
                && self.router.metadata.refresh().await
        };
        let _is_checked_again = timeout(CALL_TIMEOUT, extended).await;
    }

    /// For a type, reads every exclusive queue of the tenant, since only a queue's log knows who has used its rig.
    async fn read_logs<'a>(&self, stop: &'a wire::OperatorStop, served: &BTreeSet<String>) -> Evidence<'a> {
        let state = &self.router.metadata.published().state;
        let mut queues: Vec<_> = state.topics_of(&stop.tenant).filter(|topic| topic.config.exclusive).collect();
        if served.is_empty() && self.is_rig(&stop.tenant, &stop.operator_type) {
            queues.retain(|topic| stop.holds(&topic.config.name));
        }
        let reads = join_all(queues.iter().map(|topic| timeout(CALL_TIMEOUT, rigs::read(&self.router, topic)))).await;
        let mut evidence = Evidence::new(stop);
        for (topic, read) in queues.into_iter().zip(reads) {
            let name = &topic.config.name;
            match read {
                Ok(Ok(rig)) => evidence.add(name, rig, topic.partitions[0].recoveries, served.contains(name)),
                Ok(Err(cause)) => evidence.add_unreadable(name, &cause.message),
                Err(_) => evidence.add_unreadable(name, "it has no leader with a quorum"),
            }
        }
        evidence
    }

    /// Records a gateway's confirmation, and waits for its stop to change. See [`wire::WatchStop`].
    ///
    /// # Errors
    /// TARGET_NOT_FOUND if the operator never registered; OVERLOADED while this node catches up.
    pub async fn watch(&self, session: &Session, request: wire::WatchStop) -> Result<wire::StopStatus, Error> {
        authorize(session, &request)?;
        let latches = || request.latches.iter().take(limits::STOPPED_TYPE_COUNT_MAX);
        latches().for_each(|latch| self.stops.adopt(latch));
        self.router.require_started()?;
        let operator_type = if request.operator_id.is_empty() {
            // The caller is about to lift the stop, and an uncommitted one would replace it afterwards.
            let _is_retried_later = timeout(CALL_TIMEOUT, self.stops.commit_announced()).await;
            self.router.metadata.refresh().await;
            request.operator_type.clone()
        } else {
            let confirmed = if request.silent { request.known } else { 0 };
            self.operators.confirm_stop(session, &request.operator_id, &request.worker, confirmed, &request.topics)?
        };
        let current = || {
            if request.operator_id.is_empty() {
                return self.stops.current(&session.tenant, &operator_type);
            }
            // A response has one stop: an emergency that the gateway has yet to latch, or else the latest.
            let stops = self.stops.of_gateway(&session.tenant, &operator_type, &request.topics);
            stops.into_iter().max_by_key(|stop| (stop.now, latches().all(|latch| latch.id != stop.id)))
        };
        let lifted = || -> Vec<_> {
            let state = &self.router.metadata.published().state;
            latches().map(|latch| latch.id).filter(|id| state.is_stop_lifted(&session.tenant, *id)).collect()
        };
        let has_changed = || current().map_or(0, |stop| stop.id) != request.known || !lifted().is_empty();
        let wait = Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
        let _is_unchanged = timeout(wait, self.stops.wait_until(has_changed)).await;
        // In this order, so that a replaced stop is never reported without its replacement.
        let mut lifted = lifted();
        let stop = current();
        if stop.is_none() && !lifted.is_empty() {
            // The others could not be adopted, for example after a change of the cluster secret. Any resume lifts them.
            lifted = latches().map(|latch| latch.id).collect();
        }
        let latch = stop.as_ref().filter(|_| !request.operator_id.is_empty()).map(|stop| self.stops.sign(stop));
        Ok(wire::StopStatus {
            only_queues: stop.as_ref().is_some_and(|stop| stop.operator_type != operator_type),
            held_by: self.other_stops(&session.tenant, &request.operator_type),
            stop,
            lifted,
            latch: latch.unwrap_or_default(),
            checks_latches: true,
            ..Default::default()
        })
    }
}
