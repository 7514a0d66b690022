//! The permissions that a verified token grants.

use super::{OPERATOR_TOPIC, SYSTEM_PREFIX};
use crate::wire::{self, ErrorCode};

/// What may be done with a topic or as an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Write events to a topic.
    Publish,
    /// Read a topic, and change nothing.
    Read,
    /// Read a topic, join its consumer groups, and lease its jobs.
    Subscribe,
    /// Act as an operator of a type.
    Execute,
    /// Answer the questions of a queue.
    Answer,
    /// Create and delete topics.
    Admin,
    /// Act as a gateway for other clients; see [`Session::is_shield`].
    Shield,
}

impl Verb {
    /// The verb as permissions spell it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Read => "read",
            Self::Subscribe => "subscribe",
            Self::Execute => "execute",
            Self::Answer => "answer",
            Self::Admin => "admin",
            Self::Shield => "shield",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        [Self::Publish, Self::Read, Self::Subscribe, Self::Execute, Self::Answer, Self::Admin, Self::Shield]
            .into_iter()
            .find(|verb| verb.name() == name)
    }
}

impl std::fmt::Display for Verb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// The resource name of `admin` permissions for cluster changes, and of all `shield` permissions.
const CLUSTER: &str = "cluster";

/// An exact name, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pattern {
    // Without its trailing star.
    text: String,
    is_prefix: bool,
}

impl Pattern {
    fn parse(text: &str) -> Option<Self> {
        let (text, is_prefix) = text.strip_suffix('*').map_or((text, false), |start| (start, true));
        let is_valid = !text.contains('*') && (is_prefix || !text.is_empty());
        is_valid.then(|| Self { text: text.to_owned(), is_prefix })
    }

    fn matches(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { name == self.text }
    }
}

/// One thing that a token allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    verb: Verb,
    name: Pattern,
    /// The groups that it is narrowed to.
    group: Option<Pattern>,
}

impl Permission {
    /// Reads `verb:pattern`, or `verb:pattern/group` for `subscribe` and `admin`; `None` when it is neither.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (verb, rest) = text.split_once(':')?;
        let verb = Verb::from_name(verb)?;
        // No topic has a slash in its name, so older versions grant nothing for a narrowed permission.
        let (name, group) = match (verb, rest.split_once('/')) {
            (Verb::Subscribe | Verb::Admin, Some((name, group))) => (name, Some(Pattern::parse(group)?)),
            (Verb::Read, Some(_)) => return None,
            _ => (rest, None),
        };
        Some(Self { verb, name: Pattern::parse(name)?, group })
    }

    /// Whether it is one for the cluster itself, which is above all tenants.
    pub(super) fn is_for_cluster(&self) -> bool {
        let is_exact = !self.name.is_prefix && self.group.is_none();
        matches!(self.verb, Verb::Admin | Verb::Shield) && is_exact && self.name.text == CLUSTER
    }
}

/// The text that [`Permission::parse`] reads.
impl std::fmt::Display for Permission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = |pattern: &Pattern| format!("{}{}", pattern.text, if pattern.is_prefix { "*" } else { "" });
        write!(f, "{}:{}", self.verb, text(&self.name))?;
        self.group.iter().try_for_each(|group| write!(f, "/{}", text(group)))
    }
}

/// What a verified token grants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// The tenant: every topic name is looked up within it.
    pub tenant: String,
    /// The subject of the token.
    pub subject: String,
    /// End of validity, seconds since 1970.
    pub expires_at: u64,
    /// Time of issue, seconds since 1970.
    pub issued_at: u64,
    /// The token's own id; empty where it has none.
    pub id: String,
    /// Other names that the token gives its subject, such as an email address. A revocation by subject matches them
    /// too.
    pub aliases: Vec<String>,
    /// Whether the role is `admin`.
    pub admin: bool,
    /// The permissions that parsed successfully.
    pub permissions: Vec<Permission>,
    /// Whether a provider's group, role or scope looks like a permission, but has no entry in `grants`.
    pub has_unmapped_permission: bool,
}

