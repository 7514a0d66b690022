//! Warns when a worker adds another group to a queue, which may be an accident.

use antidote::Mutex;

/// The group of a worker that names none.
pub(crate) const DEFAULT_GROUP: &str = "default";

/// Warns at most once, when the group is known to be additional and the application has said whether it named it.
#[derive(Debug)]
pub(crate) struct SecondGroup {
    topic: String,
    group: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_named: Option<bool>,
    others: Vec<String>,
    has_warned: bool,
}

impl SecondGroup {
    pub(crate) fn new(topic: &str, group: &str) -> Self {
        Self { topic: topic.to_owned(), group: group.to_owned(), state: Mutex::default() }
    }

    pub(crate) fn set_named(&self, is_named: bool) {
        self.update(|state| state.is_named = Some(is_named));
    }

    /// Records the queue's other groups, as reported by a leader.
    pub(crate) fn report(&self, others: &[String]) {
        if !others.is_empty() {
            self.update(|state| state.others = others.to_vec());
        }
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if let Some(warning) = state.take_warning(&self.topic, &self.group) {
            tracing::warn!("{warning}");
        }
    }
}

impl State {
    fn take_warning(&mut self, topic: &str, group: &str) -> Option<String> {
        let is_named = self.is_named?;
        let first = self.others.first().filter(|_| !self.has_warned)?;
        self.has_warned = true;
        let (groups, times) = match self.others.len() {
            1 => ("group", "twice".to_owned()),
            count => ("groups", format!("{} times", count + 1)),
        };
        if is_named {
            return Some(format!(
                "the group {group} is new to {topic}, so it runs all retained jobs, including those finished by {groups} \
                 {}. If the name is a mistake, stop this worker and run `arqon group delete {topic} {group}`",
                self.others.join(", ")
            ));
        }
        Some(format!(
            "every job of {topic} will run {times}: the queue already has {groups} {}, and this worker adds its default group \
             {group}. To share the jobs, set the group to {first} and run `arqon group delete {topic} {group}`; to keep both, \
             name a group explicitly",
            self.others.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_additional_group_is_warned_about_once() {
        let mut state = State { is_named: Some(false), ..State::default() };
        assert_eq!(state.take_warning("a.jobs", "default"), None, "it is the only group");
        state.others = vec!["generic".to_owned()];
        let mut named = State { is_named: Some(true), others: state.others.clone(), has_warned: false };
        assert!(named.take_warning("a.jobs", "generik").unwrap().contains("finished by group generic"));
        let warning = state.take_warning("a.jobs", "default").unwrap();
        assert!(
            warning.starts_with("every job of a.jobs will run twice: the queue already has group generic"),
            "{warning}"
        );
        assert_eq!(state.take_warning("a.jobs", "default"), None);
    }
}
