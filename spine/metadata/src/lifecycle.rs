//! The stage, SLO and load-test record of operator versions, and the requirements for production.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Feature, check_tenant, check_topic,
    lifecycle::{MILLION, check_version, percent},
    limits,
    wire::{self, LoadTest, OperatorVersion, Slo, Stage},
};
use arqon_spine_core::error::{Error, invalid};

use super::MetadataState;

/// By operator type and then version, so that a look-up needs no owned key.
type TenantVersions = BTreeMap<String, BTreeMap<String, OperatorVersion>>;

/// The records of all tenants. Cloning it copies no record.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OperatorVersions(BTreeMap<String, Arc<TenantVersions>>);

impl OperatorVersions {
    pub(super) fn new(all: Vec<OperatorVersion>) -> Self {
        let mut versions = Self::default();
        all.into_iter().for_each(|version| versions.insert(version));
        versions
    }

    pub(super) fn encode(&self) -> Vec<OperatorVersion> {
        self.all().cloned().collect()
    }

    fn all(&self) -> impl Iterator<Item = &OperatorVersion> {
        self.0.values().flat_map(|types| types.values()).flat_map(BTreeMap::values)
    }

    fn insert(&mut self, record: OperatorVersion) {
        let types = Arc::make_mut(self.0.entry(record.tenant.clone()).or_default());
        types.entry(record.operator_type.clone()).or_default().insert(record.version.clone(), record);
    }

    fn remove(&mut self, tenant: &str, operator_type: &str, version: &str) {
        let Some(types) = self.0.get_mut(tenant).map(Arc::make_mut) else { return };
        types.get_mut(operator_type).and_then(|versions| versions.remove(version));
        types.retain(|_, versions| !versions.is_empty());
        self.0.retain(|_, types| !types.is_empty());
    }
}

impl MetadataState {
    /// The recorded versions of all tenants, by tenant, type and version.
    pub fn operator_versions(&self) -> impl Iterator<Item = &OperatorVersion> {
        self.operator_versions.all()
    }

    /// The recorded versions of one tenant, by type and version.
    pub fn operator_versions_of(&self, tenant: &str) -> impl Iterator<Item = &OperatorVersion> {
        self.operator_versions.0.get(tenant).into_iter().flat_map(|types| types.values()).flat_map(BTreeMap::values)
    }

    /// The record of one version. A version without one is a prototype.
    #[must_use]
    pub fn operator_version(&self, tenant: &str, operator_type: &str, version: &str) -> Option<&OperatorVersion> {
        self.operator_versions.0.get(tenant)?.get(operator_type)?.get(version)
    }

    /// Whether a version is approved for production.
    #[must_use]
    pub fn is_approved(&self, tenant: &str, operator_type: &str, version: &str) -> bool {
        self.operator_version(tenant, operator_type, version).is_some_and(|known| known.stage() == Stage::Production)
    }

    pub(super) fn change_operator_version(&mut self, command: wire::ChangeOperatorVersionCommand) -> Result<(), Error> {
        self.require_feature(Feature::OperatorLifecycle)?;
        let wire::ChangeOperatorVersionCommand { tenant, change, subject, time_ms } = command;
        let mut change = change.ok_or_else(|| invalid("change", "the change is missing"))?;
        if let Some(test) = &mut change.load_test
            && self.require_feature(Feature::Pipelines).is_err()
        {
            // An older node drops the field, and all nodes must store the same.
            test.handover_count = 0;
        }
        check_tenant("tenant", &tenant)?;
        check_change(&change)?;
        let wire::ChangeOperatorVersionRequest { operator_type, version, stage, slo, load_test, delete } = change;
        if delete {
            self.operator_versions.remove(&tenant, &operator_type, &version);
            return Ok(());
        }
        let known = self.operator_version(&tenant, &operator_type, &version).cloned();
        let is_new = known.is_none();
        let before = known.unwrap_or_else(|| OperatorVersion { tenant, operator_type, version, ..Default::default() });
        let mut record = OperatorVersion {
            stage: stage.unwrap_or(before.stage),
            slo: slo.or(before.slo),
            load_test: load_test.or_else(|| before.load_test.clone()),
            ..before.clone()
        };
        // An explicit stage creates the record, even if that stage is the default.
        if record == before && !(is_new && stage.is_some()) {
            return Ok(());
        }
        if record.stage() == Stage::Production {
            self.check_production(&record, before.stage() == Stage::Production)?;
        }
        let limit = limits::OPERATOR_VERSION_COUNT_MAX;
        if is_new && self.operator_versions_of(&record.tenant).count() >= limit {
            let message = format!(
                "the limit of {limit} operator versions is reached; remove old ones with `arqon operator withdraw \
                 TYPE@VERSION --forget`"
            );
            return Err(invalid("version", message));
        }
        if record.stage != before.stage {
            (record.changed_by, record.changed_ms) = (subject, time_ms);
        }
        self.operator_versions.insert(record);
        Ok(())
    }

