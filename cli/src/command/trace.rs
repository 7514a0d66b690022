//! `arqon trace`: shows the lineage of an event (its causes and the events derived from it), or the results of an
//! operator, a calibration, an instrument or a commit.

mod operator;
mod provenance;
mod render;

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_admin::trace::{EventPosition, Provenance, Tree};
use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::{millis, parse_past_time};
use crate::{Failure, output};

/// The default of `--limit`. A search by provenance has none, because it must find everything.
const LIMIT_DEFAULT: u32 = 1_000;

/// Arguments of `arqon trace`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon trace nvm.results/2/1041\n  arqon trace input.audio/0/17 --down --json\n  \
    arqon trace input.audio/0/17 --format dot | dot -Tsvg > trace.svg\n  arqon trace --operator nvm@1.3.0 --since 2h\n  \
    arqon trace --calibration cal-2026-01 --json\n\n\
    The requested event is marked with *. Each time shown is the delay since the event's cause was\n\
    written; for a recorded step, since its job was. Tracing uses the current circuit definitions.\n\n\
    --calibration, --instrument and --commit list the retained results that state all the given values,\n\
    marked with *, and every event derived from them, also by deleted circuits. This reads each topic\n\
    once. The exit code is 1 if a topic could not be searched; gaps from retention are only reported.")]
#[command(group = ArgGroup::new("provenance").multiple(true).conflicts_with_all(["event", "operator", "up", "down", "format"]))]
#[command(group = ArgGroup::new("search").multiple(true).args(["operator", "calibration", "instrument", "commit"]))]
pub struct TraceArgs {
    /// The event, as TOPIC/PARTITION/OFFSET
    #[arg(required_unless_present = "search")]
    event: Option<EventPosition>,
    /// Show only the event's causes
    #[arg(long, conflicts_with_all = ["down", "operator"])]
    up: bool,
    /// Show only the events derived from it
    #[arg(long, conflicts_with = "operator")]
    down: bool,
    /// Trace all results of this worker (ID or type, and optional version) instead of one event
    #[arg(long, value_name = "OPERATOR[@VERSION]", conflicts_with = "event")]
    operator: Option<String>,
    /// Find the results that were measured with this calibration, and everything derived from them
    #[arg(long, value_name = "ID", group = "provenance", value_parser = NonEmptyStringValueParser::new())]
    calibration: Option<String>,
    /// Likewise, for the instrument with this serial number
    #[arg(long, value_name = "SERIAL", group = "provenance", value_parser = NonEmptyStringValueParser::new())]
    instrument: Option<String>,
    /// Likewise, for this commit of the worker's code, exactly as the results state it
    #[arg(long, value_name = "COMMIT", group = "provenance", value_parser = NonEmptyStringValueParser::new())]
    commit: Option<String>,
    /// Look for those results only in this topic; may be repeated [default: all results topics]
    #[arg(long, value_name = "TOPIC", requires = "provenance", conflicts_with_all = ["event", "operator"])]
    topic: Vec<String>,
    /// Look for results from a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000) or a duration ago (2h)
    /// [default: all retained results]
    #[arg(long, value_name = "TIME", requires = "search", conflicts_with = "event", value_parser = parse_past_time)]
    since: Option<SystemTime>,
    /// Stop after N events [default: 1000; no limit with --calibration, --instrument or --commit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Output format of the tree
    #[arg(long, value_enum, default_value = "text", conflicts_with_all = ["json", "operator"])]
    format: Format,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document; with --operator, one per line
    #[arg(long)]
    json: bool,
}

impl TraceArgs {
    fn provenance(&self) -> Provenance {
        let Self { calibration, instrument, commit, .. } = self.clone();
        Provenance { calibration, instrument, commit }
    }

    fn since_ms(&self) -> Option<u64> {
        self.since.and_then(|since| since.duration_since(UNIX_EPOCH).ok()).map(millis)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    Text,
    Dot,
}

/// Prints the lineage of an event, or the results that a search finds.
///
/// # Errors
/// The event is no longer retained or cannot be read, or the cluster is unreachable.
pub async fn trace(args: TraceArgs) -> Result<(), Failure> {
    let Some(position) = &args.event else {
        return if args.operator.is_some() { operator::list(&args).await } else { provenance::list(&args).await };
    };
    let client = args.connect.client().await?;
    let mut tree = Tree::read(&client, position).await?;
    if !args.up {
        let mut control = args.connect.control().await?;
        tree.add_effects(&client, &mut control, args.limit.unwrap_or(LIMIT_DEFAULT) as usize, &warn).await?;
    }
    if !args.down {
        tree = tree.with_causes(&client).await;
    }
    tree.add_steps(&client).await;
    for note in tree.notes() {
        eprintln!("arqon: {note}");
    }
    match args.format {
        _ if args.json => output::json(&render::document(&tree)),
        Format::Text => render::text(&tree).iter().try_for_each(output::line),
        Format::Dot => render::dot(&tree).iter().try_for_each(output::line),
    }
}
