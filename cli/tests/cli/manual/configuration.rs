//! Generates the configuration reference from the doc comments and defaults of the configuration structs.

use std::fmt::{Debug, Write};

use arqon_operators::{ExtraKeys, GrpcMethod, RigKeys, ShimConfig};

use super::{check_generated, documented, read};

const INTRODUCTION: &str = "
Nodes, Shields and shims each read one TOML file. Unknown keys are errors, and relative paths are
resolved from the file's directory. Durations are milliseconds or strings such as `\"10s\"`; sizes
are bytes or strings such as `\"64MiB\"`. [staging/](../../staging/) has complete examples.
A key is optional unless it is marked as required.
";

// Configurations with only the required keys, so that all other fields have their defaults.
const NODE: &str = r#"
node = 1
cluster = "c"
data = "d"
auth = { keys = [{ algorithm = "EdDSA", public_key_file = "k" }], issuers = [{ issuer = "i" }] }
peers = [{ node = 1, peer = "p", client = "c", control = "c" }]
tls = { certificate_file = "c", key_file = "k", ca_file = "a" }
tracing = { endpoint = "e" }
kafka = {}
archive = { url = "" }
"#;
const SHIELD: &str = r#"
servers = []
auth = { keys = [{ algorithm = "EdDSA", public_key_file = "k" }] }
"#;
const SHIM: &str = r#"
servers = []
operator_id = "i"
operator_type = "t"
version = "v"
jobs_topic = "j"
url = "u"
"#;

/// The value of a field of `example` in TOML notation; empty if it is unset, empty or a table.
fn default_of(example: &dyn Debug, field: &str) -> String {
    let printed = format!("{example:#?}");
    let rest = printed.split_once(&format!("\n    {field}: ")).unwrap().1;
    let value = match rest.strip_prefix("[\n") {
        Some(list) => {
            let items: Vec<_> = list.split_once("\n    ]").unwrap().0.lines().map(str::trim).collect();
            format!("[{}]", items.join(" ").trim_end_matches(','))
        }
        None => rest.lines().next().unwrap().trim_end_matches(',').to_owned(),
    };
    match &*value {
        "None" | "[]" | "{}" | "\"\"" => String::new(),
        _ if value.contains(['{', '(']) => String::new(),
        variant if variant.starts_with(char::is_uppercase) => format!("`{:?}`", variant.to_lowercase()),
        _ => format!("`{value}`"),
    }
}

/// Appends a table of the keys of the struct `example`, which is defined in `file`.
fn append_table(page: &mut String, heading: &str, file: &str, example: &dyn Debug) {
    let source = read(file);
    let printed = format!("{example:?}");
    let name = printed.split_once(' ').unwrap().0;
    let (before, rest) = source.split_once(&format!("pub struct {name} {{")).unwrap();
    let fields = rest.split_once("\n}").unwrap().0;
    let all_optional = before.lines().last().unwrap().contains("default");
    write!(page, "\n{heading}\n\n| Key | Default | Meaning |\n|---|---|---|\n").unwrap();
    for (line, doc) in documented(fields) {
        let Some((key, kind)) = line.strip_prefix("pub ").and_then(|rest| rest.split_once(": ")) else { continue };
        let above = fields.split_once(line).unwrap().0.trim_end().lines().last().unwrap().trim();
        let attribute = above.strip_prefix("#[serde(").unwrap_or_default();
        if attribute.starts_with("skip)") {
            continue;
        }
        let is_optional = all_optional || attribute.starts_with("default") || kind.starts_with("Option<");
        let is_optional = is_optional && !doc.ends_with(" Required.");
        let default = if is_optional { default_of(example, key) } else { "required".to_owned() };
        // Do not repeat what the second column says.
        let doc = if default.is_empty() { &doc } else { doc.split(" Default: ").next().unwrap() };
        let doc = doc.trim_end_matches(" Required.").trim_end_matches(" Optional.").trim_end_matches(" Default: none.");
        writeln!(page, "| `{key}` | {default} | {doc} |").unwrap();
    }
}

#[test]
fn the_configuration_reference_is_current() {
    let node: arqon_spine::Config = toml::from_str(NODE).unwrap();
    let shield: arqon_shield::Config = toml::from_str(SHIELD).unwrap();
    let shim: ShimConfig = toml::from_str(SHIM).unwrap();
    let node_file = "spine/core/src/config.rs";
    let shield_file = "shield/src/config.rs";
    let tables: [(&str, &str, &dyn Debug); 23] = [
        ("## Node\n\n`arqon node --config FILE`", node_file, &node),
        ("### `[listen]`", node_file, &node.listen),
        ("### `[[peers]]`", node_file, &node.peers[0]),
        ("### `[auth]`", node_file, &node.auth),
        ("### `[[auth.keys]]`", node_file, &node.auth.keys[0]),
        ("### `[[auth.issuers]]`", "proto/src/access/token/issuer.rs", &node.auth.issuers[0]),
        ("### `[tls]`", "spine/core/src/config/tls.rs", node.tls.as_ref().unwrap()),
        ("### `[admin]`", "spine/core/src/config/admin.rs", &node.admin),
        ("### `[kafka]`", "spine/core/src/config/kafka.rs", node.kafka.as_ref().unwrap()),
        ("### `[tracing]`", "spine/core/src/config/traces.rs", node.tracing.as_ref().unwrap()),
        ("### `[archive]`", "spine/core/src/config/archive.rs", node.archive.as_ref().unwrap()),
        ("### `[storage]`", node_file, &node.storage),
        ("### `[log]`", node_file, &node.log),
        ("## Shield\n\nThe WebSocket gateway: `arqon shield --config FILE`", shield_file, &shield),
        ("### `[auth]`", shield_file, &shield.auth),
        ("### `[[auth.keys]]`", shield_file, &shield.auth.keys[0]),
        ("### `[tls]`", "shield/src/tls.rs", &shield.tls),
        ("### `[spine]`", shield_file, &shield.spine),
        ("### `[limits]`", shield_file, &shield.limits),
        (
            "## Shim\n\nAn adapter for a service: `arqon operator http --config FILE`",
            "operators/src/shim/config.rs",
            &shim,
        ),
        (
            "A shim that is part of an [app](../guides/apps.md) takes this key:",
            "operators/src/shim/extra_keys.rs",
            &ExtraKeys::default(),
        ),
        ("`arqon operator grpc` also takes these keys:", "operators/src/grpc/config.rs", &GrpcMethod::default()),
        ("On an exclusive queue, shims also take these keys:", "operators/src/shim/rig_keys.rs", &RigKeys::default()),
    ];
    let mut page = INTRODUCTION.to_owned();
    for (heading, file, example) in tables {
        append_table(&mut page, heading, file, example);
    }
    check_generated("configuration", "Configuration", "the configuration structs", &page);
}
