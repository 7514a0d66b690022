//! `arqon trace`: shows the lineage of an event (its causes and the events derived from it), or the results of an
//! operator.

mod operator;
mod render;

use std::time::SystemTime;

use arqon_admin::trace::{EventPosition, Tree};

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::parse_past_time;
use crate::{Failure, output};

/// Arguments of `arqon trace`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon trace nvm.results/2/1041\n  arqon trace input.audio/0/17 --down --json\n  \
    arqon trace input.audio/0/17 --format dot | dot -Tsvg > trace.svg\n  arqon trace --operator nvm@1.3.0 --since 2h\n\n\
    The requested event is marked with *. Each time shown is the delay since the event's cause was\n\
    written. Tracing uses the current circuit definitions.")]
pub struct TraceArgs {
    /// The event, as TOPIC/PARTITION/OFFSET
    #[arg(required_unless_present = "operator")]
    event: Option<EventPosition>,
    /// Show only the event's causes
    #[arg(long, conflicts_with_all = ["down", "operator"])]
    up: bool,
    /// Show only the events derived from it
    #[arg(long, conflicts_with = "operator")]
    down: bool,
    /// Trace all results of this operator (ID or type, and optional version) instead of one event
    #[arg(long, value_name = "OPERATOR[@VERSION]", conflicts_with = "event")]
    operator: Option<String>,
    /// With --operator: start at a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000) or a duration ago
    /// (2h) [default: all retained results]
    #[arg(long, value_name = "TIME", requires = "operator", value_parser = parse_past_time)]
    since: Option<SystemTime>,
    /// Stop after N events
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Output format of the tree
    #[arg(long, value_enum, default_value = "text", conflicts_with_all = ["json", "operator"])]
    format: Format,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document; with --operator, one per line
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    Text,
    Dot,
}

/// Prints the lineage of an event, or the results of an operator.
///
/// # Errors
/// The event is no longer retained or cannot be read, or the cluster is unreachable.
pub async fn trace(args: TraceArgs) -> Result<(), Failure> {
    let Some(position) = &args.event else {
        return operator::list(&args).await;
    };
    let client = args.connect.client().await?;
    let mut tree = Tree::read(&client, position).await?;
    if !args.up {
        let mut control = args.connect.control().await?;
        tree.add_effects(&client, &mut control, args.limit as usize, &warn).await?;
    }
    if !args.down {
        tree = tree.with_causes(&client).await;
    }
    for note in tree.notes() {
        eprintln!("arqon: {note}");
    }
    match args.format {
        _ if args.json => output::json(&render::document(&tree)),
        Format::Text => render::text(&tree).iter().try_for_each(output::line),
        Format::Dot => render::dot(&tree).iter().try_for_each(output::line),
    }
}
