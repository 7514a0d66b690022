//! Finds the objects that are not in the files, and plans their deletion.

use std::collections::BTreeMap;

use arqon_proto::{TopicClass, policies_of_topic, wire};

use super::Planner;
use crate::Error;
use crate::apply::objects::{Id, Kind, TENANT_TOPICS, is};
use crate::apply::step::{Action, Step};

impl Planner<'_> {
    /// Returns the objects to delete, and notes those that are kept although the files do not have them.
    pub(super) fn choose_deletions(&mut self, prune: bool) -> Vec<Id> {
        let wanted = &self.files.objects;
        let current = &self.tenant.objects;
        let declared = wanted.ids();
        let companions = wanted.companions(current);
        let journals = &self.tenant.journals;
        let is_replayed = |name: &str| journals.values().any(|source| source == name);
        let is_implied = |name: &str| {
            let artifacts_of = current.topics.get(name).map(|topic| &topic.config.artifacts_of);
            wanted.implies(name)
                || companions.contains_key(name)
                || name.strip_suffix(".replays").is_some_and(|source| {
                    is_replayed(source) && (wanted.topics.contains_key(source) || companions.contains_key(source))
                })
                || artifacts_of.is_some_and(|jobs| wanted.topics.contains_key(jobs))
        };
        let is_listed = |id: &Id| declared.contains(id) || id.kind == Kind::Topic && is_implied(&id.name);
        let ids = current.ids().into_iter().filter(|id| id.kind != Kind::Topic || !journals.contains_key(&id.name));
        let (listed, unlisted): (Vec<Id>, Vec<Id>) = ids.partition(is_listed);
        // A quota that is missing from the files is no reason to lift the tenant's limits.
        let (deleted, kept): (Vec<Id>, Vec<Id>) = unlisted.into_iter().partition(|id| prune && id.kind != Kind::Quota);
        let is_own_topic = |id: &Id| id.kind == Kind::Topic && !TENANT_TOPICS.contains(&&*id.name);
        self.plan.deletes_everything = deleted.iter().any(is_own_topic) && !listed.iter().any(is_own_topic);
        self.plan.unlisted = kept;
        deleted
    }

    /// Deletes those of `deleted` that have one of the `kinds`, in that order.
    pub(super) async fn delete(&mut self, deleted: &[Id], kinds: &[Kind]) -> Result<(), Error> {
        let current = &self.tenant.objects;
        let mut ids: Vec<&Id> = kinds.iter().flat_map(|kind| deleted.iter().filter(|id| id.kind == *kind)).collect();
        // The cluster does not delete a topic that a jobs topic needs.
        let is_jobs = |id: &Id| id.kind == Kind::Topic && is(&current.topics[&id.name].config, TopicClass::Jobs);
        ids.sort_by_key(|id| !is_jobs(id));
        if ids.iter().any(|id| id.kind == Kind::Topic) {
            self.check_replays(deleted).await?;
        }
        for id in ids {
            let name = id.name.clone();
            let action = match id.kind {
                Kind::Quota | Kind::Schedule => continue,
                Kind::Topic if self.tenant.active_rigs.contains(&name) => {
                    let problem = Error::failed(format!("cannot delete {name}: it has a pulse that has not ended"));
                    return Err(
                        problem.with_advice("stop its operator, check the hardware, and run `arqon queue acknowledge`")
                    );
                }
                Kind::Topic => Action::DeleteTopic(wire::DeleteTopicRequest { topic: name }),
                Kind::Circuit => Action::DeleteCircuit(wire::DeleteCircuitRequest { name }),
                Kind::Policy => Action::RemovePolicy(wire::RemovePolicyRequest { name }),
                Kind::Binding | Kind::ShadowBinding => {
                    let shadow = id.kind == Kind::ShadowBinding;
                    Action::Unbind(wire::UnbindPolicyRequest { pattern: name, shadow, policy: String::new() })
                }
                Kind::Operator => Action::ChangeOperator(wire::ChangeOperatorVersionRequest {
                    operator_type: current.operators[&name].operator_type.clone(),
                    version: current.operators[&name].version.clone(),
                    delete: true,
                    ..Default::default()
                }),
            };
            self.push(Step::deletion(id.clone(), action))?;
        }
        Ok(())
    }

    /// Counts the events that the planned steps delete.
    pub(super) async fn count_deleted_events(&mut self) {
        // Several steps may change one topic, and only the final limits count.
        let mut changes = BTreeMap::<&str, wire::AlterTopicRequest>::new();
        for step in &self.plan.steps {
            let name = &step.id.name;
            let Some(id) = self.tenant.topic_ids.get(name) else { continue };
            match &step.action {
                Action::DeleteTopic(_) => {
                    let journals = self.tenant.journals.iter().filter(|(_, source)| *source == name);
                    for topic in std::iter::once(name).chain(journals.map(|(journal, _)| journal)) {
                        self.plan.deletions.add_topic(self.control, topic).await;
                    }
                }
                Action::AlterTopic(request) => {
                    let change = changes.entry(name).or_insert_with(|| request.clone());
                    change.retention_ms = request.retention_ms.or(change.retention_ms);
                    change.retention_bytes = request.retention_bytes.or(change.retention_bytes);
                    change.strict_retention = request.strict_retention.or(change.strict_retention);
                    change.keeps_unworked = request.keeps_unworked.or(change.keeps_unworked);
                }
                _ => continue,
            }
            self.plan.topic_ids.insert(name.clone(), id.clone());
        }
        for change in changes.values() {
            self.plan.deletions.add_alteration(self.control, change).await;
        }
    }

    /// Rejects the deletion of a topic that an unfinished replay writes to.
    async fn check_replays(&mut self, deleted: &[Id]) -> Result<(), Error> {
        let request = self.control.request(wire::ListReplaysRequest {});
        let replays = self.control.client().list_replays(request).await?.into_inner().replays;
        let states = replays.into_iter().filter_map(|replay| replay.state);
        let running =
            states.filter(|state| !matches!(state.phase(), wire::ReplayPhase::Done | wire::ReplayPhase::Cancelled));
        // A journal is deleted with its source.
        let needed = |spec: &wire::ReplaySpec| {
            Id::new(Kind::Topic, if spec.is_pipeline() { &spec.source } else { &spec.results })
        };
        match running.filter_map(|state| state.spec).find(|spec| deleted.contains(&needed(spec))) {
            Some(wire::ReplaySpec { name, source, .. }) => Err(Error::failed(format!(
                "--prune cannot delete topic {source} while it is replayed; run `arqon replay cancel {name}` first"
            ))),
            None => Ok(()),
        }
    }

    /// Warns of each remaining topic that loses its enforcing policy.
    pub(super) fn warn_of_unchecked_topics(&mut self, deleted: &[Id]) {
        let wanted = &self.files.objects;
        let current = &self.tenant.objects;
        let before: Vec<_> = current.bindings.values().filter(|binding| !binding.shadow).collect();
        let kept = before.iter().copied().filter(|binding| !deleted.contains(&Id::of_binding(binding)));
        let after: Vec<_> = kept.chain(wanted.bindings.values().filter(|binding| !binding.shadow)).collect();
        for (topic, _) in self.dry_run.topics(&self.tenant.name) {
            if let Some(old) = policies_of_topic(before.iter().copied(), topic).last()
                && policies_of_topic(after.iter().copied(), topic).is_empty()
            {
                self.plan.warnings.push(format!("topic {topic}: no policy replaces {old}, so it will be unchecked"));
            }
        }
    }
}
