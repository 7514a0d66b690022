//! Authentication state that is not in the configuration files: identity provider keys and revoked tokens.

use std::sync::Arc;

use arqon_proto::{Feature, check_tenant, limits, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};

use super::MetadataState;

/// Shared, since every change of the metadata is published as a whole.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Identity {
    /// By issuer.
    pub(super) keys: Arc<Vec<wire::IssuerKeys>>,
    /// Oldest first.
    pub(super) revocations: Arc<Vec<wire::Revocation>>,
}

impl Identity {
    pub(super) fn new(keys: Vec<wire::IssuerKeys>, revocations: Vec<wire::Revocation>) -> Self {
        Self { keys: Arc::new(keys), revocations: Arc::new(revocations) }
    }
}

fn revocation_matches(revocation: &wire::Revocation, tenant: &str, id: &str, subject: &str) -> bool {
    revocation.tenant == tenant && revocation.id == id && revocation.subject == subject
}

fn has_expired(revocation: &wire::Revocation, time_ms: u64) -> bool {
    revocation.until.saturating_mul(1_000) <= time_ms
}

/// If `added` does not fit, drops the oldest expired entry that makes it fit. Returns the entries of its tenant.
fn free_slot(all: &mut Vec<wire::Revocation>, added: &wire::Revocation) -> usize {
    let count = |all: &[wire::Revocation]| all.iter().filter(|known| known.tenant == added.tenant).count();
    let is_tenant_full = count(all) >= limits::REVOCATION_COUNT_OF_TENANT;
    let is_in_the_way = |known: &wire::Revocation| match is_tenant_full {
        true => known.tenant == added.tenant,
        false => all.len() >= limits::REVOCATION_COUNT_MAX,
    };
    if let Some(index) = all.iter().position(|known| is_in_the_way(known) && has_expired(known, added.time_ms)) {
        all.remove(index);
    }
    count(all)
}

impl MetadataState {
    /// The most recently fetched keys of each identity provider.
    pub fn issuer_keys(&self) -> &Arc<Vec<wire::IssuerKeys>> {
        &self.identity.keys
    }

    /// Revoked tokens. Some may have expired since.
    pub fn revocations(&self) -> &Arc<Vec<wire::Revocation>> {
        &self.identity.revocations
    }

    pub(super) fn set_issuer_keys(&mut self, command: wire::SetIssuerKeysCommand) -> Result<(), Error> {
        self.require_feature(Feature::Identity)?;
        let fetched = command.keys.unwrap_or_default();
        if fetched.issuer.is_empty() || fetched.keys.is_empty() || fetched.keys.len() > limits::ISSUER_RESPONSE_SIZE_MAX
        {
            return Err(invalid("keys", "the issuer or its key set is empty, or the key set is too large"));
        }
        let mut all = Vec::clone(&self.identity.keys);
        // Drop the keys of issuers that are no longer being fetched.
        all.retain(|keys| keys.heard_ms.saturating_add(2 * limits::ISSUER_KEYS_MS_MAX) > fetched.heard_ms);
        // A command can be overtaken by a later one. Keys that are further ahead were fetched under a wrong clock.
        let overtaken_ms_max = if self.format() >= Feature::HeldTime.format() { 60_000 } else { u64::MAX };
        match all.binary_search_by(|keys| keys.issuer.cmp(&fetched.issuer)) {
            Ok(index) if (1..=overtaken_ms_max).contains(&all[index].heard_ms.saturating_sub(fetched.heard_ms)) => {}
            Ok(index) => all[index] = fetched,
            Err(_) if all.len() >= limits::ISSUER_COUNT_MAX => {
                return Err(invalid("keys", format!("the limit of {} identity providers is reached", all.len())));
            }
            Err(index) => all.insert(index, fetched),
        }
        self.identity.keys = Arc::new(all);
        Ok(())
    }

    pub(super) fn revoke_tokens(&mut self, command: wire::RevokeTokensCommand) -> Result<(), Error> {
        self.require_feature(Feature::Identity)?;
        let mut added = command.revocation.unwrap_or_default();
        check_tenant("tenant", &added.tenant)?;
        if added.id.is_empty() == added.subject.is_empty() {
            return Err(invalid("id", "specify either a token id or a subject"));
        }
        if added.id.len().max(added.subject.len()) > limits::REVOCATION_NAME_SIZE_MAX {
            let field = if added.id.is_empty() { "subject" } else { "id" };
            let size = added.id.len().max(added.subject.len());
            let limit = limits::REVOCATION_NAME_SIZE_MAX;
            return Err(invalid(field, format!("{field} has {size} bytes, the limit is {limit}")));
        }
        let mut all = Vec::clone(&self.identity.revocations);
        all.retain(|known| known.open_ended || !has_expired(known, added.time_ms));
        if let Some(index) =
            all.iter().position(|known| revocation_matches(known, &added.tenant, &added.id, &added.subject))
        {
            let known = all.remove(index);
            added.before = added.before.max(known.before);
            added.until = added.until.max(known.until);
            added.open_ended |= known.open_ended;
        }
        let of_tenant = free_slot(&mut all, &added);
        if all.len() >= limits::REVOCATION_COUNT_MAX || of_tenant >= limits::REVOCATION_COUNT_OF_TENANT {
            let message = format!(
                "the revocation list is full: {of_tenant} entries for tenant {:?}, {} in total; revoke by \
                 subject, or restore some tokens",
                added.tenant,
                all.len()
            );
            return Err(error(ErrorKind::Overloaded, message));
        }
        all.push(added);
        self.identity.revocations = Arc::new(all);
        Ok(())
    }

