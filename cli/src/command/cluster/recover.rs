//! `arqon cluster recover`: recovers from the permanent loss of a quorum, using the surviving nodes.

use std::path::PathBuf;

use arqon_spine::{Config, LostPartition, UnsafeRecovery};
use serde_json::{Value, json};

use crate::{Failure, confirm, output};

/// Arguments of `arqon cluster recover`.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoverArgs {
    /// Acknowledge that events may be lost (required)
    #[arg(long = "unsafe", required = true)]
    accepts_loss: bool,
    /// Configuration file of the surviving node, which must be stopped
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Id of the surviving node, if the file has none: a number, or a pod name such as arqon-0, which is node 1
    #[arg(long, value_name = "ID", env = "ARQON_NODE", value_parser = crate::command::node::id::parse)]
    node: Option<u64>,
    /// Comma-separated IDs of the permanently lost nodes
    #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
    lost: Vec<u64>,
    /// If several nodes survive, the one whose metadata is kept; use the same value on all of them [default: this node]
    #[arg(long, value_name = "NODE")]
    keep: Option<u64>,
    /// Confirm with the cluster name and skip the prompt
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Shows what would be lost and, once that is confirmed, reconfigures this node without the lost ones.
///
/// # Errors
/// The configuration or an argument is invalid, the node is running, the user did not confirm, or the disk failed.
pub async fn recover(args: RecoverArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let path = args.config.display();
    let config = Config::load_as(&args.config, args.node).map_err(|error| Failure::failed(error).at(path))?;
    let recovery = UnsafeRecovery::plan(&config, args.lost.iter().copied().collect(), args.keep);
    let recovery = recovery.map_err(Failure::failed)?;
    if !args.json {
        show(&recovery, &args.lost)?;
    }
    if let Some(archive) = config.archive.as_ref().filter(|_| recovery.partitions().iter().any(|lost| lost.is_empty)) {
        eprintln!(
            "arqon: warning: partitions without a surviving replica start empty, and their history is then deleted from \
             the archive; to keep it, use `arqon cluster restore --from {}` instead",
            archive.url
        );
    }
    let document = document(&recovery, &args.lost);
    let given = match args.confirm {
        Some(given) => given,
        None => {
            let prompt = "Type the name of the cluster to continue without the lost nodes";
            confirm::ask(prompt, &format!("--confirm {}", config.cluster))?
        }
    };
    if given != config.cluster {
        return Err(Failure::failed(format!(
            "not confirmed: {given:?} is not the name of the cluster; nothing was changed"
        )));
    }
    let is_keeper = recovery.is_keeper();
    recovery.execute().await.map_err(Failure::failed)?;
    if args.json {
        return output::json(&document);
    }
    output::line(if is_keeper {
        "recovery complete. Start this node. Wipe the data directories of the lost nodes before they return, and \
         add them with `arqon cluster add-node`"
    } else {
        "recovery complete. Start this node once the node that keeps the metadata is running"
    })
}

fn show(recovery: &UnsafeRecovery, lost: &[u64]) -> Result<(), Failure> {
    let nodes = lost.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    output::line(format_args!(
        "Without nodes {nodes}, {} partitions have lost their quorum. Metadata changes and events that only those \
         nodes had are lost:",
        recovery.partitions().len()
    ))?;
    let rows: Vec<Vec<String>> = recovery
        .partitions()
        .iter()
        .map(|lost| {
            let [kept, risk] = loss_columns(lost);
            vec![format!("{}/{}/{}", lost.tenant, lost.topic, lost.partition), lost.keeper.to_string(), kept, risk]
        })
        .collect();
    output::table(&["PARTITION", "NODE", "KEPT", "MAY BE LOST"], &rows)
}

fn loss_columns(lost: &LostPartition) -> [String; 2] {
    match lost.kept {
        _ if lost.is_empty => ["nothing".to_owned(), "everything".to_owned()],
        None => ["see that node".to_owned(), "see that node".to_owned()],
        Some(kept) => {
            let uncertain = if kept.certain < kept.end {
                format!(" ({} to {} may never have been acknowledged)", kept.certain, kept.end.0 - 1)
            } else {
                String::new()
            };
            let damaged = if kept.end < kept.log_end {
                format!(
                    " ({} is corrupt; `arqon log dump` shows the later events, up to {})",
                    kept.end,
                    kept.log_end.0 - 1
                )
            } else {
                String::new()
            };
            [format!("{} to {}{uncertain}", kept.start, kept.end), format!("from offset {}{damaged}", kept.end)]
        }
    }
}

fn document(recovery: &UnsafeRecovery, lost: &[u64]) -> Value {
    let partition = |lost: &LostPartition| {
        json!({
            "tenant": lost.tenant,
            "topic": lost.topic,
            "partition": lost.partition,
            "node": lost.keeper.0,
            "empty": lost.is_empty,
            "log_start": lost.kept.map(|kept| kept.start.0),
            "certain_to": lost.kept.map(|kept| kept.certain.0),
            "lost_from": lost.kept.map(|kept| kept.end.0),
            "log_end": lost.kept.map(|kept| kept.log_end.0),
        })
    };
    json!({
        "lost_nodes": lost,
        "keeps_metadata": recovery.is_keeper(),
        "partitions": recovery.partitions().iter().map(partition).collect::<Vec<_>>(),
    })
}
