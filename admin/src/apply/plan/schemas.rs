//! Plans the JSON Schemas of topics. A new version is added before the circuits and schedules change, and an old one is
//! removed after them, so that no output or firing is refused in between.

use arqon_proto::wire::{AlterTopicRequest, Schema, SchemasChange};

use super::Planner;
use crate::apply::objects::{Id, Kind, Topic};
use crate::apply::step::{Action, Step};
use crate::apply::write;
use crate::{Error, schemas};

impl Planner<'_> {
    /// Lets topics that have schemas accept all that their files allow.
    pub(super) fn relax_schemas(&mut self) -> Result<(), Error> {
        for (name, topic) in self.files.objects.topics.iter().filter(|(_, topic)| topic.schemas.is_some()) {
            let current = self.schemas_of(name);
            let mut wanted = topic.schema_list();
            if !wanted.is_empty() {
                wanted.retain(|schema| !current.contains(schema));
                wanted.splice(..0, current.clone());
            }
            if !current.is_empty() {
                self.set_schemas(name, wanted)?;
            }
        }
        Ok(())
    }

    /// Gives the existing topics, or else the new ones, exactly the schemas in their files.
    pub(super) fn enforce_schemas(&mut self, of_existing: bool) -> Result<(), Error> {
        for (name, topic) in self.files.objects.topics.iter().filter(|(_, topic)| topic.schemas.is_some()) {
            if self.tenant.objects.topics.contains_key(name) == of_existing {
                self.set_schemas(name, topic.schema_list())?;
            }
        }
        Ok(())
    }

    /// A topic's schemas after the steps so far.
    fn schemas_of(&self, topic: &str) -> Vec<Schema> {
        let planned = self.plan.steps.iter().rev().filter(|step| step.id.name == topic).find_map(Step::schemas);
        let current = || self.tenant.objects.topics.get(topic).map(Topic::schema_list);
        planned.map(<[_]>::to_vec).or_else(current).unwrap_or_default()
    }

    fn set_schemas(&mut self, topic: &str, wanted: Vec<Schema>) -> Result<(), Error> {
        let current = self.schemas_of(topic);
        if current == wanted {
            return Ok(());
        }
        let fields = |list| write::present([("schemas", write::non_empty(&schemas::names(list).join(", ")))]);
        let schemas = Some(SchemasChange { add: wanted.clone(), remove: Vec::new(), replace: true });
        let action = Action::AlterTopic(AlterTopicRequest { topic: topic.to_owned(), schemas, ..Default::default() });
        self.push(Step::new(Id::new(Kind::Topic, topic), action, Some(fields(&current)), fields(&wanted)))
    }
}
