//! Recognises timestamps and UUIDs by their format and by how they change in the baseline.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use time::{Date, Month};

use super::{
    deviation::{Aspect, Deviation, label},
    series::{Row, Series},
    shape::{Census, Maps, PathId},
};
use crate::{
    Outcome, PathStatus,
    display::counted,
    json::Value,
    limits::NEARLY_ALL,
    parsed::Parsed,
    path::{ARTIFACTS_FIELD, Step},
};

const DAY_SECONDS: f64 = 86_400.0;
/// How far the clock of one worker may be behind that of another.
const SKEW_SECONDS_MAX: f64 = 60.0;
/// How far the clock of a worker may be from that of the broker.
const BROKER_SKEW_SECONDS_MAX: f64 = 5.0;
/// The share by which a steady offset may vary, between those two limits.
const OFFSET_TOLERANCE: f64 = 0.01;
/// Fewer values than this can be distinct or ordered by chance.
const EVIDENCE_COUNT_MIN: usize = 8;
/// If more paths than this repeat a UUID, all are taken to.
const REPEATED_PATH_COUNT_MAX: usize = 100_000;

/// A time in a result, relative to when the broker appended that result.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Time {
    /// Seconds from the append time to the value, in the old result.
    old_offset: f64,
    /// How much greater that offset is in this run.
    drift: f64,
    /// A clock could have shown the value between the start of the replay and the end of the job.
    is_during_run: bool,
}

impl Time {
    pub(super) fn of([old, new]: [f64; 2], [original, run]: [&Outcome; 2]) -> Option<Self> {
        let is_known = original.appended_ms > 0 && run.appended_ms > 0;
        let unit = epoch_unit(old).filter(|unit| is_known && epoch_unit(new) == Some(*unit))?;
        let old = old / unit;
        let new = new / unit;
        let [old_end, start, end] =
            [original.appended_ms, run.replay_created_ms, run.appended_ms].map(|ms| ms as f64 / 1e3);
        let tick = [DAY_SECONDS, 3600.0, 60.0].into_iter().find(|tick| old % tick == 0.0 && new % tick == 0.0);
        let window = start - tick.unwrap_or(0.0) - BROKER_SKEW_SECONDS_MAX..end + BROKER_SKEW_SECONDS_MAX;
        let old_offset = old - old_end;
        Some(Self { old_offset, drift: new - end - old_offset, is_during_run: window.contains(&new) })
    }

    pub(super) fn join(self, other: Self) -> Self {
        let larger = if other.drift.abs() > self.drift.abs() { other } else { self };
        Self { is_during_run: self.is_during_run && other.is_during_run, ..larger }
    }
}

fn drift(run: &Deviation) -> f64 {
    run.time.map_or(0.0, |time| time.drift)
}

fn is_during_run(run: &Deviation) -> bool {
    run.time.is_some_and(|time| time.is_during_run)
}

impl Row {
    /// Replaces times with their offsets from the append times.
    pub(super) fn subtract_run_times(&mut self) {
        for run in [&mut self.new, &mut self.baseline] {
            if let Some(Time { old_offset, drift, .. }) = run.time {
                *run = Deviation { is_time: false, ..Deviation::of_numbers(old_offset, old_offset + drift, None) };
            }
        }
    }
}

/// The units per second in which `number` is a Unix time between 2001 and 2100.
pub(super) fn epoch_unit(number: f64) -> Option<f64> {
    [1.0, 1e3, 1e6, 1e9].into_iter().find(|unit| (1e9 * unit..4.1e9 * unit).contains(&number))
}

pub(super) fn is_later_time(old: f64, new: f64) -> bool {
    epoch_unit(old).is_some_and(|unit| epoch_unit(new) == Some(unit) && new > old - SKEW_SECONDS_MAX * unit)
}

/// The Unix time of an ISO 8601 date with an optional time and offset, or of an HTTP date.
pub(super) fn parse_time(text: &str) -> Option<f64> {
    let number = |text: &str| text.parse::<u16>().ok().map(i32::from);
    let (year, month, day, rest) = match text.as_bytes() {
        [_, _, _, _, b'-' | b'/', _, _, b'-' | b'/', ..] => {
            (number(text.get(..4)?)?, number(text.get(5..7)?)?, number(text.get(8..10)?)?, text.get(10..)?)
        }
        [_, _, _, b',', b' ', ..] => {
            let month = "JanFebMarAprMayJunJulAugSepOctNovDec".find(text.get(8..11)?)? as i32 / 3 + 1;
            (number(text.get(12..16)?)?, month, number(text.get(5..7)?)?, text.get(16..)?)
        }
        _ => return None,
    };
    let seconds = if rest.is_empty() { 0.0 } else { parse_time_of_day(rest.strip_prefix(['T', ' '])?)? };
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let date = Date::from_calendar_date(year, month, u8::try_from(day).ok()?).ok()?;
    Some(date.midnight().as_utc().unix_timestamp() as f64 + seconds)
}

