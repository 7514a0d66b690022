//! The JSON Schemas of topics. They are only text here; the node that proposes one has compiled it.

use std::sync::Arc;

use arqon_proto::{
    Feature, QUARANTINE_TOPIC, TopicClass, VERDICTS_TOPIC, check_schema, limits,
    wire::{self, Schema, SchemaDigest, SchemasChange},
};
use arqon_spine_core::{
    error::{Error, invalid},
    schemas::TopicSchemas,
};
use bytes::Bytes;
use ring::digest::{SHA256, digest};

use super::{MetadataState, Topic};

impl Topic {
    pub fn schema_list(&self) -> &[Schema] {
        self.schemas.as_deref().map_or(&[], TopicSchemas::list)
    }

    /// Its schemas after `change`.
    pub fn changed_schemas(&self, change: &SchemasChange) -> Vec<Schema> {
        let mut list = self.schema_list().to_vec();
        list.retain(|known| !change.replace && !change.remove.contains(&known.name));
        for schema in &change.add {
            if !list.contains(schema) {
                list.push(schema.clone());
            }
        }
        list
    }
}

fn sha256(schema: &Schema) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, schema.definition.as_bytes()).as_ref())
}

fn size_of<'a>(schemas: impl IntoIterator<Item = &'a Schema>) -> usize {
    schemas.into_iter().map(|schema| schema.name.len() + schema.definition.len()).sum()
}

impl MetadataState {
    /// Checks that `topic` may have the schemas in `list`.
    pub(super) fn check_schemas(&self, topic: &Topic, list: &[Schema]) -> Result<(), Error> {
        self.require_feature(Feature::Schemas)?;
        let wire::TopicConfig { tenant, name, class, artifacts_of, .. } = &*topic.config;
        let is_of_bus = [QUARANTINE_TOPIC, VERDICTS_TOPIC].contains(&&**name)
            || name.strip_suffix(".failed").is_some_and(|circuit| self.circuit(tenant, circuit).is_ok());
        let is_opaque = [TopicClass::Dead.name(), TopicClass::Streams.name()].contains(&&**class);
        if !list.is_empty() && (is_of_bus || is_opaque || !artifacts_of.is_empty()) {
            let problem =
                format!("{name} cannot have schemas; they are for topics of jobs, results or your own events");
            return Err(invalid("schemas", problem));
        }
        let others =
            || self.topics_of(tenant).filter(|other| other.id != topic.id).flat_map(|other| other.schema_list());
        let name_count = self.schema_digests.iter().filter(|known| known.tenant == *tenant).count()
            + list.iter().filter(|schema| self.find_digest(tenant, &schema.name).is_err()).count();
        for (what, amount, limit) in [
            ("schemas on the topic", list.len(), limits::SCHEMA_COUNT_MAX),
            ("bytes of schemas on the topic", size_of(list), limits::TOPIC_SCHEMAS_SIZE_MAX),
            ("bytes of schemas in the tenant", size_of(others().chain(list)), limits::TENANT_SCHEMAS_SIZE_MAX),
            ("schema names in the tenant", name_count, limits::TENANT_SCHEMA_COUNT_MAX),
        ] {
            if amount > limit {
                return Err(invalid("schemas", format!("that makes {amount} {what}, and the limit is {limit}")));
            }
        }
        for schema in list {
            if schema.name.is_empty() {
                return Err(invalid("schemas", "a schema needs a name, such as acme.embed.job.v1"));
            }
            check_schema(&schema.name).map_err(|cause| invalid("schemas", cause))?;
            // A dry run knows the topics, but not the digests.
            let mut in_use = others().chain(list).chain(topic.schema_list());
            let known = self.find_digest(tenant, &schema.name).map(|index| &self.schema_digests[index]);
            if in_use.any(|other| other.name == schema.name && other != schema)
                || known.is_ok_and(|known| known.sha256 != sha256(schema))
            {
                let problem =
                    format!("schema {} exists with another definition; give the new version a new name", schema.name);
                return Err(invalid("schemas", problem));
            }
        }
        Ok(())
    }

    /// Refuses large payloads on a queue whose jobs or results have schemas. `topic` has its new settings.
    pub(super) fn check_payloads_are_inline(&self, topic: &Topic) -> Result<(), Error> {
        let config = &topic.config;
        let has_schemas = |name: &str| match name == config.name {
            true => topic.schemas.is_some(),
            false => self.topic(&config.tenant, name).is_some_and(|other| other.schemas.is_some()),
        };
        let others = self.topics_of(&config.tenant).map(Arc::as_ref).filter(|other| other.id != topic.id);
        let mut queues = others.chain([topic]).filter(|it| it.queue.large_payloads).map(|it| &it.config);
        let Some(queue) = queues.find(|it| has_schemas(&it.name) || has_schemas(&it.results_topic)) else {
            return Ok(());
        };
        let problem = format!(
            "{0} cannot have both large payloads and schemas, because a schema cannot check an artifact; for schemas, run \
             `arqon queue set {0} --no-large-payloads`",
            queue.name
        );
        Err(invalid("schemas", problem))
    }

    /// Binds the names in `list` to their definitions for good.
    pub(super) fn record_schemas(&mut self, tenant: &str, list: &[Schema]) {
        for schema in list {
            if let Err(index) = self.find_digest(tenant, &schema.name) {
                let digest =
                    SchemaDigest { tenant: tenant.to_owned(), name: schema.name.clone(), sha256: sha256(schema) };
                Arc::make_mut(&mut self.schema_digests).insert(index, digest);
            }
        }
    }

    fn find_digest(&self, tenant: &str, name: &str) -> Result<usize, usize> {
        self.schema_digests.binary_search_by(|known| (&*known.tenant, &*known.name).cmp(&(tenant, name)))
    }
}
