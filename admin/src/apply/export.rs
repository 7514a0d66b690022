//! The names and contents of exported files. Equal settings give equal bytes on any cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use arqon_proto::{TopicClass, unpack_module, wire};
use ring::digest::{SHA256, digest};

use super::objects::{Id, Kind, Objects, RETENTION_MS_DEFAULT, Topic, is, local_retention, retention};
use super::tenant::Tenant;
use super::{pauses, schedule, write};
use crate::circuit::source::SIZE_MAX;
use crate::{Connector, Control, Error, Progress, ProgressFn};

/// Of a module, and of a bundle.
pub const MODULE_EXTENSIONS: [&str; 2] = ["wasm", "tar.gz"];
const SCHEMA_EXTENSION: &str = "schema.json";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The retention that the bus gives to the topics for verdicts, quarantined events and failed events.
const BUS_RETENTION: (u64, u64) = (RETENTION_MS_DEFAULT, 1 << 30);
/// Leaves room for a hash, an extension and the suffix of a temporary file.
const STEM_SIZE_MAX: usize = 150;

/// Bytes by path.
pub type Contents = BTreeMap<PathBuf, Vec<u8>>;

/// The name of the tenant, and the files for the objects that `only` selects, or for all if it is empty.
///
/// # Errors
/// The token may not read them, or a filter selects nothing.
pub async fn export(
    connector: &dyn Connector,
    only: &[Id],
    progress: ProgressFn<'_>,
) -> Result<(String, Contents), Error> {
    let control = &mut connector.control().await?;
    let mut tenant = Tenant::read(control).await?;
    if only.is_empty() || only.iter().any(|filter| filter.kind == Kind::Topic) {
        tenant.read_schedules(connector).await?;
    }
    if let Some(denied) = tenant.denied.remove(&Kind::Schedule) {
        progress(Progress::Warning(format!("schedules are not exported: {denied}")));
    }
    // No cluster could create the artifacts topic of a deleted queue. Only an administrator sees all queues.
    if only.is_empty() && tenant.session.admin {
        for (name, Topic { config, .. }) in tenant.objects.topics.clone() {
            if !config.artifacts_of.is_empty() && !tenant.objects.topics.contains_key(&config.artifacts_of) {
                progress(Progress::Warning(format!("topic {name} is not exported, because its queue was deleted")));
                tenant.objects.topics.remove(&name);
            }
        }
    }
    let contents = contents(control, &tenant, only).await?;
    if only.is_empty() && !tenant.session.admin {
        progress(Progress::Warning("only the topics and circuits that the token may read are exported".to_owned()));
    }
    Ok((tenant.name, contents))
}

async fn contents(control: &mut Control, tenant: &Tenant, only: &[Id]) -> Result<Contents, Error> {
    let objects = &tenant.objects;
    let is_wanted = |kind: Kind| only.is_empty() || only.iter().any(|filter| filter.kind == kind);
    if let Some((kind, denied)) = tenant.denied.iter().find(|(kind, _)| is_wanted(**kind)) {
        let advice = "use a token with that permission, or select other kinds with --only";
        return Err(denied.clone().at(format_args!("cannot export kind {}", kind.word())).with_advice(advice));
    }
    let ids = objects.ids();
    if let Some(missing) = only.iter().find(|filter| !filter.name.is_empty() && !ids.contains(filter)) {
        let problem = format!("tenant {:?} has no {missing}; check the name and the token", tenant.name);
        return Err(Error::failed(problem));
    }
    let companions = objects.companions(objects);
    let is_implied = |id: &Id| {
        let users = companions.get(&id.name).map_or(&[][..], Vec::as_slice);
        id.kind == Kind::Topic
            && (tenant.journals.contains_key(&id.name) || is_as_created(objects, &objects.topics[&id.name], users))
    };
    let is_selected =
        |id: &&Id| only.contains(id) || (only.is_empty() || only.contains(&Id::new(id.kind, ""))) && !is_implied(id);
    let mut contents = Contents::new();
    for id in ids.iter().filter(is_selected) {
        let name = &*id.name;
        let stem = stem(&id.name);
        let manifest = |fields| write::manifest(id.kind, name, &fields);
        let (path, text) = match id.kind {
            Kind::Quota => {
                let fields = objects.quota.as_ref().map(write::quota).unwrap_or_default();
                ("quota".to_owned(), write::manifest(id.kind, &tenant.name, &fields))
            }
            Kind::Policy => {
                let request = control.request(wire::GetPolicyRequest { name: name.to_owned() });
                let policy = control.client().get_policy(request).await?.into_inner();
                let module = unpack_module(&policy.module).ok_or_else(|| Error::failed("corrupt module").at(id))?;
                let file = format!("{stem}.{}", MODULE_EXTENSIONS[usize::from(module.starts_with(&GZIP_MAGIC))]);
                contents.insert(format!("policies/{file}").into(), module.into());
                (format!("policies/{stem}"), manifest(write::policy(&policy, file)))
            }
            Kind::Binding => {
                (format!("bindings/{stem}"), manifest(write::binding(&objects.bindings[id], objects.bindings.values())))
            }
            Kind::ShadowBinding => (
                format!("bindings/shadow/{stem}"),
                manifest(write::binding(&objects.bindings[id], objects.bindings.values())),
            ),
            Kind::Topic => {
                let mut topic = objects.topics[name].clone();
                let jobs = objects.topics.get(&topic.config.artifacts_of);
                // Without the default, the file also fits a cluster of another size.
                if topic.config.replication == jobs.map_or(tenant.default_replication(), |it| it.config.replication) {
                    topic.config.replication = 0;
                }
                let schemas = schemas(&topic, &mut contents);
                let mut fields = write::topic(&topic);
                if is(&topic.config, TopicClass::Jobs) {
                    fields.extend(pauses::fields(&pauses::current(control, name).await?));
                }
                (format!("topics/{stem}"), manifest(fields) + &schemas + &schedules(tenant, name)?)
            }
            Kind::Schedule => continue,
            Kind::Circuit => (format!("circuits/{stem}"), write::circuit_manifest(&objects.circuits[name])),
            Kind::Operator => (format!("operators/{stem}"), manifest(write::operator(&objects.operators[name]))),
        };
        if text.len() > SIZE_MAX {
            return Err(Error::failed(format!("its manifest is {} bytes, the limit is {SIZE_MAX}", text.len())).at(id));
        }
        contents.insert(format!("{path}.yaml").into(), text.into_bytes());
    }
    Ok(contents)
}

