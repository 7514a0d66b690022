//! Verifies that an inspected log's segments are contiguous and uncorrupted.

use std::ops::ControlFlow;

use arqon_proto::{BatchKind, Header, RaftIndex, Term};

use super::{BatchInspection, LogInspection, SegmentInspection};

/// The result of checking one log.
#[derive(Debug, Default)]
pub struct LogCheck {
    /// Number of batches at the expected position.
    pub batch_count: u64,
    /// Number of records in the intact data batches among them.
    pub record_count: u64,
    /// Total bytes of the intact batches.
    pub size: u64,
    /// First and last entry of each term, in order.
    pub terms: Vec<TermSpan>,
    /// What is wrong, in the order of the log.
    pub faults: Vec<Fault>,
}

/// The entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermSpan {
    /// The term.
    pub term: Term,
    /// Its first entry that is kept.
    pub first: RaftIndex,
    /// Its last entry.
    pub last: RaftIndex,
}

/// Entries that are missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The affected file, relative to the data directory.
    pub path: String,
    /// First bad byte in that file, where there is one.
    pub at: Option<u64>,
    /// First entry that is affected.
    pub first: RaftIndex,
    /// Last entry that may be affected.
    pub last: RaftIndex,
    /// What is wrong.
    pub reason: String,
    /// Whether acknowledged data is affected. If false, the fault is in purged entries or is a torn tail, which the
    /// next start removes.
    pub is_damage: bool,
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.path)?;
        if let Some(at) = self.at {
            write!(f, " at byte {at}")?;
        }
        match self.last.0.checked_sub(self.first.0) {
            None => write!(f, ", before entry {}", self.first)?,
            Some(0) => write!(f, ", entry {}", self.first)?,
            Some(_) => write!(f, ", entries {} to {}", self.first, self.last)?,
        }
        write!(f, ": {}", self.reason)
    }
}

/// The state of the check as it moves through the segments.
struct Checker<'a> {
    log: &'a LogInspection,
    /// The expected index of the next entry, and its expected chain value once known.
    next: u64,
    chain: Option<u64>,
    /// The bad byte at which the previous segment ended.
    broken: Option<(String, u64, String)>,
    check: LogCheck,
}

impl LogInspection {
    /// Checks the log segment by segment, skipping stale ones. `visit` receives each batch with the index of its
    /// segment in [`LogInspection::segments`], and can stop the check.
    pub fn check(&self, mut visit: impl FnMut(usize, &BatchInspection) -> ControlFlow<()>) -> LogCheck {
        let start = self.start();
        let mut checker = Checker { log: self, next: start, chain: None, broken: None, check: LogCheck::default() };
        let valid = || self.segments.iter().enumerate().filter(|(_, segment)| !segment.is_stale);
        let first = valid().next().map(|(number, _)| number);
        for (number, segment) in valid() {
            // The first one may begin with entries that are purged.
            if Some(number) == first && segment.base.0 < start {
                checker.next = segment.base.0;
            }
            checker.enter(segment);
            for batch in segment.batches() {
                checker.take(segment, &batch);
                if visit(number, &batch).is_break() {
                    return checker.check;
                }
            }
        }
        checker.end();
        checker.check
    }

    /// First index that is kept.
    fn start(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index.0 + 1)
    }
}

impl Checker<'_> {
    fn fault(&mut self, path: &str, at: Option<u64>, entries: (u64, u64), reason: String) {
        let (first, last) = entries;
        let marked = self.log.marked_next_index.unwrap_or(0);
        let is_damage = first < marked && last >= self.log.start();
        let path = path.to_owned();
        let first = RaftIndex(first);
        let last = RaftIndex(last);
        self.check.faults.push(Fault { path, at, first, last, reason, is_damage });
    }

    /// Enters a segment, which must start at the expected position.
    fn enter(&mut self, segment: &SegmentInspection) {
        let (base, _, chain) = segment.base;
        let broken = self.broken.take();
        if base > self.next {
            let entries = (self.next, base - 1);
            match broken {
                Some((path, at, reason)) => self.fault(&path, Some(at), entries, reason),
                None => self.fault(&segment.path, None, entries, "missing before this segment".to_owned()),
            }
        } else if base < self.next {
            let reason = format!("the segment starts at entry {base}, which another segment also holds");
            self.fault(&segment.path, None, (base, self.next - 1), reason);
        } else if self.chain.is_some_and(|before| before != chain) {
            let reason = "the segment does not continue the previous segment's chain".to_owned();
            self.fault(&segment.path, Some(0), (base, base), reason);
        }
        (self.next, self.chain) = (base, Some(chain));
    }

    fn take(&mut self, segment: &SegmentInspection, batch: &BatchInspection) {
        let header = match batch {
            BatchInspection::FirstBadByte { at, reason } => {
                let reason = format!("{reason}; the rest of this file was not checked, and may be intact");
                self.broken = Some((segment.path.clone(), *at, reason));
                return;
            }
            BatchInspection::Whole { batch, .. } => {
                self.check.size += batch.header.batch_size() as u64;
                if batch.header.kind == BatchKind::Data {
                    self.check.record_count += u64::from(batch.header.record_count);
                }
                &batch.header
            }
            BatchInspection::Erased { header, .. } => header,
            BatchInspection::DamagedRecords { at, header, reason } => {
                self.fault(&segment.path, Some(*at), (header.index.0, header.index.0), reason.clone());
                header
            }
        };
        self.check.batch_count += 1;
        self.next = header.index.0 + 1;
        self.chain = Some(Header::chain_value(&header.encode()));
        match self.check.terms.last_mut() {
            Some(span) if span.term == header.term => span.last = header.index,
            _ => self.check.terms.push(TermSpan { term: header.term, first: header.index, last: header.index }),
        }
    }

    /// Checks the end of the log against the manifest and the durable mark.
    fn end(&mut self) {
        let tail = self.log.tail.filter(|tail| !self.log.segments.iter().any(|segment| segment.base.0 == tail.0));
        let marked = self.log.marked_next_index.unwrap_or(0);
        let broken = self.broken.take();
        if let Some(tail) = tail {
            let entries = (self.next, tail.0.max(self.next));
            let reason = format!("the segment that starts at entry {tail} is missing");
            self.fault(&self.log.dir.clone(), None, entries, reason);
            // It may have held acknowledged entries, and no mark says how many.
            if let Some(fault) = self.check.faults.last_mut() {
                fault.is_damage = true;
            }
        }
        let last = marked.max(self.next + 1) - 1;
        match broken {
            Some((path, at, reason)) => self.fault(&path, Some(at), (self.next, last), reason),
            None if self.next < marked => {
                let reason = "the segments end before the durable mark".to_owned();
                self.fault(&self.log.dir.clone(), None, (self.next, last), reason);
            }
            None => {}
        }
    }
}
