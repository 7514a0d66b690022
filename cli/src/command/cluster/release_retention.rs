//! `arqon cluster release-retention`.

use std::time::{Duration, UNIX_EPOCH};

use arqon_admin::{Deletions, format_time, millis};
use arqon_proto::{Need, wire};
use arqon_sdk::Client;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::{CommonArgs, print_change};
use crate::connect::Control;
use crate::safeguard::Safeguard;
use crate::{Failure, confirm};

const NOT_HELD: &str = "no restore holds retention";
/// Topics that are not read within this time are reported as unchecked.
const CHECK_TIMEOUT: Duration = Duration::from_secs(90);

/// Arguments of `arqon cluster release-retention`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReleaseArgs {
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    common: CommonArgs,
}

/// Releases the retention hold of a restore.
///
/// # Errors
/// The change is not confirmed, or the control plane is unreachable or rejects the request.
pub async fn release_retention(args: ReleaseArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let request = control.request(wire::ClusterStatusRequest {});
    let status = control.client().cluster_status(request).await?.into_inner();
    let mut expiry = Expiry::default();
    let mut summary = NOT_HELD.to_owned();
    let mut deletions = Some(Deletions::default());
    if let Some(hold) = status.restore_hold {
        deletions = Deletions::expired(&mut control, true).await.ok();
        expiry = Expiry::find(&mut control, &args.common.connect.connect.lazy_client()?).await?;
        summary = format!("The backup is from {}.\n{}", format_time(hold.backup_time_ms), expiry.summary());
        summary += &match &deletions {
            Some(deletions) => format!("\nIn all tenants, this {}.", deletions.summary()),
            None => "\nThe number of events that this deletes is unknown.".to_owned(),
        };
    }
    let is_held = status.restore_hold.is_some();
    let document = json!({
        "released": !args.safeguard.dry_run,
        "held": is_held,
        "expiring_topics": expiry.expiring,
        "unchecked_topics": expiry.unchecked,
        "other_tenants_shown": false,
        "deletes": deletions.as_ref().map(Deletions::document),
    });
    if args.safeguard.dry_run {
        return print_change(&args.common, Some(false), document, "", &format!("{summary}\ndry run"));
    }
    if !Need::Cluster.is_met_by(&arqon_admin::caller_session(&status)) {
        return Err(Failure::failed(format!("AUTHORIZATION_DENIED: {}", Need::Cluster.refusal(""))));
    }
    if is_held {
        if !args.safeguard.yes {
            confirm::confirm(&summary)?;
        }
        let request = control.request(wire::ReleaseRetentionRequest {});
        control.client().release_retention(request).await?;
    }
    let done = format!("{summary}\nthe restored topics expire by age again");
    print_change(&args.common, Some(is_held), document, &done, NOT_HELD)
}

/// The topics that a release affects, among those that the token can see.
#[derive(Default)]
struct Expiry {
    expiring: Vec<String>,
    unchecked: Vec<String>,
}

impl Expiry {
    async fn find(control: &mut Control, client: &Client) -> Result<Self, Failure> {
        let request = control.request(wire::ListTopicsRequest {});
        let topics = control.client().list_topics(request).await?.into_inner().topics;
        let mut expiry = Self::default();
        let deadline = Instant::now() + CHECK_TIMEOUT;
        for topic in topics.into_iter().filter(|topic| topic.retention_ms > 0) {
            let checked = timeout_at(deadline, has_expired_events(control, client, &topic)).await;
            match checked.ok().flatten() {
                Some(true) => expiry.expiring.push(topic.topic),
                Some(false) => {}
                None => expiry.unchecked.push(topic.topic),
            }
        }
        Ok(expiry)
    }

    fn summary(&self) -> String {
        let expiring = if self.expiring.is_empty() { "none found".to_owned() } else { self.expiring.join(", ") };
        let mut lines = vec![format!("Topics with events past their retention, which expire on release: {expiring}")];
        if !self.unchecked.is_empty() {
            lines.push(format!("Topics that could not be read, and may lose events: {}", self.unchecked.join(", ")));
        }
        lines.push(
            "The release also applies to other tenants and to topics hidden from this token, which this list omits."
                .into(),
        );
        lines.join("\n")
    }
}

/// Whether the restore holds events that are older than the topic's retention. `None` means unknown.
async fn has_expired_events(control: &mut Control, client: &Client, topic: &wire::TopicDescription) -> Option<bool> {
    let request = control.request(wire::DescribeTopic { topic: topic.topic.clone() });
    let leaders = control.client().describe_topic(request).await.ok()?.into_inner().leaders;
    let cutoff_ms = millis(UNIX_EPOCH.elapsed().ok()?).saturating_sub(topic.retention_ms);
    for leader in &leaders {
        if leader.holders.iter().any(|hold| hold.kind == "restore" && hold.records > 0) {
            let kept =
                client.list_offsets(&topic.topic, leader.partition, arqon_sdk::From::Time(cutoff_ms)).await.ok()?;
            if kept > leader.log_start {
                return Some(true);
            }
        }
    }
    (leaders.len() == topic.partitions.len()).then_some(false)
}
