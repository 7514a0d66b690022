//! Counts the entries and records of a heartbeat, on a paused clock.

use std::sync::atomic::{AtomicU32, Ordering};

use arqon_proto::operator::ROSTER_SCHEMA;

use super::*;

const INTERVAL: Duration = Duration::from_secs(5);

type Refusal = fn(&Record) -> Option<ErrorCode>;

#[derive(Default)]
struct Log {
    entries: Vec<Vec<Record>>,
    refusal: Option<Refusal>,
}

impl OperatorTopic for Arc<Mutex<Log>> {
    fn append(&self, records: Vec<Record>) -> BoxFuture<'_, Result<Written, Error>> {
        let mut log = self.lock();
        let refused = log.refusal.and_then(|refusal| records.iter().find_map(refusal));
        if refused.is_none() {
            log.entries.push(records);
        }
        let written = refused.map_or(Ok(()), |code| Err(Error::server(code, "as scripted")));
        std::future::ready(Ok(std::future::ready(written).boxed())).boxed()
    }
}

#[derive(Default)]
struct State {
    running: AtomicU32,
    failures: AtomicU32,
}

impl OperatorState for State {
    fn running_jobs(&self) -> u32 {
        self.running.load(Ordering::Relaxed)
    }

    fn announced(&self, is_written: bool) {
        self.failures.fetch_add(u32::from(!is_written), Ordering::Relaxed);
    }
}

struct Process {
    log: Arc<Mutex<Log>>,
    operators: Vec<(Registered, Arc<State>)>,
}

impl Process {
    /// Registers 200 operators, and returns halfway to their first heartbeat.
    async fn start() -> Self {
        let log = Arc::<Mutex<Log>>::default();
        let heartbeat = Heartbeat::new(log.clone(), INTERVAL);
        let mut operators = Vec::new();
        for number in 0..200 {
            let registration = wire::OperatorRegistration { operator_id: format!("t{number}"), ..Default::default() };
            let state = Arc::<State>::default();
            operators.push((heartbeat.clone().join(registration, state.clone()).await.unwrap(), state));
        }
        tokio::time::sleep(INTERVAL / 2).await;
        Self { log, operators }
    }

    fn refuse(&self, refusal: Refusal) {
        self.log.lock().refusal = Some(refusal);
    }

    /// The number of records in each entry of the next `count` intervals.
    async fn entries(&self, count: u32) -> Vec<usize> {
        self.log.lock().entries.clear();
        tokio::time::sleep(INTERVAL * count).await;
        self.log.lock().entries.iter().map(Vec::len).collect()
    }

    fn first_record(&self) -> Record {
        self.log.lock().entries[0][0].clone()
    }

    fn failed(&self) -> Vec<usize> {
        (0..self.operators.len())
            .filter(|index| self.operators[*index].1.failures.load(Ordering::Relaxed) > 0)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn idle_operators_share_one_record_and_register_again_in_one_entry() {
    let mut process = Process::start().await;
    assert_eq!(process.entries(13).await, [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 200, 1]);
    process.operators[0].0.leave().await.unwrap();
    process.operators.pop();
    assert_eq!(process.entries(1).await, [1]);
    assert_eq!(process.first_record().payload, "198");
    process.operators.clear();
    assert!(process.entries(13).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_busy_operator_has_a_record_until_it_is_reported_idle() {
    let process = Process::start().await;
    process.operators[7].1.running.store(3, Ordering::Relaxed);
    assert_eq!(process.entries(2).await, [2, 2]);
    process.operators[7].1.running.store(0, Ordering::Relaxed);
    assert_eq!(process.entries(2).await, [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_operator_fails_alone_and_returns_when_it_is_allowed() {
    let process = Process::start().await;
    process.refuse(|record| (record.key == "t7" || record.payload == "200").then_some(ErrorCode::AuthorizationDenied));
    assert!(process.entries(1).await.len() <= 8);
    assert_eq!(process.entries(2).await, [1, 1]);
    assert_eq!(process.first_record().payload, "199");
    assert_eq!(process.failed(), [7]);
    process.refuse(|_| None);
    assert_eq!(process.entries(1).await, [1, 2]);
    assert_eq!(process.entries(1).await, [1]);
    assert_eq!(process.first_record().payload, "200");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_roster_is_replaced_in_the_same_interval() {
    let process = Process::start().await;
    let before = process.first_record().headers;
    process.refuse(|record| (record.schema == ROSTER_SCHEMA).then_some(ErrorCode::TargetNotFound));
    assert_eq!(process.entries(1).await, [400]);
    assert_ne!(process.first_record().headers, before);
    assert!(process.failed().is_empty());
}
