//! Authorization. Every operation starts with [`authorize`], or for workers with [`WorkerAccess`]: their permissions
//! depend on the queue's results topic, so the request alone is not enough to decide.
//!
//! | `auth.strict_permissions` | leasing and settling jobs requires |
//! |---|---|
//! | `true` | `subscribe` on the jobs topic and `publish` on the results topic |
//! | `false` | `subscribe` on the jobs topic |

use std::{collections::BTreeSet, sync::Arc};

use antidote::{Mutex, RwLock};
use arqon_proto::{Need, Needs, Session, TopicClass, Verb, wire};
use arqon_spine_cluster::{identity::Identity, routing::Router};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    replay_state::{copied_results, replay_spec},
};

/// Maximum number of subjects that a warning is logged for.
const LOGGED_COUNT_MAX: usize = 1_000;

/// Checks that `session` is authorized for `request`.
///
/// # Errors
/// AUTHORIZATION_DENIED naming the missing permission.
pub fn authorize(session: &Session, request: &impl Needs) -> Result<(), Error> {
    let need = request.need();
    if need.is_met_by(session) {
        return Ok(());
    }
    let shown: String = need.topic().chars().take(200).collect();
    let message = need.refusal(&shown) + session.denial_advice();
    Err(error(ErrorKind::Denied, message).about(shown))
}

/// Checks that `session` may read `topic` if that is the journal of a pipeline replay, which holds the results of every
/// queue of the pipeline.
///
/// # Errors
/// AUTHORIZATION_DENIED naming the missing permission.
pub(super) fn authorize_journal(router: &Router, session: &Session, topic: &str) -> Result<(), Error> {
    if session.admin || !topic.contains(".replays.") {
        return Ok(());
    }
    let published = router.metadata.published();
    let mut specs = published.state.replays_of(&session.tenant).map(|replay| replay_spec(replay));
    let copied = specs.find(|spec| spec.is_pipeline() && spec.results == topic).map(copied_results);
    let Some(results) = copied.into_iter().flatten().find(|results| !Need::Read(results).is_met_by(session)) else {
        return Ok(());
    };
    let message = format!("{topic} holds copies from {results}, and {}", Need::Read(&results).refusal(&results));
    Err(error(ErrorKind::Denied, message).about(results))
}

/// The tokens of one client connection.
pub struct Credentials {
    /// What the client's latest token grants.
    current: RwLock<Arc<Session>>,
    /// What the token before it granted. Jobs that were leased with it can be settled for as long as it is valid.
    previous: Mutex<Option<Arc<Session>>>,
}

impl Credentials {
    pub fn new(session: Session) -> Self {
        Self { current: RwLock::new(Arc::new(session)), previous: Mutex::default() }
    }

    pub fn session(&self) -> Arc<Session> {
        self.current.read().clone()
    }

    pub fn renew(&self, session: Session) {
        *self.previous.lock() = Some(self.session());
        *self.current.write() = Arc::new(session);
    }
}

/// The subjects that a warning has been logged for, each with its tenant.
#[derive(Default)]
pub(super) struct LoggedSubjects(Mutex<BTreeSet<(String, String)>>);

impl LoggedSubjects {
    /// Records the subject and returns the number logged so far; `None` if already logged or the limit is reached.
    pub(super) fn first_use(&self, session: &Session) -> Option<usize> {
        let mut logged = self.0.lock();
        let is_new =
            logged.len() < LOGGED_COUNT_MAX && logged.insert((session.tenant.clone(), session.subject.clone()));
        is_new.then_some(logged.len())
    }
}

/// Authorizes workers.
pub(crate) struct WorkerAccess {
    router: Arc<Router>,
    identity: Arc<Identity>,
    is_strict: bool,
}

impl WorkerAccess {
    pub(super) fn new(router: Arc<Router>, identity: Arc<Identity>, is_strict: bool) -> Self {
        Self { router, identity, is_strict }
    }

