//! `arqon circuit describe`.

use arqon_admin::circuit::{self, state};
use arqon_proto::wire;

use super::time;
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon circuit describe`.
#[derive(Clone, Debug, clap::Args)]
pub struct DescribeArgs {
    /// Name of the circuit
    circuit: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the state of each edge.
///
/// # Errors
/// There is no such circuit, or the control plane is unreachable or rejects the request.
pub async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let (circuit, edges) = circuit::describe(&mut control, &args.circuit).await?;
    if args.json {
        return output::json(&circuit::status_document(&circuit, &edges));
    }
    let edges: Vec<_> = circuit.edges.iter().zip(&edges).collect();
    output::line(format_args!("{}: revision {}, applied {}", circuit.name, circuit.revision, time(circuit.time_ms)))?;
    let rows: Vec<Vec<String>> = edges.iter().map(|(spec, edge)| row(spec, edge)).collect();
    output::table(&["EDGE", "FROM", "TO", "STATE", "LAG", "PER SECOND", "DERIVED", "FAILED"], &rows)?;
    let notes = edges.iter().flat_map(|(spec, edge)| notes(spec, edge));
    notes.into_iter().try_for_each(output::line)
}

fn row(spec: &wire::EdgeSpec, edge: &wire::EdgeStatus) -> Vec<String> {
    let from = spec.from.clone();
    let to = spec.to.clone();
    if !spec.operator.is_empty() {
        let live = edge.operators.iter().filter(|operator| operator.live).count();
        let state = format!("{live} {} running", spec.operator);
        return [spec.name.clone(), from, to, state].into_iter().chain(["-"; 4].map(str::to_owned)).collect();
    }
    let rate = format!("{:.1}", edge.per_second);
    let numbers = [edge.lag.to_string(), rate, edge.derived.to_string(), edge.failed.to_string()];
    // A sum over only some partitions would be mistaken for the total.
    let numbers = numbers.map(|number| if edge.silent.is_empty() { number } else { output::UNKNOWN.to_owned() });
    [spec.name.clone(), from, to, state(edge).to_owned()].into_iter().chain(numbers).collect()
}

/// Problems and operators of an edge, printed below the table.
fn notes(spec: &wire::EdgeSpec, edge: &wire::EdgeStatus) -> Vec<String> {
    let silent =
        [(&spec.from, &edge.silent), (&spec.to, &edge.silent_targets)].into_iter().flat_map(|(topic, silent)| {
            silent.iter().map(move |partition| format!("no leader responded for {topic}/{partition}"))
        });
    let operators = edge.operators.iter().map(|operator| {
        let known = operator.registration.clone().unwrap_or_default();
        let state = if operator.live { "live" } else { "expired" };
        format!("operator {} {}, {state}", known.operator_id, known.version)
    });
    let notes = merged(&edge.problems).into_iter().chain(silent).chain(operators);
    // The problems of an operator edge already start with its name.
    let own = format!("edge {:?}: ", spec.name);
    notes.map(|note| format!("{}: {}", spec.name, note.strip_prefix(&own).unwrap_or(&note))).collect()
}

/// Merges `topic/partition: problem` lines, so that each problem is listed once with all its partitions.
fn merged(problems: &[String]) -> Vec<String> {
    let mut known: Vec<(&str, String)> = Vec::new();
    for problem in problems {
        let (location, what) = problem.split_once(": ").unwrap_or(("", problem));
        match known.iter_mut().find(|(known, _)| *known == what) {
            Some((_, locations)) => *locations += &format!(", {location}"),
            None => known.push((what, location.to_owned())),
        }
    }
    known.into_iter().map(|(what, locations)| format!("{locations}: {what}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_listed_with_the_edge_name() {
        let spec = wire::EdgeSpec { name: "one".into(), from: "a".into(), to: "b".into(), ..Default::default() };
        let edge = wire::EdgeStatus {
            lag: 4,
            silent: vec![2],
            problems: vec!["a/0: b/0 is full".into(), "a/1: b/0 is full".into()],
            ..Default::default()
        };
        assert_eq!(row(&spec, &edge), ["one", "a", "b", "unknown", "unknown", "unknown", "unknown", "unknown"]);
        assert_eq!(circuit::edge_status_document(&spec, &edge)["state"], "unknown");
        let responsive = wire::EdgeStatus { silent: Vec::new(), ..edge.clone() };
        assert_eq!(row(&spec, &responsive), ["one", "a", "b", "blocked", "4", "0.0", "0", "0"]);
        assert_eq!(notes(&spec, &edge), ["one: a/0, a/1: b/0 is full", "one: no leader responded for a/2"]);
        let spec = wire::EdgeSpec { operator: "nvm".into(), ..spec };
        let registration =
            wire::OperatorRegistration { operator_id: "x".into(), version: "1".into(), ..Default::default() };
        let operator = wire::OperatorStatus {
            running_jobs: 0,
            waits_for: String::new(),
            registration: Some(registration),
            live: true,
            last_heartbeat_ms: 0,
        };
        let edge = wire::EdgeStatus { operators: vec![operator], ..Default::default() };
        assert_eq!(row(&spec, &edge)[3], "1 nvm running");
        assert_eq!(notes(&spec, &edge), ["one: operator x 1, live"]);
    }
}