impl Session {
    /// What to append to the message of a denial. Usually empty.
    #[must_use]
    pub fn denial_advice(&self) -> &'static str {
        if self.has_unmapped_permission {
            "; a group, role or scope of the token looks like a permission, but needs an entry in auth.issuers.grants"
        } else {
            ""
        }
    }

    /// Whether `verb` is allowed on `name`: a topic, or an operator type for
    /// [`Verb::Execute`].
    #[must_use]
    pub fn allows(&self, verb: Verb, name: &str) -> bool {
        if verb != Verb::Execute && name.starts_with(SYSTEM_PREFIX) {
            return verb == Verb::Publish && name == OPERATOR_TOPIC && self.executes_any();
        }
        (self.admin && verb != Verb::Shield) || self.held(verb, name).any(|held| held.group.is_none())
    }

    /// Whether `verb` is allowed for one group of `topic`. The empty `group` stands for all groups.
    #[must_use]
    pub fn allows_group(&self, verb: Verb, topic: &str, group: &str) -> bool {
        let is_for_group = |held: &Permission| held.group.as_ref().is_some_and(|pattern| pattern.matches(group));
        self.allows(verb, topic) || !group.is_empty() && self.held(verb, topic).any(is_for_group)
    }

    /// Whether `verb` is allowed on `topic`, for all of its groups or for some.
    #[must_use]
    pub fn allows_some_group(&self, verb: Verb, topic: &str) -> bool {
        self.allows(verb, topic) || self.held(verb, topic).next().is_some()
    }

    /// Whether the token may subscribe to some topic as a member of `group`.
    #[must_use]
    pub fn subscribes_as(&self, group: &str) -> bool {
        let mut held = self.permissions.iter().filter(|held| held.verb == Verb::Subscribe);
        self.admin || held.any(|held| held.group.as_ref().is_none_or(|pattern| pattern.matches(group)))
    }

    /// Whether the token has `read` permissions and no others.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        !self.admin && !self.permissions.is_empty() && self.permissions.iter().all(|held| held.verb == Verb::Read)
    }

    /// The subject and its aliases.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.subject).chain(&self.aliases)
    }

    fn held(&self, verb: Verb, name: &str) -> impl Iterator<Item = &Permission> {
        let is_reserved = verb != Verb::Execute && name.starts_with(SYSTEM_PREFIX);
        self.permissions.iter().filter(move |held| !is_reserved && held.verb == verb && held.name.matches(name))
    }

    /// Checks that a connection opened with this token may switch to `next`: both must belong to the same client.
    ///
    /// # Errors
    /// `AUTHENTICATION_FAILED`, naming the field `token`.
    pub fn check_next(&self, next: &Self) -> Result<(), wire::Error> {
        let other = match next {
            next if next.tenant != self.tenant => "tenant",
            next if next.subject != self.subject => "subject",
            _ => return Ok(()),
        };
        Err(wire::Error {
            code: ErrorCode::AuthenticationFailed.into(),
            message: format!("the new token has a different {other} than the one that the connection was opened with"),
            field: "token".to_owned(),
            ..wire::Error::default()
        })
    }

    /// Whether the token may change the cluster itself: its nodes and replica placement. Only the literal permission
    /// `admin:cluster` grants this, since tenants may have their own administrators.
    #[must_use]
    pub fn administers_cluster(&self) -> bool {
        self.has_cluster_permission(Verb::Admin)
    }

    /// Whether the token is a Shield's credential. A Shield's connections carry the requests of many clients, each with
    /// its own token, and what the Shield reports about them is trusted. Only the literal `shield:cluster` grants this.
    #[must_use]
    pub fn is_shield(&self) -> bool {
        self.has_cluster_permission(Verb::Shield)
    }

    fn has_cluster_permission(&self, verb: Verb) -> bool {
        self.permissions.iter().any(|held| held.verb == verb && held.is_for_cluster())
    }

    /// Whether the token may act as this version of an operator type: by `execute:TYPE` or `execute:TYPE@VERSION`, each of
    /// which may be a pattern, or by the admin role.
    #[must_use]
    pub fn executes(&self, operator_type: &str, version: &str) -> bool {
        self.allows(Verb::Execute, operator_type) || self.allows(Verb::Execute, &format!("{operator_type}@{version}"))
    }

    /// The type and version of each permission `execute:TYPE@VERSION` without a wildcard.
    pub fn named_versions(&self) -> impl Iterator<Item = (&str, &str)> {
        let exact = self.permissions.iter().filter(|held| held.verb == Verb::Execute && !held.name.is_prefix);
        let named = exact.filter_map(|held| held.name.text.split_once('@'));
        named.filter(|(operator_type, version)| !operator_type.is_empty() && !version.is_empty())
    }

    /// Whether the token has exactly `execute:TYPE@VERSION`.
    #[must_use]
    pub fn names_version(&self, operator_type: &str, version: &str) -> bool {
        self.named_versions().any(|named| named == (operator_type, version))
    }

    /// Whether the token is limited to versions of this type, such as by `execute:TYPE@2` or `execute:TYPE@2.*`.
    #[must_use]
    pub fn has_versions_of(&self, operator_type: &str) -> bool {
        let executed = self.permissions.iter().filter(|held| held.verb == Verb::Execute);
        executed.filter_map(|held| held.name.text.split_once('@')).any(|(named, _)| named == operator_type)
    }

    /// Whether the token may act as an operator of some type.
    #[must_use]
    pub fn executes_any(&self) -> bool {
        self.admin || self.permissions.iter().any(|permission| permission.verb == Verb::Execute)
    }
}
