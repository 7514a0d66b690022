//! `arqon cluster init`: writes the certificates, secrets and configurations of a cluster.
//!
//! ```text
//!   OUT/cluster.toml                  the hosts, for --from
//!       ca.pem  ca.key.pem            the certificate authority
//!       token.pub.pem  token.pem      the key that signs access tokens
//!       cluster.secret  metrics.token
//!       admin.token  client.env       for the administrator's shell
//!       hosts/HOST/                   becomes /etc/arqonbus on that host
//!           node.toml  shield.toml  ca.pem  token.pub.pem  metrics.token
//!           node/    certificate.pem  key.pem  cluster.secret
//!           shield/  certificate.pem  key.pem  token
//! ```
//!
//! Everything on a host that expires is in `node/` and `shield/`, so a renewal leaves edited configurations alone.

mod authority;
mod ca;
mod configs;
mod earlier;
mod inventory;
mod tree;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_proto::check_tenant;
use serde_json::json;

use self::authority::{Authority, Usage};
use self::ca::{Stage, Validity};
use self::earlier::Earlier;
use self::inventory::{Address, Host, Inventory};
use self::tree::Tree;
use crate::files::file_failed;
use crate::local_cluster::ports::{CONTROL_STEP, PEER_STEP};
use crate::time::{format_time, parse_duration, unix_seconds};
use crate::{Failure, output};

/// The only directory that the packaged service may write to.
const DATA_DEFAULT: &str = "/var/lib/arqonbus";

/// Arguments of `arqon cluster init`.
#[derive(Clone, Debug, clap::Args)]
pub struct InitArgs {
    /// DNS name or IP address at which clients and other nodes reach a node; repeatable
    ///
    /// PORT is the client port [default: 7700]. Replication uses PORT+1, the control plane PORT+5, the Shield PORT+10,
    /// and health checks and metrics PORT+20 (node) and PORT+21 (Shield).
    #[arg(long = "host", value_name = "HOST[:PORT]", required_unless_present = "from")]
    hosts: Vec<Address>,
    /// Availability zone or rack of each --host, in the same order; repeatable
    #[arg(long = "zone", value_name = "ZONE", requires = "hosts", value_parser = inventory::parse_zone)]
    zones: Vec<String>,
    /// Directory to write; must be new or empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Start from the output of an earlier run in DIR, and keep its hosts, edited configurations, CA, keys and secrets.
    /// This renews the certificates and tokens, and adds each --host with the settings of the others
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Node whose settings each --host gets [default: the first, if all agree on the safety settings]
    #[arg(long, value_name = "NODE", requires = "from")]
    like: Option<u32>,
    /// Replace the CA without downtime, in three stages; install each one everywhere before you run the next
    #[arg(long, value_name = "STAGE", requires = "from", conflicts_with_all = ["hosts", "kafka"])]
    new_ca: Option<Stage>,
    /// Name of the cluster
    #[arg(long, default_value = "arqonbus", conflicts_with = "from")]
    name: String,
    /// Data directory of each --host; nodes that share a machine get DIR/node-N [default: with --from, that of the
    /// other hosts; otherwise /var/lib/arqonbus]
    #[arg(long, value_name = "DIR", requires = "hosts")]
    data: Option<PathBuf>,
    /// Address that each --host listens on [default: 0.0.0.0, :: for an IPv6 address, or its loopback address]
    #[arg(long, value_name = "IP", requires = "hosts")]
    listen: Option<IpAddr>,
    /// Another name for the certificates of all Shields, such as a load balancer's; repeatable
    #[arg(long = "shield-name", value_name = "NAME", value_parser = inventory::parse_name)]
    shield_names: Vec<String>,
    /// Give every node a listener for Kafka clients, on port 9092, or on PORT+2 if PORT is not 7700
    #[arg(long)]
    kafka: bool,
    /// Lifetime of the hosts' certificates and of the tokens; the CA lasts ten years
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse_duration)]
    ttl: Duration,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Writes the directory.
