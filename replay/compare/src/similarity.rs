//! Similarity measures: cosine similarity for vectors, bit-error rate for bytes.

/// The cosine similarity of two finite vectors of the same length, from -1 to 1. A zero vector is similar only to
/// itself.
pub(crate) fn cosine<I: Iterator<Item = f64> + Clone>(old: I, new: I) -> f64 {
    // Rounding could otherwise give equal vectors less than 1.
    if old.clone().eq(new.clone()) {
        return 1.0;
    }
    // Scale first, because squares of very large or small numbers overflow or underflow.
    let scale = |vector: I| vector.fold(0.0, |largest: f64, value| largest.max(value.abs()));
    let old_scale = scale(old.clone());
    let new_scale = scale(new.clone());
    if old_scale == 0.0 || new_scale == 0.0 {
        return 0.0;
    }
    let mut product = 0.0;
    let mut old_square = 0.0;
    let mut new_square = 0.0;
    for (old, new) in old.zip(new) {
        let old = old / old_scale;
        let new = new / new_scale;
        product += old * new;
        old_square += old * old;
        new_square += new * new;
    }
    (product / (old_square.sqrt() * new_square.sqrt())).clamp(-1.0, 1.0)
}

/// The Euclidean length of a finite vector.
pub(crate) fn length(vector: impl Iterator<Item = f64> + Clone) -> f64 {
    let scale = vector.clone().fold(f64::MIN_POSITIVE, |largest, value| largest.max(value.abs()));
    scale * vector.map(|value| (value / scale).powi(2)).sum::<f64>().sqrt()
}

/// The fraction of bits that differ, from 0 to 1. Extra bits of the longer input count as errors.
pub(crate) fn bit_error_rate(old: &[u8], new: &[u8]) -> f64 {
    let longest = old.len().max(new.len());
    if longest == 0 {
        return 0.0;
    }
    let wrong: u64 = old.iter().zip(new).map(|(old, new)| u64::from((old ^ new).count_ones())).sum();
    let missing = 8 * old.len().abs_diff(new.len()) as u64;
    (wrong + missing) as f64 / (8 * longest) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cosine_depends_only_on_direction() {
        for (old, new, expected) in [
            (vec![1.0, 0.0], vec![0.0, 5.0], 0.0),
            (vec![1.0, 2.0], vec![10.0, 20.0], 1.0),
            (vec![1.0, 2.0], vec![-1.0, -2.0], -1.0),
            (vec![1e300, 1e300], vec![1e-300, 0.0], 0.5f64.sqrt()),
            (vec![0.0, 0.0], vec![0.0, 0.0], 1.0),
            (vec![0.0, 0.0], vec![0.0, 1.0], 0.0),
            (vec![], vec![], 1.0),
        ] {
            assert!((cosine(old.iter().copied(), new.iter().copied()) - expected).abs() < 1e-12, "{old:?} and {new:?}");
        }
        assert_eq!(cosine([0.1, 0.7, 0.3].into_iter(), [0.1, 0.7, 0.3].into_iter()), 1.0);
    }

    #[test]
    fn missing_bits_count_as_errors() {
        assert_eq!(bit_error_rate(b"", b""), 0.0);
        assert_eq!(bit_error_rate(&[0b1111_0000], &[0b1111_0001]), 0.125);
        assert_eq!(bit_error_rate(&[1, 2], &[1, 2, 0, 0]), 0.5);
    }
}
