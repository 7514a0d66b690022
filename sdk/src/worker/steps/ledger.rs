//! Matches the calls of an attempt with those that were recorded before it. No I/O.
//!
//! | a call that was recorded as | in a live job | in a replay |
//! |---|---|---|
//! | returned | gives that result | the same, unless it is safe and its code has changed |
//! | raised | runs, with the same idempotency key | raises that failure, with the same exception |
//! | started | runs, with the same idempotency key | as if it had not been recorded |
//! | nothing | runs, unless it may be a [variation](Ledger::suspects) | runs if it is safe; otherwise reuses a similar call |

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    iter,
};

use arqon_proto::{
    limits::{STEP_COUNT_MAX, STEP_SIZE_TOTAL},
    wire::{CallSite, StepRecord, StepSource, StepState},
};
use bytes::Bytes;
use prost::Message;
use serde_json::{Map, Value};

use super::history::History;

/// The id and occurrence of a call.
type Key = (Bytes, u32);
/// The parent and name that calls share.
type Kind = (Bytes, String);

fn key_of(call: &StepRecord) -> Key {
    (call.id.clone(), call.occurrence)
}

fn kind_of(call: &StepRecord) -> Kind {
    (call.parent.clone(), call.name.clone())
}

/// A recorded call that has the outcome of a new one.
pub(super) struct Match {
    pub record: StepRecord,
    /// `None` if it is this job's own, so that nothing is left to store.
    pub source: Option<StepSource>,
}

/// Gives the calls with one id their occurrences.
#[derive(Default)]
struct Occurrences {
    next: u32,
    /// Those that were skipped, and those of calls that have raised. A task that tries a step again so repeats the same call.
    freed: BTreeSet<u32>,
    /// The recorded ones, by the call that they came after.
    recorded: HashMap<Bytes, BTreeSet<u32>>,
}

impl Occurrences {
    /// The first free one, unless a recorded call came after the same call. That is in the same branch of the task.
    fn take(&mut self, after: &Bytes) -> u32 {
        let is_free = |occurrence: &u32| *occurrence >= self.next || self.freed.contains(occurrence);
        let same_branch = self.recorded.get_mut(after).and_then(|all| iter::from_fn(|| all.pop_first()).find(is_free));
        let occurrence = same_branch.or(self.freed.first().copied()).unwrap_or(self.next);
        self.freed.extend(self.next..occurrence);
        self.freed.remove(&occurrence);
        self.next = self.next.max(occurrence + 1);
        occurrence
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The latest record of each call in earlier attempts and runs, and whether it is of an earlier run.
    known: HashMap<Key, (StepRecord, bool)>,
    /// Those of them that may have had effects, and that this attempt has not called yet.
    unclaimed: HashMap<Kind, BTreeSet<Key>>,
    has_gap: bool,
    /// In a replay: the recorded outcomes that are left for each id, and the ids by kind.
    recorded: HashMap<Bytes, VecDeque<StepRecord>>,
    similar: HashMap<Kind, VecDeque<StepRecord>>,
    allowances: HashMap<String, u32>,
    occurrences: HashMap<Bytes, Occurrences>,
    call_count: u32,
    checkpoint_count: u32,
    is_resumed: bool,
    has_failed_call: bool,
    /// What the job has stored so far.
    stored_count: usize,
    stored_size: usize,
    /// By parent.
    running_counts: HashMap<Bytes, usize>,
    awaited_count: usize,
    /// The task has ended, so only the steps that it has left running may call others.
    is_closed: bool,
}

impl Ledger {
    pub(super) fn new(History { own, inherited, has_gap, checkpoint, recording }: History) -> Self {
        let mut ledger = Self {
            has_gap,
            checkpoint_count: checkpoint.map_or(0, |checkpoint| checkpoint.checkpoint_count),
            stored_count: own.len(),
            stored_size: own.iter().map(Message::encoded_len).sum(),
            ..Self::default()
        };
        let earlier = inherited.into_iter().map(|call| (call, true)).chain(own.into_iter().map(|call| (call, false)));
        ledger.known = earlier.map(|known| (key_of(&known.0), known)).collect();
        for (key, (call, _)) in &ledger.known {
            if !call.replay_safe && call.state() != StepState::Raised {
                ledger.unclaimed.entry(kind_of(call)).or_default().insert(key.clone());
            }
        }
        let recording = recording.unwrap_or_default();
        let calls = ledger.known.values().map(|(call, _)| call).chain(&recording.steps);
        // The limit keeps a damaged record from making `freed` huge.
        for call in calls.filter(|call| !call.after.is_empty() && (call.occurrence as usize) < STEP_COUNT_MAX) {
            let recorded = &mut ledger.occurrences.entry(call.id.clone()).or_default().recorded;
            recorded.entry(call.after.clone()).or_default().insert(call.occurrence);
        }
        for call in
            recording.steps.into_iter().filter(|it| matches!(it.state(), StepState::Returned | StepState::Raised))
        {
            ledger.similar.entry(kind_of(&call)).or_default().push_back(call.clone());
            ledger.recorded.entry(call.id.clone()).or_default().push_back(call);
        }
        ledger.allowances = recording.allowances.into_iter().map(|it| (it.name, it.count)).collect();
        ledger
    }

