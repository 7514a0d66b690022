//! What was found for one job. It stays in the spool file until the whole baseline is known.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read, Seek, Write},
};

use serde::{Deserialize, Serialize};

use crate::{
    ChangedCall, Class, Job, JobDifference, Measure, PathStatus,
    calls::split_path,
    differences::Change,
    noise::{Key, Statuses},
    payload::Compared,
    store::{Span, Store},
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record<'a> {
    /// `None` if the results differ, in which case the class depends on the noise.
    pub(crate) class: Option<Class>,
    pub(crate) failure: Option<&'a str>,
    pub(crate) schema: &'a str,
    pub(crate) differences: Vec<AtPath<'a>>,
    /// Differences within the limit of a rule: path, measure and value.
    pub(crate) tolerated: Vec<(&'a str, Measure, f64)>,
    calls: Cow<'a, [ChangedCall]>,
    /// The job differs in more paths than were recorded.
    is_truncated: bool,
    /// Some other value was compared and found equal.
    is_confirmed: bool,
    /// The worst status of its differences. Set by [`Record::read`].
    #[serde(skip)]
    pub(crate) status: Option<PathStatus>,
}

/// A job's largest difference at one path.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AtPath<'a> {
    pub(crate) digest: u64,
    pub(crate) path: &'a str,
    pub(crate) change: Change,
    /// The old value, the new value and a note.
    texts: [Option<&'a str>; 3],
    keys: Cow<'a, [Option<Key>]>,
    /// The worst status of the keys. Set by [`Record::read`].
    #[serde(skip)]
    status: Option<PathStatus>,
}

impl AtPath<'_> {
    /// Whether it is a change for certain, and not merely undecided.
    pub(crate) fn has_failed(&self) -> bool {
        self.status == Some(PathStatus::Fail)
    }
}

fn is_change(status: Option<PathStatus>) -> bool {
    status > Some(PathStatus::Ignored)
}

impl<'a> Record<'a> {
    pub(crate) fn read(bytes: &'a [u8], statuses: &Statuses) -> io::Result<Self> {
        let mut record: Self = postcard::from_bytes(bytes).map_err(io::Error::other)?;
        record.status = record.is_truncated.then(|| statuses.untracked());
        for found in &mut record.differences {
            found.status = found.keys.iter().map(|key| statuses.of(*key)).max();
            record.status = record.status.max(found.status);
        }
        Ok(record)
    }

    pub(crate) fn of_class(class: Class, failure: Option<&'a str>) -> Self {
        Self { class: Some(class), failure, ..Self::default() }
    }

    pub(crate) fn of_results(schema: &'a str, compared: &'a Compared) -> Self {
        let differences = compared.differences.iter().map(|(location, found)| {
            let example = found.largest.as_ref().unwrap_or(&found.example);
            let texts = [&example.old, &example.new, &example.note].map(Option::as_deref);
            let path = &*location.path;
            let keys = Cow::from(&found.keys);
            AtPath { digest: location.digest(), path, change: found.change, texts, keys, status: None }
        });
        let tolerated = compared.tolerated.iter().map(|(path, (measure, value))| (&**path, *measure, *value));
        Self {
            schema,
            differences: differences.collect(),
            tolerated: tolerated.collect(),
            calls: Cow::from(&compared.changed_calls),
            is_truncated: compared.differences.is_truncated,
            is_confirmed: compared.is_confirmed,
            ..Self::default()
        }
    }

    /// The differences that noise does not explain.
    pub(crate) fn changes(&self) -> impl DoubleEndedIterator<Item = &AtPath<'a>> {
        self.differences.iter().filter(|found| is_change(found.status))
    }

    pub(crate) fn class(&self) -> Class {
        self.class.unwrap_or(if is_change(self.status) { Class::Changed } else { Class::Equal })
    }

    /// Whether rules and noise left a value to compare. A path that passed its test counts as one.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed || self.differences.iter().any(|found| found.status == Some(PathStatus::Pass))
    }

    /// The path, measure and value of each difference that has a magnitude, and whether it counts as a change.
    pub(crate) fn magnitudes(&self) -> impl Iterator<Item = (&str, Measure, f64, bool)> {
        let found = self.differences.iter().filter_map(|found| {
            let (measure, value) = found.change.magnitude()?;
            Some((found.path, measure, value, is_change(found.status)))
        });
        found.chain(self.tolerated.iter().map(|(path, measure, value)| (*path, *measure, *value, false)))
    }

    /// The job with its difference at one path.
    pub(crate) fn at(&self, job: Job, found: &AtPath) -> JobDifference {
        let (measure, value) = found.change.size();
        let [old, new, note] = found.texts.map(|text| text.map(str::to_owned));
        let schema = Some(self.schema.to_owned());
        let path = Some(found.path.to_owned());
        let measure = Some(measure);
        let changed_paths = self.changes().count() as u64;
        // The other calls differ only by noise.
        let targets: Vec<_> = self.changes().filter_map(|found| Some(split_path(found.path)?.0)).collect();
        let calls = self.calls.iter().filter(|call| targets.contains(&&*call.target)).cloned().collect();
        let row = JobDifference::new(job, Class::Changed);
        JobDifference { schema, path, measure, value, old, new, note, changed_paths, calls, ..row }
    }

    /// The job with its largest difference.
    pub(crate) fn largest(&self, job: Job) -> JobDifference {
        let by_size = |one: &&AtPath, other: &&AtPath| {
            one.change.size().partial_cmp(&other.change.size()).unwrap_or(std::cmp::Ordering::Equal)
        };
        // A difference at a failed path says more than an undecided one.
        let has_failed = self.changes().any(AtPath::has_failed);
        let is_relevant = |found: &&AtPath| !has_failed || found.has_failed();
        if let Some(found) = self.changes().filter(is_relevant).rev().max_by(by_size) {
            return self.at(job, found);
        }
        let mut row =
            JobDifference { failure: self.failure.map(str::to_owned), ..JobDifference::new(job, self.class()) };
        let allowed = self.magnitudes().max_by(|one, other| one.1.cmp(&other.1).then(one.2.total_cmp(&other.2)));
        if let Some((path, measure, value, _)) = allowed {
            (row.schema, row.path) = (Some(self.schema.to_owned()), Some(path.to_owned()));
            (row.measure, row.value) = (Some(measure), Some(value));
        }
        row
    }
}

/// All compared jobs, by partition and offset. They are read from the spool file one at a time.
#[derive(Debug)]
pub struct Jobs<F = File> {
    pub(crate) store: Store<F>,
    /// A job without a record has no difference.
    pub(crate) remaining: std::vec::IntoIter<(Job, Option<Span>)>,
    pub(crate) statuses: Statuses,
}

impl<F: Read + Write + Seek> Jobs<F> {
    /// The class of each remaining job. It does not advance the iterator.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn classes(&mut self) -> io::Result<Vec<(Job, Class)>> {
        let remaining = self.remaining.clone();
        let classes = self.by_ref().map(|row| row.map(|row| (row.job, row.kind))).collect();
        self.remaining = remaining;
        classes
    }
}

impl<F: Read + Write + Seek> Iterator for Jobs<F> {
    type Item = io::Result<JobDifference>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.remaining.next()? {
            (job, Some(span)) => {
                self.store.read(span).and_then(|bytes| Ok(Record::read(&bytes, &self.statuses)?.largest(job)))
            }
            (job, None) => Ok(JobDifference::new(job, Class::Equal)),
        })
    }
}
