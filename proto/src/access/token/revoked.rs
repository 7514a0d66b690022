//! The token revocation list.

use std::collections::HashMap;

use super::Session;
use crate::wire;

/// The revocations, by tenant.
#[derive(Clone, Debug, Default)]
pub(super) struct Revoked(HashMap<String, TenantRevocations>);

/// Each entry has an expiry time, in seconds since 1970.
#[derive(Clone, Debug, Default)]
struct TenantRevocations {
    ids: HashMap<String, u64>,
    /// Also holds the cutoff: tokens issued up to that time are revoked.
    subjects: HashMap<String, (u64, u64)>,
}

impl Revoked {
    pub(super) fn new(revocations: &[wire::Revocation]) -> Self {
        let mut all = HashMap::<String, TenantRevocations>::new();
        for revocation in revocations {
            let tenant = all.entry(revocation.tenant.clone()).or_default();
            let until = if revocation.open_ended { u64::MAX } else { revocation.until };
            if revocation.id.is_empty() {
                tenant.subjects.insert(revocation.subject.clone(), (revocation.before, until));
            } else {
                tenant.ids.insert(revocation.id.clone(), until);
            }
        }
        Self(all)
    }

    /// Whether the token of `session` is revoked at `now`.
    pub(super) fn has(&self, session: &Session, now: u64) -> bool {
        let Some(tenant) = self.0.get(&session.tenant) else { return false };
        let mut of_subject = session.names().filter_map(|name| tenant.subjects.get(name));
        tenant.ids.get(&session.id).is_some_and(|until| now < *until)
            || of_subject.any(|(before, until)| session.issued_at <= *before && now < *until)
    }
}
