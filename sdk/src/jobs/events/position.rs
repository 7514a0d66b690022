//! How far a reader has followed a pipeline.

use std::{fmt, str::FromStr, sync::Arc};

use crate::error::Error;

/// The position after one [`super::JobEvent`]. Its text is the `id` of a server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventsPosition {
    pub(super) topic: Arc<str>,
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// The step's reports that the reader has.
    pub(super) report_count: u64,
    /// The stream of the items that it has; 0 if there is none.
    pub(super) stream: u64,
    pub(super) item_count: u64,
    pub(super) is_end: bool,
}

impl EventsPosition {
    /// The topic, partition and offset of the step.
    #[must_use]
    pub fn step(&self) -> (&str, u32, u64) {
        (&self.topic, self.partition, self.offset)
    }

    /// Whether no event follows.
    #[must_use]
    pub fn is_end(&self) -> bool {
        self.is_end
    }
}

impl fmt::Display for EventsPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, offset, report_count, stream, item_count, is_end } = self;
        let end = if *is_end { "/end" } else { "" };
        write!(f, "{topic}/{partition}/{offset}/{report_count}/{stream:x}/{item_count}{end}")
    }
}

impl FromStr for EventsPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let parts = Vec::from_iter(text.strip_suffix("/end").unwrap_or(text).split('/'));
            let [topic, partition, offset, report_count, stream, item_count] = parts[..] else { return None };
            arqon_proto::check_topic(topic).ok()?;
            Some(Self {
                topic: topic.into(),
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
                report_count: report_count.parse().ok()?,
                stream: u64::from_str_radix(stream, 16).ok()?,
                item_count: item_count.parse().ok()?,
                is_end: text.ends_with("/end"),
            })
        };
        parse().ok_or_else(|| Error::invalid("after", "is not the id of a job's event"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_from_its_text_and_from_nothing_else() {
        for text in ["a.jobs/1/2/3/ff/5", "a.jobs/0/0/0/0/0/end"] {
            assert_eq!(text.parse::<EventsPosition>().unwrap().to_string(), text);
        }
        for text in ["", "7", "a.jobs/1/2", "a.jobs/1/2/3/ff/-5", "/1/2/3/4/5", "a.jobs/1/2/3/4/5/6"] {
            assert!(text.parse::<EventsPosition>().is_err(), "{text}");
        }
    }
}
