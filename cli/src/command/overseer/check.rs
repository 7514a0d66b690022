//! `arqon overseer check`: evaluates a policy against the events in a file, without a cluster.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use arqon_overseer::{Evaluation, Policy, Settings, Verdict};
use serde_json::json;

use super::{InputKind, lines::lines, verdict_name};
use crate::command::consume::printable;
use crate::files::file_failed;
use crate::{Failure, output};

/// Arguments of `arqon overseer check`.
#[derive(Clone, Debug, clap::Args)]
pub struct CheckArgs {
    /// Bundle built by `opa build -t wasm`, the Wasm module from such a bundle, or a transform module
    #[arg(value_name = "POLICY")]
    policy: PathBuf,
    /// File with one event or payload per line, or - for standard input
    file: PathBuf,
    /// OPA rule to evaluate, e.g. rig/pulse/deny; required if the module has several
    #[arg(long, value_name = "NAME")]
    entrypoint: Option<String>,
    /// Input passed to the module
    #[arg(long, value_enum, default_value_t)]
    input: InputKind,
    /// Print one JSON document per event
    #[arg(long)]
    json: bool,
}

/// Prints a verdict for each event.
///
/// # Errors
/// The file cannot be read, or the module is unusable, which blocks every event. A failure of the policy engine
/// ends the command without a verdict.
pub fn check(args: &CheckArgs) -> Result<(), Failure> {
    let text = read(&args.file)?;
    let settings = Settings { entrypoint: args.entrypoint.clone(), input: args.input.into(), ..Settings::default() };
    let policy = fs::read(&args.policy).map_err(|error| error.to_string());
    let policy =
        match policy.map(|module| Policy::new(&module, &settings).and_then(|it| it.require_data().map(|()| it))) {
            Ok(Err(error)) if error.is_engine_failure() => return Err(Failure::failed(error)),
            loaded => loaded.and_then(|loaded| loaded.map_err(|unusable| unusable.to_string())),
        };
    let mut counts = [0_usize; 4];
    let mut payload_count = 0_usize;
    for line in lines(&text) {
        let parsed = line.read();
        payload_count += usize::from(!parsed.is_event);
        let evaluation = match &policy {
            Ok(policy) => policy
                .try_evaluate(&parsed.tenant, &parsed.event())
                .map_err(|error| Failure::failed(error).at(format_args!("line {}", line.number)))?,
            Err(reason) => Evaluation { verdict: Verdict::Block, reasons: vec![reason.clone()], fuel: 0 },
        };
        counts[verdict_index(&evaluation.verdict)] += 1;
        if args.json { print_document(line.number, &evaluation)? } else { print(line.number, &evaluation)? }
    }
    let [allowed, redacted, blocked, quarantined] = counts;
    let read = match (payload_count, counts.iter().sum::<usize>()) {
        (0, count) => format!("{count} events"),
        (payloads, count) if payloads == count => format!("{count} payloads"),
        (payloads, count) => format!("{} events and {payloads} payloads", count - payloads),
    };
    eprintln!("{read}: {allowed} allowed, {redacted} redacted, {blocked} blocked, {quarantined} quarantined");
    policy.map(drop).map_err(|reason| Failure::failed(reason).at(args.policy.display()))
}

fn read(file: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        io::stdin().lock().read_to_end(&mut bytes).map_err(|error| Failure::failed(error).at("standard input"))?;
    } else {
        bytes = fs::read(file).map_err(|error| file_failed(file, &error))?;
    }
    Ok(arqon_proto::decode_text(&bytes).map_err(|problem| Failure::failed(problem).at(file.display()))?.into_owned())
}

fn verdict_index(verdict: &Verdict) -> usize {
    match verdict {
        Verdict::Allow => 0,
        Verdict::Redact(_) => 1,
        Verdict::Block => 2,
        Verdict::Quarantine => 3,
    }
}

fn print_document(number: usize, evaluation: &Evaluation) -> Result<(), Failure> {
    let verdict = verdict_name(&evaluation.verdict);
    let mut document = json!({"line": number, "verdict": verdict, "reasons": evaluation.reasons});
    if let Verdict::Redact(payload) = &evaluation.verdict {
        let (name, text) = printable(payload);
        document[name] = json!(text);
    }
    output::json(&document)
}

fn print(number: usize, evaluation: &Evaluation) -> Result<(), Failure> {
    let mut details = evaluation.reasons.join("; ");
    if let Verdict::Redact(payload) = &evaluation.verdict {
        let between = if details.is_empty() { "" } else { "; " };
        details = format!("{details}{between}{}", printable(payload).1);
    }
    output::line(format!("{number}  {}  {details}", verdict_name(&evaluation.verdict)).trim_end())
}