    /// Numbers a new call, and gives it the idempotency key that it had before.
    pub(super) fn claim(&mut self, call: &mut StepRecord) {
        call.occurrence = self.occurrences.entry(call.id.clone()).or_default().take(&call.after);
        call.site.iter_mut().for_each(|site| site.follows_failure |= self.has_failed_call);
        call.number = self.call_count;
        self.call_count += 1;
        call.checkpoint_count = self.checkpoint_count;
        if let Some((known, _)) = self.known.get(&key_of(call)) {
            call.idempotency_key.clone_from(&known.idempotency_key);
            self.unclaimed.entry(kind_of(call)).or_default().remove(&key_of(call));
        }
    }

    /// The next call with the same id takes the place of this one, which has not returned.
    pub(super) fn release(&mut self, call: &StepRecord) {
        self.has_failed_call = true;
        self.occurrences.entry(call.id.clone()).or_default().freed.insert(call.occurrence);
    }

    /// The same call, if it has returned in an earlier attempt or run.
    pub(super) fn returned(&self, call: &StepRecord) -> Option<Match> {
        let (record, is_inherited) = self.known.get(&key_of(call)).filter(|it| it.0.state() == StepState::Returned)?;
        Some(Match { record: record.clone(), source: is_inherited.then_some(StepSource::Inherited) })
    }

    /// In a replay: the recorded call whose outcome this one gets.
    pub(super) fn recorded(&mut self, call: &StepRecord) -> Option<Match> {
        let take = |left: &mut VecDeque<StepRecord>| {
            left.remove(left.iter().position(|record| record.occurrence == call.occurrence).unwrap_or(0))
        };
        if let Some(record) = self.recorded.get_mut(&call.id).and_then(take) {
            let is_current = !call.replay_safe || (!call.code.is_empty() && call.code == record.code);
            return is_current.then_some(Match { record, source: Some(StepSource::Recorded) });
        }
        // The rules are not known here. The comparison decides whether the other arguments matter.
        let similar = self.similar.get_mut(&kind_of(call)).filter(|_| !call.replay_safe)?;
        let record = similar.pop_front()?;
        similar.push_back(record.clone());
        Some(Match { record, source: Some(StepSource::Assumed) })
    }

    /// In a replay: whether the step may run once more.
    pub(super) fn take_allowance(&mut self, name: &str) -> bool {
        let Some(count) = self.allowances.get_mut(name) else { return true };
        std::mem::replace(count, count.saturating_sub(1)) > 0
    }

    /// Whether a run that is no longer retained may have made this call.
    pub(super) fn is_in_gap(&self, call: &StepRecord) -> bool {
        self.has_gap && !self.known.contains_key(&key_of(call))
    }

    /// The earlier calls that this new one would repeat with other arguments, unless the attempt still makes them.
    pub(super) fn suspects(&self, call: &StepRecord) -> impl Iterator<Item = &StepRecord> {
        let unclaimed = self.unclaimed.get(&kind_of(call)).filter(|_| !self.known.contains_key(&key_of(call)));
        let earlier = unclaimed.into_iter().flatten().map(|key| &self.known[key].0);
        // A retry reads its data again, so there another branch may be the same effect, unless it reports a failure.
        earlier.filter(|earlier| {
            let follows_failure = [&earlier.site, &call.site].into_iter().flatten().any(|site| site.follows_failure);
            let is_other_effect =
                are_other_sites(&earlier.site, &call.site) && (follows_failure || !self.is_inherited(earlier));
            earlier.id != call.id && !is_other_effect
        })
    }

    /// Whether a known call is of a run that the job retries.
    pub(super) fn is_inherited(&self, call: &StepRecord) -> bool {
        self.known.get(&key_of(call)).is_some_and(|(_, is_inherited)| *is_inherited)
    }

    /// Counts a record towards the job's limits.
    pub(super) fn charge(&mut self, record: &StepRecord) {
        self.stored_count += usize::from(record.arguments.is_some());
        self.stored_size += record.encoded_len();
    }

    /// The limit that the job has reached.
    pub(super) fn exceeded_limit(&self) -> Option<String> {
        if self.stored_count >= STEP_COUNT_MAX {
            return Some(format!("{STEP_COUNT_MAX} calls of steps"));
        }
        (self.stored_size >= STEP_SIZE_TOTAL).then(|| format!("{} MiB of steps", STEP_SIZE_TOTAL >> 20))
    }

    /// Returns false if the call comes too late to run. The attempt ends only after the calls that are `is_awaited`.
    pub(super) fn start_running(&mut self, call: &StepRecord, is_awaited: bool) -> bool {
        if self.is_closed && call.parent.is_empty() {
            return false;
        }
        *self.running_counts.entry(call.parent.clone()).or_default() += 1;
        self.awaited_count += usize::from(is_awaited);
        true
    }

