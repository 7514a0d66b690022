//! `arqon job answer`.

use std::io::Read;
use std::path::PathBuf;

use arqon_proto::{decode_text, limits::PAYLOAD_SIZE_MAX};
use serde_json::json;

use super::{JobArgs, escaped, position};
use crate::connect::Connect;
use crate::{Failure, files, output};

/// Arguments of `arqon job answer`.
#[derive(Clone, Debug, clap::Args)]
pub struct AnswerArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The answer, as JSON
    #[arg(required_unless_present = "file", allow_negative_numbers = true)]
    answer: Option<String>,
    /// Read the answer from this file; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "answer")]
    file: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Stores the result of a question.
///
/// # Errors
/// The answer does not fit, the question has ended, or the cluster is unreachable or rejects the request.
pub async fn answer(args: AnswerArgs) -> Result<(), Failure> {
    let answer = match &args.file {
        Some(file) => files::read_input(file, read)?,
        None => args.answer.unwrap_or_default(),
    };
    if let Err(error) = serde_json::from_str::<serde_json::Value>(&answer) {
        return Err(Failure::usage(format!("the answer is not JSON: {error}; a string needs quotes, as in '\"yes\"'")));
    }
    let (_, job) = args.job.open(&args.connect).await?;
    let subject = job.answer(answer.trim().to_owned()).await?;
    let position = position(&job);
    match args.json {
        true => output::json(&json!({ "job": position.to_string(), "answered_by": subject })),
        false => output::line(format_args!("answered {position} as {}", escaped(&subject))),
    }
}

fn read(file: Box<dyn Read>) -> Result<String, String> {
    let mut bytes = Vec::new();
    file.take(PAYLOAD_SIZE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() > PAYLOAD_SIZE_MAX {
        return Err(format!("the answer exceeds the limit of {PAYLOAD_SIZE_MAX} bytes"));
    }
    Ok(decode_text(&bytes)?.to_string())
}
