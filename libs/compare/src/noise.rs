//! Decides whether a difference between the versions can be explained by the noise of the old one.

use crate::{
    Extremes,
    differences::{Change, Kinds},
    limits::{NOISE_FACTOR_MAX, SMALL_BASELINE_JOB_COUNT, SMALL_BASELINE_NOISE_FACTOR_MAX},
};

/// Bytes of an encoded difference: the digest of its path, its kinds, and the absolute difference (NaN: none).
pub(crate) const RECORD_SIZE: usize = 8 + 1 + 8;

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

/// Encodes a job's difference for the spool file, where it stays until the whole baseline is known.
pub(crate) fn encode(digest: u64, change: &Change) -> impl Iterator<Item = u8> + use<> {
    let absolute_max = change.extremes.absolute_max.unwrap_or(f64::NAN);
    digest.to_le_bytes().into_iter().chain([change.kinds.0]).chain(absolute_max.to_le_bytes())
}

pub(crate) fn decode(record: &[u8; RECORD_SIZE]) -> (u64, Change) {
    let word = |at: usize| std::array::from_fn(|index| record[at + index]);
    let absolute_max = Some(f64::from_le_bytes(word(9))).filter(|number| !number.is_nan());
    let extremes = Extremes { absolute_max, ..Extremes::default() };
    (u64::from_le_bytes(word(0)), Change { kinds: Kinds(record[8]), extremes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{number::Distance, rules::Tolerance};

    #[test]
    fn noise_never_explains_a_change_that_exceeds_a_tolerance() {
        for (tolerance, is_noise) in [(None, true), (Some(Tolerance { absolute: 0.1, relative: 0.0 }), false)] {
            let [noise, change] = [0.5, 0.2].map(|size| Change::of_numbers(Distance::new(size, 1.0), tolerance));
            let record = encode(7, &change).collect::<Vec<_>>().try_into().unwrap();
            assert_eq!(explains(&noise, &decode(&record).1, 1), is_noise, "{tolerance:?}");
        }
    }
}