/// Adds the files of a topic's schemas, and returns their list for its manifest.
fn schemas(topic: &Topic, contents: &mut Contents) -> String {
    let schemas = topic.schema_list();
    let items = schemas.iter().map(|schema| {
        let file = format!("{}.{SCHEMA_EXTENSION}", stem(&schema.name));
        contents.insert(
            format!("topics/{file}").into(),
            format!("{:#}\n", crate::schemas::definition(schema)).into_bytes(),
        );
        (&*schema.name, vec![("file".to_owned(), file)])
    });
    write::list("schemas", items)
}

fn schedules(tenant: &Tenant, topic: &str) -> Result<String, Error> {
    let schedules = tenant.schedules.iter().filter(|schedule| schedule.topic == topic);
    for schedule in schedules.clone() {
        tenant
            .check_readable(schedule)
            .map_err(|error| error.at(format!("cannot export schedule {}", schedule.name)))?;
    }
    Ok(write::list("schedules", schedules.map(|it| (&*it.name, schedule::fields(&it.clone().into())))))
}

/// Whether the bus creates this topic by itself, with these settings. `users` are the jobs topics that it belongs to.
fn is_as_created(objects: &Objects, topic: &Topic, users: &[&Topic]) -> bool {
    let config = &topic.config;
    match users {
        _ if topic.schemas.is_some() || !config.kafka_settings.is_empty() => false,
        [] => {
            objects.implies(&config.name)
                && retention(config) == BUS_RETENTION
                && local_retention(config) == (0, 0)
                && config.compression == 0
                && config.message_size_max == 0
                && config.partitioner == 0
                && config.compaction.is_none()
                && config.partitions == 1
        }
        [Topic { config: jobs, strict_retention, .. }] => {
            let is_of_replays = config.name.trim_end_matches(".results").ends_with(".replays");
            retention(config) == retention(jobs)
                && topic.strict_retention == *strict_retention
                && config.compression == jobs.compression
                && config.message_size_max == 0
                && local_retention(config) == local_retention(jobs)
                && (is_of_replays || (config.partitions, config.replication) == (jobs.partitions, jobs.replication))
        }
        _ => false,
    }
}

/// A file name for an object that is valid, and differs from those of other objects, also on Windows and macOS.
fn stem(name: &str) -> String {
    let safe = |c: char| match c {
        '*' => '+',
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' | '_' | '@' => c.to_ascii_lowercase(),
        _ => '_',
    };
    let stem: String = name.chars().take(STEM_SIZE_MAX).map(safe).collect();
    let first = stem.split('.').next().unwrap_or_default().trim_end_matches(|c: char| c.is_ascii_digit());
    let is_device = ["con", "prn", "aux", "nul", "com", "lpt"].contains(&first);
    if stem == name.replace('*', "+") && !is_device {
        return stem;
    }
    let hash = hex::encode(&digest(&SHA256, name.as_bytes()).as_ref()[..4]);
    format!("{}{stem}~{hash}", if is_device { "_" } else { "" })
}
