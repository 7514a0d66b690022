//! The steps that make a tenant match files. Each is checked against the token's permissions, and tried on a copy of
//! the metadata that has the earlier steps applied.

mod deletions;
mod queues;
mod replication;
mod schemas;
mod topics;

use std::collections::{BTreeMap, VecDeque};

use arqon_proto::wire::metadata_command::Command;
use arqon_proto::{QuotaKind, wire};

use super::objects::{Id, Kind, Objects, TENANT_TOPICS, Topic};
use super::read::Files;
use super::step::{Action, Step, Verb};
use super::tenant::Tenant;
use super::write;
use crate::circuit::manifest::START_PAUSED_KEY;
use crate::circuit::plan::changes;
use crate::{Connector, Control, Deletions, Error, counted};

/// A copy of the metadata with the broker's own rules. The caller provides it, so that this crate links no broker.
pub trait DryRun {
    /// Applies a command, and returns its warnings.
    ///
    /// # Errors
    /// The offending field, which may be empty, and the reason.
    fn apply(&mut self, command: Command) -> Result<Vec<String>, (String, String)>;
    /// The settings of a topic, and whether it keeps unprocessed jobs at its size limit.
    fn topic(&self, tenant: &str, name: &str) -> Option<(wire::TopicConfig, bool)>;
    /// The names of a tenant's topics, with their partition counts.
    fn topics(&self, tenant: &str) -> Vec<(&str, usize)>;
}

/// What to apply, and where.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub connector: &'a dyn Connector,
    pub files: &'a Files,
    /// Whether to delete the objects that are not in the files.
    pub prune: bool,
    /// Starts a dry run from a state.
    pub dry_run: fn(&wire::MetadataState) -> Result<Box<dyn DryRun>, Error>,
}

/// What `apply` will do.
#[derive(Debug, Default)]
pub struct Plan {
    pub cluster: String,
    pub tenant: String,
    pub steps: Vec<Step>,
    /// The objects that are not in the files, and are kept.
    pub unlisted: Vec<Id>,
    pub warnings: Vec<String>,
    /// Whether it deletes so much that the files are probably those of another tenant.
    pub deletes_everything: bool,
    /// The topics whose replication factor it lowers.
    pub lowered: Vec<String>,
    /// The stored events that it deletes.
    pub deletions: Deletions,
    /// The ids of the topics that it deletes or changes, by name.
    topic_ids: BTreeMap<String, bytes::Bytes>,
    /// The artifacts topics that it deletes.
    artifacts: Vec<Id>,
}

struct Planner<'a> {
    control: &'a mut Control,
    files: &'a Files,
    tenant: &'a Tenant,
    /// The metadata after the steps so far.
    dry_run: Box<dyn DryRun>,
    plan: Plan,
}

impl Plan {
    /// Reads the tenant, and plans its changes.
    ///
    /// # Errors
    /// The tenant cannot be read, or a change is impossible or not permitted.
    pub async fn new(request: Request<'_>) -> Result<Self, Error> {
        let Request { connector, files, prune, dry_run } = request;
        let control = &mut connector.control().await?;
        let mut tenant = Tenant::read(control).await?;
        if prune || files.objects.topics.values().any(needs_client_port) {
            tenant.read_schedules(connector).await?;
        }
        let tenant = &tenant;
        check_access(files, tenant)?;
        let dry_run = dry_run(&metadata(tenant))?;
        let plan = Self { cluster: tenant.cluster.cluster.clone(), tenant: tenant.name.clone(), ..Self::default() };
        let mut planner = Planner { control, files, tenant, dry_run, plan };
        let deleted = planner.choose_deletions(prune);

        planner.quota(true)?;
        // The first binding would create these topics with default settings.
        planner.topics(|name| TENANT_TOPICS.contains(&name)).await?;
        // Policies come before other topics and circuits, so that those are never written to unchecked.
        planner.policies()?;
        planner.topics(|name| !TENANT_TOPICS.contains(&name)).await?;
        planner.relax_schemas()?;
        planner.large_payloads()?;
        planner.enforce_schemas(false)?;
        // The edges of a renamed circuit must not run twice.
        planner.delete(&deleted, &[Kind::Circuit]).await?;
        planner.circuits()?;
        // Schedules come after circuits, so that a new edge sees their first jobs.
        planner.delete_schedules(&deleted, prune)?;
        planner.schedules(&deleted)?;
        planner.enforce_schemas(true)?;
        // Artifacts go last, because the cluster refuses to delete them while another topic references them.
        let (artifacts, others): (Vec<Id>, Vec<Id>) = deleted
            .iter()
            .cloned()
            .partition(|id| id.kind == Kind::Topic && !tenant.objects.topics[&id.name].config.artifacts_of.is_empty());
        planner.delete(&others, &[Kind::Topic, Kind::Binding, Kind::ShadowBinding, Kind::Policy]).await?;
        planner.quota(false)?;
        planner.operators()?;
        planner.delete(&deleted, &[Kind::Operator]).await?;
        planner.delete(&artifacts, &[Kind::Topic]).await?;
        planner.plan.artifacts = artifacts;

        planner.count_deleted_events().await;
        planner.warn_of_unchecked_topics(&deleted);
        planner.warn_of_exceeded_quota(&deleted);
        Ok(planner.plan)
    }

