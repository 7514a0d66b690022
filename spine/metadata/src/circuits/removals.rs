//! Removed edges, and their return with a restored topic. See docs/internals/adr/0039-archive-and-restore.md.
//!
//! A topic can be deleted only after its edges. A *removal* is a circuit with one revision, which has the edges that one
//! command removed. They return together, as new edges that name the old ones as their predecessors.

use std::sync::Arc;

use arqon_proto::{
    Feature,
    limits::REMOVED_EDGE_COUNT_MAX,
    wire::{self, CircuitEdge, CircuitRevision, CircuitState, EdgePosition, EdgeSpec, TopicRestore},
};
use arqon_spine_core::error::{Error, invalid, not_found};

use super::{current, is_broker_edge};
use crate::MetadataState;

const REAPPLY: &str = "applying it again starts it at its `start`, which may skip or repeat events";

/// Whether `id` is that of `edge` or of one of its predecessors.
pub fn continues(edge: &CircuitEdge, id: u64) -> bool {
    edge.edge_id == id || edge.history.as_ref().is_some_and(|history| history.predecessors.contains(&id))
}

/// Why a restored edge may skip or repeat events, until an administrator accepts that by resuming it.
pub fn pending_risk(edge: &CircuitEdge) -> Option<&str> {
    Some(edge.history.as_ref()?.risk.as_str()).filter(|risk| !risk.is_empty() && edge.resumes == 0)
}

/// Whether a restore has gone back behind the backup of `time_ms`, in which an end of `edge` had `partitions`.
pub fn is_abandoned(edge: &CircuitEdge, topic_id: u64, partitions: &[wire::PartitionPlacement], time_ms: u64) -> bool {
    edge.history.iter().flat_map(|history| &history.rewinds).any(|rewind| {
        rewind.topic_id == topic_id
            && rewind.backup_time_ms < time_ms
            && partitions.first().is_some_and(|first| first.recoveries < rewind.recoveries)
    })
}

fn review_advice(circuit: &str, edge: &str, risk: &str) -> String {
    format!(
        "needs review: {risk}; accept that with `arqon circuit resume {circuit} {edge}`, or add `--from latest` to \
         skip the events that are in its source by then, which does not cover those that arrive again later"
    )
}

/// Refuses to resume all edges of a circuit at once while one of them has a risk.
pub(super) fn check_no_risk(circuit: &CircuitState) -> Result<(), Error> {
    let Some((name, risk)) = circuit.edges.iter().find_map(|edge| Some((&edge.name, pending_risk(edge)?))) else {
        return Ok(());
    };
    let advice = review_advice(&circuit.name, name, risk);
    Err(invalid("edge", format!("edge {name:?} {advice}. Until then, resume the other edges by name")))
}

impl MetadataState {
    /// The removals of a tenant, newest first.
    pub fn removals_of(&self, tenant: &str) -> impl Iterator<Item = &Arc<CircuitState>> {
        self.removals.iter().rev().filter(move |removal| removal.tenant == tenant)
    }

    /// The removals that have an edge from or to a topic of `restore`, newest first.
    pub fn removals_for(&self, restore: &TopicRestore) -> Vec<Arc<CircuitState>> {
        let is_used = |edge: &CircuitEdge| {
            restore.topics.iter().any(|topic| [edge.from_topic, edge.to_topic].contains(&topic.topic_id))
        };
        self.removals_of(&restore.tenant).filter(|removal| removal.edges.iter().any(is_used)).cloned().collect()
    }

    /// The edge of `source` if it was restored, and the source partition's recoveries after its last lost quorum.
    pub fn restored_edge(&self, tenant: &str, source: &wire::StampSource) -> Result<Option<(CircuitEdge, u32)>, Error> {
        let edge = self.circuit(tenant, &source.circuit)?.edges.iter().find(|edge| edge.edge_id == source.edge_id);
        let edge = edge.ok_or_else(|| not_found("edge", &source.edge))?;
        let placement = self.topic(tenant, &source.topic).and_then(|it| it.partitions.get(source.partition as usize));
        // The source may know of a recovery before this node does.
        let placement = placement.filter(|at| at.recoveries >= source.recoveries);
        let recoveries_min = placement.map_or(source.recoveries, |at| at.recoveries.saturating_sub(at.restores));
        Ok(edge.history.is_some().then(|| (edge.clone(), recoveries_min)))
    }

