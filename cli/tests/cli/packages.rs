//! `arqon cluster init` and `arqon completions`. deploy/tests/test_packages.py tests the packages themselves.

mod new_ca;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::Value;

use crate::running::{Role, arqon, documents, fail, own_host, run, succeed};

fn init(folder: &Path, args: &str) -> Command {
    let mut command = arqon(&["cluster", "init"]);
    command.args(args.split(' ')).current_dir(folder);
    command
}

/// The text of every file below `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, String> {
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), fs::read_to_string(path).unwrap())]),
    };
    fs::read_dir(directory).unwrap().flat_map(|entry| below(entry.unwrap().path())).collect()
}

/// Runs `role` from the directory that `init --json` reported for `host`.
fn role(role: &str, host: &Value) -> Command {
    arqon(&[role, "--log-level", "error", "--config", &format!("{}/{role}.toml", host["directory"].as_str().unwrap())])
}

/// Runs `arqon ARGS` in a shell that has sourced the client.env of `cluster`.
fn client(cluster: &Value, args: &str) -> Command {
    let mut shell = Command::new("sh");
    let script = format!(r#". "$1" && exec "$0" {args}"#);
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_arqon"), cluster["environment"].as_str().unwrap()]);
    shell
}

#[test]
fn renewed_and_original_hosts_form_one_tls_cluster() {
    let folder = tempfile::Builder::new().prefix("it's a \"$test\" ").tempdir().unwrap();
    let host = own_host();
    let hosts = format!("--host {host} --host {host}:7730 --host {host}:7760");
    let first = documents(&mut init(folder.path(), &format!("{hosts} --data data --out first --json")), b"").remove(0);
    let renewed = documents(&mut init(folder.path(), "--from first --out renewed --json"), b"").remove(0);
    let certificate =
        |out: &str| fs::read(folder.path().join(format!("{out}/hosts/{host}/node/certificate.pem"))).unwrap();
    assert_ne!(certificate("first"), certificate("renewed"));

    let _nodes = thread::scope(|scope| {
        [&renewed["hosts"][0], &first["hosts"][1], &first["hosts"][2]]
            .map(|host| scope.spawn(move || Role::start(&mut role("node", host))))
            .map(|starting| starting.join().unwrap())
    });
    succeed(&mut client(&first, "topic create demo.events"), b"");
    let (_shield, ready) = Role::start(&mut role("shield", &renewed["hosts"][1]));
    assert_eq!(ready["shield"], format!("wss://{host}:7740/v1/ws"));
    succeed(&mut client(&renewed, &format!("publish demo.events --server wss://{host}:7740")), b"hello\n");
    assert_eq!(succeed(&mut client(&first, "consume demo.events --from earliest --limit 1"), b""), "hello\n");
    assert!(folder.path().join("data/node-3").is_dir());
}

#[test]
fn secrets_are_private_and_signing_keys_stay_off_the_hosts() {
    let folder = tempfile::tempdir().unwrap();
    let printed =
        succeed(&mut init(folder.path(), "--host Bus1.example --host 192.0.2.2 --host 2001:db8::3 --out a"), b"");
    assert!(printed.contains("ssh bus1.example sudo systemctl enable --now"), "{printed}");
    let out = folder.path().join("a");
    let hosts = folder.path().join("a/hosts");
    let written = files(&out);
    let signing_keys = [&written[&out.join("ca.key.pem")], &written[&out.join("token.pem")]];
    for (path, text) in &written {
        let name = path.file_name().unwrap().to_str().unwrap();
        if text.contains("PRIVATE KEY") || name.ends_with("token") || name.ends_with("secret") {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        }
        assert!(!path.starts_with(&hosts) || !signing_keys.contains(&text), "{path:?}");
    }
    let config = arqon_spine::Config::load(&hosts.join("2001:db8::3/node.toml")).unwrap();
    assert_eq!((config.node, config.data.to_str()), (3, Some("/var/lib/arqonbus")));
    assert_eq!((config.listen.peer.as_str(), config.peers[2].peer.as_str()), ("[::]:7701", "[2001:db8::3]:7701"));
}

#[test]
fn an_added_host_gets_the_next_id_and_ends_bootstrapping() {
    let folder = tempfile::tempdir().unwrap();
    let load = |path: &str| arqon_spine::Config::load(&folder.path().join(path)).unwrap();
    succeed(&mut init(folder.path(), "--host a.example --name prod --data /mnt/bus --out one"), b"");
    assert!(load("one/hosts/a.example/node.toml").bootstrap);
    let printed = succeed(&mut init(folder.path(), "--from one --host b.example --out two"), b"");
    assert!(printed.contains("add-node 2 --client b.example:7700 --peer b.example:7701"), "{printed}");
    let added = load("two/hosts/b.example/node.toml");
    assert_eq!((added.node, added.cluster.as_str(), added.peers.len()), (2, "prod", 2));
    assert_eq!(added.data.to_str(), Some("/mnt/bus"));
    assert!(!load("two/hosts/a.example/node.toml").bootstrap);
}

#[test]
fn an_added_host_gets_the_edited_settings_and_their_files() {
    let folder = tempfile::tempdir().unwrap();
    succeed(&mut init(folder.path(), "--host a --zone x --host b --zone y --out one"), b"");
    let edited = folder.path().join("one/hosts/b");
    let text =
        fs::read_to_string(edited.join("node.toml")).unwrap().replace("[auth]", "[auth]\nrequire_approval = true");
    fs::write(edited.join("node.toml"), text + "[archive]\nurl = 's3://bus'\nkey_file = 'backup.key'\n").unwrap();
    fs::write(edited.join("backup.key"), "the key").unwrap();
    let args = "--from one --host c --zone z --out two";
    assert!(fail(&mut init(folder.path(), args), b"", 1).contains("`auth` differs"));
    succeed(&mut init(folder.path(), &format!("{args} --like 2")), b"");
    for (host, node, zone) in [("b", 2, "y"), ("c", 3, "z")] {
        let config = arqon_spine::Config::load(&folder.path().join(format!("two/hosts/{host}/node.toml"))).unwrap();
        assert_eq!((config.node, config.zone.as_deref(), config.peers.len()), (node, Some(zone), 3));
        assert!(config.auth.require_approval);
        assert_eq!(fs::read(config.archive.unwrap().key_file.unwrap()).unwrap(), b"the key");
    }
}

#[test]
fn the_kafka_listener_is_opt_in_and_survives_renewal_and_added_hosts() {
    let folder = tempfile::tempdir().unwrap();
    let file = |host: &str| folder.path().join(host).join("node.toml");
    let load = |host: &str| arqon_spine::Config::load(&file(host)).unwrap();
    let edit = |host: &str, old: &str, new: &str| {
        fs::write(file(host), fs::read_to_string(file(host)).unwrap().replace(old, new)).unwrap();
    };
    succeed(&mut init(folder.path(), "--host a --out one"), b"");
    assert_eq!(load("one/hosts/a").kafka, None);
    succeed(&mut init(folder.path(), "--from one --kafka --out two"), b"");
    edit("two/hosts/a", "[[peers]]", "jobs_per_fetch = 7\n[[peers]]\nkafka = 'public.example:19092'");
    succeed(&mut init(folder.path(), "--from two --host b:7730 --out three"), b"");
    for (host, listen) in [("three/hosts/a", "0.0.0.0:9092"), ("three/hosts/b-7730", "0.0.0.0:7732")] {
        let config = load(host);
        let kafka = config.kafka.unwrap();
        assert_eq!((kafka.listen.as_str(), kafka.jobs_per_fetch, kafka.auto_create_topics), (listen, 7, false));
        assert_eq!(config.peers[0].kafka.as_deref(), Some("public.example:19092"));
        let certificate = CertificateDer::from_pem_file(file(host).with_file_name("node/certificate.pem")).unwrap();
        assert_eq!(String::from_utf8_lossy(&certificate).contains("public.example"), config.node == 1);
    }
    edit("two/hosts/a", "0.0.0.0:9092", "127.0.0.1:9092");
    succeed(&mut init(folder.path(), "--from two --host b --out private"), b"");
    assert_eq!(load("private/hosts/b").kafka.unwrap().listen, "127.0.0.1:9092");
}

#[test]
fn renewal_respects_a_changed_audience_signing_key_and_secret() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    for out in ["one", "other"] {
        succeed(&mut init(folder.path(), &format!("--host a --host b --out {out}")), b"");
    }
    for (host, line) in [("a", ""), ("b", "cluster_secret_alternate_file = 'node/cluster.secret'\n")] {
        let file = path(&format!("one/hosts/{host}/node.toml"));
        let text = fs::read_to_string(&file).unwrap().replace("[auth]", "[auth]\naudience = 'bus'");
        fs::write(&file, format!("{line}{}", text.replace("token.pub.pem", "new.pub.pem"))).unwrap();
        fs::copy(path("other/token.pub.pem"), file.with_file_name("new.pub.pem")).unwrap();
    }
    assert!(fail(&mut init(folder.path(), "--from one --out two"), b"", 1).contains("rejects the new tokens"));
    for name in ["token.pem", "token.pub.pem"] {
        fs::copy(path("other").join(name), path("one").join(name)).unwrap();
    }
    let printed = succeed(&mut init(folder.path(), "--from one --out two"), b"");
    assert!(printed.contains("-c node/certificate.pem node/key.pem shield |"), "{printed}");
    let error = fail(&mut init(folder.path(), "--from two --host c --out three"), b"", 1);
    assert!(error.contains("`cluster_secret_alternate_file` differs"), "{error}");
}

