//! Suppresses repeated log messages: logs the first occurrence, and later a count.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use antidote::{Mutex, MutexGuard};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// For this long after a line is written, its repeats are only counted.
const PERIOD: Duration = Duration::from_secs(60);
/// The most distinct lines that are tracked. Further lines are always written.
const LINE_COUNT_MAX: usize = 1_000;

/// Standard error, without repeated lines.
#[derive(Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<Lines>>);

#[derive(Default)]
struct Lines {
    /// Keyed by the hash of the line without its timestamp.
    seen: HashMap<u64, Seen>,
    /// Whether a thread is running that will write the counts.
    is_watched: bool,
}

struct Seen {
    since: Instant,
    /// The number of suppressed repeats. `last` is the most recent one.
    count: u64,
    last: Vec<u8>,
}

impl Repeats {
    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock()
    }

    /// Writes the counts as they come due, until none are left.
    fn watch(self) {
        loop {
            thread::sleep(PERIOD / 4);
            let mut lines = self.lines();
            let _unwritable = io::stderr().write_all(&lines.due(Instant::now()));
            if lines.seen.values().all(|seen| seen.count == 0) {
                lines.is_watched = false;
                return;
            }
        }
    }
}

impl Lines {
    /// Records a line, and returns whether to write it.
    fn is_new(&mut self, line: &[u8], now: Instant) -> bool {
        let mut hash = DefaultHasher::new();
        without_time(line).hash(&mut hash);
        let key = hash.finish();
        if let Some(seen) = self.seen.get_mut(&key)
            && (seen.count > 0 || now < seen.since + PERIOD)
        {
            seen.count += 1;
            line.clone_into(&mut seen.last);
            return false;
        }
        if self.seen.len() >= LINE_COUNT_MAX {
            self.seen.retain(|_, seen| seen.count > 0 || now < seen.since + PERIOD);
        }
        if self.seen.len() < LINE_COUNT_MAX {
            self.seen.insert(key, Seen { since: now, count: 0, last: Vec::new() });
        }
        true
    }

    /// For each line whose period has elapsed, its last repeat with the number of suppressed repeats.
    fn due(&mut self, now: Instant) -> Vec<u8> {
        let mut out = Vec::new();
        for seen in self.seen.values_mut().filter(|seen| seen.count > 0 && now >= seen.since + PERIOD) {
            out.extend(with_count(&seen.last, mem::take(&mut seen.count)));
            seen.since = now;
        }
        out
    }
}

/// In both text and JSON format, a line starts with its timestamp.
fn without_time(line: &[u8]) -> &[u8] {
    let end = line.iter().position(|byte| matches!(byte, b' ' | b','));
    &line[end.unwrap_or(0)..]
}

fn with_count(line: &[u8], count: u64) -> Vec<u8> {
    let line = line.trim_ascii_end();
    match line.strip_suffix(b"}").filter(|_| line.starts_with(b"{")) {
        Some(members) => [members, format!(",\"repeated\":{count}}}\n").as_bytes()].concat(),
        None => [line, format!(" repeated={count}\n").as_bytes()].concat(),
    }
}

/// The writer for one log event, which arrives in a single `write`.
pub(super) struct Line<'a> {
    /// `None` if repeats are not suppressed.
    repeats: Option<&'a Repeats>,
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(repeats) = self.repeats {
            let mut lines = repeats.lines();
            if !lines.is_new(line, Instant::now()) {
                if !mem::replace(&mut lines.is_watched, true) {
                    let repeats = repeats.clone();
                    thread::Builder::new().name("repeats".to_owned()).spawn(|| repeats.watch())?;
                }
                return Ok(line.len());
            }
        }
        io::stderr().write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Repeats {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { repeats: Some(self) }
    }

    /// Debug and trace lines are never suppressed.
    fn make_writer_for(&'a self, of: &Metadata<'_>) -> Line<'a> {
        Line { repeats: (*of.level() <= Level::INFO).then_some(self) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_line_is_counted() {
        let mut lines = Lines::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(lines.is_new(b"10:00:00Z  WARN refused client=a\n", start));
        assert!(lines.is_new(b"10:00:01Z  WARN refused client=b\n", after(1)));
        assert!(!lines.is_new(b"10:00:02Z  WARN refused client=a\n", after(2)));
        assert!(!lines.is_new(b"10:00:03Z  WARN refused client=a\n", after(3)));
        assert_eq!(lines.due(after(59)), b"");
        assert_eq!(lines.due(after(60)), b"10:00:03Z  WARN refused client=a repeated=2\n");
        assert_eq!(lines.due(after(600)), b"");
        assert!(lines.is_new(b"10:10:00Z  WARN refused client=a\n", after(600)));
    }

    #[test]
    fn a_json_line_stays_valid_with_a_count() {
        let mut lines = Lines::default();
        let start = Instant::now();
        assert!(lines.is_new(b"{\"timestamp\":\"1\",\"level\":\"WARN\"}\n", start));
        assert!(!lines.is_new(b"{\"timestamp\":\"2\",\"level\":\"WARN\"}\n", start));
        assert_eq!(lines.due(start + PERIOD), b"{\"timestamp\":\"2\",\"level\":\"WARN\",\"repeated\":1}\n");
    }
}