    /// Remembers the edges that a circuit loses when it changes from `before` to `specs` and `edges`.
    pub(super) fn record_removal(&mut self, before: Option<&CircuitState>, specs: &[EdgeSpec], edges: &[CircuitEdge]) {
        if self.format() < Feature::TopicRestores.format() {
            return;
        }
        let lacks = |edges: &[CircuitEdge], edge: &CircuitEdge| edges.iter().all(|it| it.edge_id != edge.edge_id);
        if let Some(before) = before {
            let removed: Vec<_> = before.edges.iter().filter(|edge| lacks(edges, edge)).cloned().collect();
            let mut old = current(before).edges.clone();
            old.retain(|old| {
                removed.iter().any(|it| it.name == old.name) || specs.iter().all(|it| it.name != old.name)
            });
            let revisions = vec![CircuitRevision { edges: old, ..Default::default() }];
            self.removals.push(Arc::new(CircuitState { revisions, edges: removed, ..before.clone() }));
        }
        // A new edge replaces the removed ones between the same topics. Together they would derive each event twice.
        let added: Vec<_> = edges.iter().filter(|edge| before.is_none_or(|it| lacks(&it.edges, edge))).collect();
        let is_replaced = |old: &CircuitEdge| {
            added.iter().any(|new| (new.from_topic, new.to_topic) == (old.from_topic, old.to_topic))
        };
        for removal in self.removals.iter_mut().filter(|removal| removal.edges.iter().any(is_replaced)) {
            Arc::make_mut(removal).edges.retain(|old| !is_replaced(old));
        }
        self.removals.retain(|removal| !removal.edges.is_empty());
        while self.removals.iter().map(|it| current(it).edges.len()).sum::<usize>() > REMOVED_EDGE_COUNT_MAX {
            self.removals.remove(0);
        }
    }

    /// Records in the removed edges of the topic `old` that it has just been restored.
    pub(crate) fn record_rewind(&mut self, restore: &TopicRestore, old: &wire::TopicState) {
        let TopicRestore { recoveries, backup_time_ms, .. } = *restore;
        let topic_id = old.topic_id;
        let partitions = self.topics().filter(|topic| topic.id == topic_id).flat_map(|topic| &topic.partitions);
        let ends = partitions.map(|at| at.restored_end.unwrap_or(0)).collect();
        let rewind = wire::TopicRewind { topic_id, recoveries, backup_time_ms, ends };
        let is_used = |edge: &CircuitEdge| [edge.from_topic, edge.to_topic].contains(&topic_id);
        for removal in self.removals.iter_mut().filter(|removal| removal.edges.iter().any(is_used)) {
            for edge in Arc::make_mut(removal).edges.iter_mut().filter(|edge| is_used(edge)) {
                if is_abandoned(edge, topic_id, &old.partitions, backup_time_ms) {
                    edge.resumes = 0;
                    edge.history.get_or_insert_default().risk = format!(
                        "{} was restored from an older backup before, so events may be repeated",
                        restore.topic
                    );
                }
                edge.history.get_or_insert_default().rewinds.push(rewind.clone());
            }
        }
    }

    /// Brings back the edges of the restored topics, paused. Returns one line for each edge, also if it cannot return.
    pub fn restore_edges(&mut self, restore: &TopicRestore, positions: &[EdgePosition]) -> Vec<String> {
        let removals = self.removals_for(restore);
        removals.iter().flat_map(|removal| self.undo_removal(restore, removal, positions)).collect()
    }

