//! Distribution-free tests and bounds. They use only counts and ranks, so the order of jobs does not matter. All
//! p-values are two-sided.

/// Bounds are the upper ends of two-sided 99% intervals. That leaves half of the error rate for their approximations.
pub(super) const Z: f64 = 2.575_829_303_548_901;
/// A test of fewer differences cannot reach 1%, so it needs no share of the error rate (Tarone, 1990).
const DIFFERENCE_COUNT_MIN: usize = 8;

/// The lowest p-value, with Bonferroni's correction.
pub(super) fn lowest(p_values: impl IntoIterator<Item = Option<f64>>) -> Option<f64> {
    let (count, lowest) = p_values.into_iter().flatten().fold((0.0, 1.0), |(count, min), p| (count + 1.0, p.min(min)));
    (count > 0.0).then_some(f64::min(count * lowest, 1.0))
}

fn log_choose(n: usize, k: usize) -> f64 {
    let log_factorial = |n: usize| libm::lgamma(n as f64 + 1.0);
    log_factorial(n) - log_factorial(k) - log_factorial(n - k)
}

fn doubled_tail(terms: impl Iterator<Item = f64>) -> f64 {
    f64::min(2.0 * tail(terms), 1.0)
}

/// The sum of a tail, from the logarithms of its decreasing terms.
fn tail(terms: impl Iterator<Item = f64>) -> f64 {
    let mut sum = 0.0;
    for term in terms.map(libm::exp) {
        sum += term;
        if term <= sum * 1e-14 {
            break;
        }
    }
    sum
}

/// The chance that at least `count` of `count + others` events fall on a side that gets each with probability `share`.
/// It is 1 unless that is more than expected.
pub fn binomial_tail(count: usize, others: usize, share: f64) -> f64 {
    let n = count + others;
    let term = |k| log_choose(n, k) + k as f64 * libm::log(share) + (n - k) as f64 * libm::log1p(-share);
    if count as f64 > share * n as f64 { tail((count..=n).map(term)) } else { 1.0 }
}

/// The pairs in which the new version, or the baseline, has the greater value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Signs {
    pub(super) new: u32,
    pub(super) baseline: u32,
}

impl Signs {
    pub(super) fn of<T: PartialOrd>(pairs: impl Iterator<Item = (T, T)>) -> Self {
        let mut signs = Self::default();
        pairs.for_each(|(new, baseline)| signs.add(new, baseline));
        signs
    }

    pub(super) fn add<T: PartialOrd>(&mut self, new: T, baseline: T) {
        self.new += u32::from(new > baseline);
        self.baseline += u32::from(new < baseline);
    }

    fn count(self) -> usize {
        self.new as usize + self.baseline as usize
    }

    /// The exact sign test, which for booleans is McNemar's test.
    pub(super) fn p_value(self) -> Option<f64> {
        let n = self.count();
        let fewer = self.new.min(self.baseline) as usize;
        let terms = (0..=fewer).rev().map(|k| log_choose(n, k) - n as f64 * std::f64::consts::LN_2);
        (n >= DIFFERENCE_COUNT_MIN).then(|| doubled_tail(terms))
    }

    /// The upper 99% bound of the difference between two paired proportions, at least 0 (Tango, 1998).
    pub(super) fn excess_bound(self, n: f64) -> f64 {
        let b = f64::from(self.new);
        let c = f64::from(self.baseline);
        let mut low = 0.0;
        let mut high = 1.0;
        for _ in 0..40 {
            let delta = f64::midpoint(low, high);
            let linear = (2.0 * n - b + c) * delta - b - c;
            let spread = delta * (1.0 - delta);
            let rate = ((linear * linear + 8.0 * n * c * spread).sqrt() - linear) / (4.0 * n);
            let is_excluded = b - c - n * delta < -Z * (n * (2.0 * rate + spread)).sqrt();
            *if is_excluded { &mut high } else { &mut low } = delta;
        }
        high
    }
}

/// Tests of paired differences. Zeros are dropped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ranks {
    pub(super) count: usize,
    /// Wilcoxon's signed-rank statistic in standard deviations, with mean ranks for ties.
    pub(super) z: f64,
    /// Sign tests of the largest 16, 32, 64, … differences, and of how many of the largest have the same sign.
    pub(super) tail_p_value: Option<f64>,
}

