//! `arqon apply`: makes a tenant match files.

pub(super) mod dry_run;

use std::path::PathBuf;

use arqon_admin::apply::{Files, Plan, Request, Step, Verb};
use arqon_admin::circuit::Refire;
use serde_json::{Value, json};

use crate::connect::ConnectControl;
use crate::output::counted;
use crate::progress::warn;
use crate::safeguard::Safeguard;
use crate::{Failure, output};

/// Arguments of `arqon apply`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon apply -f production/bus --dry-run\n  arqon apply -f production/bus\n  \
    arqon apply -f production/bus --prune --yes\n\n\
    The files declare the topics, schedules, circuits, policies, bindings, quota and worker versions of\n\
    the token's tenant. Every change is checked before the first is made. `arqon export` writes such\n\
    files; see docs/operating/apply.md for their format.")]
pub struct ApplyArgs {
    /// Directory of YAML files, or one file, or - for standard input; repeatable
    #[arg(short = 'f', long = "file", value_name = "DIR", required = true)]
    paths: Vec<PathBuf>,
    /// Also delete the objects that are not in the files
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    safeguard: Safeguard,
    /// Let --prune delete all of the tenant's topics
    #[arg(long, requires = "prune")]
    force: bool,
    /// Let edges send past events to an exclusive queue, although their jobs may have fired
    #[arg(long)]
    refire: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Plans the changes, and makes them.
///
/// # Errors
/// A file is invalid, or a change is impossible, not permitted or not confirmed, in which case nothing is changed; or
/// the control plane is unreachable or rejects a request.
pub async fn apply(args: ApplyArgs) -> Result<(), Failure> {
    let is_dry_run = args.safeguard.dry_run;
    let files = Files::read(&args.paths)?;
    let request = Request { connector: &args.connect, files: &files, prune: args.prune, dry_run: dry_run::start };
    let mut plan = Plan::new(request).await?;
    if is_dry_run {
        let refusals = super::schema::dry_run::warnings(&args.connect, &plan).await;
        plan.warnings.extend(refusals);
    }
    if !args.json {
        // A closed pipe would otherwise count as success.
        print(&plan).map_err(|failure| if is_dry_run { failure } else { failure.followed_by(UNCHANGED) })?;
    }
    if plan.deletes_everything && !args.force {
        return Err(Failure::failed(format!(
            "--prune would empty tenant {:?}, because the files have none of its topics; check the directory and the \
             token, or add --force{UNCHANGED}",
            plan.tenant
        )));
    }
    let refire = Refire { is_allowed: args.refire || is_dry_run, progress: &warn };
    let edges: Vec<_> = plan.steps.iter().flat_map(Step::edge_changes).collect();
    let mut control = args.connect.control().await?;
    refire.check_changes(&mut control, &edges).await?;
    let mut risks = Vec::new();
    for step in &plan.steps {
        risks.extend(step.edge_risks(&mut control).await?);
    }
    super::circuit::confirm_risks(&risks, args.safeguard.yes || is_dry_run)?;
    if !is_dry_run {
        let question = question(&plan);
        match &question {
            Some(question) => args.safeguard.confirm(&plan.deletions, question)?,
            None => args.safeguard.check(&plan.deletions)?,
        }
        if (question.is_some() && !args.safeguard.yes) || args.safeguard.must_ask(&plan.deletions) {
            plan.check_current(request).await?;
        }
        for warning in plan.execute(request).await? {
            if !plan.warnings.contains(&warning) {
                if !args.json {
                    output::line(format_args!("warning: {warning}"))?;
                }
                plan.warnings.push(warning);
            }
        }
    }
    match plan.steps.len() {
        _ if args.json => output::json(&document(&plan, is_dry_run)),
        0 => Ok(()),
        _ if is_dry_run => output::line("nothing was changed"),
        count => output::line(format_args!("applied {}", counted(count, "change"))),
    }
}

/// What must be confirmed even if no events are deleted.
fn question(plan: &Plan) -> Option<String> {
    let mut sentences = Vec::new();
    if let count @ 1.. = count(plan, Verb::Delete) {
        let objects = counted(count, "object");
        sentences.push(format!("This deletes {objects} of tenant {:?}; topics lose their events.", plan.tenant));
    }
    if !plan.lowered.is_empty() {
        sentences.push(format!("This deletes replicas of {}.", plan.lowered.join(", ")));
    }
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

const UNCHANGED: &str = "; nothing was changed";

fn count(plan: &Plan, verb: Verb) -> usize {
    plan.steps.iter().filter(|step| step.verb == verb).count()
}

fn print(plan: &Plan) -> Result<(), Failure> {
    plan.steps.iter().flat_map(Step::lines).try_for_each(output::line)?;
    if !plan.unlisted.is_empty() {
        output::line("not in the files, and kept:")?;
        plan.unlisted.iter().try_for_each(|id| output::line(format_args!("  {id}")))?;
    }
    plan.warnings.iter().try_for_each(|warning| output::line(format_args!("warning: {warning}")))?;
    if !plan.deletions.is_empty() {
        output::line(format_args!("this {}", plan.deletions.summary()))?;
    }
    let target = format!("tenant {} on cluster {}", plan.tenant, plan.cluster);
    if plan.steps.is_empty() {
        return output::line(format_args!("{target}: no changes"));
    }
    let [created, changed, deleted] = [Verb::Create, Verb::Change, Verb::Delete].map(|verb| count(plan, verb));
    output::line(format_args!("{target}: {created} to create, {changed} to change, {deleted} to delete"))
}

fn document(plan: &Plan, is_dry_run: bool) -> Value {
    let unlisted = plan.unlisted.iter().map(|id| json!({ "kind": id.kind.word(), "name": id.name }));
    json!({
        "cluster": plan.cluster,
        "tenant": plan.tenant,
        "dry_run": is_dry_run,
        "changed": !is_dry_run && !plan.steps.is_empty(),
        "changes": plan.steps.iter().map(Step::document).collect::<Vec<_>>(),
        "not_in_files": unlisted.collect::<Vec<_>>(),
        "warnings": plan.warnings,
        "deletes": plan.deletions.document(),
    })
}
