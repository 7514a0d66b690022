//! Checks linearizability with a third-party checker: the Wing and Gong search with Lowe's memoization, from the crate
//! `todc-utils`. Its cost is exponential, so it runs on windows of at most [`STEP_COUNT_MAX`] operations.
//!
//! A window is a slice of the chain from [`super::linear`], treated as a log that starts empty. If the whole history is
//! linearizable then so is each window, because removing the operations before and after it preserves the order of the
//! rest. A window that is not linearizable is reported as `not-linearizable`.

use todc_utils::{
    History, Specification, WGLChecker,
    linearizability::history::Action::{self, Call, Response},
};

use super::{
    Anomaly, Key,
    linear::{Step, chain},
};

/// Operations per window.
const STEP_COUNT_MAX: usize = 200;
/// Windows per key, spread over its history.
const WINDOW_COUNT_MAX: usize = 100;

/// An operation and its response. Indexes are relative to the start of the window.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Operation {
    /// The value and the number of values before it.
    Append { value: u64, position: usize },
    /// The length of the log, and its values from index `from` on.
    Read { from: usize, values: Vec<u64>, end: usize },
}

/// A log of values.
struct Log;

impl Specification for Log {
    type State = Vec<u64>;
    type Operation = Operation;

    fn init() -> Vec<u64> {
        Vec::new()
    }

    fn apply(operation: &Operation, state: &Vec<u64>) -> (bool, Vec<u64>) {
        match operation {
            Operation::Append { value, position } if state.len() == *position => {
                let mut after = state.clone();
                after.push(*value);
                (true, after)
            }
            Operation::Append { .. } => (false, state.clone()),
            Operation::Read { from, values, end } => {
                (state.len() == *end && state.get(*from..) == Some(values), state.clone())
            }
        }
    }
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    if key.jobs.is_some() || !key.exempt.is_empty() {
        return Vec::new();
    }
    let chain = chain(key);
    let windows = chain.len().div_ceil(STEP_COUNT_MAX);
    let stride = windows.div_ceil(WINDOW_COUNT_MAX).max(1);
    let sampled = chain.chunks(STEP_COUNT_MAX).step_by(stride);
    let to_anomaly = |window: &[Step]| {
        let first = window.first()?;
        let last = window.last()?;
        let detail = format!(
            "{}: the {} appends and tail reads from offset {} to {} have no order that explains their responses",
            key.name,
            window.len(),
            first.offset(),
            last.offset()
        );
        Some(Anomaly { offset: Some(first.offset()), ..Anomaly::new("not-linearizable", key.name, detail) })
    };
    sampled.filter(|window| !is_linearizable(key, window)).filter_map(to_anomaly).collect()
}

