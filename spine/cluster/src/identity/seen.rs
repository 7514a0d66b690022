//! The subjects and token ids that this node has accepted lately, to warn about a revocation that matches none.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    mem,
};

use arqon_proto::{Session, wire};

/// Entries of one generation. The older of two is dropped when the newer is full.
const GENERATION_SIZE: usize = 100_000;

/// Recently accepted tokens, as hashes of (tenant, token id) and of (tenant, subject). An empty tenant matches any.
#[derive(Default)]
pub(super) struct RecentTokens {
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
}

fn hash(tenant: &str, id: &str, subject: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (tenant, id, subject).hash(&mut hasher);
    hasher.finish()
}

impl RecentTokens {
    pub(super) fn record(&mut self, session: &Session) {
        if self.newer.len() >= GENERATION_SIZE {
            self.older = mem::take(&mut self.newer);
        }
        for tenant in [session.tenant.as_str(), ""] {
            self.newer.insert(hash(tenant, &session.id, ""));
            self.newer.extend(session.names().map(|name| hash(tenant, "", name)));
        }
    }

    pub(super) fn has(&self, revocation: &wire::Revocation) -> bool {
        let hash = hash(&revocation.tenant, &revocation.id, &revocation.subject);
        self.newer.contains(&hash) || self.older.contains(&hash)
    }
}