    /// Plans again, for example after a prompt.
    ///
    /// # Errors
    /// As [`Self::new`], or the new plan differs in its steps or in the topics that lose events.
    pub async fn check_current(&self, request: Request<'_>) -> Result<(), Error> {
        let fresh = Self::new(request).await?;
        let is_same = |(old, new): (&Step, &Step)| old.action == new.action && old.before == new.before;
        if fresh.steps.len() == self.steps.len()
            && self.steps.iter().zip(&fresh.steps).all(is_same)
            && fresh.topic_ids == self.topic_ids
            && fresh.deletions.topics().all(|topic| self.deletions.topics().any(|shown| shown == topic))
        {
            return Ok(());
        }
        Err(Error::failed("the tenant has changed since the plan was shown; nothing was changed; run apply again"))
    }

    /// Sends the steps in order, and returns the cluster's warnings.
    ///
    /// # Errors
    /// A step fails. The error says how many were applied.
    pub async fn execute(&self, request: Request<'_>) -> Result<Vec<String>, Error> {
        if !self.steps.is_empty() {
            arqon_sdk::JobScope::require_effects("apply changes")?;
        }
        let mut control = request.connector.control().await?;
        let mut remaining = VecDeque::from(self.steps.clone());
        let mut warnings = Vec::new();
        while let Some(step) = remaining.pop_front() {
            let failure = match step.action.send(&mut control, request.connector).await {
                Ok(more) => {
                    warnings.extend(more.iter().map(|warning| format!("{}: {warning}", step.id)));
                    continue;
                }
                Err(failure) => failure,
            };
            // Another run may have made this change, or only the response was lost. In that case all that is still to do
            // is in the rest of the plan, which the user has seen.
            control = request.connector.control().await.unwrap_or(control);
            let is_planned = |fresh: &Step| remaining.iter().any(|step| step.action == fresh.action);
            match Self::new(request).await {
                Ok(fresh) if fresh.steps.iter().all(is_planned) => remaining = fresh.steps.into(),
                _ => {
                    let total = self.steps.len();
                    let done = self.steps.len() - remaining.len() - 1;
                    let next = match self.artifacts.contains(&step.id) && failure.code() == "VALIDATION_ERROR" {
                        true => "the artifacts are kept; run apply again once the references are gone",
                        false => "run apply again to continue",
                    };
                    let advice = format!("{done} of {} applied; {next}", counted(total, "change"));
                    return Err(failure.at(&step.id).with_advice(&advice));
                }
            }
        }
        Ok(warnings)
    }
}

fn needs_client_port(topic: &Topic) -> bool {
    topic.schedules.is_some() || topic.queue != wire::QueueSettingsChange::default()
}

fn check_access(files: &Files, tenant: &Tenant) -> Result<(), Error> {
    for id in files.objects.ids() {
        let has_queue = id.kind == Kind::Topic && needs_client_port(&files.objects.topics[&id.name]);
        if let Some(denied) = tenant.denied.get(&id.kind).or(tenant.denied.get(&Kind::Schedule).filter(|_| has_queue)) {
            return Err(files.failure(&id, "", format_args!("cannot compare it with the cluster: {denied}")));
        }
    }
    match files.objects.quota.as_ref().map(|quota| &quota.tenant) {
        Some(named) if !named.is_empty() && *named != tenant.name => {
            let problem = format!(
                "the files are for tenant {named:?}, but the token is for {:?}; use another token, or change the name",
                tenant.name
            );
            Err(files.failure(&Id::new(Kind::Quota, ""), "", problem))
        }
        _ => Ok(()),
    }
}

