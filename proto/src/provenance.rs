//! Headers in which an operator states where a job or result comes from. `arqon trace` shows them.

/// Identifies the calibration of the instrument.
pub const CALIBRATION_HEADER: &str = "arqonbus-calibration";
/// The serial number of the instrument.
pub const INSTRUMENT_HEADER: &str = "arqonbus-instrument";
/// The commit of the operator's code.
pub const COMMIT_HEADER: &str = "arqonbus-commit";
/// The job whose handler submitted this one, as `TOPIC/PARTITION/OFFSET/EVENT_ID`.
pub const PARENT_HEADER: &str = "arqonbus-parent";
/// The schema of a result that refers to another job, whose result counts instead.
pub const HANDOVER_SCHEMA: &str = "arqonbus.handover.v1";
/// That job, as `TOPIC/PARTITION/OFFSET/JOB_ID`.
pub const HANDOVER_HEADER: &str = "arqonbus-handover";

/// The value of [`PARENT_HEADER`] or [`HANDOVER_HEADER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobLink<'a> {
    /// The job's queue.
    pub topic: &'a str,
    /// Its partition.
    pub partition: u32,
    /// Its offset.
    pub offset: u64,
    /// Shows whether that offset still has the same job, which a restore or a re-created queue may change.
    pub id: &'a str,
}

impl<'a> JobLink<'a> {
    /// `None` if the text is malformed.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(4, '/');
        let topic = parts.next().filter(|topic| crate::check_topic(topic).is_ok())?;
        let (partition, offset) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { topic, partition, offset, id: parts.next()? })
    }
}
