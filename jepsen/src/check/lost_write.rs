//! lost-write: the final read is missing a value that was acknowledged or read, at or below the highest offset that any
//! poll returned. A record that was deliberately corrupted on all replicas, and reported as such, is exempt.

use std::collections::BTreeMap;

use super::{Anomaly, Key};

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let Some(highest) = key.highest_read() else { return Vec::new() };
    // Sorted by offset, so that the report follows the log.
    let mut lost = BTreeMap::new();
    for read in key.reads.iter().filter(|read| !read.last) {
        for (offset, value) in read.values.iter() {
            if let Some(value) = value
                && !key.seen.contains(&value)
            {
                let process = read.process;
                lost.insert(
                    (offset, value),
                    format!("was read by process {process} but is missing from the final read"),
                );
            }
        }
    }
    for append in key.appends {
        if let Some((offset, time)) = append.acked()
            && offset <= highest
            && !key.seen.contains(&append.value)
        {
            let description =
                format!("was acknowledged at {time} ns but is missing, although reads reached offset {highest}");
            lost.entry((offset, append.value)).or_insert(description);
        }
    }
    let to_anomaly = |((offset, value), description): ((u64, u64), String)| {
        let detail = format!("value {value} of {} at offset {offset} {description}", key.name);
        Anomaly::new("lost-write", key.name, detail).at(value, offset)
    };
    lost.into_iter().filter(|((offset, _), _)| !key.is_exempt(*offset)).map(to_anomaly).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn gap_below_the_highest_read_offset_is_a_lost_write() {
        let mut history = fixtures::good();
        for read in &mut history.reads {
            read.values = read.values.iter().filter(|(offset, _)| *offset != 0).collect();
        }
        let found = fixtures::run(check, &history);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].value, found[0].offset), ("lost-write", Some(11), Some(0)));
        assert!(found[0].detail.contains("value 11 of t/0 at offset 0"), "{}", found[0].detail);
    }

    #[test]
    fn polled_value_missing_from_the_final_read_is_lost() {
        let mut history = fixtures::good();
        for read in history.reads.iter_mut().filter(|read| read.last) {
            read.values = read.values.iter().take(1).collect();
        }
        let found = fixtures::run(check, &history);
        assert_eq!(found.iter().map(|anomaly| anomaly.value).collect::<Vec<_>>(), [Some(17)]);
    }
}
