//! Groups of jobs with similar inputs, such as one language or the longest texts. A regression in a small group
//! disappears in the noise of all jobs, so each group is tested too (ADR 44).

mod fields;
pub(crate) mod screening;

use std::{
    collections::{BTreeMap, HashSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use self::fields::{Feature, Kind};
use crate::{
    FAILURE_PATH, Outcome, ReasonKind, Summary,
    display::counted,
    excerpt::excerpt,
    limits::{FIELD_COUNT_MAX, FIELD_VALUE_COUNT_MAX, GROUP_JOB_COUNT_MIN, SUMMARY_PATH_COUNT_MAX},
};

/// Numbers are split into this many ranges of equal job count.
const RANGE_COUNT: usize = 16;

/// A group of jobs in which the new version is worse. It contains values from their inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFinding {
    /// Such as `user.country` or `length of text`.
    pub field: String,
    /// Such as `ja`, `(missing)` or `512 to 4096`.
    pub value: String,
    /// A path of the results, `(failure)` or `(score)`.
    pub path: String,
    pub jobs: u64,
    /// What was found, with the group and the path.
    pub message: String,
}

impl GroupFinding {
    pub(crate) fn is_about_failures(&self) -> bool {
        self.path == FAILURE_PATH
    }

    /// `problem` continues a sentence that starts with the path.
    pub(crate) fn new(group: Group<'_>, jobs: u64, path: &str, problem: &str) -> Self {
        let Group { field, value, .. } = group;
        let message = format!("in the {} with {field} = {value}, {path} {problem}", counted(jobs, "job"));
        Self { field: field.to_owned(), value: value.to_owned(), path: path.to_owned(), jobs, message }
    }
}

impl Summary {
    /// `failed` has the worst group first. `reason` is a group that fails the verdict.
    pub(crate) fn set_failed_groups(&mut self, mut failed: Vec<GroupFinding>, reason: Option<GroupFinding>) {
        let mut seen = HashSet::new();
        failed.retain(|group| seen.insert((group.field.clone(), group.value.clone(), group.is_about_failures())));
        failed.truncate(SUMMARY_PATH_COUNT_MAX);
        self.worst_group = failed.first().cloned();
        self.failed_groups = failed;
        if let Some(group) = reason {
            self.verdict.add(ReasonKind::Subgroup, group.message);
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Group<'a> {
    pub(crate) field: &'a str,
    pub(crate) value: &'a str,
    /// Indexes from [`Inputs::add`].
    pub(crate) jobs: &'a [u32],
}

/// The groups of one field. They may overlap.
#[derive(Debug, Default)]
pub(crate) struct Field {
    pub(crate) name: String,
    jobs: Vec<u32>,
    /// Each value with its range of `jobs`.
    groups: Vec<(String, Range<usize>)>,
}

impl Field {
    pub(crate) fn groups(&self) -> impl Iterator<Item = Group<'_>> {
        self.groups.iter().map(|(value, range)| Group { field: &self.name, value, jobs: &self.jobs[range.clone()] })
    }

    /// Groups jobs by equal numbers, by sign, by quantile, and by both tails at growing sizes.
    pub(crate) fn of_numbers(name: String, mut numbers: Vec<(f64, u32)>) -> Self {
        numbers.sort_unstable_by(|one, other| one.0.total_cmp(&other.0));
        let count = numbers.len();
        let start_of = |number: f64| numbers.partition_point(|(other, _)| *other < number);
        let end_of = |number: f64| numbers.partition_point(|(other, _)| *other <= number);
        let tied = numbers.chunk_by(|one, other| one.0 == other.0);
        let tied = tied.filter(|tied| tied.len() >= GROUP_JOB_COUNT_MIN.max(count / FIELD_VALUE_COUNT_MAX));
        let mut ranges: Vec<_> = tied.map(|tied| start_of(tied[0].0)..end_of(tied[0].0)).collect();
        ranges.push(0..start_of(0.0));
        ranges.extend((0..RANGE_COUNT).map(|index| index * count / RANGE_COUNT..(index + 1) * count / RANGE_COUNT));
        let sizes = std::iter::successors(Some(6), |size| Some(size * 3 / 2)).take_while(|size| 3 * size <= count);
        ranges.extend(sizes.flat_map(|size| [0..size, count - size..count]));
        let groups = ranges.into_iter().filter(|range| range.len() >= GROUP_JOB_COUNT_MIN).map(|range| {
            // Ties stay together, so that the order of jobs does not matter.
            let [low, high] = [range.start, range.end - 1].map(|index| numbers[index].0);
            let value = if low == high { low.to_string() } else { format!("{low} to {high}") };
            (excerpt(&value), start_of(low)..end_of(high))
        });
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by_key(|(_, range)| (range.start, range.end));
        groups.dedup();
        Self { name, groups, jobs: numbers.iter().map(|(_, job)| *job).collect() }
    }

    fn push(&mut self, value: String, jobs: impl IntoIterator<Item = u32>) {
        let start = self.jobs.len();
        self.jobs.extend(jobs);
        self.groups.push((value, start..self.jobs.len()));
    }
}

/// What the jobs have in one field.
#[derive(Debug, Default)]
struct Column {
    labels: BTreeMap<String, Vec<u32>>,
    has_too_many_labels: bool,
    /// By job; NaN if it has none. Of several numbers in a list, the greatest.
    numbers: Vec<f64>,
}

impl Column {
    fn add(&mut self, job: u32, feature: Feature<'_>) {
        match feature {
            Feature::Number(number) => {
                self.numbers.resize(job as usize + 1, f64::NAN);
                self.numbers[job as usize] = number.max(self.numbers[job as usize]);
            }
            Feature::Label(_) if self.has_too_many_labels => {}
            Feature::Label(label) => match self.labels.get_mut(label) {
                Some(jobs) if jobs.last() == Some(&job) => {}
                Some(jobs) => jobs.push(job),
                None => {
                    self.labels.insert(label.to_owned(), vec![job]);
                    if self.labels.len() > FIELD_VALUE_COUNT_MAX {
                        *self = Self { has_too_many_labels: true, ..Self::default() };
                    }
                }
            },
        }
    }

    fn into_field(self, name: String, has_input: &[bool]) -> Field {
        let numbers = self.numbers.into_iter().zip(0..).filter(|(number, _)| !number.is_nan());
        let mut field = Field::of_numbers(name, numbers.collect());
        self.labels.into_iter().for_each(|(label, jobs)| field.push(label, jobs));
        let mut is_missing = has_input.to_vec();
        field.jobs.iter().for_each(|job| is_missing[*job as usize] = false);
        field.push("(missing)".to_owned(), (0..).zip(is_missing).filter(|(_, is)| *is).map(|(job, _)| job));
        field
    }
}

/// Collects the fields of all inputs.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    /// By depth and path. Each kind keeps the lowest [`FIELD_COUNT_MAX`], so that the order of jobs does not matter.
    columns: BTreeMap<Kind, BTreeMap<(usize, String), Column>>,
    has_input: Vec<bool>,
}

impl Inputs {
    /// Returns the job's index, counted from 0. `named` is a field that the user chose, with its value.
    pub(crate) fn add(&mut self, input: Option<&Outcome>, named: Option<(&str, &str)>) -> u32 {
        let job = self.has_input.len() as u32;
        self.has_input.push(input.is_some());
        let mut add = |kind, path: &(usize, String), feature: Feature<'_>| {
            let columns = self.columns.entry(kind).or_default();
            if let Some(column) = columns.get_mut(path) {
                return column.add(job, feature);
            }
            if columns.len() == FIELD_COUNT_MAX {
                let Some(last) = columns.last_entry().filter(|last| last.key() > path) else { return };
                last.remove();
            }
            columns.entry(path.clone()).or_default().add(job, feature);
        };
        if let Some((field, value)) = named {
            add(Kind::Named, &(0, field.to_owned()), Feature::Label(&excerpt(value)));
        }
        if let Some(input) = input {
            fields::visit(input, &mut add);
        }
        job
    }

    pub(crate) fn job_count(&self) -> usize {
        self.has_input.len()
    }

    /// Of groups with the same jobs, only the one with the plainest description remains.
    pub(crate) fn into_fields(self) -> Vec<Field> {
        let sizes = GROUP_JOB_COUNT_MIN..self.has_input.iter().filter(|has| **has).count();
        let digest = |jobs: &[u32]| jobs.iter().fold(0, |digest, job| digest ^ xxh3_64(&job.to_le_bytes()));
        let mut seen = HashSet::new();
        let mut fields = Vec::new();
        for (kind, columns) in self.columns {
            for ((_, path), column) in columns {
                let mut field = column.into_field(kind.name(&path), &self.has_input);
                let Field { jobs, groups, .. } = &mut field;
                groups.retain(|(_, range)| sizes.contains(&range.len()) && seen.insert(digest(&jobs[range.clone()])));
                fields.extend(Some(field).filter(|field| !field.groups.is_empty()));
            }
        }
        fields
    }
}
