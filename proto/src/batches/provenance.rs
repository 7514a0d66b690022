//! Headers in which an operator states where a job or result comes from. `arqon trace` shows them.

/// Identifies the calibration of the instrument.
pub const CALIBRATION_HEADER: &str = "arqonbus-calibration";
/// The serial number of the instrument.
pub const INSTRUMENT_HEADER: &str = "arqonbus-instrument";
/// The commit of the operator's code.
pub const COMMIT_HEADER: &str = "arqonbus-commit";
/// The job whose handler submitted this one, as `TOPIC/PARTITION/OFFSET/EVENT_ID`.
pub const PARENT_HEADER: &str = "arqonbus-parent";
/// The `EVENT_ID` of [`PARENT_HEADER`], on an unshared step or member that the parent is handing over to. The job is
/// delivered only after its parent has ended, and is cancelled if the parent was.
pub const STEP_OF_HEADER: &str = "arqonbus-step-of";
/// The schema of a result that refers to another job, whose result counts instead.
pub const HANDOVER_SCHEMA: &str = "arqonbus.handover.v1";
/// That job, as `TOPIC/PARTITION/OFFSET/JOB_ID`.
pub const HANDOVER_HEADER: &str = "arqonbus-handover";
/// On a step of a pipeline replay. A task that hands over returns its next calls instead of submitting them.
pub const REPLAY_STEP_HEADER: &str = "arqonbus-replay-step";
/// On the failed result of a replayed job that its worker did not run, because it is not `replay_safe`.
pub const REPLAY_REFUSED_HEADER: &str = "arqonbus-replay-refused";
/// On a replayed follow-up of a join: the results of its members, or the name of an artifact that has them.
pub const REPLAY_MEMBERS_HEADER: &str = "arqonbus-replay-members";
/// On a job of a pipeline replay: a `StepRecording` in base64, or the name of an artifact that has it.
pub const REPLAY_RECORDING_HEADER: &str = "arqonbus-replay-recording";
/// On a result: the jobs and events that its job has submitted or published, as JSON. `{}` says that there are none.
pub const CALLS_HEADER: &str = "arqonbus-calls";
/// On a result that is the list of the items that its job has yielded: `STREAM/COUNT`, with the stream's id in hex.
pub const ITEMS_HEADER: &str = "arqonbus-items";
/// The capability of an operator that refuses replayed jobs without effects. Pipeline replays use its recorded results.
pub const REPLAY_UNSAFE_CAPABILITY: &str = "replay-unsafe";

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
    /// The parent that a step waits for, and its event id. A [`STEP_OF_HEADER`] that a handler has copied from its own
    /// job names another parent, and does not count.
    #[must_use]
    pub fn awaited_by(step: &crate::RecordRef<'a>) -> Option<(Self, [u8; 16])> {
        let id = step.header(STEP_OF_HEADER)?;
        let parent = Self::parse(step.header(PARENT_HEADER)?).filter(|parent| parent.id == id)?;
        Some((parent, u128::from_str_radix(&id.replace('-', ""), 16).ok()?.to_be_bytes()))
    }

    /// `None` if the text is malformed.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(4, '/');
        let topic = parts.next().filter(|topic| crate::check_topic(topic).is_ok())?;
        let partition = parts.next()?.parse().ok()?;
        let offset = parts.next()?.parse().ok()?;
        Some(Self { topic, partition, offset, id: parts.next()? })
    }
}