    fn undo_removal(
        &mut self,
        restore: &TopicRestore,
        removal: &CircuitState,
        positions: &[EdgePosition],
    ) -> Vec<String> {
        let CircuitState { tenant, name, .. } = removal;
        let mut specs = self.circuit(tenant, name).map(|live| current(live).edges.clone()).unwrap_or_default();
        let mut outcomes = Vec::new();
        for spec in &current(removal).edges {
            let longer = [&specs[..], std::slice::from_ref(spec)].concat();
            let fits = self.check_edges(tenant, name, &longer).map_err(|cause| format!("{}; {REAPPLY}", cause.message));
            let mut is_added = !is_broker_edge(spec) && fits.is_ok();
            if let Some(old) = removal.edges.iter().find(|edge| edge.name == spec.name) {
                let position = positions.iter().find(|position| position.edge_id == old.edge_id);
                let position = position.ok_or_else(|| format!("its position was not found in the backups; {REAPPLY}"));
                let outcome = self.check_return(restore, name, spec, old).and(fits).and(position);
                is_added = outcome.is_ok();
                outcomes.push((spec, old, outcome));
            }
            if is_added {
                specs = longer;
            }
        }
        let mut applied = Ok(());
        if outcomes.iter().any(|(_, _, outcome)| outcome.is_ok()) {
            let command = wire::ApplyCircuitCommand {
                tenant: tenant.clone(),
                name: name.clone(),
                edges: specs,
                time_ms: restore.time_ms,
                ..Default::default()
            };
            let outcome = self.within_quotas(|state| state.apply_circuit(command));
            applied =
                outcome.map_err(|cause| format!("{}; do that before the restore, because {REAPPLY}", cause.message));
        }
        let mut lines = Vec::new();
        for (spec, old, outcome) in outcomes {
            let text = match outcome.and_then(|position| applied.clone().map(|()| position)) {
                Ok(position) => self.continue_edge(removal, old, position),
                Err(reason) => format!("does not return: {reason}"),
            };
            lines.push(format!("edge {name}/{} ({} -> {}) {text}", spec.name, spec.from, spec.to));
        }
        lines
    }

    fn check_return(
        &self,
        restore: &TopicRestore,
        circuit: &str,
        spec: &EdgeSpec,
        old: &CircuitEdge,
    ) -> Result<(), String> {
        for (name, id) in [(&spec.from, old.from_topic), (&spec.to, old.to_topic)] {
            match self.topic(&restore.tenant, name) {
                None => return Err(format!("{name} is deleted too; it returns with `arqon topic undelete {name}`")),
                Some(topic) if topic.id != id => {
                    return Err(format!(
                        "{name} was re-created; it returns if you undelete the old {name}, and {REAPPLY}"
                    ));
                }
                Some(_) => {}
            }
        }
        if restore.denied_edges.contains(&old.edge_id) {
            let EdgeSpec { from, to, .. } = spec;
            return Err(format!("restore with a token that has admin:{circuit}, subscribe:{from} and publish:{to}"));
        }
        Ok(())
    }

    /// Makes the edge that was just applied the successor of `old`, and says how to resume it.
    fn continue_edge(&mut self, removal: &CircuitState, old: &CircuitEdge, position: &EdgePosition) -> String {
        let EdgePosition { starts, risk, .. } = position.clone();
        let mut history = wire::EdgeHistory { starts, risk, ..old.history.clone().unwrap_or_default() };
        history.predecessors.push(old.edge_id);
        let circuit = self.circuits.by_tenant.get_mut(&removal.tenant).and_then(|all| all.get_mut(&removal.name));
        if let Some(edge) = circuit.and_then(|circuit| circuit.edges.iter_mut().find(|edge| edge.name == old.name)) {
            edge.paused = true;
            edge.first_partition_count = history.starts.len() as u32;
            edge.history = Some(history);
        }
        match position.risk.as_str() {
            "" => format!("returns paused; run `arqon circuit resume {}`", removal.name),
            risk => format!("returns stopped and {}", review_advice(&removal.name, &old.name, risk)),
        }
    }
}
