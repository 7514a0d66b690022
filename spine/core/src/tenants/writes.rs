//! The quotas on writes: publish rates and stored bytes.
//!
//! A batch over the rate is written at once and its acknowledgement is delayed, as in Kafka. So throttling reorders
//! nothing and holds no memory that other requests need. The delay must end before clients time out, and a client may
//! not wait for acknowledgements at all, so beyond a few seconds of debt batches are returned for a later retry. Kafka
//! clients would reorder or lose those, so their connections stop reading instead.
//!
//! Every node charges its buckets with the writes of all nodes. So one node can use the whole rate.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Header, NodeId, QuotaKind, wire};
use tokio::time::{Instant, sleep, sleep_until};

use super::tenant::Tenant;
use crate::{
    error::{Error, quota_exceeded},
    peer::usage::{BucketLevel, NodeUsage},
};

/// The rates, in the order of every pair in this file.
const RATES: [QuotaKind; 2] = [QuotaKind::PublishEvents, QuotaKind::PublishBytes];
/// An idle tenant may publish this much of its rate without a delay.
const BURST: Duration = Duration::from_secs(1);
/// Batches are accepted up to this debt.
const DEBT_MAX: Duration = Duration::from_secs(2);
/// The same for a writer that has been refused, so that those who keep the debt at its limit cannot starve it.
const RETRY_DEBT_MAX: Duration = Duration::from_secs(3);
/// Well below the 8 s that a Shield waits for a response.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// Caps the cost of one charge, which would otherwise overflow the clock.
const COST_SECONDS_MAX: f64 = 86_400.0;
/// Producers are advised to split a second's worth of the rate into this many batches. Other tenants' requests wait
/// behind a batch, so its size sets their tail latency.
const BATCHES_PER_SECOND: u64 = 100;
/// The reported rates are averages over one to two of these.
const RATE_WINDOW: Duration = Duration::from_secs(2);
const STORED_RETRY_MS: u32 = 250;
/// How often the first waiting connection checks the debt. In that time its predecessor's request is charged.
const WAIT_STEP: Duration = Duration::from_millis(20);

/// A token bucket, kept as the time at which it is full again.
struct Bucket {
    rate: u64,
    full_at: Instant,
}

impl Bucket {
    fn cost(&self, amount: u64) -> Duration {
        Duration::from_secs_f64((amount as f64 / self.rate.max(1) as f64).min(COST_SECONDS_MAX))
    }

    fn charge(&mut self, amount: u64, now: Instant) {
        self.full_at = self.full_at.max(now) + self.cost(amount);
    }

    fn refund(&mut self, amount: u64) {
        self.full_at = self.full_at.checked_sub(self.cost(amount)).unwrap_or(self.full_at);
    }

    /// How long it takes until the bucket is no longer overdrawn.
    fn debt(&self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now + BURST)
    }
}

/// A tenant's writes.
#[derive(Default)]
pub struct Writes {
    /// Without a limit, a write only adds to the counters.
    is_limited: AtomicBool,
    published: [AtomicU64; 2],
    /// The published bytes whose write has not finished.
    in_flight: Arc<AtomicU64>,
    state: Mutex<State>,
    /// The queue of the connections that wait for the rates.
    waiting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    buckets: [Option<Bucket>; 2],
    stored_limit: Option<u64>,
    /// The use on this node at the last measurement, and the published bytes at that time.
    own_stored: (u64, u64),
    peer_stored: u64,
    peer_rates: [u64; 2],
    /// Two earlier values of `published`, the older one first.
    window: Option<[([u64; 2], Instant); 2]>,
}

impl State {
    /// The use on this node, given its count of published bytes, which a refund lowers.
    fn own_stored_at(&self, published: u64) -> u64 {
        let (size, published_before) = self.own_stored;
        (size + published).saturating_sub(published_before)
    }
}

