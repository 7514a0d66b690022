//! Artifact names. An artifact is content too large for an event; jobs and results reference it by name.
//!
//! ```text
//!   artifact:v1:TOPIC:PARTITION:OFFSET:TIME:SHA256
//!                '-- of its manifest --'   '-- when its first chunk was written, in ms since 1970
//! ```
//!
//! A job or result lists its artifacts in one header, separated by spaces. The leader validates the names and stores
//! the earliest time in the record's broker metadata, so the artifacts are retained as long as the record.

use std::{borrow::Cow, fmt, str::FromStr};

use crate::{check_topic, jobs::job::BadJobHeader, limits};

/// The header that lists the artifacts of a job or result.
pub const ARTIFACTS_HEADER: &str = "arqonbus-artifacts";
/// The header that lists the artifacts of a restored job. They are not retained for it.
pub const PAST_ARTIFACTS_HEADER: &str = "arqonbus-artifacts-past";
/// Schema of the events that hold the content, one part each.
pub const ARTIFACT_CHUNK_SCHEMA: &str = "arqonbus.artifact.chunk.v1";
/// Schema of the manifest event, which lists an artifact's chunks.
pub const ARTIFACT_MANIFEST_SCHEMA: &str = "arqonbus.artifact.manifest.v1";
/// Schema of the event that follows a manifest and is used to look the artifact up.
pub const ARTIFACT_SEAL_SCHEMA: &str = "arqonbus.artifact.seal.v1";

const DIGEST_TEXT_SIZE: usize = 64;

/// Where an artifact is, and what its content must be.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ArtifactName {
    /// The topic that keeps it.
    pub topic: String,
    /// Partition of its manifest.
    pub partition: u32,
    /// Offset of its manifest.
    pub offset: u64,
    /// When its first chunk was written, in ms since 1970.
    pub time_ms: u64,
    /// SHA-256 of its content.
    pub digest: [u8; 32],
}

/// An invalid artifact name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadArtifactName(&'static str);

impl ArtifactName {
    /// The names in `text`, each after its position and size.
    pub fn find_all(text: &str) -> impl Iterator<Item = (usize, usize, Self)> {
        text.match_indices("artifact:v1:").filter_map(move |(start, _)| {
            let (last_colon, _) = text[start..].match_indices(':').nth(5)?;
            let size = last_colon + 1 + DIGEST_TEXT_SIZE;
            Some((start, size, text.get(start..start + size)?.parse().ok()?))
        })
    }

    /// A name says where and when its artifact was uploaded. This keeps only the digest of each name in `text`.
    #[must_use]
    pub fn without_positions(text: &str) -> Cow<'_, str> {
        let mut shortened = String::new();
        let mut copied = 0;
        for (start, size, _) in Self::find_all(text) {
            if start >= copied {
                shortened.push_str(&text[copied..start]);
                shortened.push_str("artifact:");
                copied = start + size - DIGEST_TEXT_SIZE;
            }
        }
        if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(shortened + &text[copied..]) }
    }

    /// How every name begins.
    pub const PREFIX: &str = "artifact:v1:";

    /// The digest in hexadecimal.
    #[must_use]
    pub fn sha256(&self) -> String {
        digest_text(&self.digest)
    }
}

/// A digest in hexadecimal.
#[must_use]
pub fn digest_text(digest: &[u8; 32]) -> String {
    hex::encode(digest)
}

impl fmt::Display for ArtifactName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, offset, time_ms, .. } = self;
        write!(f, "{}{topic}:{partition}:{offset}:{time_ms}:{}", Self::PREFIX, self.sha256())
    }
}

impl FromStr for ArtifactName {
    type Err = BadArtifactName;