    /// Checks that `session` may send `request`, which leases or settles jobs.
    ///
    /// # Errors
    /// AUTHORIZATION_DENIED naming the missing permission; as [`Router::topic`].
    pub(super) fn authorize_worker(&self, session: &Session, request: &impl Needs) -> Result<(), Error> {
        authorize(session, request)?;
        let jobs = self.router.topic(session, request.need().topic())?;
        jobs.config.require_workers().map_err(|problem| invalid("topic", problem))?;
        let results = &jobs.config.results_topic;
        if self.is_strict && !results.is_empty() && !session.allows(Verb::Publish, results) {
            return Err(denied(&jobs.config.name, results));
        }
        Ok(())
    }

    /// Serves the permission check of a worker that will publish results. Without strict mode it still rejects a token
    /// that has no permission on the results topic: no such worker ever ran, so none relies on that rule.
    ///
    /// # Errors
    /// As [`Self::authorize_worker`].
    pub(super) fn check_worker(&self, session: &Session, request: &wire::Work) -> Result<(), Error> {
        authorize(session, request)?;
        let jobs = self.router.topic(session, &request.topic)?;
        let results = &jobs.config.results_topic;
        if !results.is_empty() && !Need::AnyOfTopic(results).is_met_by(session) {
            return Err(denied(&request.topic, results));
        }
        self.authorize_worker(session, request)
    }

    /// Checks that `session` may describe a topic. A client that can lease jobs has to find the leaders of their results
    /// topic, or it would fail every job that it takes.
    ///
    /// # Errors
    /// AUTHORIZATION_DENIED.
    pub(super) fn authorize_describe(&self, session: &Session, request: &wire::DescribeTopic) -> Result<(), Error> {
        let Err(error) = authorize(session, request) else { return Ok(()) };
        let published = self.router.metadata.published();
        let mut configs = published.state.topics_of(&session.tenant).map(|topic| &*topic.config);
        let leases_its_jobs = |config: &wire::TopicConfig| {
            config.results_topic == request.topic
                && config.class == TopicClass::Jobs.name()
                && session.allows_some_group(Verb::Subscribe, &config.name)
        };
        if !self.is_strict && configs.any(leases_its_jobs) { Ok(()) } else { Err(error) }
    }

    /// Checks `request`, which settles or renews leases, and returns the current session. A worker whose new token lacks
    /// a permission gets no more jobs, but those that it holds must not lose an attempt.
    pub(super) fn authorize_settlement(
        &self,
        credentials: &Credentials,
        request: &impl Needs,
    ) -> Result<Arc<Session>, Error> {
        let session = credentials.session();
        self.authorize_worker(&session, request).or_else(|denied| {
            let previous = credentials.previous.lock().clone();
            let previous = previous.filter(|previous| self.identity.is_valid(previous));
            previous.and_then(|previous| self.authorize_worker(&previous, request).ok()).ok_or(denied)
        })?;
        Ok(session)
    }
}

/// The error for a client that may only publish, and cancels a job that is not its own.
pub(super) fn foreign_job(jobs: &wire::TopicConfig) -> Error {
    let message = format!(
        "the token may cancel only the jobs that its subject submitted; others also need read:{} or admin:{}",
        jobs.results_topic, jobs.name
    );
    error(ErrorKind::Denied, message).about(jobs.name.clone())
}

fn denied(jobs: &str, results: &str) -> Error {
    let message = format!("the token does not allow publish:{results}, which a worker of {jobs} needs for its results");
    error(ErrorKind::Denied, message).about(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_is_logged_once_up_to_a_limit() {
        let logged = LoggedSubjects::default();
        let session = |number: usize| Session { subject: number.to_string(), ..Session::default() };
        for number in 1..=LOGGED_COUNT_MAX {
            assert_eq!([logged.first_use(&session(number)), logged.first_use(&session(number))], [Some(number), None]);
        }
        assert_eq!(logged.first_use(&session(0)), None);
    }
}
