//! Plans changes of the replication factor.

use arqon_proto::{TopicClass, wire};

use super::Planner;
use crate::Error;
use crate::apply::objects::{Id, Kind, is};
use crate::apply::step::{Action, Step};

impl Planner<'_> {
    /// Changes the factor of a topic, and of those companions whose own is not declared.
    pub(super) fn replication(&mut self, wanted: &wire::TopicConfig) -> Result<(), Error> {
        let name = &wanted.name;
        let old = self.factor(name);
        let new = wanted.replication;
        if new == 0 || new == old {
            return Ok(());
        }
        self.set_factor(name, new)?;
        let index = self.plan.steps.len() - 1;
        for companion in self.followers(wanted) {
            let own = self.factor(&companion);
            // Shared results keep the highest factor of their queues.
            let queues = self.tenant.objects.topics.values().filter(|it| it.config.results_topic == companion);
            let needed = queues.map(|it| self.factor(&it.config.name)).max().unwrap_or(0);
            if own == old || own < new {
                self.set_factor(&companion, new.max(needed.min(own)))?;
            }
        }
        // The queue goes last: after an interruption, its followers are recognised by its old factor.
        self.plan.steps[index..].rotate_left(1);
        self.plan.warnings.push(format!(
            "topic {name}: its replicas change in the background; `arqon topic describe {name}` shows their nodes"
        ));
        Ok(())
    }

    pub(super) fn factor(&self, name: &str) -> u32 {
        self.dry_run.topic(&self.tenant.name, name).map_or(0, |(config, _)| config.replication)
    }

    /// The existing results, dead letters, artifacts and replay results of a queue that declare no factor.
    fn followers(&self, jobs: &wire::TopicConfig) -> Vec<String> {
        let dead = format!("{}.dead", jobs.name);
        let replays = format!("{}.replays.results", jobs.name.strip_suffix(".jobs").unwrap_or(&jobs.name));
        let mut followers = Vec::new();
        for (name, topic) in &self.tenant.objects.topics {
            let is_companion = [&jobs.results_topic, &dead].contains(&name)
                || topic.config.artifacts_of == jobs.name
                || (*name == replays && is(&topic.config, TopicClass::Results));
            let is_declared = self.files.objects.topics.get(name).is_some_and(|it| it.config.replication > 0);
            if is(jobs, TopicClass::Jobs) && is_companion && !is_declared {
                followers.push(name.clone());
            }
        }
        followers
    }

    fn set_factor(&mut self, name: &str, new: u32) -> Result<(), Error> {
        let old = self.factor(name);
        if new < old {
            self.plan.lowered.push(name.to_owned());
        }
        let fields = |factor: u32| vec![("replication".to_owned(), factor.to_string())];
        let action = Action::AlterTopic(wire::AlterTopicRequest {
            topic: name.to_owned(),
            replication: Some(new),
            without_companions: true,
            ..Default::default()
        });
        self.push_if_changed(Step::new(Id::new(Kind::Topic, name), action, Some(fields(old)), fields(new)))
    }
}
