//! `arqon quota`: sets and shows the limits of a tenant.

use arqon_proto::{QuotaKind, quantity::parse_size, wire};
use serde_json::{Map, Value, json};

use crate::connect::{ConnectControl, warn_if_stale};
use crate::{Failure, output};

/// Subcommands of `arqon quota`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum QuotaCommand {
    /// Change the limits of a tenant; those that are not given stay unchanged
    #[command(after_help = "Examples:\n  \
        arqon quota set --tenant acme --partitions 100 --stored-bytes 50GiB --publish-events 5000\n  \
        arqon quota set --tenant acme --publish-events none\n\n\
        Requires the admin:cluster permission. Limits apply to the whole cluster, and `none` removes one.\n\
        Setting a limit below the current use deletes nothing.")]
    Set(Box<SetArgs>),
    /// Show the limits of a tenant and what it uses
    #[command(after_help = "Example: arqon quota show --json")]
    Show(TenantArgs),
}

/// Arguments of `arqon quota show`.
#[derive(Clone, Debug, clap::Args)]
pub struct TenantArgs {
    /// The tenant [default: the token's]
    #[arg(long, value_name = "NAME", value_parser = parse_tenant)]
    tenant: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon quota set`.
#[derive(Clone, Debug, clap::Args)]
pub struct SetArgs {
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    target: TenantArgs,
}

#[derive(Clone, Debug, clap::Args)]
#[group(required = true)]
struct Limits {
    /// Partitions of all topics, including results and dead-letter topics
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    partitions: Option<Limit>,
    /// Size of all topics, counting one replica, such as 50GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, allow_negative_numbers = true)]
    stored_bytes: Option<Limit>,
    /// Events published per second
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    publish_events: Option<Limit>,
    /// Bytes published per second, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, allow_negative_numbers = true)]
    publish_bytes: Option<Limit>,
    /// Clients connected to nodes or Shields
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    connections: Option<Limit>,
    /// Jobs leased to workers at the same time
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    running_jobs: Option<Limit>,
    /// Circuits
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    circuits: Option<Limit>,
    /// Policies
    #[arg(long, value_name = "N", value_parser = parse_count, allow_negative_numbers = true)]
    policies: Option<Limit>,
}

/// The value of a flag; `None` removes the limit.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

fn parse_tenant(text: &str) -> Result<String, String> {
    arqon_proto::check_tenant("tenant", text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn parse_count(text: &str) -> Result<Limit, String> {
    let count = (text != "none").then(|| text.parse()).transpose();
    count.map(Limit).map_err(|_| "expected a whole number, or `none`".to_owned())
}

fn parse_bytes(text: &str) -> Result<Limit, String> {
    (text != "none").then(|| parse_size(text)).transpose().map(Limit).map_err(|problem| format!("{problem}, or `none`"))
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn quota(command: QuotaCommand) -> Result<(), Failure> {
    match command {
        QuotaCommand::Set(args) => {
            set(&args.limits, &args.target).await?;
            show(&args.target).await
        }
        QuotaCommand::Show(args) => show(&args).await,
    }
}

async fn set(limits: &Limits, target: &TenantArgs) -> Result<(), Failure> {
    let mut quota = wire::Quota { tenant: target.tenant.clone().unwrap_or_default(), ..Default::default() };
    let mut unset = Vec::new();
    for (kind, given) in [
        (QuotaKind::Partitions, limits.partitions),
        (QuotaKind::StoredBytes, limits.stored_bytes),
        (QuotaKind::PublishEvents, limits.publish_events),
        (QuotaKind::PublishBytes, limits.publish_bytes),
        (QuotaKind::Connections, limits.connections),
        (QuotaKind::RunningJobs, limits.running_jobs),
        (QuotaKind::Circuits, limits.circuits),
        (QuotaKind::Policies, limits.policies),
    ] {
        match given {
            Some(Limit(None)) => unset.push(kind.name().to_owned()),
            Some(Limit(limit)) => *kind.limit_mut(&mut quota) = limit,
            None => {}
        }
    }
    let mut control = target.connect.control().await?;
    let request = control.request(wire::SetQuotaRequest { quota: Some(quota), unset });
    let tenant = control.client().set_quota(request).await?.into_inner().tenant;
    let usage = fetch(&target.connect, wire::ListTenantsRequest { tenant: tenant.clone(), all: false }).await?.pop();
    if usage.is_some_and(|known| target.tenant.is_some() && known.usage.partitions + known.usage.connections == 0) {
        eprintln!("arqon: note: tenant {tenant} has no topics or clients yet; check its spelling");
    }
    Ok(())
}

async fn show(args: &TenantArgs) -> Result<(), Failure> {
    let request = wire::ListTenantsRequest { tenant: args.tenant.clone().unwrap_or_default(), all: false };
    let tenant = fetch(&args.connect, request).await?.pop().unwrap_or_default();
    if args.json {
        return output::json(&tenant.document());
    }
    let row = |kind: QuotaKind| {
        let used = kind.used(&tenant.usage);
        let limit = kind.limit(&tenant.quota);
        let note = if limit.is_some_and(|limit| used > limit) && !kind.is_rate() { "over the limit" } else { "" };
        let limit = limit.map_or_else(|| "unlimited".to_owned(), |limit| kind.show(limit));
        vec![kind.name().to_owned(), kind.show(used), limit, note.to_owned()]
    };
    output::line(format_args!("tenant {}", tenant.quota.tenant))?;
    output::table(&["QUOTA", "USED", "LIMIT", ""], &QuotaKind::ALL.map(row))
}

/// A tenant's limits and use.
#[derive(Default)]
pub(super) struct Tenant {
    pub(super) quota: wire::Quota,
    pub(super) usage: wire::TenantUsage,
    /// The nodes whose part of the use is missing.
    silent_nodes: Vec<u64>,
}

impl Tenant {
    pub(super) fn document(&self) -> Value {
        let entry = |kind: QuotaKind| {
            (kind.name().to_owned(), json!({ "used": kind.used(&self.usage), "limit": kind.limit(&self.quota) }))
        };
        let mut document = json!({ "tenant": self.quota.tenant, "quotas": Map::from_iter(QuotaKind::ALL.map(entry)) });
        if !self.silent_nodes.is_empty() {
            document["silent_nodes"] = json!(self.silent_nodes);
        }
        document
    }
}

/// Gets tenants from the cluster, and warns if the figures are incomplete.
pub(super) async fn fetch(connect: &ConnectControl, request: wire::ListTenantsRequest) -> Result<Vec<Tenant>, Failure> {
    let mut control = connect.control().await?;
    let request = control.request(request);
    let response = control.client().list_tenants(request).await?;
    warn_if_stale(&response);
    let wire::ListTenantsResponse { tenants, silent_nodes } = response.into_inner();
    for node in &silent_nodes {
        eprintln!("arqon: warning: node {node} did not report, so its part of the use is missing");
    }
    let tenant = |status: wire::TenantStatus| Tenant {
        quota: status.quota.unwrap_or_default(),
        usage: status.usage.unwrap_or_default(),
        silent_nodes: silent_nodes.clone(),
    };
    Ok(tenants.into_iter().map(tenant).collect())
}
