//! An append to an idle store may get a permit to flush inline.

use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

use crate::support::*;
use arqon_proto::{GroupId, ReplicaId};

/// Whether the permit is run or dropped, the appends become durable, in order, and not before that.
#[test]
fn appends_are_durable_after_an_inline_flush_is_run_or_dropped() {
    for fixture in Fixture::all() {
        let (store, log, _) = fixture.open();
        let (other, _) = store.open_log(GroupId(8), ReplicaId(1)).unwrap();
        append_many(&log, 1, 1, 100);
        append_many(&other, 1, 1, 100);
        let mut inline_count = 0;
        for round in 0..200 {
            // An inline flush requires the log to have been idle.
            std::thread::sleep(Duration::from_millis(1));
            let (sender, receiver) = channel();
            let first = next_index(&log);
            let second = next_index(&log) + 1;
            let report = |index| {
                let sender = sender.clone();
                Box::new(move |result: std::io::Result<()>| {
                    result.unwrap();
                    sender.send(index).unwrap();
                })
            };
            let batch = |index| vec![data(1, index, 1, 100, 1_000 + index)];
            let inline_flush = log.append_with_inline_flush(batch(first), report(first)).unwrap();
            if let Some(inline_flush) = inline_flush {
                inline_count += 1;
                // No other thread may flush this log. Other logs continue meanwhile, but get no second permit.
                append_many(&other, 1, 1, 100);
                assert!(other.append_with_inline_flush(Vec::new(), Box::new(|_| ())).unwrap().is_none());
                log.append(batch(second), report(second)).unwrap();
                assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
                if round % 2 == 0 {
                    inline_flush.run()
                } else {
                    drop(inline_flush)
                }
                assert_eq!((receiver.recv(), receiver.recv()), (Ok(first), Ok(second)));
            } else {
                assert_eq!(receiver.recv(), Ok(first));
            }
            assert!(log.flushed() >= Some(position(1, first)));
        }
        assert!(inline_count > 0, "the store was never idle");
        let count = next_index(&log);
        drop((log, other));
        block_on(store.close());
        let (_store, log, _) = fixture.open();
        assert_eq!(read_entries(&log, 0, usize::MAX).len() as u64, count);
    }
}
