//! Finds the artifacts that a payload names, whatever its encoding.

use std::sync::LazyLock;

use arqon_proto::ArtifactName;
use memchr::{memchr_iter, memmem::Finder};

/// The colons of a name. The last one precedes the digest.
const COLON_COUNT: usize = 6;
const DIGEST_SIZE: usize = 64;
/// More than the size of any name.
const NAME_SIZE_MAX: usize = 512;

/// The valid artifact names in `payload`.
pub(super) fn named_in(payload: &[u8]) -> impl Iterator<Item = ArtifactName> {
    static PREFIX: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(ArtifactName::PREFIX));
    PREFIX.find_iter(payload).filter_map(|start| {
        let rest = &payload[start..payload.len().min(start + NAME_SIZE_MAX)];
        let last_colon = memchr_iter(b':', rest).nth(COLON_COUNT - 1)?;
        str::from_utf8(rest.get(..=last_colon + DIGEST_SIZE)?).ok()?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_found() {
        let name =
            |offset| ArtifactName { topic: "a.artifacts".into(), partition: 0, offset, time_ms: 5, digest: [7; 32] };
        let cut = &name(3).to_string()[..40];
        let payload =
            format!(r#"{{"base":"{}","note":"artifact:v1: is a prefix","all":["{}"]}}{cut}"#, name(1), name(2));
        assert_eq!(Vec::from_iter(named_in(payload.as_bytes())), [name(1), name(2)]);
    }
}