///
/// # Errors
/// The hosts conflict, `--from` is incomplete, or `--out` is not empty or cannot be written. Nothing is left behind.
pub fn init(args: &InitArgs) -> Result<(), Failure> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| file_failed(path, &error));
    let now = unix_seconds();
    let (mut inventory, authority, earlier) = match &args.from {
        Some(from) => {
            let mut inventory = Inventory::load(from)?;
            let earlier = Earlier::load(&absolute(from)?, &mut inventory.hosts, args.like)?;
            let mut authority = Authority::load(from, &inventory.name, earlier.audience())?;
            if let Some(stage) = args.new_ca {
                authority.ca.advance(stage, now)?;
            }
            (inventory, authority, earlier)
        }
        None => {
            check_tenant("--name", &args.name).map_err(Failure::usage)?;
            (Inventory::new(&args.name), Authority::generate(&args.name, now)?, Earlier::default())
        }
    };
    let known_count = inventory.hosts.len();
    let data = match &args.data {
        Some(data) => absolute(data)?,
        None => earlier.data(&inventory.hosts).unwrap_or(DATA_DEFAULT).into(),
    };
    inventory.add(&args.hosts, &args.zones, &data, args.listen)?;
    inventory.shield_names.extend(args.shield_names.iter().cloned());
    let validity = authority.validity(now, args.ttl)?;

    let out = absolute(&args.out)?;
    let mut tree = Tree::default();
    tree.public(inventory::FILE, inventory.to_toml()?);
    authority.save(&mut tree);
    let admin_token = authority.token("admin", "admin", "admin:cluster", &validity)?;
    earlier.check_token(&admin_token, now)?;
    tree.private("admin.token", admin_token);
    tree.public("client.env", configs::client_environment(&inventory, &out));
    let shield_names: Vec<&str> = inventory.shield_names.iter().map(String::as_str).collect();
    for host in &inventory.hosts {
        let directory = Path::new("hosts").join(host.directory());
        authority.share(&mut tree, &directory);
        let has_kafka = args.kafka || earlier.has_kafka(host)?;
        if has_kafka {
            inventory.check_kafka_port(host)?;
        }
        let kafka_name = earlier.kafka_name(host)?;
        let kafka_name = kafka_name.as_deref();
        for (role, usage, other_names) in
            [("node", Usage::Peer, kafka_name.as_slice()), ("shield", Usage::Server, &shield_names[..])]
        {
            let (certificate, key) = authority.certificate(&host.host, other_names, usage, &validity)?;
            tree.public(directory.join(role).join("certificate.pem"), certificate);
            tree.private(directory.join(role).join("key.pem"), key);
        }
        let token = authority.token(&format!("shield-{}", host.node), "client", "shield:cluster", &validity)?;
        tree.private(directory.join("shield/token"), token);
        earlier.write(&mut tree, host, "node.toml", &configs::node(&inventory, host, has_kafka))?;
        earlier.write(&mut tree, host, "shield.toml", &configs::shield(&inventory, host))?;
    }
    tree.write(&args.out)?;
    report(args, &inventory, known_count, &out, &validity, authority.ca.pending_stage())
}

/// Prints what was written to `out`, and the next steps.
fn report(
    args: &InitArgs,
    inventory: &Inventory,
    known_count: usize,
    out: &Path,
    validity: &Validity,
    next_stage: Option<Stage>,
) -> Result<(), Failure> {
    let expires = format_time(validity.end * 1_000);
    if args.json {
        let host = |host: &Host| {
            let directory = out.join("hosts").join(host.directory());
            json!({ "node": host.node, "client": host.address(0), "directory": directory.to_string_lossy() })
        };
        return output::json(&json!({
            "cluster": inventory.name,
            "hosts": inventory.hosts.iter().map(host).collect::<Vec<_>>(),
            "environment": out.join("client.env").to_string_lossy(),
            "expires": expires,
            "next_ca_stage": next_stage.map(Stage::name),
        }));
    }
    let count = output::counted(inventory.hosts.len(), "host");
    output::line(format_args!("wrote {} for {count}; certificates and tokens expire at {expires}", out.display()))?;
    if inventory.hosts.len() < 3 {
        eprintln!("arqon: warning: a cluster of fewer than three nodes is unavailable while any node is down");
    } else if let Some(zone) = inventory.critical_zone() {
        eprintln!(
            "arqon: warning: zone {zone} has at least half of the nodes, so the cluster is unavailable without it"
        );
    }
    if args.new_ca == Some(Stage::Trust) {
        let ca = out.join("ca.pem");
        output::line(format_args!("\nGive {} to every client. It has the old CA and the new one.", ca.display()))?;
    }
    let changes_ca = args.new_ca.or(next_stage).is_some();
    output::line(next_steps(inventory, known_count, out, args.kafka, changes_ca))?;
    if changes_ca { output::line(ca_steps(out, validity, next_stage)) } else { Ok(()) }
}

