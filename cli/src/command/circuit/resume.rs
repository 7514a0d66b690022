//! `arqon circuit resume`.

use arqon_admin::circuit::{self, Refire, Resumed, circuit_document};
use arqon_proto::wire::EdgeStart;

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, change, output};

/// Where a stopped edge restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Start {
    /// The offset where the edge stopped
    Cursor,
    /// The oldest retained event
    Earliest,
    /// The next event to be published
    Latest,
}

/// Arguments of `arqon circuit resume`.
#[derive(Clone, Debug, clap::Args)]
pub struct ResumeArgs {
    /// Name of the circuit
    circuit: String,
    /// Name of an edge [default: all]
    edge: Option<String>,
    /// Where stopped edges restart; paused edges always continue from their current offset
    #[arg(long, value_name = "WHERE", default_value = "cursor")]
    from: Start,
    /// Let edges send past events to an exclusive queue, although their jobs may have fired
    #[arg(long)]
    refire: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Resumes a circuit, or one of its edges.
///
/// # Errors
/// There is no such circuit or edge, or the control plane is unreachable or rejects the request.
pub async fn resume(args: ResumeArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let from = match args.from {
        Start::Cursor => EdgeStart::Cursor,
        Start::Earliest => EdgeStart::Earliest,
        Start::Latest => EdgeStart::Latest,
    };
    let edge = args.edge.unwrap_or_default();
    let refire = Refire { is_allowed: args.refire, progress: &warn };
    let Resumed { circuit, is_changed, may_have_stopped } =
        circuit::resume(&mut control, args.circuit, edge.clone(), from, refire).await?;
    if args.json {
        return change::json(circuit_document(&circuit), Some(is_changed));
    }
    let mut what = match (is_changed, edge.is_empty()) {
        (true, true) => "resumed all edges".to_owned(),
        (true, false) => format!("resumed {edge}"),
        (false, true) => "nothing changed, no edge was paused or stopped".to_owned(),
        (false, false) => format!("nothing changed, {edge} was not paused or stopped"),
    };
    if args.from != Start::Cursor && !may_have_stopped {
        what += "; --from had no effect, it applies only to stopped edges";
    }
    let paused =
        if circuit.paused.is_empty() { String::new() } else { format!("; paused: {}", circuit.paused.join(", ")) };
    output::line(format_args!("{}: {what}{paused}", circuit.name))
}