    pub(super) fn stop_running(&mut self, call: &StepRecord, is_awaited: bool) {
        self.running_counts.entry(call.parent.clone()).and_modify(|count| *count -= 1);
        self.awaited_count -= usize::from(is_awaited);
    }

    pub(super) fn has_running_sibling(&self, call: &StepRecord) -> bool {
        self.running_counts.get(&call.parent).is_some_and(|count| *count > 0)
    }

    /// Lets the task start no more steps, and returns whether all awaited ones have ended.
    pub(super) fn close(&mut self) -> bool {
        self.is_closed = true;
        self.awaited_count == 0
    }

    pub(super) fn next_checkpoint(&mut self) -> u32 {
        self.checkpoint_count += 1;
        self.checkpoint_count
    }

    /// The task has read this checkpoint, so it may leave out the calls before it.
    ///
    /// A call that recurs on both sides of a checkpoint is in the loop that the task resumes, and its occurrences continue.
    pub(super) fn resume_from(&mut self, checkpoint_count: u32) {
        if std::mem::replace(&mut self.is_resumed, true) {
            return;
        }
        let mut by_id = BTreeMap::<&Bytes, Vec<&StepRecord>>::new();
        self.known.values().for_each(|(call, _)| by_id.entry(&call.id).or_default().push(call));
        for (id, calls) in by_id {
            let recurs = calls.iter().any(|call| call.checkpoint_count != calls[0].checkpoint_count);
            for call in calls.into_iter().filter(|call| call.checkpoint_count < checkpoint_count) {
                self.unclaimed.entry(kind_of(call)).or_default().remove(&key_of(call));
                if recurs && call.state() == StepState::Returned {
                    let next = &mut self.occurrences.entry(id.clone()).or_default().next;
                    *next = (call.occurrence + 1).max(*next);
                }
            }
        }
    }
}

/// Whether two calls are known to be made at different places in the code.
fn are_other_sites(one: &Option<CallSite>, other: &Option<CallSite>) -> bool {
    let Some((one, other)) = one.as_ref().zip(other.as_ref()) else { return false };
    one.function != other.function || (one.code == other.code && one.line != other.line)
}

/// The names of the arguments in which `arguments` differ from those of the most similar suspect. Empty if unknown.
pub(super) fn varying_arguments<'a>(arguments: &[u8], suspects: impl Iterator<Item = &'a StepRecord>) -> Vec<String> {
    let parse = |payload: &[u8]| serde_json::from_slice::<Map<String, Value>>(payload).ok();
    let Some(new) = parse(arguments) else { return Vec::new() };
    let differences = suspects.filter_map(|earlier| parse(&earlier.arguments.as_ref()?.payload)).map(|old| {
        let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
        Vec::from_iter(names.into_iter().filter(|name| old.get(*name) != new.get(*name)).cloned())
    });
    differences.min_by_key(Vec::len).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(id: &'static str) -> StepRecord {
        StepRecord { name: "send".into(), id: id.into(), ..Default::default() }
    }

    fn returned(id: &'static str, occurrence: u32, checkpoint_count: u32) -> StepRecord {
        StepRecord { state: StepState::Returned.into(), occurrence, checkpoint_count, ..call(id) }
    }

    fn claimed(ledger: &mut Ledger, id: &'static str) -> StepRecord {
        let mut call = call(id);
        ledger.claim(&mut call);
        call
    }

    #[test]
    fn a_new_call_is_suspect_only_until_the_earlier_ones_are_made_again() {
        let mut ledger = Ledger::new(History { own: vec![returned("a", 0, 0), call("b")], ..History::default() });
        let new = claimed(&mut ledger, "c");
        assert_eq!(ledger.suspects(&new).count(), 2);
        let interrupted = claimed(&mut ledger, "b");
        assert!(ledger.returned(&interrupted).is_none() && ledger.suspects(&interrupted).count() == 0);
        let finished = claimed(&mut ledger, "a");
        assert!(ledger.returned(&finished).is_some());
        assert_eq!(ledger.suspects(&new).count(), 0);
    }

    #[test]
    fn a_call_that_raises_leaves_its_occurrence_to_the_next() {
        let mut ledger = Ledger::default();
        let first = claimed(&mut ledger, "a");
        ledger.release(&first);
        assert_eq!([(); 2].map(|()| claimed(&mut ledger, "a").occurrence), [0, 1]);
    }

    #[test]
    fn after_a_checkpoint_a_loop_continues_and_a_call_before_it_is_reused() {
        let own = vec![returned("start", 0, 0), returned("tick", 0, 0), returned("tick", 1, 1), returned("tick", 2, 2)];
        let mut ledger = Ledger::new(History { own, ..History::default() });
        ledger.resume_from(2);
        assert_eq!(claimed(&mut ledger, "start").occurrence, 0);
        assert_eq!(claimed(&mut ledger, "tick").occurrence, 2);
    }
}
