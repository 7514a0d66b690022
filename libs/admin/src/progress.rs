//! What an operation reports while it runs.

/// The callback that receives an operation's [`Progress`].
pub type ProgressFn<'a> = &'a (dyn Fn(Progress) + Sync);

/// One report of a running operation. Every operation can report warnings; only backup and restore report the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A problem that does not stop the operation.
    Warning(String),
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