impl Ranks {
    pub(super) fn of(differences: impl Iterator<Item = f64>) -> Self {
        // With the sign as the lowest bit, floats sort by magnitude as integers.
        let mut sorted: Vec<_> = differences.filter(|d| *d != 0.0).map(|d| d.to_bits().rotate_left(1)).collect();
        sorted.sort_unstable();
        let count = sorted.len();
        let mut sum = 0.0;
        let mut variance = 0.0;
        let mut signs = Signs::default();
        let mut run = 0;
        let mut tails = Vec::new();
        let mut next_tail = 16;
        for tied in sorted.chunk_by(|one, other| one >> 1 == other >> 1).rev() {
            let rank = (count - signs.count()) as f64 - (tied.len() - 1) as f64 / 2.0;
            for is_negative in tied.iter().map(|bits| bits & 1 == 1) {
                signs.add(!is_negative, is_negative);
                sum += if is_negative { -rank } else { rank };
                variance += rank * rank;
            }
            if signs.new == 0 || signs.baseline == 0 {
                run = signs.count();
            }
            if signs.count() >= next_tail && 2 * signs.count() <= count {
                tails.push(signs.p_value());
                next_tail = 2 * signs.count();
            }
        }
        let run = (count >= DIFFERENCE_COUNT_MIN).then(|| libm::exp2(1.0 - run as f64));
        Self { count, z: sum / f64::max(variance, 1.0).sqrt(), tail_p_value: lowest([run, lowest(tails)]) }
    }

    pub(super) fn p_value(self) -> Option<f64> {
        (self.count >= DIFFERENCE_COUNT_MIN).then(|| libm::erfc(self.z.abs() / std::f64::consts::SQRT_2))
    }
}

/// `count` out of `total` independent jobs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proportion {
    pub(super) count: usize,
    pub(super) total: usize,
}

impl Proportion {
    pub(super) fn rate(self) -> f64 {
        self.count as f64 / self.total.max(1) as f64
    }

    /// The distance to Wilson's score bound: the upper one for a positive `z`.
    pub(super) fn margin(self, z: f64) -> f64 {
        let rate = self.rate();
        let n = self.total.max(1) as f64;
        ((n * rate + z * z / 2.0 + z * (n * rate * (1.0 - rate) + z * z / 4.0).sqrt()) / (n + z * z) - rate).abs()
    }

    /// Fisher's exact test, as twice the smaller tail.
    pub(super) fn p_value(self, other: Self) -> Option<f64> {
        let (low, high) = if self.rate() < other.rate() { (self, other) } else { (other, self) };
        let count = low.count + high.count;
        let all = log_choose(low.total + high.total, count);
        let tail = (count.saturating_sub(high.total)..=low.count).rev();
        let terms = tail.map(|k| log_choose(low.total, k) + log_choose(high.total, count - k) - all);
        (low.total > 0 && high.total > 0).then(|| doubled_tail(terms))
    }
}

/// Whether `values` tend to be below `others`: a one-sided Mann-Whitney test at [`Z`], which ties make stricter.
pub(super) fn is_smaller(values: &[f64], mut others: Vec<f64>) -> bool {
    others.sort_unstable_by(f64::total_cmp);
    let not_smaller: usize = values.iter().map(|value| others.partition_point(|other| other <= value)).sum();
    let pairs = values.len() as f64 * others.len() as f64;
    let count = (values.len() + others.len()) as f64;
    pairs / 2.0 - not_smaller as f64 > Z * (pairs * (count + 1.0) / 12.0).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_match_scipy() {
        let one = Proportion { count: 30, total: 900 };
        let other = Proportion { count: 4, total: 400 };
        let differences = (0..100).map(|index| f64::from(index * 7 % 23 - 8));
        for (found, expected) in [
            // binomtest(28, 36) and binomtest(501500, 1000000)
            (Signs { new: 28, baseline: 8 }.p_value(), 1.19324296e-03),
            (Signs { new: 501_500, baseline: 498_500 }.p_value(), 2.70865531e-03),
            // wilcoxon(differences, method="approx")
            (Ranks::of(differences).p_value(), 1.07483747e-04),
            // 2 * fisher_exact([[30, 870], [4, 396]], "greater")
            (one.p_value(other), 1.69422895e-02),
            // binomtest(30, 900).proportion_ci(0.99, "wilson").high, which is Tango's bound if one count is zero
            (Some(one.rate() + one.margin(Z)), 5.24796673e-02),
            (Some(Signs { new: 30, baseline: 0 }.excess_bound(900.0)), 5.24796673e-02),
        ] {
            assert!((found.unwrap() / expected - 1.0).abs() < 1e-6, "{found:?}, expected {expected}");
        }
    }
}
