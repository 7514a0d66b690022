//! `arqon token revoke`, `revoked` and `restore`: manage the revocation of tokens before they expire.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::connect::ConnectControl;
use crate::time::{format_time, parse_past_time, parse_time};
use crate::{Failure, output};

/// Subcommands of `arqon token`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Revoke tokens and close the connections that use them
    #[command(after_help = "Examples:\n  arqon token revoke --id 0193f1c2-8d4e-7a31-9f06-5b1f0c7f2a11\n  \
        arqon token revoke --subject ada --before '2 hours ago'\n\n\
        A token's ID is its jti claim, which `arqon token --json` prints. Tenant administrators (--role\n\
        admin) can revoke their own tenant's tokens. The admin:cluster permission allows revoking tokens of\n\
        any tenant.\n\n\
        Exits with 0 only if every node has confirmed the revocation.")]
    Revoke(RevokeArgs),
    /// List revoked tokens that have not expired
    #[command(after_help = "Example: arqon token revoked")]
    Revoked(ListArgs),
    /// Undo a revocation
    #[command(after_help = "Example: arqon token restore --subject ada")]
    Restore(RestoreArgs),
}

/// The flags that select tokens.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Selector {
    /// The token with this ID
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// All tokens issued to NAME: the subject, or the user name, email address or oid in an identity provider's tokens
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
}

impl Selector {
    fn description(&self) -> String {
        match (&self.id, &self.subject) {
            (Some(id), _) => format!("the token {id}"),
            (None, subject) => format!("the tokens of {}", subject.as_deref().unwrap_or_default()),
        }
    }
}

/// The tenant, connection and output flags of these subcommands.
#[derive(Clone, Debug, clap::Args)]
pub struct CommonArgs {
    /// Tenant of the tokens [default: the tenant of the caller's token]
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon token revoke`.
#[derive(Clone, Debug, clap::Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    selector: Selector,
    /// With --subject: revoke only tokens issued up to this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, conflicts_with = "id")]
    before: Option<SystemTime>,
    /// When the last of the tokens expires; the revocation is kept until then [default: indefinitely; a full list may
    /// drop it after 366 days]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    expires: Option<SystemTime>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `arqon token revoked`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `arqon token restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    selector: Selector,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Revoke(args) => revoke(args).await,
        TokenCommand::Revoked(args) => list(args.common).await,
        TokenCommand::Restore(args) => restore(args).await,
    }
}

async fn revoke(args: RevokeArgs) -> Result<(), Failure> {
    let seconds = |time: Option<SystemTime>| {
        time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_secs())
    };
    let mut control = args.common.connect.control().await?;
    let request = control.request(wire::RevokeTokensRequest {
        tenant: args.common.tenant.unwrap_or_default(),
        id: args.selector.id.clone().unwrap_or_default(),
        subject: args.selector.subject.clone().unwrap_or_default(),
        before: seconds(args.before),
        until: seconds(args.expires),
    });
    let response = control.client().revoke_tokens(request).await?;
    let warning = arqon_admin::warning_of(&response);
    let unconfirmed_nodes = arqon_admin::unconfirmed_nodes(&response);
    let revocation = response.into_inner().revocation.unwrap_or_default();
    let description = args.selector.description();
    warning
        .iter()
        .for_each(|warning| eprintln!("arqon: warning: revoking {description} may have no effect: {warning}"));
    if args.common.json {
        let mut document = document(&revocation);
        document["warning"] = warning.into();
        document["unconfirmed_nodes"] = unconfirmed_nodes.clone().into();
        output::json(&document)?;
        return check_confirmed(&unconfirmed_nodes);
    }
    check_confirmed(&unconfirmed_nodes)?;
    let issued = match args.selector.subject {
        Some(_) => format!(" issued up to {}", format_time(revocation.before * 1_000)),
        None => String::new(),
    };
    output::line(format_args!("revoked {description}{issued}, in tenant {}", revocation.tenant))
}

/// A node that is cut off from the others still serves reads, and cannot be told from one that is down.
fn check_confirmed(unconfirmed_nodes: &[u64]) -> Result<(), Failure> {
    if unconfirmed_nodes.is_empty() {
        return Ok(());
    }
    let nodes: Vec<_> = unconfirmed_nodes.iter().map(|node| format!("node {node}")).collect();
    Err(Failure::failed(format!(
        "the revocation is stored, but {} may accept the token until in contact with the other nodes; keep clients away \
         from there, or restore the contact and repeat the command",
        nodes.join(" and ")
    )))
}

async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let description = args.selector.description();
    let request = control.request(wire::RestoreTokensRequest {
        tenant: args.common.tenant.unwrap_or_default(),
        id: args.selector.id.clone().unwrap_or_default(),
        subject: args.selector.subject.clone().unwrap_or_default(),
    });
    control.client().restore_tokens(request).await?;
    if args.common.json {
        return output::json(&json!({ "restored": true, "id": args.selector.id, "subject": args.selector.subject }));
    }
    output::line(format_args!("restored {description}"))
}

async fn list(common: CommonArgs) -> Result<(), Failure> {
    let mut control = common.connect.control().await?;
    let request = control.request(wire::ListRevocationsRequest { tenant: common.tenant.unwrap_or_default() });
    let response = control.client().list_revocations(request).await?;
    crate::connect::warn_if_stale(&response);
    let revocations = response.into_inner().revocations;
    if common.json {
        return output::json(&Value::from(revocations.iter().map(document).collect::<Vec<_>>()));
    }
    let row = |revocation: &wire::Revocation| {
        let is_one = !revocation.id.is_empty();
        vec![
            revocation.id.clone(),
            revocation.subject.clone(),
            if is_one { String::new() } else { format_time(revocation.before * 1_000) },
            if revocation.open_ended { "no end".to_owned() } else { format_time(revocation.until * 1_000) },
            revocation.revoked_by.clone(),
        ]
    };
    let rows: Vec<_> = revocations.iter().map(row).collect();
    output::table(&["ID", "SUBJECT", "ISSUED UP TO", "KEPT UNTIL", "BY"], &rows)
}

fn document(revocation: &wire::Revocation) -> Value {
    let named = |text: &str| if text.is_empty() { Value::Null } else { text.into() };
    json!({
        "tenant": revocation.tenant,
        "id": named(&revocation.id),
        "subject": named(&revocation.subject),
        "before": if revocation.id.is_empty() { revocation.before.into() } else { Value::Null },
        "until": revocation.until,
        "open_ended": revocation.open_ended,
        "revoked_by": revocation.revoked_by,
        "time_ms": revocation.time_ms,
    })
}