    /// Lists every unmet requirement for production in one error, each with the command that meets it.
    fn check_production(&self, record: &OperatorVersion, was_approved: bool) -> Result<(), Error> {
        let tenant = &record.tenant;
        let name = record.name();
        let mut missing = Vec::new();
        let load_test = format!("`arqon operator load-test {name}`");
        match (&record.load_test, &record.slo) {
            (None, _) => missing.push(format!("a load test ({load_test})")),
            (Some(test), _) if test.succeeded_count() == 0 => {
                missing.push(format!("a load test in which jobs succeed; all {} failed ({load_test})", test.job_count));
            }
            (Some(test), Some(slo)) if !slo.allows_failures(test.failed_count, test.job_count) => {
                missing.push(format!(
                    "a load test that meets the SLO of {} success; {} of {} jobs failed ({load_test})",
                    percent(slo.success_ppm),
                    test.failed_count,
                    test.job_count
                ));
            }
            _ => {}
        }
        if record.slo.is_none() {
            missing.push(format!(
                "an SLO (`arqon operator approve {name} --stage production --slo-success 99.9% --slo-latency 2s`)"
            ));
        }
        if self.quota(tenant).is_none() {
            missing.push(format!("a quota for the tenant (`arqon quota set --tenant {tenant} --running-jobs N`)"));
        }
        // Without a load test the queue is unknown, so only a tenant without any binding certainly lacks a policy.
        let queue = record.load_test.as_ref().map(|test| &*test.topic);
        let has_policy = match queue {
            Some(queue) => self.policies_for(tenant, queue).is_some_and(|bound| !bound.enforcing.is_empty()),
            None => self.list_policies(Some(tenant)).1.iter().any(|binding| !binding.shadow),
        };
        if !has_policy {
            let (shown, pattern) = queue.map_or(("its queue", "QUEUE"), |queue| (queue, queue));
            missing.push(format!("a policy enforced on {shown} (`arqon overseer bind POLICY {pattern}`)"));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let missing: Vec<_> = (1..).zip(missing).map(|(number, what)| format!("({number}) {what}")).collect();
        let what = match was_approved {
            true => "is approved for production and stays unchanged; with this change it would lack",
            false => "cannot be approved for production; it lacks",
        };
        Err(invalid("stage", format!("{name} {what}: {}", missing.join(", "))))
    }
}

fn check_change(change: &wire::ChangeOperatorVersionRequest) -> Result<(), Error> {
    check_tenant("operator_type", &change.operator_type)?;
    check_version(&change.version)?;
    if let Some(stage) = change.stage.filter(|stage| Stage::try_from(*stage).is_err()) {
        return Err(invalid("stage", format!("stage {stage} is unknown; use prototype, staging or production")));
    }
    if change.delete && (change.stage.is_some() || change.slo.is_some() || change.load_test.is_some()) {
        return Err(invalid("delete", "a version cannot be deleted and changed at once; send one of the two"));
    }
    change.slo.iter().try_for_each(check_slo)?;
    change.load_test.iter().try_for_each(check_load_test)
}

fn check_slo(slo: &Slo) -> Result<(), Error> {
    // A burn rate divides by the error budget, so there must be one.
    let check_share = |field, what, ppm| match ppm {
        1..MILLION => Ok(()),
        _ => Err(invalid(field, format!("the SLO's {what} is {}; use a value above 0% and below 100%", percent(ppm)))),
    };
    check_share("success_ppm", "success share", slo.success_ppm)?;
    match (slo.latency_ms, slo.latency_ppm) {
        (0, 0) => Ok(()),
        (0, _) => Err(invalid("latency_ms", "the SLO has a latency share but no latency; set one of at least 1 ms")),
        (_, ppm) => check_share("latency_ppm", "latency share", ppm),
    }
}

fn check_load_test(test: &LoadTest) -> Result<(), Error> {
    check_topic(&test.topic)?;
    let problem = if test.cluster.len() > limits::NAME_SIZE_MAX {
        format!("its cluster name has {} bytes, the limit is {}", test.cluster.len(), limits::NAME_SIZE_MAX)
    } else if test.job_count == 0 || test.failed_count > test.job_count {
        format!("it has {} jobs, of which {} failed", test.job_count, test.failed_count)
    } else if test.handover_count > test.succeeded_count() {
        format!("{} of its jobs did not fail, but {} handed over", test.succeeded_count(), test.handover_count)
    } else {
        return Ok(());
    };
    Err(invalid(
        "load_test",
        format!("the load test is not valid: {problem}; record one with `arqon operator load-test`"),
    ))
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::metadata_command::Command;

    use super::*;

    fn state(format: u32) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        let form = Command::FormCluster(wire::FormClusterCommand { nodes });
        for command in [form, Command::RaiseFormat(wire::RaiseFormatCommand { format })] {
            state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
        }
        state
    }