/// How to check a stage in the replacement of the CA, and what follows it.
fn ca_steps(out: &Path, validity: &Validity, next_stage: Option<Stage>) -> String {
    let check = format!(
        "\nA node or Shield has loaded these files once its metric arqon_certificate_expiry_timestamp_seconds or\n\
         arqon_shield_certificate_expiry_timestamp_seconds is {}.",
        validity.end
    );
    let ca = out.join("ca.pem");
    let Some(stage) = next_stage else {
        return format!("{check}\nFinally, give {} to every client. It no longer has the old CA.", ca.display());
    };
    let keytool = match stage {
        Stage::Switch => "\nFor a Java truststore, import ca.next.pem: keytool reads only the old CA from ca.pem.",
        _ => "",
    };
    format!(
        "{check}{keytool}\nWhen all have, and every client trusts both CAs, continue with:\n  \
         arqon cluster init --from {} --out NEW_DIRECTORY --new-ca {}",
        configs::shell_word(&out.to_string_lossy()),
        stage.name()
    )
}

/// The commands to run next. The first `known_count` hosts come from an earlier run.
fn next_steps(inventory: &Inventory, known_count: usize, out: &Path, adds_kafka: bool, changes_ca: bool) -> String {
    let path = |name: &str| configs::shell_word(&out.join(name).to_string_lossy());
    let copy = |host: &Host, what: &str| {
        let directory = path(&format!("hosts/{}", host.directory()));
        format!(
            "  tar -C {directory} --owner=arqonbus --group=arqonbus -c {what} | ssh {} sudo tar -C /etc/arqonbus -x",
            host.host
        )
    };
    let (known, new) = inventory.hosts.split_at(known_count);
    let mut lines = Vec::new();
    if !known.is_empty() {
        lines.push("\nInstall the renewed certificates and tokens; running servers reload them:".to_owned());
    }
    // The cluster secret may have been rotated on the hosts only.
    let renewed = format!("{}node/certificate.pem node/key.pem shield", if changes_ca { "ca.pem " } else { "" });
    for host in known {
        let directory = path(&format!("hosts/{}", host.directory()));
        lines.push(if inventory.has_own_machine(host) {
            copy(host, &renewed)
        } else {
            format!("  tar -C {directory} -c {renewed} | tar -C DIRECTORY_OF_NODE_{} -x", host.node)
        });
    }
    if !new.is_empty() {
        lines.push("\nStart a node and a Shield (WebSocket gateway) on each new host:".to_owned());
    }
    for host in new {
        if inventory.has_own_machine(host) {
            lines.push(copy(host, "."));
            if !Path::new(&host.data).starts_with(DATA_DEFAULT) {
                let data = configs::shell_word(&host.data);
                lines.push(format!(
                    "  # give {data} to the user arqonbus, and add it to ReadWritePaths= of arqonbus-node.service"
                ));
            }
            lines.push(format!("  ssh {} sudo systemctl enable --now arqonbus-node arqonbus-shield", host.host));
        } else {
            let config = |role| path(&format!("hosts/{}/{role}.toml", host.directory()));
            lines.extend(["node", "shield"].map(|role| format!("  arqon {role} --config {} &", config(role))));
        }
    }
    lines.push(format!("\nThen connect as the administrator:\n  . {}", path("client.env")));
    if !known.is_empty() {
        lines.extend(new.iter().map(|host| {
            let [client, peer, control] =
                [0, PEER_STEP, CONTROL_STEP].map(|step| configs::shell_word(&host.address(step)));
            format!(
                "  arqon cluster add-node {} --client {client} --peer {peer} --control-address {control}",
                host.node
            )
        }));
    }
    lines.push("  arqon cluster status\n".to_owned());
    if !known.is_empty() && !new.is_empty() {
        lines.push("Copy the new [[peers]] into node.toml on the other hosts, and remove any `bootstrap`.".to_owned());
    }
    if adds_kafka && !known.is_empty() {
        lines.push("Copy [kafka] into node.toml on the existing hosts, and restart them one at a time.".to_owned());
    }
    if adds_kafka {
        lines.push("Kafka clients use SASL_SSL with ca.pem, and PLAIN with a token as the password.".to_owned());
    }
    lines.push("Keep this directory private and back it up: it has the only keys for the CA and tokens.".to_owned());
    lines.join("\n")
}
