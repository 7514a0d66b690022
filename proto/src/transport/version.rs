//! Protocol versions and version negotiation.

use std::fmt;

use crate::wire;

/// Versions that clients speak with a node or a Shield.
pub const CLIENT_VERSIONS: VersionRange = VersionRange::new(1, 1);
/// Versions that nodes speak with each other.
pub const PEER_VERSIONS: VersionRange = VersionRange::new(2, 2);

/// The inclusive range of versions that one side supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    min: u32,
    max: u32,
}

impl VersionRange {
    /// The versions from `min` to `max`.
    ///
    /// # Panics
    /// When there are none, or one of them is 0.
    #[must_use]
    pub const fn new(min: u32, max: u32) -> Self {
        assert!(0 < min && min <= max, "a version range needs 1 <= min <= max");
        Self { min, max }
    }

    /// The range that the other side announced. A side that predates ranges leaves `max` 0 and supports only `min`. One
    /// that announces nothing supports version 1.
    #[must_use]
    pub fn announced(min: u32, max: u32) -> Self {
        let min = min.max(1);
        Self { min, max: max.max(min) }
    }

    /// The lowest version.
    #[must_use]
    pub const fn min(self) -> u32 {
        self.min
    }

    /// The highest version.
    #[must_use]
    pub const fn max(self) -> u32 {
        self.max
    }

    /// Negotiates the version with a client.
    ///
    /// # Errors
    /// UNSUPPORTED_VERSION, naming the field and both ranges.
    pub fn negotiate_hello(self, hello: &wire::Hello) -> Result<u32, wire::Error> {
        let theirs = Self::announced(hello.version, hello.version_max);
        self.common(theirs).ok_or_else(|| wire::Error {
            code: wire::ErrorCode::UnsupportedVersion.into(),
            message: format!("no common protocol: the client speaks {theirs}, this server speaks {self}"),
            field: "version".to_owned(),
            ..Default::default()
        })
    }

    /// Whether `version` is one of them.
    #[must_use]
    pub fn contains(self, version: u32) -> bool {
        (self.min..=self.max).contains(&version)
    }

    /// The highest version that both sides support, if any.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u32> {
        let highest = self.max.min(other.max);
        (self.contains(highest) && other.contains(highest)).then_some(highest)
    }
}

impl fmt::Display for VersionRange {
    /// `version 1`, or `versions 1 to 2`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min == self.max {
            true => write!(formatter, "version {}", self.min),
            false => write!(formatter, "versions {} to {}", self.min, self.max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_ends_use_the_highest_version_that_both_speak() {
        let range = VersionRange::new;
        let cases = [
            (range(1, 1), range(1, 1), Some(1)),
            (range(1, 2), range(1, 1), Some(1)),
            (range(1, 3), range(2, 5), Some(3)),
            (range(1, 2), range(3, 4), None),
            (range(2, 2), range(1, 1), None),
        ];
        for (one, other, version) in cases {
            assert_eq!((one.common(other), other.common(one)), (version, version), "{one} and {other}");
        }
    }

    #[test]
    fn side_without_a_range_supports_one_version() {
        assert_eq!(VersionRange::announced(1, 0), VersionRange::new(1, 1));
        assert_eq!(VersionRange::announced(0, 0), VersionRange::new(1, 1));
        assert_eq!(VersionRange::announced(3, 0), VersionRange::new(3, 3));
        assert_eq!(VersionRange::announced(3, 2), VersionRange::new(3, 3), "an inverted range means only its minimum");
        assert_eq!(VersionRange::announced(1, 2).to_string(), "versions 1 to 2");
    }
}