fn parse_time_of_day(text: &str) -> Option<f64> {
    let (time, zone) = text.split_at(text.find(['Z', '+', '-', ' ']).unwrap_or(text.len()));
    let offset = match zone.trim_start() {
        "" | "Z" | "UTC" | "GMT" => 0,
        zone => zone.replace(':', "").parse::<i16>().ok()?,
    };
    let part = |(part, unit): (&str, f64)| Some(unit * part.parse().ok().filter(|part: &f64| *part < 61.0)?);
    let seconds: Option<f64> = time.splitn(3, ':').zip([3600.0, 60.0, 1.0]).map(part).sum();
    Some(seconds? - 60.0 * f64::from(offset / 100 * 60 + offset % 100))
}

/// Whether both are UUIDs after the same prefix, such as `req-`.
pub(super) fn are_uuids(old: &str, new: &str) -> bool {
    fn prefix(text: &str) -> Option<&[u8]> {
        let fits = |(index, byte): (usize, &u8)| match index {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        };
        let hyphenated = text.as_bytes().split_last_chunk::<36>().filter(|(_, id)| id.iter().enumerate().all(fits));
        hyphenated.map(|(prefix, _)| prefix).or_else(|| {
            // Only the version and the variant tell a UUID without hyphens from a digest.
            let (prefix, id) = text.as_bytes().split_last_chunk::<32>()?;
            let is_random = b"47".contains(&id[12]) && b"89abAB".contains(&id[16]);
            (is_random && id.iter().all(u8::is_ascii_hexdigit)).then_some(prefix)
        })
    }
    prefix(old).is_some_and(|old| prefix(new) == Some(old))
}

/// The paths at which both runs of some job returned the same UUID, which a generator never does.
#[derive(Debug, Default)]
pub(super) struct RepeatedUuids(BTreeSet<PathId>);

impl RepeatedUuids {
    pub(super) fn add(&mut self, maps: &Maps, [old, baseline]: &[Parsed<'_>; 2]) {
        let root = PathId::root(&old.outcome.schema);
        let all_uuids = |result: &Parsed<'_>| {
            let mut found = uuids(maps, root, result);
            for call in &result.outcome.calls.made {
                let [arguments, _] = Parsed::pair(&call.arguments, &call.arguments);
                found.extend(uuids(maps, root.metadata(&crate::calls::prefix(&call.target)), &arguments));
            }
            found
        };
        let old = all_uuids(old);
        if !old.is_empty() && self.0.len() <= REPEATED_PATH_COUNT_MAX {
            self.0.extend(old.intersection(&all_uuids(baseline)).map(|(path, _)| *path));
        }
    }

    pub(super) fn mark(&self, census: &mut Census<'_>) {
        for (path, found) in &mut census.paths {
            found.repeats_uuid = self.0.contains(path) || self.0.len() > REPEATED_PATH_COUNT_MAX;
        }
    }
}

/// The UUIDs in a result, with their paths. The nil UUID is a placeholder, and names nothing.
fn uuids(maps: &Maps, root: PathId, result: &Parsed<'_>) -> BTreeSet<(PathId, u64)> {
    let mut found = BTreeSet::new();
    let mut add = |path, text: &str| {
        let text = text.trim().trim_matches('"');
        if are_uuids(text, text) && !text.ends_with("00000000-0000-0000-0000-000000000000") {
            found.insert((path, label(text.as_bytes())));
        }
    };
    let artifact = maps.child(maps.child(root, Step::Field(ARTIFACTS_FIELD)).0, Step::Element).0;
    let payloads = result.contents.iter().map(|content| (artifact, content)).chain([(root, result)]);
    for (path, payload) in payloads.filter(|(_, payload)| payload.array().is_none()) {
        match payload.json() {
            Ok(value) => maps.descend(path, None, value, &mut |path, value| {
                if let Value::String(text) = value {
                    add(path, text);
                }
            }),
            Err(_) => add(path, str::from_utf8(&payload.outcome.payload).unwrap_or_default()),
        }
    }
    found
}

fn distinct(values: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.dedup();
    values
}

