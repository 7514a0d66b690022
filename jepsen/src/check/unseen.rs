//! unseen: an acknowledged value lies past every offset that was read, although the final read goes to the end of the
//! log.

use super::{Anomaly, Key};

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let highest = key.highest_read();
    let mut found: Vec<Anomaly> = key
        .appends
        .iter()
        .filter_map(|append| append.acked().map(|(offset, time)| (append.value, offset, time)))
        .filter(|(value, offset, _)| !key.seen.contains(value) && highest.is_none_or(|highest| *offset > highest))
        .filter(|(_, offset, _)| !key.is_exempt(*offset))
        .map(|(value, offset, time)| {
            let end = highest.map_or("nothing".to_owned(), |highest| format!("nothing above offset {highest}"));
            let detail = format!(
                "value {value} of {} at offset {offset} was acknowledged at {time} ns, but the final read \
                 returned {end}",
                key.name
            );
            Anomaly::new("unseen", key.name, detail).at(value, offset)
        })
        .collect();
    found.sort_by_key(|anomaly| anomaly.offset);
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};

    #[test]
    fn unread_acknowledged_tail_is_unseen_not_lost() {
        let mut history = fixtures::good();
        history.reads.retain(|read| read.last);
        for read in &mut history.reads {
            read.values = read.values.iter().take(1).collect();
        }
        let found = fixtures::run(check, &history);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].value, found[0].offset), ("unseen", Some(17), Some(1)));
        assert_eq!(fixtures::run(super::super::lost_write::check, &history), []);
    }

    #[test]
    fn without_any_read_every_acknowledged_value_is_unseen() {
        let mut history = fixtures::good();
        history.reads.clear();
        assert_eq!(fixtures::run(check, &history).len(), 2);
    }
}
