//! Decides whether a difference between the versions can be explained by the noise of the old one.

use crate::{
    differences::Change,
    limits::{NOISE_FACTOR_MAX, SMALL_BASELINE_JOB_COUNT, SMALL_BASELINE_NOISE_FACTOR_MAX},
};

/// Whether `change` is of a kind that the baseline showed at the same path, and not much larger. A change that exceeds
/// a rule's limit is never noise, even if the baseline exceeds that limit too.
///
/// Only absolute differences are compared. Relative ones are always large near zero, and cosines and bit-error rates
/// are recorded only when they exceed a rule's limit.
pub(crate) fn explains(noise: &Change, change: &Change, baseline_job_count: u64) -> bool {
    let factor =
        if baseline_job_count < SMALL_BASELINE_JOB_COUNT { SMALL_BASELINE_NOISE_FACTOR_MAX } else { NOISE_FACTOR_MAX };
    let is_within = |size| noise.extremes.absolute_max.is_some_and(|noise| size <= factor * noise);
    !change.is_over_limit() && noise.kinds.contains(change.kinds) && change.extremes.absolute_max.is_none_or(is_within)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{number::Distance, rules::Tolerance};

    #[test]
    fn noise_never_explains_a_change_that_exceeds_a_tolerance() {
        for (tolerance, is_noise) in [(None, true), (Some(Tolerance { absolute: 0.1, relative: 0.0 }), false)] {
            let [noise, change] = [0.5, 0.2].map(|size| Change::of_numbers(Distance::new(size, 1.0), tolerance));
            assert_eq!(explains(&noise, &change, 1), is_noise, "{tolerance:?}");
        }
    }
}
