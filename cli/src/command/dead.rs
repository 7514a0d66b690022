//! `arqon dead`: manages dead-lettered jobs. A dead letter is *open* until it is retried or dropped.

mod entry;
mod handle;
mod list;
mod show;

use arqon_expressions::{Expression, ResultType};
use arqon_sdk::{Client, DeadLetters, wire};

use self::entry::DeadLetterEvent;
use self::handle::{HandleArgs, RetryArgs};
use self::list::ListArgs;
use self::show::ShowArgs;
use crate::Failure;

/// Subcommands of `arqon dead`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum DeadCommand {
    /// List the open dead letters of a jobs topic, oldest first in each partition
    #[command(after_help = "Examples:\n  arqon dead list demo.jobs\n  \
        arqon dead list demo.jobs --where 'event.headers[\"arqonbus-dead-reason\"].contains(\"timed out\")' --json\n\n\
        The arqonbus-dead-reason header says why a job was dead-lettered.")]
    List(ListArgs),
    /// Show one dead letter, with its payload and why each attempt failed
    #[command(after_help = "Example: arqon dead show demo.jobs 0/17")]
    Show(ShowArgs),
    /// Resubmit dead letters as new jobs
    #[command(
        after_help = "Examples:\n  arqon dead retry demo.jobs\n  arqon dead retry demo.jobs --where 'data.price < 100' --limit 10 --yes\n\n\
        Each dead letter becomes exactly one new job with its attempt count reset, even if the command is\n\
        run repeatedly. Asks for confirmation when run in a terminal."
    )]
    Retry(RetryArgs),
    /// Discard dead letters permanently; their events remain until the topic's retention removes them
    #[command(
        after_help = "Examples:\n  arqon dead drop demo.jobs\n  arqon dead drop demo.jobs --where 'event.key == \"test\"' --yes\n\n\
        Asks for confirmation when run in a terminal."
    )]
    Drop(HandleArgs),
}

/// The flags that select dead letters.
#[derive(Clone, Debug, clap::Args)]
struct Selection {
    /// Select only dead letters that match this CEL expression (see docs/guides/circuits.md)
    #[arg(long = "where", value_name = "EXPRESSION", value_parser = parse_expression)]
    condition: Option<Expression>,
    /// Select at most the first N dead letters
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

fn parse_expression(text: &str) -> Result<Expression, String> {
    Expression::compile(text, ResultType::Bool).map_err(|error| error.to_string())
}

/// Runs the subcommand.
///
/// # Errors
/// The topic has no dead letters, or the cluster is unreachable or rejects the request.
pub async fn dead(command: DeadCommand) -> Result<(), Failure> {
    match command {
        DeadCommand::List(args) => list::list(args).await,
        DeadCommand::Show(args) => show::show(args).await,
        DeadCommand::Retry(args) => handle::handle(args.handle, true, args.refire).await,
        DeadCommand::Drop(args) => handle::handle(args, false, false).await,
    }
}

impl Selection {
    /// A suffix for messages that report a number of dead letters.
    fn suffix(&self) -> &'static str {
        if self.condition.is_some() { " that match --where" } else { "" }
    }

    fn matches(&self, dead_letter: &DeadLetterEvent) -> Result<bool, arqon_expressions::EvalError> {
        let Some(condition) = &self.condition else { return Ok(true) };
        condition.run(&arqon_admin::expression_input(&dead_letter.0))?.to_bool()
    }

    /// Calls `visit` for each selected dead letter. Reports on standard error how many the expression failed on.
    async fn read(
        &self,
        client: &Client,
        listed: wire::ListDeadLettersResponse,
        needs_payloads: bool,
        mut visit: impl FnMut(DeadLetterEvent) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut letters = DeadLetters::new(client.clone(), listed).with_payload_references();
        let mut remaining = self.limit.unwrap_or(u64::MAX);
        let mut failed_count = 0;
        let mut first = None;
        while remaining > 0
            && let Some(mut dead_letter) = letters.next().await?.map(DeadLetterEvent)
        {
            let mut is_selected = self.matches(&dead_letter);
            if is_selected.as_ref().map_or(true, |is_selected| *is_selected && needs_payloads) {
                dead_letter.load_payload(client).await;
                is_selected = is_selected.or_else(|_| self.matches(&dead_letter));
            }
            match is_selected {
                Ok(true) => {
                    visit(dead_letter)?;
                    remaining -= 1;
                }
                Ok(false) => {}
                Err(failed) => {
                    failed_count += 1;
                    first.get_or_insert_with(|| format!("{}: {failed}", dead_letter.position()));
                }
            }
        }
        if let Some(first) = first {
            eprintln!("arqon: skipped {failed_count} dead letters on which --where failed; the first is {first}");
        }
        Ok(())
    }
}
