//! The results that wait to be scored.

use std::{collections::BTreeMap, fs::File, io};

use crate::{
    Job, Outcome,
    store::{Span, Store},
};

/// The old and the new result of each job that succeeded in both versions, spooled to a file. Iterates by job.
#[derive(Debug)]
pub struct Pairs {
    store: Store<File>,
    spans: BTreeMap<Job, [Span; 2]>,
}

impl Pairs {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { store: Store::new(tempfile::tempfile()?), spans: BTreeMap::new() })
    }

    pub(crate) fn add(&mut self, job: Job, old: &Outcome, new: &Outcome) -> io::Result<()> {
        let first = self.store.put(old)?;
        let Outcome { appended_ms, replay_created_ms, run_us, .. } = *old;
        let is_same = old.calls.has_arguments_of(&new.calls)
            && !new.calls.is_result_assumed
            && *old == Outcome { appended_ms, replay_created_ms, run_us, calls: old.calls.clone(), ..new.clone() };
        let second = if is_same { first } else { self.store.put(new)? };
        self.spans.insert(job, [first, second]);
        Ok(())
    }
}

impl Iterator for Pairs {
    type Item = io::Result<(Job, [Outcome; 2])>;

    fn next(&mut self) -> Option<Self::Item> {
        let (job, [old, new]) = self.spans.pop_first()?;
        Some(self.store.outcome(old).and_then(|old| Ok((job, [old, self.store.outcome(new)?]))))
    }
}
