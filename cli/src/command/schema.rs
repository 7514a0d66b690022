//! `arqon schema`: the JSON Schemas of a topic.

pub(super) mod dry_run;

use std::path::PathBuf;

use arqon_admin::schemas;
use arqon_proto::wire;
use serde_json::json;

use crate::connect::{Connect, ConnectControl};
use crate::{Failure, change, output};

/// Subcommands of `arqon schema`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum SchemaCommand {
    /// Add a named JSON Schema to a topic, which then refuses events that fit none of its schemas
    #[command(after_help = "Example: arqon schema add embed.jobs acme.embed.job.v1 job.schema.json --dry-run\n\n\
        An event is checked against the schema that it names, or else against the topic's first. A name keeps its\n\
        definition permanently, so give each new version a new name.")]
    Add(AddArgs),
    /// Remove a schema from a topic; without any, the topic accepts all events
    #[command(after_help = "Example: arqon schema remove embed.jobs acme.embed.job.v1")]
    Remove(ChangeArgs),
    /// List the schemas of a topic, or print one
    #[command(
        after_help = "Examples:\n  arqon schema show embed.jobs\n  arqon schema show embed.jobs acme.embed.job.v1"
    )]
    Show(ShowArgs),
}

/// Arguments of `arqon schema remove`.
#[derive(Clone, Debug, clap::Args)]
pub struct ChangeArgs {
    /// Topic of jobs, results or events
    topic: String,
    /// Schema name with a version, e.g. acme.embed.job.v1
    name: String,
    /// Change nothing, and report the retained events that would be refused; the exit code is 1 if there are any
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon schema add`.
#[derive(Clone, Debug, clap::Args)]
pub struct AddArgs {
    #[command(flatten)]
    target: ChangeArgs,
    /// JSON Schema file, or - for standard input
    file: PathBuf,
}

/// Arguments of `arqon schema show`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShowArgs {
    /// Topic name
    topic: String,
    /// Print the definition of this schema
    name: Option<String>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
///
/// # Errors
/// The schema is invalid, a dry run finds events that do not fit, or the cluster is unreachable or rejects the request.
pub async fn schema(command: SchemaCommand) -> Result<(), Failure> {
    match command {
        SchemaCommand::Add(AddArgs { target, file }) => {
            let schema = crate::files::read_input(&file, |file| {
                let mut schema = schemas::read(&target.name, file)?;
                arqon_spine::prepare_schema(&mut schema).map(|()| schema)
            })?;
            if schema.definition.contains(r#""format":""#) {
                eprintln!("arqon: warning: `format` is an annotation, and is not checked; use `pattern`");
            }
            if schema.definition.contains(r#""nullable":true"#) {
                eprintln!("arqon: warning: OpenAPI's `nullable` is ignored; to allow null, add \"null\" to `type`");
            }
            apply(&target, wire::SchemasChange { add: vec![schema], ..Default::default() }).await
        }
        SchemaCommand::Remove(target) => {
            apply(&target, wire::SchemasChange { remove: vec![target.name.clone()], ..Default::default() }).await
        }
        SchemaCommand::Show(args) => show(args).await,
    }
}

async fn apply(args: &ChangeArgs, change: wire::SchemasChange) -> Result<(), Failure> {
    let client = arqon_admin::Connector::client(&args.connect).await?;
    let before = client.describe_topic(&args.topic).await?;
    if args.dry_run {
        let mut after = before.schemas.clone();
        after.retain(|known| !change.remove.contains(&known.name));
        let in_use = schemas::in_use(&mut *args.connect.control().await?).await?;
        if change.add.iter().any(|new| in_use.iter().any(|known| known.name == new.name && known != new)) {
            let problem =
                format!("schema {} exists with another definition; give the new version a new name", args.name);
            return Err(Failure::failed(problem));
        }
        after.extend(change.add);
        return dry_run::Report::scan(&client, &before, after).await?.print(args.json);
    }
    let response = schemas::change(&mut *args.connect.control().await?, &args.topic, change).await?;
    let after = &response.get_ref().schemas;
    let is_changed = *after != before.schemas;
    if let (Some(old), Some(new)) = (before.schemas.first(), after.first())
        && old != new
    {
        eprintln!("arqon: warning: events and waiting jobs that name no schema now count as {}", new.name);
    }
    if args.json {
        let unconfirmed = arqon_admin::unconfirmed_nodes(&response);
        let document =
            json!({ "topic": args.topic, "schemas": schemas::names(after), "unconfirmed_nodes": unconfirmed });
        return change::json(document, Some(is_changed));
    }
    let summary = summary(&args.topic, after);
    if is_changed { output::line(summary) } else { change::unchanged(summary) }
}

fn summary(topic: &str, list: &[wire::Schema]) -> String {
    match &schemas::names(list)[..] {
        [] => format!("{topic} has no schemas, and accepts all events"),
        [only] => format!("{topic} accepts {only}"),
        [first, others @ ..] => format!("{topic} accepts {first} (the default), {}", others.join(", ")),
    }
}

async fn show(args: ShowArgs) -> Result<(), Failure> {
    let list = args.connect.client().await?.describe_topic(&args.topic).await?.schemas;
    let Some(name) = args.name else {
        let documents = list.iter().map(|it| json!({ "name": it.name, "definition": schemas::definition(it) }));
        return match args.json {
            true => output::json(&json!({ "topic": args.topic, "schemas": Vec::from_iter(documents) })),
            false => output::line(summary(&args.topic, &list)),
        };
    };
    match list.iter().find(|schema| schema.name == name).map(schemas::definition) {
        Some(definition) if args.json => output::json(&definition),
        Some(definition) => output::line(format_args!("{definition:#}")),
        None => Err(Failure::failed(format!("no schema {name}: {}", summary(&args.topic, &list)))),
    }
}