    pub(super) fn restore_tokens(&mut self, command: &wire::RestoreTokensCommand) -> Result<(), Error> {
        let wire::RestoreTokensCommand { tenant, id, subject, time_ms } = command;
        let mut all = Vec::clone(&self.identity.revocations);
        let before = all.len();
        all.retain(|known| !revocation_matches(known, tenant, id, subject));
        if all.len() == before {
            return Err(not_found("revocation of", if id.is_empty() { subject } else { id }));
        }
        all.retain(|known| known.open_ended || !has_expired(known, *time_ms));
        self.identity.revocations = Arc::new(all);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use wire::metadata_command::Command;

    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn state() -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        state
    }

    fn newest() -> MetadataState {
        let mut state = state();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Identity.format() })).unwrap();
        state
    }

    fn set_keys(state: &mut MetadataState, issuer: &str, keys: &'static str, heard_ms: u64) -> Result<(), Error> {
        let keys = wire::IssuerKeys { issuer: issuer.into(), keys: keys.into(), heard_ms };
        run(state, Command::SetIssuerKeys(wire::SetIssuerKeysCommand { keys: Some(keys) }))
    }

    fn revoke(state: &mut MetadataState, id: &str, subject: &str, until: u64, now: u64) -> Result<(), Error> {
        let revocation = wire::Revocation {
            tenant: "acme".into(),
            id: id.into(),
            subject: subject.into(),
            before: now,
            until,
            time_ms: now * 1_000,
            ..Default::default()
        };
        run(state, Command::RevokeTokens(wire::RevokeTokensCommand { revocation: Some(revocation) }))
    }

    #[test]
    fn the_newest_issuer_keys_win_and_an_empty_set_is_rejected() {
        assert_eq!(set_keys(&mut state(), "a", "{}", 1).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
        let mut state = newest();
        set_keys(&mut state, "b", "1", DAY_MS).unwrap();
        set_keys(&mut state, "a", "2", DAY_MS).unwrap();
        set_keys(&mut state, "b", "3", DAY_MS + 5).unwrap();
        set_keys(&mut state, "b", "late", DAY_MS).unwrap();
        set_keys(&mut state, "b", "", DAY_MS + 9).unwrap_err();
        let keys = |state: &MetadataState| {
            let keys = state.issuer_keys().iter().map(|known| (known.issuer.clone(), known.keys.clone()));
            keys.collect::<Vec<_>>()
        };
        assert_eq!(keys(&state), [("a".into(), "2".into()), ("b".into(), "3".into())]);
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        set_keys(&mut state, "b", "4", 3 * DAY_MS + 1).unwrap();
        assert_eq!(
            keys(&state),
            [("b".into(), "4".into())],
            "the keys of an issuer that is no longer fetched are dropped"
        );
    }

    #[test]
    fn a_revocation_lasts_as_long_as_its_tokens() {
        assert_eq!(revoke(&mut state(), "1", "", 9, 1).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
        let mut state = newest();
        revoke(&mut state, "1", "", 100, 10).unwrap();
        revoke(&mut state, "", "ada", 200, 10).unwrap();
        revoke(&mut state, "", "ada", 150, 20).unwrap();
        let known = |state: &MetadataState| {
            let all = state.revocations().iter();
            all.map(|known| (known.id.clone() + &known.subject, known.before, known.until)).collect::<Vec<_>>()
        };
        assert_eq!(known(&state), [("1".into(), 10, 100), ("ada".into(), 20, 200)]);
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        revoke(&mut state, "2", "", 300, 100).unwrap();
        assert_eq!(known(&state), [("ada".into(), 20, 200), ("2".into(), 100, 300)]);
        let restore = |id: &str, subject: &str| {
            let tenant = "acme".into();
            let id = id.into();
            let subject = subject.into();
            Command::RestoreTokens(wire::RestoreTokensCommand { tenant, id, subject, time_ms: 0 })
        };
        run(&mut state, restore("", "ada")).unwrap();
        assert_eq!(run(&mut state, restore("", "ada")).unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(known(&state), [("2".into(), 100, 300)]);
    }

    #[test]
    fn a_full_revocation_list_rejects_entries_until_some_expire() {
        let mut state = newest();
        for id in 0..limits::REVOCATION_COUNT_OF_TENANT {
            revoke(&mut state, &id.to_string(), "", 100, 1).unwrap();
        }
        let full = revoke(&mut state, "more", "", 100, 1).unwrap_err();
        assert!(full.kind == ErrorKind::Overloaded && full.message.contains("is full"), "{full:?}");
        revoke(&mut state, "7", "", 100, 1).unwrap();
        revoke(&mut state, "more", "", 200, 100).unwrap();
        assert_eq!(state.revocations().len(), 1);
        for (id, subject) in [("", ""), ("a", "b"), ("", &*"x".repeat(257))] {
            assert_eq!(revoke(&mut state, id, subject, 200, 100).unwrap_err().kind, ErrorKind::Invalid);
        }
    }
}