/// Kubernetes passes an empty value for a missing label.
#[test]
fn an_empty_zone_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = documents(&mut init(folder.path(), "--host localhost --data data --out one --json"), b"").remove(0);
    let error = fail(role("node", &cluster["hosts"][0]).arg("--check").env("ARQON_ZONE", ""), b"", 2);
    assert!(error.contains("nodes.zoneLabel"), "{error}");
}

#[test]
fn bad_input_is_named_and_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    for out in ["good", "mixed"] {
        succeed(&mut init(folder.path(), &format!("--host a.example --out {out}")), b"");
    }
    fs::copy(folder.path().join("good/ca.key.pem"), folder.path().join("mixed/ca.key.pem")).unwrap();
    let before = files(folder.path());
    for (args, code, expected) in [
        ("--host b.example --out good", 1, "good is not empty"),
        ("--from good --out good", 1, "good is not empty"),
        ("--from missing --out new", 1, "missing/cluster.toml"),
        ("--from mixed --out new", 1, "mixed/ca.pem: no certificate"),
        ("--from good --host A.example --out new", 2, "ports that node 1"),
        ("--host localhost --host 127.0.0.1:7701 --out new", 2, "ports 30 apart"),
        ("--host a --host a:9091 --kafka --out new", 2, "needs port 9092"),
        ("--host a.example --host localhost --out new", 2, "cannot reach each other"),
        ("--host a.example:65530 --out new", 2, "use 1 to 65514"),
        ("--host a.example --name a/b --out new", 2, "--name"),
        ("--host a --host b --zone x --out new", 2, "one --zone for each"),
        ("--host a.example --ttl 4000d --out new", 2, "the CA expires"),
    ] {
        let error = fail(&mut init(folder.path(), args), b"", code);
        assert!(error.contains(expected), "{args}: {error}");
    }
    for host in ["0.0.0.0", "..", "../a", "a,b", "a\"b", "a:port", "tls://a"] {
        let output = run(&mut init(folder.path(), &format!("--host {host} --out new")), b"");
        assert_eq!(output.status.code(), Some(2), "{host}");
    }
    assert_eq!(files(folder.path()), before);
    assert!(!folder.path().join("new").exists());
}

#[test]
fn bash_completes_subcommands_and_every_command_has_a_man_page() {
    let script = succeed(&mut arqon(&["completions", "bash"]), b"");
    let ask = "COMP_WORDS=(arqon cluster ini) COMP_CWORD=2; _arqon arqon ini cluster; echo $COMPREPLY";
    assert_eq!(succeed(&mut Command::new("bash"), format!("{script}\n{ask}").as_bytes()), "init\n");

    let folder = tempfile::tempdir().unwrap();
    succeed(arqon(&["completions", "--man-pages"]).arg(folder.path()), b"");
    let pages = files(folder.path());
    assert!(pages[&folder.path().join("arqon-cluster-init.1")].contains(r"\-\-host"));
    assert!(pages[&folder.path().join("arqon.1")].contains(r"arqon\-cluster(1)"));
}