    fn from_str(text: &str) -> Result<Self, BadArtifactName> {
        let Some(rest) = text.strip_prefix(Self::PREFIX) else {
            let is_newer = text.starts_with("artifact:v");
            let problem = ["does not begin with artifact:v1:", "has a version that this binary does not support"];
            return Err(BadArtifactName(problem[usize::from(is_newer)]));
        };
        let parts: Vec<&str> = rest.split(':').collect();
        let [topic, partition, offset, time_ms, digest] = parts[..] else {
            return Err(BadArtifactName("is incomplete: expected seven colon-separated parts"));
        };
        check_topic(topic).map_err(|_| BadArtifactName("has an invalid topic"))?;
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number <= i64::MAX as u64);
        let partition = partition.parse().map_err(|_| BadArtifactName("has an invalid partition"))?;
        let (Some(offset), Some(time_ms)) = (number(offset), number(time_ms)) else {
            return Err(BadArtifactName("has an invalid offset or time"));
        };
        let digest = hex::FromHex::from_hex(digest)
            .map_err(|_| BadArtifactName("does not end in a SHA-256 of 64 hexadecimal digits"))?;
        Ok(Self { topic: topic.to_owned(), partition, offset, time_ms, digest })
    }
}

/// Parses the artifact names in a record's headers.
///
/// # Errors
/// A name is invalid, or there are too many.
pub fn named_artifacts<'a>(
    headers: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<ArtifactName>, BadJobHeader> {
    let bad = |problem: String| BadJobHeader { header: ARTIFACTS_HEADER, problem };
    let mut names = Vec::new();
    for (_, value) in headers.filter(|(name, _)| *name == ARTIFACTS_HEADER) {
        for text in value.split_ascii_whitespace() {
            let shown: String = text.chars().take(80).collect();
            names.push(text.parse().map_err(|problem| bad(format!("has {shown:?}, which {problem}")))?);
        }
    }
    if names.len() > limits::ARTIFACT_COUNT_MAX {
        return Err(bad(format!("names {} artifacts, the limit is {}", names.len(), limits::ARTIFACT_COUNT_MAX)));
    }
    Ok(names)
}

/// The artifact topic for a jobs topic, unless that name is already taken: `a.artifacts` for `a.jobs`.
#[must_use]
pub fn artifacts_topic_of(jobs_topic: &str) -> String {
    format!("{}.artifacts", jobs_topic.strip_suffix(".jobs").unwrap_or(jobs_topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_round_trips() {
        let text = format!("artifact:v1:a.artifacts:2:17:1766461987000:{}", "0a".repeat(32));
        let name: ArtifactName = text.parse().unwrap();
        assert_eq!((name.partition, name.offset, name.time_ms, name.digest), (2, 17, 1_766_461_987_000, [10; 32]));
        assert_eq!(name.to_string(), text);
        let headers = [("lang", "en"), (ARTIFACTS_HEADER, &*format!("{text}  {text}"))];
        assert_eq!(named_artifacts(headers.into_iter()), Ok(vec![name.clone(), name]));
    }

    #[test]
    fn invalid_name_is_rejected_with_the_reason() {
        let digest = "0a".repeat(32);
        for (text, part) in [
            ("report.pdf".to_owned(), "does not begin with"),
            (format!("artifact:v2:a:0:1:2:{digest}"), "version"),
            ("artifact:v1:a:0:1".to_owned(), "incomplete"),
            (format!("artifact:v1:a/b:0:1:2:{digest}"), "topic"),
            (format!("artifact:v1:a:-1:1:2:{digest}"), "partition"),
            (format!("artifact:v1:a:0:1:x:{digest}"), "time"),
            (format!("artifact:v1:a:0:1:2:{}", &digest[2..]), "SHA-256"),
            (format!("artifact:v1:a:0:1:2:+{}", &digest[1..]), "SHA-256"),
        ] {
            let error = named_artifacts([(ARTIFACTS_HEADER, &*text)].into_iter()).unwrap_err().to_string();
            assert!(error.contains(part) && error.contains(ARTIFACTS_HEADER), "{text}: {error}");
        }
        let many = format!("artifact:v1:a:0:1:2:{digest} ").repeat(limits::ARTIFACT_COUNT_MAX + 1);
        assert!(named_artifacts([(ARTIFACTS_HEADER, &*many)].into_iter()).is_err());
    }
}