/// The part of the cluster's metadata that changes to the tenant depend on.
pub(super) fn metadata(tenant: &Tenant) -> wire::MetadataState {
    let Objects { quota, policies, bindings, topics, circuits, operators, paused_groups: _ } = tenant.objects.clone();
    let name = || tenant.name.clone();
    let topics = topics.into_values().zip(1..).map(|(topic, topic_id)| wire::TopicState {
        topic_id,
        schemas: topic.schema_list(),
        restore_hold: tenant.restored.contains(&topic.config.name),
        queue: tenant.queues.get(&topic.config.name).copied(),
        schedules: tenant.schedules.iter().filter(|schedule| schedule.topic == topic.config.name).cloned().collect(),
        partitions: vec![wire::PartitionPlacement::default(); topic.config.partitions as usize],
        config: Some(wire::TopicConfig { tenant: name(), ..topic.config }),
        keeps_unworked: topic.keeps_unworked,
        ..Default::default()
    });
    let circuits = circuits.into_values().map(|circuit| wire::CircuitState {
        tenant: name(),
        name: circuit.name,
        revisions: vec![wire::CircuitRevision {
            revision: circuit.revision,
            edges: circuit.edges,
            ..Default::default()
        }],
        ..Default::default()
    });
    wire::MetadataState {
        nodes: tenant.cluster.nodes.iter().filter_map(|node| node.info.clone()).collect(),
        format: tenant.cluster.format,
        next_topic: tenant.objects.topics.len() as u64 + 1,
        topics: topics.collect(),
        circuits: circuits.collect(),
        policies: policies.into_values().map(|policy| wire::PolicyState { tenant: name(), ..policy }).collect(),
        policy_bindings: bindings.into_values().map(|bound| wire::PolicyBinding { tenant: name(), ..bound }).collect(),
        replays: tenant.replays.clone(),
        quotas: quota.into_iter().collect(),
        operator_versions: operators.into_values().collect(),
        ..Default::default()
    }
}

