//! `arqon circuit graph`: draws topics and the connections between them.

mod layout;
mod svg;

use std::collections::BTreeSet;

use arqon_admin::circuit::fields;
use arqon_proto::wire::{Circuit, EdgeSpec, ListCircuitsRequest};

use crate::connect::ConnectControl;
use crate::{Failure, output};

/// How a graph is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// Plain text for a terminal
    Text,
    /// Graphviz DOT
    Dot,
    /// SVG image
    Svg,
}

/// Arguments of `arqon circuit graph`.
#[derive(Clone, Debug, clap::Args)]
pub struct GraphArgs {
    /// Name of a circuit [default: all]
    circuit: Option<String>,
    /// Output format
    #[arg(long, default_value = "text")]
    format: Format,
    #[command(flatten)]
    connect: ConnectControl,
}

/// A connection from one topic to another.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Link {
    from: String,
    to: String,
    /// The edge's name, and its operator if it has one.
    label: String,
    /// Whether workers produce the target's events.
    is_work: bool,
    /// The edge's expressions, one per line.
    details: String,
}

/// Prints the graph of one or all circuits.
///
/// # Errors
/// There is no such circuit, or the control plane is unreachable or rejects the request.
pub async fn graph(args: GraphArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(ListCircuitsRequest {});
    let mut circuits = control.client().list_circuits(request).await?.into_inner().circuits;
    if let Some(name) = &args.circuit {
        let known: Vec<String> = circuits.iter().map(|circuit| circuit.name.clone()).collect();
        circuits.retain(|circuit| circuit.name == *name);
        if circuits.is_empty() {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(Failure::failed(format!("circuit {name:?} does not exist; existing circuits: {known}")));
        }
    }
    let links = links(&circuits);
    let text = match args.format {
        Format::Text => text(&links),
        Format::Dot => dot(&links),
        Format::Svg => svg::draw(&links),
    };
    if text.is_empty() { Ok(()) } else { output::line(text.trim_end()) }
}

/// One link per edge. If there are several circuits, labels include the circuit's name.
fn links(circuits: &[Circuit]) -> Vec<Link> {
    let link = |circuit: &Circuit, edge: &EdgeSpec| {
        let name = if circuits.len() > 1 { format!("{}/{}", circuit.name, edge.name) } else { edge.name.clone() };
        let is_work = !edge.operator.is_empty();
        let given = fields(edge).into_iter().skip(3).filter(|(_, value)| !value.is_empty());
        Link {
            from: edge.from.clone(),
            to: edge.to.clone(),
            label: if is_work { format!("{name}: {}", edge.operator) } else { name },
            is_work,
            details: given.map(|(field, value)| format!("{field}: {value}")).collect::<Vec<_>>().join("\n"),
        }
    };
    circuits.iter().flat_map(|circuit| circuit.edges.iter().map(move |edge| link(circuit, edge))).collect()
}

/// An indented tree that expands each topic once, below its first source.
fn text(links: &[Link]) -> String {
    let is_root = |link: &&Link| links.iter().all(|other| other.to != link.from);
    let mut out = String::new();
    let mut visited = BTreeSet::new();
    for root in links.iter().filter(is_root) {
        if visited.insert(&*root.from) {
            out += &format!("{}\n", root.from);
            follow(links, &root.from, 1, &mut visited, &mut out);
        }
    }
    out
}

fn follow<'a>(links: &'a [Link], from: &str, depth: usize, visited: &mut BTreeSet<&'a str>, out: &mut String) {
    for link in links.iter().filter(|link| link.from == from) {
        let arrow = if link.is_work { "=>" } else { "->" };
        let is_new = visited.insert(&link.to);
        let has_successors = links.iter().any(|next| next.from == link.to);
        let above = if is_new || !has_successors { "" } else { ", see above" };
        *out += &format!("{}{arrow} {}  ({}{above})\n", "   ".repeat(depth), link.to, link.label);
        if is_new {
            follow(links, &link.to, depth + 1, visited, out);
        }
    }
}

fn dot(links: &[Link]) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let line = |link: &Link| {
        let style = if link.is_work { ", style=dashed" } else { "" };
        format!("  {} -> {} [label={}{style}];\n", quoted(&link.from), quoted(&link.to), quoted(&link.label))
    };
    let lines: String = links.iter().map(line).collect();
    format!("digraph circuits {{\n  rankdir=LR;\n  node [shape=box];\n{lines}}}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn link(from: &str, to: &str, label: &str) -> Link {
        Link { from: from.into(), to: to.into(), label: label.into(), is_work: false, details: String::new() }
    }

    #[test]
    fn each_topic_is_indented_below_its_source() {
        let work = Link { is_work: true, ..link("w.jobs", "w.results", "work: nvm") };
        let links = [link("a", "w.jobs", "in"), work, link("w.results", "c", "out"), link("b", "w.jobs", "too")];
        let expected = "\
a
   -> w.jobs  (in)
      => w.results  (work: nvm)
         -> c  (out)
b
   -> w.jobs  (too, see above)
";
        assert_eq!(text(&links), expected);
        assert_eq!(text(&[]), "");
    }

    #[test]
    fn names_are_escaped_in_dot() {
        assert!(dot(&[link("a", "b", "x\"y\\")]).contains(r#""a" -> "b" [label="x\"y\\"];"#));
    }
}
