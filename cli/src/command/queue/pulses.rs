//! Open pulses: how commands show them, and `arqon queue acknowledge`.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::{Failure, change, output};

/// Arguments of `arqon queue acknowledge`.
#[derive(Clone, Debug, clap::Args)]
pub struct AcknowledgeArgs {
    /// Name of the exclusive jobs topic
    topic: String,
    /// How you know that the hardware is off; stored in the audit log
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    reason: String,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Closes the pulses that are open now.
///
/// # Errors
/// The only pulse is still in progress, another was opened in the meantime, or the cluster rejects the request.
pub async fn acknowledge(args: AcknowledgeArgs) -> Result<(), Failure> {
    let client = args.connect.client().await?;
    let topic = &args.topic;
    let before = client.budget(topic, None).await?;
    if let Some(holder) = before.holder.filter(|holder| holder.firing && before.open.is_empty()) {
        return Err(Failure::failed(format!(
            "the pulse of job 0/{} on {} is still in progress; if that gateway is gone, run this again once its lease of {} s has ended",
            holder.offset,
            holder.worker,
            holder.lease_ms.div_ceil(1_000)
        )));
    }
    let after = client.acknowledge_pulses(topic, before.last_open_id, &args.reason).await?;
    if args.json {
        let closed: Vec<_> = before.open.iter().map(document).collect();
        change::json(json!({ "topic": topic, "acknowledged": closed }), Some(!closed.is_empty()))?;
    } else if before.open.is_empty() {
        change::unchanged(format_args!("{topic} has no open pulse"))?;
    } else {
        before.open.iter().try_for_each(|pulse| output::line(format_args!("acknowledged: {}", text(pulse))))?;
    }
    after
        .open
        .first()
        .map_or(Ok(()), |pulse| Err(Failure::failed(format!("another pulse is open now: {}", text(pulse)))))
}

pub(in crate::command) fn text(pulse: &wire::OpenPulse) -> String {
    let job = pulse.holder.as_ref().map(|holder| format!("job 0/{} on {}: ", holder.offset, holder.worker));
    let merged = (pulse.merged > 0).then(|| format!(" (and {})", output::counted(pulse.merged, "later pulse")));
    format!("{}{}{}", job.unwrap_or_default(), pulse.reason, merged.unwrap_or_default()).replace(char::is_control, " ")
}

pub(in crate::command) fn document(pulse: &wire::OpenPulse) -> Value {
    let holder = pulse.holder.as_ref();
    json!({
        "worker": holder.map(|holder| &holder.worker),
        "group": holder.map(|holder| &holder.group),
        "offset": holder.map(|holder| holder.offset),
        "reason": pulse.reason,
        "in_progress": pulse.id == 0,
        "time_ms": (pulse.id != 0).then_some(pulse.time_ms),
        "count": 1 + pulse.merged,
    })
}

/// One line for each open pulse of a rig, and one for a failed hook.
pub(in crate::command) fn rig_lines(rig: &wire::RigState) -> impl Iterator<Item = String> {
    let error = rig.silence_error.replace(char::is_control, " ");
    let open = rig.open.iter().map(|pulse| format!("open pulse, the hardware may be on: {}", text(pulse)));
    open.chain((!error.is_empty()).then(|| format!("no job starts, because the silence hook failed: {error}")))
}

/// Everything about a rig but its budget.
pub(in crate::command) fn rig_document(rig: &wire::RigState) -> Value {
    let (job, claim): (Vec<_>, Vec<_>) = rig.holder.iter().partition(|holder| holder.claim == 0);
    let holder = job
        .first()
        .map(|it| json!({ "worker": it.worker, "group": it.group, "offset": it.offset, "firing": it.firing }));
    json!({
        "unreported_pulses": rig.unreported,
        "holder": holder,
        "silencing": claim.first().map(|holder| &holder.worker),
        "open_pulses": rig.open.iter().map(document).collect::<Vec<_>>(),
        "silence_error": Some(&rig.silence_error).filter(|error| !error.is_empty()),
    })
}
