//! The text of the generated configuration files. Paths are relative, so a host's directory works anywhere.

use std::path::Path;

use toml::Value;

use super::inventory::{Host, Inventory};
use crate::local_cluster::ports::{ADMIN_STEP, CONTROL_STEP, PEER_STEP, SHIELD_ADMIN_STEP, SHIELD_STEP};

/// `node.toml` of `host`.
pub fn node(inventory: &Inventory, host: &Host, has_kafka: bool) -> String {
    let node = host.node;
    let cluster = &inventory.name;
    let data = Value::from(host.data.as_str());
    let [client, peer, control, admin] = [0, PEER_STEP, CONTROL_STEP, ADMIN_STEP].map(|step| host.listen_address(step));
    let bootstrap = if inventory.hosts.len() == 1 { "bootstrap = true  # remove before adding a node\n" } else { "" };
    let zone = host.zone.as_ref().map_or_else(String::new, |zone| format!("zone = \"{zone}\"\n"));
    let kafka = if has_kafka {
        format!("[kafka]\nlisten = \"{}\"\n\n", host.listen_address(host.kafka_step()))
    } else {
        String::new()
    };
    let peers: Vec<String> = inventory.hosts.iter().map(peer_table).collect();
    let peers = peers.join("\n");
    format!(
        r#"# Check changes with: arqon node --config node.toml --check
node = {node}
cluster = "{cluster}"
{zone}data = {data}
cluster_secret_file = "node/cluster.secret"
{bootstrap}
[listen]
client = "{client}"
peer = "{peer}"
control = "{control}"
admin = "{admin}"

[admin]
token_file = "metrics.token"

[auth]
strict_permissions = true

[[auth.keys]]
algorithm = "EdDSA"
public_key_file = "token.pub.pem"

[tls]
certificate_file = "node/certificate.pem"
key_file = "node/key.pem"
ca_file = "ca.pem"

{kafka}{peers}"#
    )
}

fn peer_table(host: &Host) -> String {
    let [client, peer, control] = [0, PEER_STEP, CONTROL_STEP].map(|step| host.address(step));
    format!("[[peers]]\nnode = {}\nclient = \"{client}\"\npeer = \"{peer}\"\ncontrol = \"{control}\"\n", host.node)
}

/// `shield.toml` of `host`.
pub fn shield(inventory: &Inventory, host: &Host) -> String {
    let [listen, admin] = [SHIELD_STEP, SHIELD_ADMIN_STEP].map(|step| host.listen_address(step));
    let servers = Value::from(servers(inventory));
    format!(
        r#"# Check changes with: arqon shield --config shield.toml --check
listen = "{listen}"
admin = "{admin}"
admin_token_file = "metrics.token"
servers = {servers}

[spine]
token_file = "shield/token"

[[auth.keys]]
algorithm = "EdDSA"
public_key_file = "token.pub.pem"

[tls]
certificate_file = "shield/certificate.pem"
key_file = "shield/key.pem"
ca_file = "ca.pem"
"#
    )
}

/// `client.env` in the directory `out`.
pub fn client_environment(inventory: &Inventory, out: &Path) -> String {
    let servers = shell_word(&servers(inventory).join(","));
    let [ca, token] = ["ca.pem", "admin.token"].map(|name| shell_word(&out.join(name).to_string_lossy()));
    format!(
        "# Source this file to connect arqon as the cluster's administrator.\n\
         export ARQON_SERVER={servers}\n\
         export ARQON_CA={ca}\n\
         export ARQON_TOKEN_FILE={token}\n\
         unset ARQON_TOKEN ARQONBUS_TOKEN ARQON_CONTROL\n"
    )
}

fn servers(inventory: &Inventory) -> Vec<String> {
    inventory.hosts.iter().map(|host| host.address(0)).collect()
}

/// Quotes `text` for a POSIX shell, unless it needs no quotes.
pub fn shell_word(text: &str) -> String {
    if text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-:,".contains(character)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
