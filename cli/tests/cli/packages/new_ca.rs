//! `arqon cluster init --new-ca`.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde_json::Value;

use super::{client, files, init, role};
use crate::running::{Role, documents, eventually, fail, own_host, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);
const PORTS: [u16; 3] = [7700, 7730, 7760];

/// The certificate that a server presents, if a client that trusts `ca` accepts it.
fn presented(host: Ipv4Addr, port: u16, ca: &[u8]) -> Option<CertificateDer<'static>> {
    let name = ServerName::try_from(host.to_string()).unwrap();
    let mut connection = rustls::ClientConnection::new(arqon_proto::tls_client(ca, None).unwrap(), name).unwrap();
    let mut socket = TcpStream::connect((host, port)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).ok()?;
    }
    connection.peer_certificates()?.first().cloned()
}

fn directory(cluster: &Value, index: usize) -> &Path {
    Path::new(cluster["hosts"][index]["directory"].as_str().unwrap())
}

fn install(from: &Path, to: &Path, name: &str) {
    fs::copy(from.join(name), to.join("next")).unwrap();
    fs::rename(to.join("next"), to.join(name)).unwrap();
}

/// Copies the files of one host, and waits until its `servers`, each a role and a port, use them.
fn roll_out(from: &Path, to: &Path, host: Ipv4Addr, servers: &[(&str, u16)]) {
    install(from, to, "ca.pem");
    for (role, _) in servers {
        install(&from.join(role), &to.join(role), "certificate.pem");
        install(&from.join(role), &to.join(role), "key.pem");
    }
    let ca = fs::read(from.join("ca.pem")).unwrap();
    for (role, port) in servers {
        let expected = CertificateDer::from_pem_file(from.join(role).join("certificate.pem")).unwrap();
        eventually("the files are reloaded", TIMEOUT, || presented(host, *port, &ca).as_ref() == Some(&expected));
    }
}

/// Open connections outlive a reload, so in each stage a node restarts while only one host has the new files.
#[test]
#[ignore = "slow"]
fn the_ca_is_replaced_under_a_running_publisher() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let generate = |args: String| documents(&mut init(folder.path(), &format!("{args} --json")), b"").remove(0);
    let host = own_host();
    let live = generate(PORTS.map(|port| format!("--host {host}:{port} ")).concat() + "--data data --out live");
    let old_ca = fs::read(path("live/ca.pem")).unwrap();
    let start = &|index: usize| Some(Role::start(&mut role("node", &live["hosts"][index])).0);
    let mut nodes = thread::scope(|scope| {
        [0, 1, 2].map(|index| scope.spawn(move || start(index))).map(|starting| starting.join().unwrap())
    });
    succeed(&mut client(&live, "topic create demo.events --partitions 1"), b"");
    let _shield = Role::start(&mut role("shield", &live["hosts"][0]));
    let mut publish = client(&live, &format!("publish demo.events --server wss://{host}:7710"));
    let mut publisher = publish.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut input = publisher.stdin.take().unwrap();

    let mut expected = String::new();
    for (restarted, [from, stage]) in [["live", "trust"], ["trust", "switch"], ["switch", "retire"]].iter().enumerate()
    {
        let next = generate(format!("--from {from} --out {stage} --new-ca {stage}"));
        install(&path(stage), &path("live"), "ca.pem");
        for (index, port) in PORTS.into_iter().enumerate() {
            let servers = [("node", port), ("shield", port + 10)];
            let servers = if index == 0 { &servers[..] } else { &servers[..1] };
            roll_out(directory(&next, index), directory(&live, index), host, servers);
            if index == 0 {
                drop(nodes[restarted].take());
                nodes[restarted] = start(restarted);
            }
            let line = format!("{stage} {index}\n");
            input.write_all(line.as_bytes()).unwrap();
            expected.push_str(&line);
            let consume = format!("consume demo.events --from earliest --limit {}", expected.lines().count());
            assert_eq!(succeed(&mut client(&live, &consume), b""), expected);
        }
    }
    drop(input);
    assert!(publisher.wait().unwrap().success());
    assert!(PORTS.into_iter().all(|port| presented(host, port, &old_ca).is_none()));
}

#[test]
fn the_stages_run_in_order_and_keep_other_certificates_and_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let run = |args: &str| succeed(&mut init(folder.path(), args), b"");
    run("--host a --out first");
    run("--host a --name company --out company");
    let old = read("first/ca.pem");
    let foreign = read("company/ca.pem");
    for name in ["first/ca.pem", "first/hosts/a/ca.pem"] {
        fs::write(path(name), format!("{old}{foreign}")).unwrap();
    }
    // The old CA expires within this time.
    let printed = run("--from first --out trust --new-ca trust --ttl 4000d");
    assert!(printed.contains("-c ca.pem node/certificate.pem") && printed.contains("--new-ca switch"), "{printed}");
    assert!(run("--from trust --out renewed").contains("--new-ca switch"));
    run("--from renewed --out switch --new-ca switch");
    run("--from switch --out retire --new-ca retire");
    run("--from retire --out again --new-ca trust");

    let key = read("trust/ca.next.key.pem");
    assert_eq!(path("trust/ca.next.key.pem").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(files(&path("trust/hosts")).values().all(|text| *text != key));
    assert_eq!(read("retire/ca.key.pem"), key);
    assert_eq!(read("retire/hosts/a/ca.pem"), read("trust/ca.pem").replace(&old, ""));
    assert!(read("retire/ca.pem").contains(&foreign));
    for name in ["token.pem", "cluster.secret", "metrics.token"] {
        assert_eq!(read(&format!("retire/{name}")), read(&format!("first/{name}")));
    }

    fs::remove_file(path("again/ca.next.key.pem")).unwrap();
    for (from, stage, code, expected) in [
        ("first", "switch", 2, "directory is trust"),
        ("trust", "trust", 2, "directory is switch"),
        ("trust", "retire", 2, "directory is switch"),
        ("switch", "trust", 2, "directory is retire"),
        ("again", "switch", 1, "again/ca.next.key.pem"),
    ] {
        let error = fail(&mut init(folder.path(), &format!("--from {from} --out new --new-ca {stage}")), b"", code);
        assert!(error.contains(expected), "{error}");
    }
    assert!(!path("new").exists());
}
