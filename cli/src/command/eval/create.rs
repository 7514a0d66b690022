//! `arqon eval save` and `arqon eval import`.

use std::path::{Path, PathBuf};

use arqon_replay::eval::{self, ImportOptions, SaveOptions, Saved};
use arqon_replay::parse_filter;
use arqon_replay::pipeline::Selection;

use crate::command::replay::parse_sample;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::{Point, parse_point};
use crate::{Failure, output};

/// Arguments of `arqon eval save`.
#[derive(Clone, Debug, clap::Args)]
pub struct SaveArgs {
    /// Directory to create
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Topic at which the pipeline starts, e.g. chunk.jobs [default: the circuit's only source]
    #[arg(long, value_name = "TOPIC", required_unless_present = "circuit")]
    source: Option<String>,
    /// Also follow the edges of this circuit
    #[arg(long, value_name = "NAME")]
    circuit: Option<String>,
    /// Start of the range: a timestamp, a duration ago (3d), or an offset [default: the oldest retained job]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    from: Option<Point>,
    /// End of the range, in the same formats as --from [default: now]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    to: Option<Point>,
    /// Save only jobs that match this expression, e.g. 'data.lang == "de"'
    #[arg(long, value_name = "EXPRESSION", value_parser = parse_filter)]
    filter: Option<String>,
    /// Save a deterministic sample of the jobs, e.g. 5%
    #[arg(long, value_name = "PERCENT", value_parser = parse_sample)]
    sample: Option<u32>,
    /// Draw another sample; the same seed selects the same jobs [default: 0]
    #[arg(long, value_name = "N", requires = "sample")]
    seed: Option<u64>,
    /// Stop after N jobs, split across the partitions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit_jobs: Option<u64>,
    /// Worker group whose results are saved, where several groups have results
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Queue, task or worker that `arqon eval run` must never run; repeatable
    #[arg(long, value_name = "TASK")]
    recorded: Vec<String>,
    /// CSV or JSON Lines file of expected values, with the column job_id or id
    #[arg(long, value_name = "FILE")]
    expected: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon eval import`.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// CSV or JSON Lines file with one job per row
    file: PathBuf,
    /// Directory to create
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Queue at which the pipeline starts, e.g. classify.jobs
    #[arg(long, value_name = "QUEUE")]
    source: String,
    /// Schema name of the jobs, if the workers require one
    #[arg(long, value_name = "NAME")]
    schema: Option<String>,
    /// Column that is one argument of the task, e.g. input=messages; repeatable. Columns that no flag names are then
    /// left out [default: all other columns]
    #[arg(long = "argument-column", value_name = "COLUMN[=ARGUMENT]")]
    argument_columns: Vec<String>,
    /// Column that has the whole expected result [default: expected]
    #[arg(long, value_name = "NAME", conflicts_with = "expected_columns")]
    result_column: Option<String>,
    /// Column that has one field of the expected result; repeatable
    #[arg(long = "expected-column", value_name = "NAME")]
    expected_columns: Vec<String>,
    /// Column that names the job in reports [default: id, if it exists]
    #[arg(long, value_name = "NAME")]
    id_column: Option<String>,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn save(args: SaveArgs) -> Result<(), Failure> {
    let SaveArgs { circuit, from, to, recorded, expected, .. } = args;
    let selection = Selection {
        source: args.source.unwrap_or_default(),
        filter: args.filter.unwrap_or_default(),
        sample: args.sample,
        seed: args.seed.unwrap_or(0),
        limit_jobs: args.limit_jobs,
        group: args.group,
        ..Selection::default()
    };
    let options = SaveOptions { selection, circuit, from, to, recorded, expected };
    crate::files::restrict_new_files();
    print(eval::save(&args.connect, &args.directory, options, &warn).await?, &args.directory, args.json)
}

pub(super) fn import(args: ImportArgs) -> Result<(), Failure> {
    let ImportArgs {
        file,
        directory,
        source,
        schema,
        argument_columns,
        result_column,
        expected_columns,
        id_column,
        json,
    } = args;
    let schema = schema.unwrap_or_default();
    let options = ImportOptions { source, schema, expected_columns, result_column, argument_columns, id_column };
    crate::files::restrict_new_files();
    print(eval::import(&file, &directory, &options, &warn)?, &directory, json)
}

fn print(saved: Saved, directory: &Path, json: bool) -> Result<(), Failure> {
    if json {
        return output::json(&serde_json::to_value(saved).map_err(Failure::failed)?);
    }
    let omitted = match saved.omitted {
        0 => String::new(),
        count => format!("; omitted {} with an incomplete history", output::counted(count, "job")),
    };
    output::line(format_args!(
        "saved {} to {} ({} with expected values, {}){omitted}",
        output::counted(saved.jobs, "job"),
        directory.display(),
        saved.labelled,
        output::counted(saved.artifacts, "artifact")
    ))
}
