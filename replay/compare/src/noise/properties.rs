//! Properties of numbers and lists, such as duplicates. A change can break one and still be no larger than the noise.

use super::{
    deviation::{Deviation, label},
    series::Series,
    statistics::{Signs, lowest},
};
use crate::{display::counted, json::Value};

/// The low bits of a set of properties. The other bits say which labels or integers a list contains, by their hash.
const NAMES: [&str; 9] = [
    "a negative number",
    "a zero",
    "a number above 1",
    "an empty list",
    "duplicates",
    "a list that is not in ascending order",
    "a list that is not in descending order",
    "a list that does not sum to 1",
    "a vector that is not normalized",
];
const NUMBER_BIT_COUNT: usize = 3;
/// A lower p-value prevents a pass, even if the correction for many paths hides it.
const P_VALUE_MIN: f64 = 0.002;
pub(super) const DIFFERENT_PROPERTIES: &str = "differs from the baseline in its range, order or members";

fn bits(flags: &[bool]) -> u64 {
    flags.iter().rev().fold(0, |bits, flag| bits << 1 | u64::from(*flag))
}

pub(super) fn of_number(number: f64) -> u64 {
    bits(&[number < 0.0, number == 0.0, number > 1.0])
}

pub(super) fn of_list(mut list: Vec<f64>, is_ordered: bool) -> u64 {
    let [falls, rises] = [list.is_sorted(), list.iter().rev().is_sorted()].map(|is_sorted| is_ordered && !is_sorted);
    let [sum, norm] = [1, 2].map(|power| (list.iter().map(|x| x.powi(power)).sum::<f64>() - 1.0).abs() > 1e-3);
    let member = |x: &f64| 1 << (NAMES.len() + x.abs() as usize % (64 - NAMES.len()));
    let members = list.iter().filter(|x| x.fract() == 0.0).fold(0, |bits, x| bits | member(x));
    list.sort_unstable_by(f64::total_cmp);
    let has_duplicates = list.windows(2).any(|pair| pair[0].to_bits() == pair[1].to_bits());
    bits(&[list.is_empty(), has_duplicates, falls, rises, sum, norm]) << NUMBER_BIT_COUNT | members
}

/// An element of a list, or its field `name`, as a number. A string becomes a hash.
pub(super) fn item(element: &Value<'_>, name: Option<&str>) -> Option<f64> {
    match name.map_or(Some(element), |name| element.field(name))? {
        Value::String(text) => Some((label(text.as_bytes()) >> 11) as f64),
        other => other.to_double(),
    }
}

impl Series<'_> {
    /// Tests whether one run gains or loses a property more often than the other.
    pub(super) fn properties_p_value(&self) -> Option<f64> {
        let runs = || self.paired.iter().map(|row| [row.new.properties, row.baseline.properties]);
        let changed = runs().flatten().fold(0, |bits, [old, new]| bits | (old ^ new));
        lowest((0..64).map(|bit| 1 << bit).filter(|mask| changed & mask != 0).map(|mask| {
            let gain = |[old, new]: [u64; 2]| (new & mask).cmp(&(old & mask));
            Signs::of(runs().map(|[new, baseline]| (gain(new), gain(baseline)))).p_value()
        }))
    }

    pub(super) fn property_doubt(&self) -> Option<String> {
        self.new_property()
            .or_else(|| (self.properties_p_value()? < P_VALUE_MIN).then(|| DIFFERENT_PROPERTIES.to_owned()))
    }

    /// A property that only the new version shows, in more jobs than chance explains.
    fn new_property(&self) -> Option<String> {
        let old = self.new_changes().map(|run| run.properties[0]);
        let seen = self.baseline_changes().flat_map(|run| run.properties).chain(old).fold(0, |all, bits| all | bits);
        let count_min = if self.having.outside == 0 { 4 } else { 6 };
        NAMES.iter().enumerate().filter(|(bit, _)| seen >> bit & 1 == 0).find_map(|(bit, name)| {
            let has_it = |run: &&Deviation| run.properties[1] >> bit & 1 == 1;
            let count = self.new_changes().filter(has_it).count() as u64;
            (count >= count_min).then(|| format!("has {name} in {}, unlike the old version", counted(count, "job")))
        })
    }
}