impl Series<'_> {
    /// The status of a path whose values are timestamps or generated UUIDs, or `None` for any other.
    pub(super) fn as_volatile(&self) -> Option<(PathStatus, String)> {
        let (name, problem) = match self.aspect {
            Aspect::Number if self.is_clock() => ("a timestamp", self.clock_problem()),
            Aspect::Uuid if self.is_generated() => ("a UUID", self.uuid_problem()),
            _ => return None,
        };
        // Other elements of the same array may be part of the answer.
        let is_wider = |row: &&Row| row.baseline.is_changed() && row.new.count > row.baseline.count;
        let is_wider = 2 * self.paired.iter().filter(is_wider).count() > self.paired.len();
        Some(match problem.or_else(|| is_wider.then(|| "changes more of its elements".to_owned())) {
            Some(problem) => (PathStatus::Fail, format!("is {name} in the baseline, but the new version {problem}")),
            None => (PathStatus::Ignored, format!("is {name}")),
        })
    }

    /// Whether a time advances with the clock, but is neither the time of the run nor at its usual offset from it.
    pub(super) fn is_computed_time(&self) -> bool {
        if !self.is_clock() || self.clock_problem().is_some() {
            return false;
        }
        let is_plain = self.baseline_changes().all(is_during_run);
        let drift_max = self.baseline_changes().map(|run| drift(run).abs()).fold(0.0, f64::max);
        !self.paired.iter().chain(self.outside).all(|Row { is_paired, new, baseline, .. }| {
            let tolerance = new.time.map_or(0.0, |time| OFFSET_TOLERANCE * time.old_offset.abs());
            let limit =
                tolerance.clamp(BROKER_SKEW_SECONDS_MAX, SKEW_SECONDS_MAX) + if *is_paired { 0.0 } else { drift_max };
            let is_steady = drift(new).abs().min((drift(new) - drift(baseline)).abs()) <= limit;
            is_steady || (is_plain && is_during_run(new)) || new.shift.to_bits() == baseline.shift.to_bits()
        })
    }

    /// A clock moves forward, whereas noise in a date that is an answer goes both ways.
    fn is_clock(&self) -> bool {
        let is_frequent = self.baseline_rate() >= NEARLY_ALL;
        if self
            .baseline_changes()
            .all(|run| is_during_run(run) && (is_frequent || drift(run).abs() <= SKEW_SECONDS_MAX))
        {
            return true;
        }
        let changed = self.baseline_changes().count();
        let later = self.baseline_changes().filter(|run| run.shift > 0.0).count();
        if !self.baseline_changes().all(|run| run.is_time) || (later as f64) < NEARLY_ALL * changed as f64 {
            return false;
        }
        // A coarse clock has not advanced since the last jobs, but no old time is after any time of the rerun.
        let start = self.baseline_changes().map(|run| f64::from_bits(run.value)).fold(f64::MAX, f64::min);
        let is_after_all = self.paired.iter().all(|row| f64::from_bits(row.old()) <= start);
        is_frequent || (changed >= EVIDENCE_COUNT_MIN && is_after_all)
    }

    fn clock_problem(&self) -> Option<String> {
        if let wrong @ 1.. = self.new_changes().filter(|run| !run.is_time && run.time.is_none()).count() {
            return Some(format!("has an earlier time or another number in {}", counted(wrong as u64, "job")));
        }
        let first = self.new_changes().next()?.value;
        if self.new_changes().count() < EVIDENCE_COUNT_MIN || self.new_changes().any(|run| run.value != first) {
            return None;
        }
        // A short run can fit into one tick of a coarse clock.
        let times = distinct(self.baseline_changes().map(|run| run.value));
        let time = f64::from_bits(first);
        let last = f64::from_bits(*times.last()?);
        if time % epoch_unit(time)? == 0.0 && self.new_changes().all(is_during_run) {
            return None;
        }
        let is_far = (time - last).abs() > 30.0 * DAY_SECONDS * epoch_unit(time)?;
        (is_far || times.len() >= EVIDENCE_COUNT_MIN).then(|| "has the same time in every job".to_owned())
    }

    /// UUIDs that recur in another run name existing things, and so are labels.
    fn is_generated(&self) -> bool {
        let old = distinct(self.baseline_changes().map(|run| run.old));
        let is_fresh =
            |run: &Deviation| old.binary_search(&run.value).is_err() && !self.occurrences.labels.contains_key(&run.old);
        !self.occurrences.repeats_uuid && self.baseline_rate() >= NEARLY_ALL && self.baseline_changes().all(is_fresh)
    }

    fn uuid_problem(&self) -> Option<String> {
        let count = self.baseline_changes().count();
        let is_unique = distinct(self.baseline_changes().map(|run| run.value)).len() == count;
        let repeated = self.new_changes().count() - distinct(self.new_changes().map(|run| run.value)).len();
        (count >= EVIDENCE_COUNT_MIN && is_unique && repeated > 0)
            .then(|| format!("repeats a value in {}", counted(repeated as u64, "job")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_times_are_parsed() {
        for (text, expected) in [
            ("1970-01-01", Some(0.0)),
            ("2024-02-29T12:00:00.5Z", Some(1_709_208_000.5)),
            ("2024-02-29 08:30:00-03:30", Some(1_709_208_000.0)),
            ("Thu, 29 Feb 2024 12:00:00 GMT", Some(1_709_208_000.0)),
            ("2024-02-29 12:00:00 disk full", None),
            ("2024-02-29Tnan", None),
            ("2024-13-01", None),
            ("2024-02-2é", None),
        ] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
    }
}
