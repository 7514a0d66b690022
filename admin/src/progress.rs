//! What an operation reports while it runs.

/// The callback that receives an operation's [`Progress`].
pub type ProgressFn<'a> = &'a (dyn Fn(Progress) + Sync);

/// One report of a running operation. Every operation can report warnings and notices; the rest is for backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A problem that does not stop the operation.
    Warning(String),
    /// Something to know that may be no problem, such as what the operation is waiting for.
    Notice(String),
    /// A phase starts that verifies this many bytes of backup files.
    Verifying { bytes: u64 },
    /// A phase starts that copies this many events.
    Copying { events: u64 },
    /// The current phase has processed this many more bytes or events.
    Advanced(u64),
    /// The current phase is complete.
    PhaseFinished,
    /// A damaged backup segment will be rewritten. The text names the file and the damage.
    RewritingSegment(String),
}
