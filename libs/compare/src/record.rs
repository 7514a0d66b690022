//! What was found for one job. It stays in the spool file until the whole baseline is known.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Seek, Write},
};

use serde::{Deserialize, Serialize};

use crate::{
    Class, Job, JobDifference, Measure,
    differences::{Change, Kinds},
    noise,
    payload::Compared,
    store::{Span, Store},
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// `None` if the results differ, in which case the class depends on the noise.
    pub(crate) class: Option<Class>,
    pub(crate) failure: Option<String>,
    pub(crate) schema: String,
    pub(crate) differences: Vec<AtPath>,
    /// Differences within the limit of a rule: path, measure and value.
    pub(crate) tolerated: Vec<(String, Measure, f64)>,
    /// The job differs in more paths than were recorded.
    is_truncated: bool,
    /// Some other value was compared and found equal.
    is_confirmed: bool,
}

/// A job's largest difference at one path.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AtPath {
    pub(crate) digest: u64,
    pub(crate) path: String,
    pub(crate) change: Change,
    /// The old value, the new value and a note.
    texts: [Option<String>; 3],
    /// Set by [`Jobs::read`].
    #[serde(skip)]
    pub(crate) is_noise: bool,
}

impl Record {
    pub(crate) fn of_class(class: Class, failure: Option<String>) -> Self {
        Self { class: Some(class), failure, ..Self::default() }
    }

    pub(crate) fn of_results(schema: &str, compared: &Compared) -> Self {
        let differences = compared.differences.iter().map(|(location, found)| {
            let example = found.largest.as_ref().unwrap_or(&found.example).clone();
            let (path, texts) = (location.path.clone(), [example.old, example.new, example.note]);
            AtPath { digest: location.digest(), path, change: found.change, texts, is_noise: false }
        });
        let tolerated = compared.tolerated.iter().map(|(path, (measure, value))| (path.clone(), *measure, *value));
        Self {
            schema: schema.to_owned(),
            differences: differences.collect(),
            tolerated: tolerated.collect(),
            is_truncated: compared.differences.is_truncated,
            is_confirmed: compared.is_confirmed,
            ..Self::default()
        }
    }

    /// The differences that noise does not explain.
    pub(crate) fn changes(&self) -> impl DoubleEndedIterator<Item = &AtPath> {
        self.differences.iter().filter(|found| !found.is_noise)
    }

    pub(crate) fn class(&self) -> Class {
        let is_changed = self.is_truncated || self.changes().next().is_some();
        self.class.unwrap_or(if is_changed { Class::Changed } else { Class::Equal })
    }

    /// Whether rules and noise left a value to compare. A numeric difference within the noise counts as one.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed || self.differences.iter().any(|found| found.change.kinds == Kinds::default())
    }

    /// The path, measure and value of each difference that has a magnitude, and whether it counts as a change.
    pub(crate) fn magnitudes(&self) -> impl Iterator<Item = (&str, Measure, f64, bool)> {
        let found = self.differences.iter().filter_map(|found| {
            let (measure, value) = found.change.magnitude()?;
            Some((&*found.path, measure, value, !found.is_noise))
        });
        found.chain(self.tolerated.iter().map(|(path, measure, value)| (&**path, *measure, *value, false)))
    }

    /// The job with its difference at one path.
    pub(crate) fn at(&self, job: Job, found: &AtPath) -> JobDifference {
        let ((measure, value), [old, new, note]) = (found.change.size(), found.texts.clone());
        let (schema, path, measure) = (Some(self.schema.clone()), Some(found.path.clone()), Some(measure));
        let changed_paths = self.changes().count() as u64;
        let row = JobDifference::new(job, Class::Changed);
        JobDifference { schema, path, measure, value, old, new, note, changed_paths, ..row }
    }

    /// The job with its largest difference.
    pub(crate) fn largest(&self, job: Job) -> JobDifference {
        let by_size = |one: &&AtPath, other: &&AtPath| {
            one.change.size().partial_cmp(&other.change.size()).unwrap_or(std::cmp::Ordering::Equal)
        };
        if let Some(found) = self.changes().rev().max_by(by_size) {
            return self.at(job, found);
        }
        let mut row = JobDifference { failure: self.failure.clone(), ..JobDifference::new(job, self.class()) };
        let allowed = self.magnitudes().max_by(|one, other| one.1.cmp(&other.1).then(one.2.total_cmp(&other.2)));
        if let Some((path, measure, value, _)) = allowed {
            (row.schema, row.path) = (Some(self.schema.clone()), Some(path.to_owned()));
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
    /// The noise by the digest of its path.
    pub(crate) noise: HashMap<u64, Change>,
    pub(crate) baseline_job_count: u64,
}

impl<F: Read + Write + Seek> Jobs<F> {
    pub(crate) fn read(&mut self, span: Span) -> io::Result<Record> {
        let mut record: Record = serde_json::from_slice(&self.store.read(span)?)?;
        for found in &mut record.differences {
            let explains = |noise| noise::explains(noise, &found.change, self.baseline_job_count);
            found.is_noise = self.noise.get(&found.digest).is_some_and(explains);
        }
        Ok(record)
    }
}

impl<F: Read + Write + Seek> Iterator for Jobs<F> {
    type Item = io::Result<JobDifference>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.remaining.next()? {
            (job, Some(span)) => self.read(span).map(|record| record.largest(job)),
            (job, None) => Ok(JobDifference::new(job, Class::Equal)),
        })
    }
}