/// What a batch was charged. The batch is in flight until this is dropped.
pub struct Charge {
    amounts: [u64; 2],
    acknowledge_at: Option<Instant>,
    in_flight: Arc<AtomicU64>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.amounts[1], SeqCst);
    }
}

impl Charge {
    /// The time until which a rate quota delays the acknowledgement, if it does.
    pub fn acknowledge_at(&self) -> Option<Instant> {
        self.acknowledge_at
    }
}

impl Writes {
    pub(super) fn set_limits(&self, quota: &wire::Quota) {
        let mut state = self.state.lock();
        for (bucket, kind) in state.buckets.iter_mut().zip(RATES) {
            if bucket.as_ref().map(|bucket| bucket.rate) != kind.limit(quota) {
                *bucket = kind.limit(quota).map(|rate| Bucket { rate, full_at: Instant::now() });
            }
        }
        state.stored_limit = quota.stored_bytes;
        self.is_limited.store(state.stored_limit.is_some() || state.buckets.iter().any(Option::is_some), Relaxed);
    }

    pub(super) fn published(&self) -> [u64; 2] {
        self.published.each_ref().map(|count| count.load(SeqCst))
    }

    fn begin(&self, amounts: [u64; 2], acknowledge_at: Option<Instant>) -> Charge {
        // In this order, so that a measurement finds the batch in one counter or the other.
        self.in_flight.fetch_add(amounts[1], SeqCst);
        for (count, amount) in self.published.iter().zip(amounts) {
            count.fetch_add(amount, SeqCst);
        }
        Charge { amounts, acknowledge_at, in_flight: self.in_flight.clone() }
    }

    /// Corrects the running count of stored bytes by the size of the logs. That size may or may not include the batches
    /// in flight, so it only bounds the count.
    pub fn measure_stored(&self, log_size: impl FnOnce() -> u64) {
        let before = self.published()[1];
        let in_flight = self.in_flight.load(SeqCst);
        let size = log_size();
        let mut state = self.state.lock();
        let published = self.published()[1];
        let uncertain = in_flight + published.saturating_sub(before);
        state.own_stored = (state.own_stored_at(published).clamp(size, size + uncertain), published);
    }

    pub(super) fn own_stored(&self) -> u64 {
        self.own_stored_in(&self.state.lock())
    }

    fn own_stored_in(&self, state: &State) -> u64 {
        state.own_stored_at(self.published()[1])
    }

    pub fn advance_window(&self) {
        let current = (self.published(), Instant::now());
        let mut state = self.state.lock();
        let window = state.window.get_or_insert([([0; 2], current.1); 2]);
        if current.1 >= window[1].1 + RATE_WINDOW {
            *window = [window[1], current];
        }
    }

    /// The recent rates on this node.
    pub fn rates(&self) -> [u64; 2] {
        self.rates_in(&self.state.lock())
    }

    fn rates_in(&self, state: &State) -> [u64; 2] {
        let (before, time) = state.window.map_or(([0; 2], Duration::ZERO), |[(before, at), _]| (before, at.elapsed()));
        let now = self.published();
        let seconds = time.max(RATE_WINDOW).as_secs_f64();
        [0, 1].map(|index| (now[index].saturating_sub(before[index]) as f64 / seconds).ceil() as u64)
    }

    /// Takes note of the other nodes' reports, and of what they have `published` since the last ones.
    pub(super) fn learn(&self, published: [u64; 2], peers: &[(NodeId, &NodeUsage)], now: Instant) {
        let sum = |field: fn(&NodeUsage) -> u64| peers.iter().map(|(_, usage)| field(usage)).sum();
        let mut state = self.state.lock();
        state.peer_stored = sum(|usage| usage.stored_bytes);
        state.peer_rates = [sum(|usage| usage.events_per_second), sum(|usage| usage.bytes_per_second)];
        for (bucket, amount) in state.buckets.iter_mut().zip(published) {
            bucket.iter_mut().for_each(|bucket| bucket.charge(amount, now));
        }
    }