    fn change(
        state: &mut MetadataState,
        version: &str,
        edit: impl FnOnce(&mut wire::ChangeOperatorVersionRequest),
    ) -> Result<(), Error> {
        let operator_type = "genesis".to_owned();
        let version = version.to_owned();
        let mut change = wire::ChangeOperatorVersionRequest { operator_type, version, ..Default::default() };
        edit(&mut change);
        let tenant = "acme".to_owned();
        let subject = "ada".to_owned();
        state.change_operator_version(wire::ChangeOperatorVersionCommand {
            tenant,
            change: Some(change),
            subject,
            time_ms: 7,
        })
    }

    fn to_staging(change: &mut wire::ChangeOperatorVersionRequest) {
        change.set_stage(Stage::Staging);
    }

    #[test]
    fn records_need_format_9_survive_a_snapshot_and_are_bounded() {
        change(&mut state(Feature::OperatorLifecycle.format() - 1), "1", to_staging).unwrap_err();
        let mut state = state(Feature::OperatorLifecycle.format());
        for version in 0..limits::OPERATOR_VERSION_COUNT_MAX {
            change(&mut state, &version.to_string(), to_staging).unwrap();
        }
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        assert!(change(&mut state, "new", to_staging).unwrap_err().message.contains("--forget"));
        change(&mut state, "0", |change| change.delete = true).unwrap();
        change(&mut state, "new", to_staging).unwrap();
        assert_eq!(state.operator_version("acme", "genesis", "new").unwrap().changed_by, "ada");
        assert_eq!(state.operator_version("other", "genesis", "new"), None);
    }

    #[test]
    fn empty_and_invalid_changes_store_nothing() {
        let mut state = state(Feature::OperatorLifecycle.format());
        let before = state.clone();
        change(&mut state, "1", |_| {}).unwrap();
        for version in ["", "1*", "a b"] {
            assert_eq!(change(&mut state, version, to_staging).unwrap_err().field, "version");
        }
        for (success_ppm, latency_ms, latency_ppm) in [(0, 0, 0), (MILLION, 0, 0), (1, 5, 0), (1, 0, 5)] {
            change(&mut state, "1", |change| change.slo = Some(Slo { success_ppm, latency_ms, latency_ppm }))
                .unwrap_err();
        }
        let test = LoadTest { topic: "a.jobs".into(), job_count: 1, failed_count: 2, ..Default::default() };
        change(&mut state, "1", |change| change.load_test = Some(test)).unwrap_err();
        change(&mut state, "1", |change| change.stage = Some(9)).unwrap_err();
        assert_eq!(state, before);
    }

    #[test]
    fn the_handovers_of_a_load_test_are_stored_from_format_18() {
        for (format, expected) in [(17, 0), (18, 2)] {
            let mut state = state(format);
            let test = LoadTest { topic: "a.jobs".into(), job_count: 2, handover_count: 2, ..Default::default() };
            change(&mut state, "1", |change| change.load_test = Some(test)).unwrap();
            let stored = state.operator_version("acme", "genesis", "1").unwrap();
            assert_eq!(stored.load_test.as_ref().unwrap().handover_count, expected);
        }
    }

    #[test]
    fn production_needs_a_load_test_within_the_error_budget() {
        let refusal = |failed_count| {
            let approve = |change: &mut wire::ChangeOperatorVersionRequest| {
                change.set_stage(Stage::Production);
                change.slo = Some(Slo { success_ppm: 999_000, ..Default::default() });
                change.load_test =
                    Some(LoadTest { topic: "a.jobs".into(), job_count: 1_000, failed_count, ..Default::default() });
            };
            change(&mut state(Feature::OperatorLifecycle.format()), "1", approve).unwrap_err().message
        };
        assert!(!refusal(1).contains("load test"), "{}", refusal(1));
        assert!(refusal(2).contains("SLO of 99.9% success; 2 of 1000 jobs failed"), "{}", refusal(2));
        assert!(refusal(1_000).contains("all 1000 failed"));
    }
}