impl Planner<'_> {
    /// Checks a step, and adds it to the plan.
    fn push(&mut self, step: Step) -> Result<(), Error> {
        let failure = |field: &str, problem: String| match step.verb {
            Verb::Delete => {
                Error::failed(format!("--prune cannot delete {}: {problem}; to keep it, add it to the files", step.id))
            }
            _ => self.files.failure(&step.id, field, problem),
        };
        if let Some(need) = step.action.needs().into_iter().find(|need| !need.is_met_by(&self.tenant.session)) {
            let field = step.differences().next().map_or("", |(path, ..)| path);
            let problem = format!("AUTHORIZATION_DENIED: {}; use a token that does", need.refusal(need.topic()));
            return Err(failure(field, problem));
        }
        // An approval depends on the quota and on bindings. If the token cannot read them, only the cluster can check.
        let is_known = step.id.kind != Kind::Operator || self.tenant.denied.keys().all(|kind| *kind == Kind::Schedule);
        if let Some(command) = step.action.command(&self.tenant.name, false).filter(|_| is_known) {
            let warnings = self.dry_run.apply(command).map_err(|(field, problem)| failure(&field, problem))?;
            self.plan.warnings.extend(warnings.iter().map(|warning| format!("{}: {warning}", step.id)));
        }
        self.plan.steps.push(step);
        Ok(())
    }

    /// As [`Self::push`], unless the step changes nothing.
    fn push_if_changed(&mut self, step: Step) -> Result<(), Error> {
        if step.differences().next().is_some() { self.push(step) } else { Ok(()) }
    }

    /// Changes either the limits that are raised or removed, or the others.
    fn quota(&mut self, is_raise: bool) -> Result<(), Error> {
        let Some(mut wanted) = self.files.objects.quota.clone() else { return Ok(()) };
        let mut current = self.tenant.objects.quota.clone().unwrap_or_default();
        let mut unset = Vec::new();
        for kind in QuotaKind::ALL {
            let old = kind.limit_mut(&mut current);
            let new = kind.limit_mut(&mut wanted);
            if old == new || is_raise != (new.unwrap_or(u64::MAX) > old.unwrap_or(u64::MAX)) {
                (*old, *new) = (None, None);
            } else if new.is_none() {
                unset.push(kind.name().to_owned());
            }
        }
        let before = write::quota(&current);
        let after = write::quota(&wanted);
        let request = wire::SetQuotaRequest { quota: Some(wire::Quota { tenant: String::new(), ..wanted }), unset };
        let before = self.tenant.objects.quota.as_ref().map(|_| before);
        self.push_if_changed(Step::new(Id::new(Kind::Quota, ""), Action::SetQuota(request), before, after))
    }

    /// A binding replaces that of the same pattern in one step.
    fn policies(&mut self) -> Result<(), Error> {
        let wanted = &self.files.objects;
        let current = &self.tenant.objects;
        let fields = |policy: &wire::PolicyState| {
            let hash = hex::encode(&policy.hash);
            write::policy(policy, format!("sha256:{hash}"))
        };
        for (name, policy) in &wanted.policies {
            let id = Id::new(Kind::Policy, name);
            let before = current.policies.get(name).map(fields);
            if before != Some(fields(policy)) {
                let action = Action::AddPolicy(wire::AddPolicyRequest { policy: Some(policy.clone()) });
                self.push(Step::new(id, action, before, fields(policy)))?;
            }
        }
        for (id, binding) in &wanted.bindings {
            let exists = |name: &&String| wanted.policies.contains_key(*name) || current.policies.contains_key(*name);
            if let Some(name) = binding.policies().find(|name| !exists(name)) {
                let problem = format!("policy {name:?} does not exist; add it to the files");
                return Err(self.files.failure(id, "policy", problem));
            }
            let stored = current.bindings.get(id);
            let mut before = stored.map(|stored| write::binding(stored, std::iter::empty()));
            // Files confirm a binding from before format 20 by saying whether it overrides.
            if let (Some(stored), Some(before)) = (stored, &mut before)
                && stored.mode() == wire::BindingMode::Unspecified
            {
                let is_decided = binding.mode() != wire::BindingMode::Unspecified;
                let can_confirm = self.tenant.cluster.format >= arqon_proto::Feature::StackedPolicies.format();
                if stored.policies().eq(binding.policies()) && !(is_decided && can_confirm) {
                    continue;
                }
                if is_decided || current.bindings.values().any(|other| stored.is_narrower_than(other)) {
                    before.push(("override".to_owned(), "unconfirmed".to_owned()));
                }
            }
            let action = Action::Bind(wire::BindPolicyRequest { binding: Some(binding.clone()), replace: true });
            self.push_if_changed(Step::new(id.clone(), action, before, write::binding(binding, std::iter::empty())))?;
        }
        Ok(())
    }

    fn circuits(&mut self) -> Result<(), Error> {
        for (name, circuit) in &self.files.objects.circuits {
            let current = self.tenant.objects.circuits.get(name);
            let edges_before = current.map_or_else(Vec::new, |current| current.edges.clone());
            let edges = self.completed_edges(circuit);
            if changes(&edges_before, &edges).is_empty() {
                continue;
            }
            let is_new = |name: &&String| edges_before.iter().all(|edge| edge.name != **name);
            let start_paused: Vec<String> = circuit.paused.iter().filter(is_new).cloned().collect();
            let after = write::present([(START_PAUSED_KEY, write::non_empty(&start_paused.join(", ")))]);
            let action = Action::ApplyCircuit(wire::ApplyCircuitRequest {
                name: name.clone(),
                edges,
                start_paused,
                // A change that another client makes meanwhile is not overwritten.
                expected_revision: Some(current.map_or(0, |current| current.revision)),
                ..Default::default()
            });
            let step = Step::new(Id::new(Kind::Circuit, name), action, current.map(|_| Vec::new()), after);
            self.push(Step { edges_before, ..step })?;
        }
        Ok(())
    }

    /// The edges as the cluster would store them.
    fn completed_edges(&self, circuit: &wire::Circuit) -> Vec<wire::EdgeSpec> {
        let class_of = |topic: &str| self.dry_run.topic(&self.tenant.name, topic).map(|(config, _)| config.class);
        let mut edges = circuit.edges.clone();
        wire::EdgeSpec::complete_job_options(&circuit.name, &mut edges, class_of);
        edges
    }

    /// The highest stages come first, so that a version is approved before the one it replaces is withdrawn.
    fn operators(&mut self) -> Result<(), Error> {
        let mut versions: Vec<_> = self.files.objects.operators.iter().collect();
        versions.sort_by_key(|(_, version)| -version.stage);
        for (name, version) in versions {
            let current = self.tenant.objects.operators.get(name);
            let mut after = version.clone();
            if let Some(current) = current {
                after.slo = after.slo.or(current.slo);
                after.load_test = after.load_test.or_else(|| current.load_test.clone());
            }
            let action = Action::ChangeOperator(wire::ChangeOperatorVersionRequest {
                operator_type: version.operator_type.clone(),
                version: version.version.clone(),
                stage: Some(version.stage),
                slo: version.slo,
                load_test: version.load_test.clone(),
                delete: false,
            });
            let id = Id::new(Kind::Operator, name);
            self.push_if_changed(Step::new(id, action, current.map(write::operator), write::operator(&after)))?;
        }
        Ok(())
    }

    /// A lowered limit is accepted below the current use, but then nothing more can be created.
    fn warn_of_exceeded_quota(&mut self, deleted: &[Id]) {
        let Some(quota) = &self.files.objects.quota else { return };
        let all = &self.files.objects.ids() | &self.tenant.objects.ids();
        let count = |kind| all.iter().filter(|id| id.kind == kind && !deleted.contains(id)).count();
        let partition_count = self.dry_run.topics(&self.tenant.name).into_iter().map(|(_, count)| count).sum();
        for (key, limit, used) in [
            ("partitions", quota.partitions, partition_count),
            ("circuits", quota.circuits, count(Kind::Circuit)),
            ("policies", quota.policies, count(Kind::Policy)),
        ] {
            if let Some(limit) = limit.filter(|limit| used as u64 > *limit) {
                self.plan
                    .warnings
                    .push(format!("quota: the tenant will have {used} {key}, above its limit of {limit}"));
            }
        }
    }
}
