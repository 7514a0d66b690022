//! Plans a circuit change with a dry run on the server, prints it as a diff, and applies it.

use arqon_proto::wire::{ApplyCircuitRequest, ApplyCircuitResponse, Circuit, EdgeSpec};
use serde_json::{Value, json};
use tonic::Status;

use super::{edge_document, fields};
use crate::{Control, Error};

/// A change to one edge.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change<'a> {
    Added(&'a EdgeSpec),
    Changed { before: &'a EdgeSpec, after: &'a EdgeSpec },
    Removed(&'a EdgeSpec),
}

/// The changes from the edges `before` to the edges `after`. The order of edges is ignored.
pub fn changes<'a>(before: &'a [EdgeSpec], after: &'a [EdgeSpec]) -> Vec<Change<'a>> {
    let named = |edges: &'a [EdgeSpec], name: &str| edges.iter().find(|edge| edge.name == name);
    let renamed = |edge: &EdgeSpec| edge.renamed_from(before, after).filter(|_| !edge.earliest);
    let kept = after.iter().filter_map(|after| match named(before, &after.name).or_else(|| renamed(after)) {
        None => Some(Change::Added(after)),
        Some(before) if before == after => None,
        Some(before) => Some(Change::Changed { before, after }),
    });
    let is_kept = |old: &EdgeSpec| after.iter().any(|new| new.name == old.name || renamed(new) == Some(old));
    let removed = before.iter().filter(|old| !is_kept(old)).map(Change::Removed);
    kept.chain(removed).collect()
}

impl Change<'_> {
    /// The change in diff notation.
    pub fn lines(&self) -> Vec<String> {
        let title = |sign: char, edge: &EdgeSpec| format!("{sign} {}: {} -> {}", edge.name, edge.from, edge.to);
        let given = |sign: &str, field: &str, value: &str| {
            // A multi-line expression goes below its field name, as in the manifest.
            let value = if value.contains('\n') { format!("\n{value}") } else { format!(" {value}") };
            format!("{sign} {field}:{}", value.replace('\n', "\n        "))
                .lines()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        match self {
            Self::Added(edge) => {
                let rest = fields(edge).into_iter().skip(2).filter(|(_, value)| !value.is_empty());
                let rest = rest.flat_map(|(field, value)| given("   ", field, value));
                std::iter::once(title('+', edge)).chain(rest).collect()
            }
            Self::Removed(edge) => vec![title('-', edge)],
            Self::Changed { before, after } => {
                let pairs = fields(before).into_iter().zip(fields(after)).filter(|(before, after)| before != after);
                let lines = pairs.flat_map(|((field, before), (_, after))| {
                    let removed = (!before.is_empty()).then(|| given("  -", field, before));
                    let added = (!after.is_empty()).then(|| given("  +", field, after));
                    removed.into_iter().chain(added).flatten()
                });
                let is_moved = (&before.from, &before.to) != (&after.from, &after.to);
                let start = if after.earliest { "the oldest retained event" } else { "the next event" };
                let restart_note = is_moved.then(|| format!("    (its topics changed, so it restarts from {start})"));
                let old_name = (before.name != after.name).then(|| format!(" (renamed from {})", before.name));
                let title = format!("~ {}{}", after.name, old_name.unwrap_or_default());
                std::iter::once(title).chain(lines).chain(restart_note).collect()
            }
        }
    }

    pub fn document(&self) -> Value {
        match self {
            Self::Added(edge) => json!({ "change": "added", "edge": edge.name, "after": edge_document(edge) }),
            Self::Removed(edge) => json!({ "change": "removed", "edge": edge.name, "before": edge_document(edge) }),
            Self::Changed { before, after } => json!({
                "change": "changed",
                "edge": after.name,
                "before": edge_document(before),
                "after": edge_document(after),
            }),
        }
    }
}

/// A change to one circuit that the server has validated.
#[derive(Clone, Debug)]
pub struct Plan {
    request: ApplyCircuitRequest,
    before: Option<Circuit>,
    after: Vec<EdgeSpec>,
    warnings: Vec<String>,
}

impl Plan {
    /// Validates a request with a dry run on the server, assuming that the `earlier` plans are applied first.
    ///
    /// # Errors
    /// The server rejects the change.
    pub async fn dry_run(
        control: &mut Control,
        request: ApplyCircuitRequest,
        earlier: &[Self],
    ) -> Result<Self, Status> {
        let circuit =
            |plan: &Self| Circuit { name: plan.name().into(), edges: plan.after.clone(), ..Default::default() };
        let earlier = earlier.iter().map(circuit).collect();
        let dry_run_request = ApplyCircuitRequest { dry_run: true, earlier, ..request.clone() };
        let dry_run_request = control.request(dry_run_request);
        let response = control.client().apply_circuit(dry_run_request).await?.into_inner();
        Ok(Self::from_response(request, response))
    }

    fn from_response(request: ApplyCircuitRequest, response: ApplyCircuitResponse) -> Self {
        let ApplyCircuitResponse { circuit, before, mut warnings } = response;
        let after = circuit.map_or_else(Vec::new, |circuit| circuit.edges);
        let paused = before.iter().flat_map(|before| &before.paused);
        let is_kept = |name: &&String| after.iter().any(|edge| edge.name == **name);
        warnings.extend(paused.filter(is_kept).map(|name| format!("edge {name:?} is paused and will stay paused")));
        // If another client changes the circuit after the dry run, this plan must not overwrite that change.
        let expected_revision = Some(before.as_ref().map_or(0, |before| before.revision));
        Self { request: ApplyCircuitRequest { expected_revision, ..request }, before, after, warnings }
    }

    pub(super) fn changes(&self) -> Vec<Change<'_>> {
        changes(self.before.as_ref().map_or(&[], |before| &before.edges), &self.after)
    }

    /// One sentence for each edge that would skip or repeat events, which the user must confirm.
    ///
    /// # Errors
    /// The control plane is unreachable or rejects a request.
    pub async fn risks(&self, control: &mut Control) -> Result<Vec<String>, Error> {
        let before = self.before.as_ref().map_or(&[][..], |before| &before.edges);
        super::backlog::risks(control, self.name(), before, &self.after).await
    }

    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// What changes, as text.
    pub fn lines(&self) -> Vec<String> {
        let name = self.name();
        let title = match &self.before {
            Some(before) if self.is_empty() => format!("{name}: unchanged, revision {}", before.revision),
            Some(before) => format!("{name}: changes from current revision {}", before.revision),
            None => format!("{name}: new"),
        };
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        let details = self.changes().into_iter().flat_map(|change| change.lines()).chain(warnings);
        std::iter::once(title).chain(details.map(|line| format!("  {line}"))).collect()
    }

    /// Applies the plan, unless it is empty. Returns the resulting revision.
    ///
    /// # Errors
    /// The server rejects the change.
    pub async fn apply(&self, control: &mut Control) -> Result<u64, Status> {
        if let (Some(before), true) = (&self.before, self.is_empty()) {
            return Ok(before.revision);
        }
        let request = control.request(self.request.clone());
        let response = control.client().apply_circuit(request).await?.into_inner();
        Ok(response.circuit.map_or(0, |circuit| circuit.revision))
    }

    pub fn is_empty(&self) -> bool {
        self.before.is_some() && self.changes().is_empty()
    }

    /// `revision` is the resulting revision, or `None` for a dry run.
    pub fn document(&self, revision: Option<u64>) -> Value {
        let before = self.before.as_ref().map(|before| before.revision);
        json!({
            "circuit": self.name(),
            "revision_before": before,
            "revision": revision.or(before),
            "applied": revision.is_some() && !self.is_empty(),
            "changes": self.changes().iter().map(Change::document).collect::<Vec<_>>(),
            "warnings": self.warnings,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(name: &str, to: &str, when: &str) -> EdgeSpec {
        EdgeSpec { name: name.into(), from: "a".into(), to: to.into(), when: when.into(), ..Default::default() }
    }

    fn lines(before: &[EdgeSpec], after: &[EdgeSpec]) -> String {
        changes(before, after).iter().flat_map(Change::lines).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn a_diff_lists_added_changed_and_removed_edges() {
        let before = [edge("one", "b", "data.ok"), edge("two", "b", ""), edge("three", "b", "x")];
        let after = [edge("three", "b", "x"), edge("one", "b", "data.ok\n&& data.new"), edge("four", "c", "data.y")];
        let expected = "\
~ one
  - when: data.ok
  + when:
        data.ok
        && data.new
+ four: a -> c
    when: data.y
- two: a -> b";
        assert_eq!(lines(&before, &after), expected);
        assert_eq!(lines(&before[..2], &[before[1].clone(), before[0].clone()]), "", "the order of edges is ignored");
    }

    #[test]
    fn an_edge_with_new_topics_restarts() {
        let text = lines(&[edge("one", "b", "")], &[edge("one", "c", "")]);
        assert!(text.contains("- to: b") && text.contains("+ to: c") && text.contains("restarts from"), "{text}");
    }

    #[test]
    fn a_plan_applies_only_to_the_revision_it_was_computed_from() {
        let before = Circuit { name: "x".into(), revision: 7, edges: vec![edge("one", "b", "")], ..Default::default() };
        let request = ApplyCircuitRequest { name: "x".into(), ..Default::default() };
        let response = |before| ApplyCircuitResponse { before, ..Default::default() };
        let expected = |before| Plan::from_response(request.clone(), response(before)).request.expected_revision;
        assert_eq!((expected(None), expected(Some(before))), (Some(0), Some(7)));
    }
}
