//! The jobs that a join waits for, as listed in the headers of its follow-up job.
//!
//! ```text
//!   arqonbus-after          the topic of those jobs
//!   arqonbus-after-jobs-N   N = 0, 1, ...: together, the base64 of
//!                           id size | topic id | (partition | zigzag distance | count)*
//! ```
//!
//! The numbers are varints. Each triple is a run of consecutive offsets. Its distance is from the end of the previous
//! run in the same partition, so jobs that are spread over partitions by key cost three bytes each.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use crate::{
    jobs::job::{AFTER_HEADER, AFTER_JOBS_PREFIX, BadJobHeader},
    limits,
};

/// The jobs that a follow-up job waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinedJobs {
    /// Their topic.
    pub topic: String,
    /// The id of that topic. Once it is deleted, its jobs count as ended.
    pub topic_id: Bytes,
    /// The partition and original offset of each, in the order in which they were submitted.
    pub jobs: Vec<(u32, u64)>,
}

impl JoinedJobs {
    /// The headers that make a job wait for these jobs.
    #[must_use]
    pub fn to_headers(&self) -> Vec<(String, String)> {
        let mut bytes = Vec::new();
        encode_varint(self.topic_id.len() as u64, &mut bytes);
        bytes.extend_from_slice(&self.topic_id);
        let mut ends = BTreeMap::<u32, u64>::new();
        for run in self.jobs.chunk_by(|one, next| one.0 == next.0 && one.1.checked_add(1) == Some(next.1)) {
            let (partition, first) = run[0];
            let count = run.len() as u64;
            let distance = first.wrapping_sub(ends.insert(partition, first.wrapping_add(count)).unwrap_or(0));
            let zigzag = (distance << 1) ^ (distance.cast_signed() >> 63).cast_unsigned();
            [partition.into(), zigzag, count].into_iter().for_each(|number| encode_varint(number, &mut bytes));
        }
        let parts = bytes.chunks(limits::HEADER_VALUE_SIZE_MAX / 4 * 3).enumerate();
        let parts = parts.map(|(index, part)| (format!("{AFTER_JOBS_PREFIX}{index}"), STANDARD_NO_PAD.encode(part)));
        [(AFTER_HEADER.to_owned(), self.topic.clone())].into_iter().chain(parts).collect()
    }

    /// Reads the jobs from the headers of a follow-up job. `None` for any other job.
    ///
    /// # Errors
    /// The list is missing, malformed or too long.
    pub fn from_headers<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Option<Self>, BadJobHeader> {
        let headers: BTreeMap<_, _> = headers.filter(|(name, _)| name.starts_with(AFTER_HEADER)).collect();
        let Some(topic) = headers.get(AFTER_HEADER) else { return Ok(None) };
        let bad = |problem: String| BadJobHeader { header: AFTER_HEADER, problem };
        let malformed = || bad(format!("needs a valid list of jobs in {AFTER_JOBS_PREFIX}0 and the following headers"));
        let mut bytes = Vec::new();
        for part in (0..).map_while(|index| headers.get(&*format!("{AFTER_JOBS_PREFIX}{index}"))) {
            STANDARD_NO_PAD.decode_vec(part, &mut bytes).map_err(|_| malformed())?;
        }
        let mut bytes = Bytes::from(bytes);
        let id_size = decode_varint(&mut bytes).ok().filter(|size| *size <= bytes.len() as u64);
        let topic_id = Bytes::copy_from_slice(&bytes.split_to(id_size.ok_or_else(malformed)? as usize));
        let mut jobs = Vec::new();
        let mut ends = BTreeMap::<u32, u64>::new();
        while bytes.has_remaining() {
            let mut number = || decode_varint(&mut bytes).map_err(|_| malformed());
            let partition = number()?;
            let zigzag = number()?;
            let count = number()?;
            let partition = u32::try_from(partition).ok().filter(|partition| *partition < limits::PARTITION_COUNT_MAX);
            let partition = partition.ok_or_else(malformed)?;
            if count > (limits::JOINED_COUNT_MAX - jobs.len()) as u64 {
                return Err(bad(format!("lists more jobs than the limit of {}", limits::JOINED_COUNT_MAX)));
            }
            let end = ends.entry(partition).or_default();
            let first = end.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            *end = first.checked_add(count).ok_or_else(malformed)?;
            jobs.extend((first..*end).map(|offset| (partition, offset)));
        }
        Ok(Some(Self { topic: (*topic).to_owned(), topic_id, jobs }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(headers: &[(String, String)]) -> Result<Option<JoinedJobs>, BadJobHeader> {
        JoinedJobs::from_headers(headers.iter().map(|(name, value)| (&**name, &**value)))
    }

    fn joined(jobs: impl IntoIterator<Item = (u32, u64)>) -> JoinedJobs {
        JoinedJobs { topic: "a.jobs".into(), topic_id: vec![7; 16].into(), jobs: jobs.into_iter().collect() }
    }

    #[test]
    fn any_order_of_jobs_survives_the_headers() {
        let keyed = (0..limits::JOINED_COUNT_MAX as u64).map(|number| ((number % 7) as u32, (1 << 40) + number / 7));
        for jobs in [joined([]), joined([(3, 9), (3, 10), (0, 5), (3, 2), (3, 2)]), joined(keyed)] {
            let headers = jobs.to_headers();
            assert!(headers.iter().all(|(_, value)| value.len() <= limits::HEADER_VALUE_SIZE_MAX));
            assert!(headers.len() < limits::HEADER_COUNT_MAX / 2);
            assert_eq!(parse(&headers), Ok(Some(jobs)));
        }
        assert_eq!(parse(&[]), Ok(None));
    }

    #[test]
    fn a_missing_malformed_or_excessive_list_is_rejected() {
        let mut headers = joined([(0, 1)]).to_headers();
        assert!(parse(&headers[..1]).unwrap_err().problem.contains("valid list"));
        headers[1].1.truncate(24);
        assert!(parse(&headers).unwrap_err().problem.contains("valid list"));
        let too_many = joined((0..=limits::JOINED_COUNT_MAX as u64).map(|offset| (0, offset)));
        assert!(parse(&too_many.to_headers()).unwrap_err().problem.contains("limit of 200000"));
    }
}