/// Whether the search finds an order for the steps.
pub(super) fn is_linearizable(key: &Key<'_>, window: &[Step]) -> bool {
    let values: Vec<(u64, u64)> =
        window.iter().filter(|step| step.is_append()).map(|step| (step.offset(), step.id)).collect();
    let position = |offset: u64| values.partition_point(|(known, _)| *known < offset);
    let begin = values.first().map_or(u64::MAX, |(offset, _)| *offset);
    let operation = |step: &Step| {
        if step.is_append() {
            return Operation::Append { value: step.id, position: position(step.offset()) };
        }
        let read = &key.reads[step.id as usize];
        // Keep only the values inside the window.
        let ours = read.values.iter().filter(|(offset, _)| *offset >= begin && *offset < step.offset());
        let values = ours.map(|(_, value)| value.unwrap_or_default()).collect();
        let end = position(step.offset());
        Operation::Read { from: position(read.offset.unwrap_or(0)).min(end), values, end }
    };
    let mut actions: Vec<(u64, bool, usize, Action<Operation>)> = Vec::new();
    for (process, step) in window.iter().enumerate() {
        let operation = operation(step);
        // On equal timestamps calls sort first, so operations that touch are concurrent.
        actions.push((step.invoked, false, process, Call(operation.clone())));
        actions.push((step.ended, true, process, Response(operation)));
    }
    if actions.is_empty() {
        return true;
    }
    actions.sort_by_key(|(time, is_response, process, _)| (*time, *is_response, *process));
    let actions = actions.into_iter().map(|(_, _, process, action)| (process, action)).collect();
    WGLChecker::<Log>::is_linearizable(History::from_actions(actions))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{fixtures, linear, order::Order},
        *,
    };
    use crate::history::{self, KeyHistory, Read};
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    /// A small history of a correct log, in which every operation takes effect between its invocation and its
    /// completion. With `planted`, the response or times of one operation are then altered.
    fn random_history(random: &mut StdRng, planted: bool) -> KeyHistory {
        let mut key = KeyHistory::default();
        let mut points: Vec<u64> = (0..random.random_range(1..14)).map(|_| random.random_range(0..100)).collect();
        points.sort_unstable();
        let mut offset = 0;
        let mut log = Vec::new();
        for (value, point) in (1..).zip(points) {
            let begun = point.saturating_sub(random.random_range(0..25));
            let ended = point + random.random_range(0..25);
            if random.random_bool(0.6) {
                // Control entries also use offsets.
                offset += random.random_range(0..2);
                key.appends.push(fixtures::acked(value, offset, begun, ended));
                log.push((offset, value));
                offset += 1;
            } else {
                let from = random.random_range(0..=offset);
                let shown: Vec<_> = log.iter().copied().filter(|(at, _)| *at >= from).collect();
                key.reads.push(Read {
                    tail: true,
                    offset: Some(from),
                    hw: Some(offset),
                    invoked: begun,
                    time: ended,
                    ..fixtures::poll(100 + value, &shown)
                });
            }
        }
        if planted {
            plant(random, &mut key);
        }
        key
    }

    fn plant(random: &mut StdRng, key: &mut KeyHistory) {
        let reads = key.reads.len();
        match random.random_range(0..4) {
            0 if reads > 0 => {
                // A read that does not see the newest values.
                let read = &mut key.reads[random.random_range(0..reads)];
                let hw = read.hw.unwrap_or_default().saturating_sub(random.random_range(1..3));
                read.hw = Some(hw.max(read.offset.unwrap_or_default()));
                read.values = read.values.iter().filter(|(offset, _)| *offset < hw).collect();
            }
            1 if reads > 0 => {
                // A read with a hole.
                let read = &mut key.reads[random.random_range(0..reads)];
                let hole = random.random_range(0..=read.values.len());
                read.values = read.values.iter().enumerate().filter(|(at, _)| *at != hole).map(|(_, it)| it).collect();
            }
            2 if reads > 0 => {
                let read = &mut key.reads[random.random_range(0..reads)];
                let late = random.random_range(1..60);
                (read.invoked, read.time) = (read.invoked + late, read.time + late);
            }
            _ if !key.appends.is_empty() => {
                let index = random.random_range(0..key.appends.len());
                let append = &mut key.appends[index];
                let late = random.random_range(1..60);
                if let Some((offset, time)) = append.acked() {
                    append.invoked += late;
                    append.outcome = history::Outcome::Ok { offset, time: time + late };
                }
            }
            _ => {}
        }
    }

    #[test]
    fn both_checkers_agree_on_random_small_histories() {
        let mut good = 0;
        let mut bad = 0;
        for seed in 0..4_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let planted = seed % 2 == 1;
            let key = random_history(&mut random, planted);
            let order = Order::of(&key);
            let whole = history::History::default();
            let key = Key::new("t/0", &key, &whole, &order);
            let ours = linear::check(&key);
            let theirs = is_linearizable(&key, &chain(&key));
            assert_eq!(ours.is_empty(), theirs, "seed {seed}: {ours:?} in {key:?}", key = (key.appends, key.reads));
            assert!(planted || theirs, "seed {seed}: a correct log must be linearizable");
            *(if theirs { &mut good } else { &mut bad }) += 1;
        }
        assert!(good > 2_000 && bad > 500, "{good} good and {bad} bad histories");
    }

    #[test]
    fn stale_read_is_not_linearizable() {
        let history = KeyHistory {
            appends: vec![fixtures::acked(1, 0, 0, 10), fixtures::acked(2, 4, 20, 30)],
            reads: vec![Read { tail: true, offset: Some(0), hw: Some(3), ..fixtures::poll(9, &[(0, 1)]) }],
            ..KeyHistory::default()
        };
        let found = fixtures::run(check, &history);
        assert_eq!(found.iter().map(|anomaly| anomaly.kind).collect::<Vec<_>>(), ["not-linearizable"]);
    }

    #[test]
    fn windows_can_start_in_the_middle_of_the_log() {
        let appends: Vec<_> = (0..500).map(|at| fixtures::acked(at + 1, at, at * 10, at * 10 + 15)).collect();
        let tail = |hw: u64| {
            let values: Vec<_> = (hw - 3..hw).map(|at| (at, at + 1)).collect();
            let invoked = hw * 10 - 1;
            Read {
                tail: true,
                offset: Some(hw - 3),
                hw: Some(hw),
                invoked,
                time: invoked + 2,
                ..fixtures::poll(hw, &values)
            }
        };
        let history = KeyHistory { appends, reads: (3..500).map(tail).collect(), ..KeyHistory::default() };
        assert_eq!(fixtures::run(check, &history), []);
    }
}
