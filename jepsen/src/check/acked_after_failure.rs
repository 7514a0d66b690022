//! acked-after-failure: a write was acknowledged although no quorum could have stored it.
//!
//! A fault on one disk names its node, and the other nodes continue. A fault on several disks names no node. Instead it
//! lists the partitions that have lost their quorum, for which no write sent during the fault may be acknowledged. This
//! applies after a failed fsync until the node restarts, and while all disks are nearly full.

use super::{Anomaly, Key};
use crate::history::{Append, Fault};

/// Disk faults that can affect several nodes at once.
const DISK_FAULTS: [&str; 2] = ["eio-fsync", "disk-full"];

/// The interval in which `fault` forbids acknowledging writes to `name`.
fn quorum_loss_window(fault: &Fault, name: &str) -> Option<(u64, u64)> {
    let is_quorum_loss = DISK_FAULTS.contains(&fault.f.as_str()) && fault.node == Some(0);
    let is_match = is_quorum_loss && fault.proven && fault.keys.iter().any(|key| key == name);
    Some((fault.time, fault.ended?)).filter(|_| is_match)
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for fault in key.faults {
        let Some((from, to)) = quorum_loss_window(fault, key.name) else { continue };
        for append in key.appends {
            let Append { process, value, invoked, .. } = append;
            if let Some((offset, time)) = append.acked().filter(|(_, time)| *invoked >= from && *time <= to) {
                let detail = format!(
                    "process {process} appended value {value} to {} at {invoked} ns and got an acknowledgement at \
                     {time} ns, during {} from {from} to {to} ns",
                    key.name, fault.f
                );
                found.push(Anomaly::new("acked-after-failure", key.name, detail).at(*value, offset));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::{
        check::order::Order,
        history::{History, KeyHistory, Outcome},
    };

    fn count(append: Append, change: impl FnOnce(&mut Fault)) -> usize {
        let mut fault = Fault {
            f: "eio-fsync".into(),
            node: Some(0),
            keys: vec!["t/0".into()],
            proven: true,
            time: 100,
            ended: Some(200),
            ..Fault::default()
        };
        change(&mut fault);
        let key = KeyHistory { appends: vec![append], ..KeyHistory::default() };
        let history = History { nodes: vec![1, 2, 3], faults: vec![fault], ..History::default() };
        let order = Order::of(&key);
        check(&Key::new("t/0", &key, &history, &order)).len()
    }

    #[test]
    fn write_sent_during_quorum_loss_must_not_be_acknowledged() {
        let bad = || fixtures::acked(11, 0, 110, 150);
        assert_eq!(count(bad(), |_| ()), 1);
        assert_eq!(count(bad(), |fault| fault.f = "disk-full".into()), 1);
        assert_eq!(count(fixtures::acked(11, 0, 90, 150), |_| ()), 0, "sent before the fault");
        assert_eq!(count(fixtures::acked(11, 0, 110, 210), |_| ()), 0, "acknowledged after the fault");
        assert_eq!(count(fixtures::append(11, 110, Outcome::Unknown), |_| ()), 0);
    }

    #[test]
    fn minority_faults_and_other_partitions_are_exempt() {
        let acked = || fixtures::acked(11, 0, 110, 150);
        assert_eq!(count(acked(), |fault| fault.node = Some(2)), 0);
        assert_eq!(count(acked(), |fault| fault.keys = vec!["t/1".into()]), 0);
        assert_eq!(count(acked(), |fault| fault.proven = false), 0);
        assert_eq!(count(acked(), |fault| fault.f = "kill".into()), 0);
        assert_eq!(count(acked(), |fault| fault.ended = None), 0, "the end of the fault is unknown");
    }
}
