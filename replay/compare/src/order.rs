//! Finds objects whose keys are a ranking, such as labels by score. The order of other keys means nothing.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Change, Job, Subject, display::counted, json::Value, limits::PATH_COUNT_MAX, payload::Field};

/// The neighbouring keys that must have been in order. By chance, that happens once in a thousand times at most.
const PAIR_COUNT_MIN: u64 = 10;

/// An object of numbers whose keys are in another order in the new result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reordered {
    /// For the old and the new object: whether its values descend, and whether they ascend.
    is_sorted: [[bool; 2]; 2],
    /// A hash of the old keys in their order.
    keys: u64,
    pair_count: u64,
    /// It is no record, even if its keys never vary: its values descend, or a long one is reversed.
    is_like_ranking: bool,
}

/// Fields are sorted by name, but each number still points to its place in the payload.
fn position((_, value): &Field<'_>) -> Option<*const u8> {
    if let Value::Number(number) = value { Some(number.as_str().as_ptr()) } else { None }
}

impl Reordered {
    pub(crate) fn of(old: &[Field<'_>], new: &[Field<'_>]) -> Option<Self> {
        let is_before = |pair: &[Field<'_>]| position(&pair[0]) < position(&pair[1]);
        if old.len() != new.len()
            || old.iter().chain(new).any(|field| position(field).is_none())
            || old.windows(2).map(is_before).eq(new.windows(2).map(is_before))
        {
            return None;
        }
        let [old, new] = [old, new].map(|fields| {
            let mut fields = Vec::from_iter(fields);
            fields.sort_by_key(|field| position(field));
            fields
        });
        let is_sorted = [&old, &new].map(|fields| {
            let values = fields.iter().map(|(_, value)| value.to_double());
            [values.clone().rev().is_sorted(), values.is_sorted()]
        });
        let keys = old.iter().fold(0, |hash, (name, _)| xxh3_64_with_seed(name.as_bytes(), hash));
        let is_reversed = is_sorted[1] == [is_sorted[0][1], is_sorted[0][0]];
        let is_like_ranking = is_sorted[0][0] || (old.len() > 2 && is_reversed);
        (is_sorted[0] != [true; 2]).then_some(Self {
            is_sorted,
            keys,
            pair_count: old.len() as u64 - 1,
            is_like_ranking,
        })
    }
}

#[derive(Debug)]
struct Tally {
    /// By direction: whether all old objects are sorted, and the jobs in which a new one is not.
    were_sorted: [bool; 2],
    unsorted_counts: [u64; 2],
    last_unsorted: [Option<Job>; 2],
    first_keys: u64,
    /// A record whose fields happen to ascend, such as `min` and `max`, always has the same order.
    has_other_keys: bool,
    are_like_rankings: bool,
    pair_count: u64,
}

/// The reordered objects of all jobs, by path.
#[derive(Debug, Default)]
pub(crate) struct Rankings(BTreeMap<String, Tally>);

impl Rankings {
    pub(crate) fn add(&mut self, job: Job, path: String, reordered: Reordered) {
        let Reordered { is_sorted: [old, new], keys, pair_count, is_like_ranking } = reordered;
        let tally = self.0.entry(path).or_insert(Tally {
            were_sorted: [true; 2],
            unsorted_counts: [0; 2],
            last_unsorted: [None; 2],
            first_keys: keys,
            has_other_keys: false,
            are_like_rankings: true,
            pair_count: 0,
        });
        for direction in 0..2 {
            tally.were_sorted[direction] &= old[direction];
            if !new[direction] && tally.last_unsorted[direction].replace(job) != Some(job) {
                tally.unsorted_counts[direction] += 1;
            }
        }
        tally.has_other_keys |= keys != tally.first_keys;
        tally.are_like_rankings &= is_like_ranking;
        tally.pair_count += pair_count;
        if self.0.len() > PATH_COUNT_MAX {
            self.0.pop_last();
        }
    }

    /// Each ranking that the new version has lost, with a sentence about it.
    pub(crate) fn lost(&self) -> impl Iterator<Item = (Change, String)> {
        let is_ranking =
            |tally: &Tally| (tally.has_other_keys || tally.are_like_rankings) && tally.pair_count >= PAIR_COUNT_MIN;
        self.0.iter().filter(move |(_, tally)| is_ranking(tally)).filter_map(|(path, tally)| {
            let direction = (0..2).find(|it| tally.were_sorted[*it] && tally.unsorted_counts[*it] > 0)?;
            let jobs = tally.unsorted_counts[direction];
            let message = format!(
                "the keys of {path} were sorted by {} value, and have another order in {}; if that does not matter, \
                 list the path under `unordered` in a rule",
                ["descending", "ascending"][direction],
                counted(jobs, "job")
            );
            let subject = Subject::Order { path: path.clone(), was_descending: direction == 0 };
            Some((Change { subject, jobs, is_certain: true, is_over_limit: false, needs_baseline: false }, message))
        })
    }
}
