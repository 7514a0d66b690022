//! The admin port of every role, `arqon health`, `--node` and `--check`. deploy/tests/test_monitoring.py scrapes it with
//! Prometheus.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use arqon_admin_port::{Access, Identity, Settings};
use axum::{Router, http::StatusCode, routing::get};
use reqwest::{Certificate, Client};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::running::{Role, arqon, documents, eventually, fail, own_host, run, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "first-0123456789abcdef";
const NEXT_TOKEN: &str = "second-0123456789abcdef";
const CONNECTION_COUNT_MAX: usize = 4;

/// A directory laid out like a Kubernetes secret volume: group-readable files behind a symlink that is swapped.
struct Secrets {
    folder: TempDir,
    host: Ipv4Addr,
}

impl Secrets {
    fn new() -> Self {
        let secrets = Self { folder: tempfile::tempdir().unwrap(), host: own_host() };
        for name in ["tls.crt", "tls.key", "admin.token"] {
            symlink(Path::new("..data").join(name), secrets.path(name)).unwrap();
        }
        secrets.rotate(&format!("{TOKEN}\n"));
        secrets
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Installs `tokens` and a new self-signed certificate.
    fn rotate(&self, tokens: &str) {
        let issued = rcgen::generate_simple_self_signed([self.host.to_string()]).unwrap();
        let version = tempfile::tempdir_in(&self.folder).unwrap().keep();
        let certificate = issued.cert.pem();
        let key = issued.signing_key.serialize_pem();
        for (name, text) in [("tls.crt", certificate.as_str()), ("tls.key", &key), ("admin.token", tokens)] {
            fs::write(version.join(name), text).unwrap();
            fs::set_permissions(version.join(name), Permissions::from_mode(0o640)).unwrap();
        }
        symlink(version, self.path("..next")).unwrap();
        fs::rename(self.path("..next"), self.path("..data")).unwrap();
    }

    /// A client that trusts only the current certificate, and does not connect from localhost.
    fn client(&self) -> Client {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let trusted = Certificate::from_pem(&fs::read(self.path("tls.crt")).unwrap()).unwrap();
        Client::builder().no_proxy().local_address(Some(self.host.into())).tls_certs_only([trusted]).build().unwrap()
    }

    /// Serves on loopback, with the rules of a port that is open to the network.
    async fn serve_as_public(&self, has_token: bool, has_certificate: bool, dev: bool) -> SocketAddr {
        let settings = Settings {
            address: (Ipv4Addr::UNSPECIFIED, 7720).into(),
            token_file: has_token.then(|| self.path("admin.token")),
            identity: has_certificate
                .then(|| Identity { certificate_file: self.path("tls.crt"), key_file: self.path("tls.key") }),
            tls: None,
            dev,
        };
        let routes = Router::new()
            .route("/healthz", get(async || "ok\npayroll.jobs/0 is stopped\n"))
            .route("/readyz", get(async || (StatusCode::SERVICE_UNAVAILABLE, "payroll.jobs/0 is behind\n")))
            .route("/metrics", get(async || "payroll"));
        let listener = TcpListener::bind((self.host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let access = Access::open(settings).unwrap();
        tokio::spawn(arqon_admin_port::serve(listener, access, routes, CONNECTION_COUNT_MAX, std::future::pending()));
        address
    }

    /// Writes node.toml, which has no `node` key, shield.toml and shim.toml.
    fn write_configs(&self) {
        let host = self.host;
        succeed(&mut self.arqon("token --new-key token.pem"), b"");
        succeed(&mut self.arqon("token --key token.pem --tenant t --subject s --role admin --out client.token"), b"");
        let shared = "[[auth.keys]]\nalgorithm = 'EdDSA'\npublic_key_file = 'token.pub.pem'\n\
                      [tls]\ncertificate_file = 'tls.crt'\nkey_file = 'tls.key'\nca_file = 'tls.crt'\n";
        let node = format!(
            "cluster = 'test'\ndata = 'data'\nbootstrap = true\ncluster_secret = '0123456789abcdef0123456789abcdef'\n\
             [listen]\nclient = '{host}:7700'\npeer = '{host}:7701'\ncontrol = '{host}:7705'\nadmin = '{host}:7720'\n\
             [admin]\ntoken_file = 'admin.token'\ntls = true\n{shared}"
        );
        let common = format!("servers = ['{host}:7700']\nadmin_token_file = 'admin.token'\n");
        let shield = format!("{common}listen = '{host}:7710'\nadmin = '{host}:7721'\nadmin_tls = true\n{shared}");
        let shim = format!(
            "{common}token_file = 'client.token'\nca_file = 'tls.crt'\noperator_id = 'a'\noperator_type = 'a'\n\
             version = '1'\njobs_topic = 'a.jobs'\nurl = 'http://{host}:7790'\nadmin_listen = '{host}:7722'\n\
             admin_certificate_file = 'tls.crt'\nadmin_key_file = 'tls.key'\n"
        );
        for (name, text) in [("node.toml", node), ("shield.toml", shield), ("shim.toml", shim)] {
            fs::write(self.path(name), text).unwrap();
            fs::set_permissions(self.path(name), Permissions::from_mode(0o640)).unwrap();
        }
    }

    fn arqon(&self, args: &str) -> Command {
        let mut command = arqon(&args.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.folder).env_remove("ARQON_NODE").env_remove("ARQON_CA");
        command
    }
}

async fn fetch(client: &Client, url: &str, token: Option<&str>) -> (u16, String) {
    let request = token.into_iter().fold(client.get(url), |request, token| request.bearer_auth(token));
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn a_public_address_serves_metrics_only_with_tls_and_the_token() {
    let secrets = Secrets::new();
    let client = secrets.client();
    for (has_token, has_certificate, dev, scheme, token, expected) in [
        (true, true, false, "https", Some(TOKEN), 200),
        (true, true, false, "https", Some(NEXT_TOKEN), 401),
        (true, true, false, "https", Some(&TOKEN[..16]), 401),
        (true, true, false, "https", None, 401),
        (true, true, false, "http", Some(TOKEN), 403),
        (true, false, false, "http", Some(TOKEN), 403),
        (false, true, false, "https", None, 403),
        (false, false, false, "http", None, 403),
        (false, true, true, "http", None, 200),
        (true, false, true, "http", None, 401),
    ] {
        let base = format!("{scheme}://{}", secrets.serve_as_public(has_token, has_certificate, dev).await);
        let case = (has_token, has_certificate, dev, scheme, token);
        let (status, body) = fetch(&client, &format!("{base}/metrics"), token).await;
        assert_eq!((status, body.contains("payroll")), (expected, expected == 200), "{case:?}");
        for (path, expected_status) in [("healthz", 200), ("readyz", 503)] {
            let (status, body) = fetch(&client, &format!("{base}/{path}"), token).await;
            let is_trusted = expected == 200 || token == Some(TOKEN);
            assert_eq!((status, body.contains("payroll")), (expected_status, is_trusted), "{path} {case:?}");
        }
    }
}

#[tokio::test]
async fn tokens_and_certificates_rotate_without_a_restart() {
    let secrets = Secrets::new();
    let url = format!("https://{}/metrics", secrets.serve_as_public(true, true, false).await);
    let both = format!("\u{feff}{TOKEN}\r\n\r\n{NEXT_TOKEN}\r\n");
    for (tokens, expected) in [(both.as_str(), (200, 200)), ("", (503, 503)), (NEXT_TOKEN, (401, 200))] {
        secrets.rotate(tokens);
        let client = secrets.client();
        let statuses = (fetch(&client, &url, Some(TOKEN)).await.0, fetch(&client, &url, Some(NEXT_TOKEN)).await.0);
        assert_eq!(statuses, expected, "{tokens:?}");
    }
    fs::write(secrets.path("tls.key"), "half written").unwrap();
    assert_eq!(fetch(&secrets.client(), &url, Some(NEXT_TOKEN)).await.0, 200, "the previous key stays in use");
}

#[tokio::test]
async fn idle_connections_are_displaced_by_a_probe() {
    let secrets = Secrets::new();
    let address = secrets.serve_as_public(true, true, false).await;
    let other_host = TcpSocket::new_v4().unwrap();
    other_host.bind((secrets.host, 0).into()).unwrap();
    let mut slow = other_host.connect(address).await.unwrap();
    let mut idle = Vec::new();
    for start in [&b""[..], b"\x16\x03", b"GET /healthz HT"].iter().cycle().take(3 * CONNECTION_COUNT_MAX) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(start).await.unwrap();
        idle.push(stream);
    }
    let mut probe = TcpStream::connect(address).await.unwrap();
    probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
    let mut response = String::new();
    probe.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    assert!(matches!(idle[0].read(&mut [0]).await, Ok(0) | Err(_)), "it was displaced");
    // Another host keeps its connection, although it is older. So the probe did not wait for timeouts either.
    slow.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
    assert!(slow.read(&mut [0]).await.unwrap() > 0);
}

#[tokio::test]
async fn every_role_serves_tls_and_answers_arqon_health() {
    let secrets = Secrets::new();
    secrets.write_configs();
    let host = secrets.host;
    let health = |args: &str| secrets.arqon(&format!("health {args}"));
    assert!(fail(&mut health("--config node.toml"), b"", 1).contains("Connection refused"));
    let (_shield, _) = Role::start(&mut secrets.arqon("shield --config shield.toml"));
    assert!(fail(&mut health("--config shield.toml"), b"", 1).ends_with("/readyz: no broker is reachable"));
    assert_eq!(succeed(&mut health("--config shield.toml --live"), b""), "ok\n");

    let (_node, ready) = Role::start(secrets.arqon("node --config node.toml").env("ARQON_NODE", "my-bus-0"));
    assert_eq!(ready["node"], 1);
    let create = format!("topic create a.jobs --server {host}:7700 --ca tls.crt --token-file client.token");
    succeed(&mut secrets.arqon(&create), b"");
    let _shim = Role::spawn(&mut secrets.arqon("operator http --config shim.toml"));
    eventually("the shim listens", TIMEOUT, || run(&mut health("--config shim.toml --live"), b"").status.success());
    let client = secrets.client();
    for (port, metric) in [(7720, "arqon_replicas "), (7721, "arqon_shield_"), (7722, "arqon_operator_")] {
        let url = format!("https://{host}:{port}/metrics");
        assert_eq!(fetch(&client, &url, None).await.0, 401, "{url}");
        assert!(fetch(&client, &url, Some(TOKEN)).await.1.contains(metric), "{url}");
    }
    let backlog = format!("https://{host}:7720/backlog?tenant=t&topic=a.jobs");
    assert_eq!(fetch(&client, &backlog, None).await.0, 401);
    assert!(fetch(&client, &backlog, Some(TOKEN)).await.1.starts_with('{'));

    assert_eq!(documents(&mut health("--config shield.toml --json"), b"")[0]["ok"], true);
    assert_eq!(succeed(&mut health(&format!("--admin {host}:7720 --live")), b""), "ok\n");
    let may_stop = format!("--may-stop --admin https://{host}:7720 --ca tls.crt");
    assert!(fail(&mut health(&may_stop), b"", 1).contains("--admin-token-file"));
    let with_token = format!("{may_stop} --admin-token-file admin.token");
    eventually("the node may stop", TIMEOUT, || run(&mut health(&with_token), b"").status.success());
    assert!(fail(&mut health("--config shield.toml --may-stop"), b"", 1).contains("only nodes"));

    fs::write(secrets.path("admin.token"), "").unwrap();
    assert_eq!(succeed(&mut health("--config node.toml --live"), b""), "ok\n", "a bad file must not fail a probe");
}

#[test]
fn check_names_file_key_and_remedy_and_creates_nothing() {
    let secrets = Secrets::new();
    secrets.write_configs();
    let node = "node --config node.toml --check --node 1";
    let shield = "shield --config shield.toml --check";
    for args in [node, shield] {
        let output = run(&mut secrets.arqon(args), b"");
        assert!(output.status.success() && output.stdout.ends_with(b".toml is valid\n"), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "", "group-readable secrets cause no warning");
    }
    let error = |args: &str| fail(&mut secrets.arqon(args), b"", 1);
    assert!(error("node --config node.toml --check").contains("node.toml: node: is missing"));
    for id in ["0", "bus", "bus-", "bus-18446744073709551615"] {
        let output = run(&mut secrets.arqon(&format!("node --config node.toml --node {id}")), b"");
        assert_eq!(output.status.code(), Some(2), "{id}");
    }
    let text = fs::read_to_string(secrets.path("node.toml")).unwrap();
    fs::write(secrets.path("own.toml"), format!("node = 2\n{text}")).unwrap();
    assert!(error("node --config own.toml --node bus-2").contains("own.toml: node: is 2, but --node"));

    secrets.rotate("hunter2");
    for (args, expected) in [
        (node, "node.toml: admin.token_file: admin.token: line 1"),
        ("node --config node.toml --node 1", "node.toml: admin.token_file: admin.token: line 1"),
        (shield, "shield.toml: admin_token_file: admin.token: line 1"),
        ("operator http --config shim.toml", "shim.toml: admin_token_file: admin.token: line 1"),
    ] {
        let error = error(args);
        assert!(error.contains(expected) && error.contains("openssl rand") && !error.contains("hunter2"), "{error}");
    }
    assert!(!secrets.path("data").exists());
}