    pub(super) fn levels(&self) -> Vec<BucketLevel> {
        let level = |bucket: &Bucket| {
            let refill = bucket.full_at.saturating_duration_since(Instant::now());
            BucketLevel { rate: bucket.rate, refill_ms: u32::try_from(refill.as_millis()).unwrap_or(u32::MAX) }
        };
        self.state.lock().buckets.iter().map(|bucket| bucket.as_ref().map(level).unwrap_or_default()).collect()
    }

    /// Drains the buckets to the `levels` that another node reported after `asked_at`. Otherwise a node that has missed
    /// some writes would favour its own clients for as long as the tenant is at its rate.
    pub(super) fn align(&self, levels: &[BucketLevel], asked_at: Instant) {
        for (bucket, level) in self.state.lock().buckets.iter_mut().zip(levels) {
            if let Some(bucket) = bucket.as_mut().filter(|bucket| bucket.rate == level.rate) {
                bucket.full_at = bucket.full_at.max(asked_at + Duration::from_millis(level.refill_ms.into()));
            }
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    /// How long it takes until the debt is back at its limit.
    pub(super) fn pause(&self) -> Duration {
        let now = Instant::now();
        let debt = self.state.lock().buckets.iter().flatten().map(|bucket| bucket.debt(now)).max();
        debt.unwrap_or_default().saturating_sub(DEBT_MAX)
    }

    /// Waits until the debt allows another write. Callers continue one at a time, in order.
    pub(super) async fn wait_for_rates(&self) {
        if self.pause().is_zero() {
            return;
        }
        let _first = self.waiting.lock().await;
        sleep(WAIT_STEP).await;
        while self.pause() > RETRY_DEBT_MAX - DEBT_MAX {
            sleep(WAIT_STEP).await;
        }
        // A refused writer comes back when the debt should be at its limit. Going sooner would starve it.
        sleep(self.pause().min(RETRY_DEBT_MAX - DEBT_MAX)).await;
    }

    /// The batch size that suits the rates.
    pub(super) fn batch_limit(&self) -> Option<wire::BatchLimit> {
        let state = self.is_limited().then(|| self.state.lock())?;
        let rates = state.buckets.each_ref().map(|bucket| bucket.as_ref().map(|bucket| bucket.rate));
        let part = |rate: u64| u32::try_from(rate.div_ceil(BATCHES_PER_SECOND)).ok();
        let [events, bytes] = rates.map(|rate| rate.and_then(part).unwrap_or(u32::MAX));
        (rates != [None; 2]).then_some(wire::BatchLimit { events, bytes })
    }
}

impl Tenant {
    /// # Errors
    /// QUOTA_EXCEEDED if the tenant may store no more.
    pub(super) fn check_stored(&self) -> Result<(), Error> {
        let state = self.writes.state.lock();
        let kind = QuotaKind::StoredBytes;
        let used = self.writes.own_stored_in(&state) + state.peer_stored;
        let Some(limit) = state.stored_limit.filter(|limit| used >= *limit) else { return Ok(()) };
        Err(quota_exceeded(&self.name, kind, kind.show(used), limit).retry_after(STORED_RETRY_MS))
    }

    /// Whether the tenant has a stored-bytes quota, and uses at least `percent` of it.
    pub fn stores_at_least(&self, percent: u64) -> bool {
        let state = self.writes.state.lock();
        let used = self.writes.own_stored_in(&state) + state.peer_stored;
        state.stored_limit.is_some_and(|limit| used >= limit.saturating_mul(percent) / 100)
    }

    /// Charges a batch to the rates.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED, with a retry delay, if the tenant is too far ahead of a rate.
    pub(super) fn charge(&self, header: &Header, is_retry: bool) -> Result<Charge, Error> {
        let amounts = [header.record_count.into(), header.batch_size() as u64];
        let acknowledge_at =
            if self.writes.is_limited() { self.throttle(amounts, is_retry, Instant::now())? } else { None };
        Ok(self.writes.begin(amounts, acknowledge_at))
    }

    /// Charges a batch to the rates, whatever the debt.
    pub(super) fn overdraw(&self, header: &Header) -> Charge {
        let amounts = [header.record_count.into(), header.batch_size() as u64];
        let acknowledge_at = self.charge_buckets(&mut self.writes.state.lock(), amounts, Instant::now());
        self.writes.begin(amounts, acknowledge_at)
    }

    /// Charges a job of a pipeline replay, unless a rate is used up. A debt would delay the tenant's live writes.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED if the tenant may store no more, since no quota would refuse the job's result.
    pub fn try_charge_spare(&self, header: &Header) -> Result<bool, Error> {
        self.check_stored().inspect_err(|_| self.count_exceeded(QuotaKind::StoredBytes))?;
        let now = Instant::now();
        let has_spare = self.writes.state.lock().buckets.iter().flatten().all(|bucket| bucket.debt(now).is_zero());
        Ok(has_spare && self.charge(header, false).is_ok())
    }

    fn throttle(&self, amounts: [u64; 2], is_retry: bool, now: Instant) -> Result<Option<Instant>, Error> {
        let mut state = self.writes.state.lock();
        let debt_max = if is_retry { RETRY_DEBT_MAX } else { DEBT_MAX };
        for (index, (bucket, kind)) in state.buckets.iter().zip(RATES).enumerate() {
            let Some(bucket) = bucket.as_ref().filter(|bucket| bucket.debt(now) > debt_max) else { continue };
            let used = self.writes.rates_in(&state)[index] + state.peer_rates[index];
            let pause = (bucket.debt(now) - DEBT_MAX).clamp(BURST / 2, DELAY_MAX);
            self.count_exceeded(kind);
            let used = format_args!("{} after a burst of {} s", kind.show(used), (bucket.debt(now) + BURST).as_secs());
            let refusal = quota_exceeded(&self.name, kind, used, bucket.rate);
            return Err(refusal.retry_after(pause.as_millis() as u32));
        }
        Ok(self.charge_buckets(&mut state, amounts, now))
    }

    /// Returns the time until which the acknowledgement is delayed, if it is.
    fn charge_buckets(&self, state: &mut State, amounts: [u64; 2], now: Instant) -> Option<Instant> {
        let mut delay = Duration::ZERO;
        for ((bucket, kind), amount) in state.buckets.iter_mut().zip(RATES).zip(amounts) {
            let Some(bucket) = bucket else { continue };
            bucket.charge(amount, now);
            if !bucket.debt(now).is_zero() {
                self.count_exceeded(kind);
                delay = delay.max(bucket.debt(now));
            }
        }
        (!delay.is_zero()).then(|| now + delay.min(DELAY_MAX))
    }

    /// Refunds the charge for a batch that was not written.
    pub(super) fn refund(&self, charge: Charge) {
        let mut state = self.writes.state.lock();
        for ((bucket, count), amount) in state.buckets.iter_mut().zip(&self.writes.published).zip(charge.amounts) {
            bucket.iter_mut().for_each(|bucket| bucket.refund(amount));
            count.fetch_sub(amount, SeqCst);
        }
    }

    /// Waits until a batch may be acknowledged, or refunds it if it was not written.
    pub(super) async fn settle(&self, charge: Charge, is_written: bool) {
        match charge.acknowledge_at {
            _ if !is_written => self.refund(charge),
            Some(at) => {
                drop(charge);
                Box::pin(sleep_until(at)).await;
            }
            None => {}
        }
    }

    /// Runs `write`, which writes the outputs of a circuit or schedule, within the quotas. Both retry after any error.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED, or the error of `write`.
    pub async fn write_outputs<T>(
        &self,
        header: Header,
        write: impl Future<Output = Result<T, Error>>,
        is_written: fn(&T) -> bool,
    ) -> Result<T, Error> {
        if self.writes.is_limited() {
            self.check_stored().inspect_err(|_| self.count_exceeded(QuotaKind::StoredBytes))?;
        }
        let charge = self.charge(&header, true)?;
        let outcome = write.await;
        self.settle(charge, outcome.as_ref().is_ok_and(is_written)).await;
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::REPORT_LIFETIME;

    /// A tenant that may publish 100 events per second and store 900 bytes.
    fn limited() -> Tenant {
        let quota = wire::Quota { publish_events_per_second: Some(100), stored_bytes: Some(900), ..Default::default() };
        let tenant = Tenant::default();
        tenant.set_quota(Some(&quota));
        tenant
    }

    fn delay_ms(tenant: &Tenant, count: u64, is_retry: bool, now: Instant) -> Result<u128, Error> {
        Ok(tenant.throttle([count, 0], is_retry, now)?.map_or(0, |at| (at - now).as_millis()))
    }

    #[test]
    fn acknowledgements_are_delayed_before_batches_are_refused() {
        let tenant = limited();
        let now = Instant::now();
        assert_eq!([100, 50, 200].map(|count| delay_ms(&tenant, count, false, now).unwrap()), [0, 500, 2_500]);
        let refusal = delay_ms(&tenant, 1, false, now).unwrap_err();
        assert_eq!((refusal.field.as_str(), refusal.retry_after_ms), ("publish_events_per_second", 500));
        assert_eq!(delay_ms(&tenant, 1_000, true, now), Ok(DELAY_MAX.as_millis()));
        tenant.refund(tenant.writes.begin([1_000, 0], None));
        assert_eq!(delay_ms(&tenant, 50, false, now + Duration::from_secs(2)), Ok(1_000));
    }

    #[test]
    fn a_batch_counts_once_wherever_it_is_during_a_measurement() {
        let tenant = limited();
        let writes = &tenant.writes;
        let measured = |size| {
            writes.measure_stored(|| size);
            writes.own_stored()
        };
        assert_eq!(measured(100), 100);
        let charge = writes.begin([1, 500], None);
        assert_eq!(measured(100), 600, "not yet in the log");
        assert_eq!(measured(600), 600, "in the log, but not acknowledged");
        drop(charge);
        assert_eq!(measured(50), 50, "trimmed");

        writes.measure_stored(|| {
            drop(writes.begin([1, 500], None));
            50
        });
        assert_eq!(writes.own_stored(), 550, "written after its log was measured");

        let charge = writes.begin([1, 70], None);
        assert_eq!(measured(550), 620);
        tenant.refund(charge);
        assert_eq!(writes.own_stored(), 550);
    }

    #[test]
    fn other_nodes_share_the_limits_until_their_report_expires() {
        let tenant = limited();
        let now = Instant::now();
        for published_events in [5_000, 5_200] {
            let usage = NodeUsage { published_events, stored_bytes: 800, ..Default::default() };
            tenant.learn(NodeId(1), vec![(NodeId(2), usage)], now);
        }
        assert_eq!(delay_ms(&tenant, 50, false, now), Ok(1_500));
        tenant.check_stored().unwrap();
        tenant.writes.measure_stored(|| 128);
        assert!(tenant.check_stored().unwrap_err().message.contains("it uses 928 B, the limit is 900 B"));
        tenant.learn(NodeId(1), Vec::new(), now + REPORT_LIFETIME);
        tenant.check_stored().unwrap();
    }

    #[test]
    fn a_node_that_missed_writes_adopts_the_debt_of_others_with_the_same_limit() {
        let tenant = limited();
        let now = Instant::now();
        for (rate, delay) in [(7, 0), (100, 1_500)] {
            let usage = NodeUsage { buckets: vec![BucketLevel { rate, refill_ms: 2_500 }], ..Default::default() };
            tenant.learn(NodeId(1), vec![(NodeId(2), usage)], now);
            assert_eq!(delay_ms(&tenant, 0, false, now), Ok(delay));
        }
    }
}
