//! Tests of individual labels, which a path's overall rate of change would hide.

use std::collections::HashMap;

use super::{
    deviation::Aspect,
    series::{Row, Series},
    statistics::{Signs, lowest},
};
use crate::{
    display::counted,
    limits::{DOUBT_RATE, WRONG_RATE},
};

#[derive(Clone, Copy, Debug, Default)]
struct Label {
    /// How often the old version is known to have returned it.
    seen: u32,
    /// Jobs with this old label, by the only run that changed it.
    lost: Signs,
    /// Jobs by the only run that returned it.
    returned: Signs,
}

pub(super) struct Labels<'a> {
    series: &'a Series<'a>,
    all: HashMap<u64, Label>,
}

impl<'a> Labels<'a> {
    pub(super) fn of(series: &'a Series<'a>) -> Self {
        let mut all = HashMap::<_, Label>::new();
        for row @ Row { new, baseline, .. } in series.paired {
            let old = all.entry(row.old()).or_default();
            old.seen += 1;
            old.lost.add(new.is_changed(), baseline.is_changed());
            let values = [new, baseline].map(|run| if run.is_changed() { run.value } else { row.old() });
            let is_discordant = u32::from(values[0] != values[1]);
            all.entry(values[0]).or_default().returned.new += is_discordant;
            let label = all.entry(values[1]).or_default();
            label.returned.baseline += is_discordant;
            label.seen += u32::from(baseline.is_changed());
        }
        for (label, count) in &series.occurrences.labels {
            let label = all.entry(*label).or_default();
            label.seen = label.seen.max(*count as u32);
        }
        Self { series, all }
    }

    fn seen(&self, label: u64) -> u32 {
        self.all.get(&label).map_or(0, |label| label.seen)
    }

    pub(super) fn p_value(&self) -> Option<f64> {
        lowest(self.all.values().flat_map(|label| [label.lost.p_value(), label.returned.p_value()]))
    }

    /// Whether many jobs get a unique value in each run. Garbage in those jobs would look the same.
    pub(super) fn is_free_text(&self) -> bool {
        let series = self.series;
        let unique = series.paired.iter().filter(|Row { new, baseline, .. }| {
            let all_differ = new.is_changed() && new.old == baseline.old && new.value != baseline.value;
            all_differ && self.seen(baseline.value) == 1
        });
        let whole = unique.clone().filter(|row| row.baseline.size > series.most_elements()).count();
        whole as f64 >= WRONG_RATE * series.having.paired as f64 || 2 * unique.count() >= series.having.paired
    }

    /// A change that is unlike the noise, but may be too rare for a test.
    pub(super) fn doubt(&self) -> Option<String> {
        let series = self.series;
        // The labels that were seen once estimate how many more a run finds (Good and Turing).
        let once = self.all.values().filter(|label| label.seen == 1).count();
        let expected = (once + usize::from(series.aspect == Aspect::Number)) as f64 * series.jobs_per_pair();
        let unseen = series.new_changes().filter(|run| self.seen(run.value) == 0).count();
        if unseen as f64 > 8.0 * expected {
            return Some(format!("has a value that the baseline never returned in {}", counted(unseen as u64, "job")));
        }
        let sampled = series.occurrences;
        let rate = series.baseline_rate();
        let jobs_per_sample = series.having.paired as f64 / sampled.job_count.max(1) as f64;
        let lost = sampled.labels.iter().filter_map(|(label, count)| {
            let lost = f64::from(self.all.get(label)?.lost.new);
            let chance = libm::pow(rate, lost) * sampled.labels.len() as f64;
            (lost >= f64::max(3.0, 0.6 * *count as f64 * jobs_per_sample) && chance < DOUBT_RATE).then_some(lost as u64)
        });
        lost.max().map(|lost| format!("changes in {} with one rare value, which is most of them", counted(lost, "job")))
    }
}
