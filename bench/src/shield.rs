//! `arqon-bench shield`: the cost of policy evaluation.
//!
//! | case | measures |
//! |---|---|
//! | `throughput` | maximum throughput on a topic with an OPA policy and on one without |
//! | `latency` | acknowledgement latency at a fixed rate on both topics |
//! | `neighbour` | the latency with a policy, while another tenant's policy loops forever |
//!
//! Clients publish through a Shield, which evaluates the policy. With `--direct` they publish to the nodes, which
//! evaluate it instead. Events are JSON, and the policy parses the whole payload.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arqon_jepsen::{Cluster, parse_time};
use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenSigner};
use arqon_sdk::{Client, NewEvent, Options, ProducerOptions};
use tokio::{process::Command, task::JoinHandle};

use crate::{
    compare::{ArqonBus, Build},
    load::{self, Measured, Pace, Publish},
    local::temporary_directory,
    payload::Payloads,
    release,
    report::median,
    scale::{
        publish::steady,
        table::{Line, Lines, Table, Target},
    },
};

const SIZE: usize = 1_024;
const PACE: Pace = Pace { window: 4_096, linger: Duration::from_millis(1), time: Duration::ZERO };
const POLICY: &[u8] = include_bytes!("../../shield/overseer/tests/policies/pulse_limits.wasm");
const ENDLESS: &[u8] = include_bytes!("../../shield/overseer/tests/policies/busy.wasm");

/// Arguments of `shield`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-bench shield --cases throughput --rounds 5\n\n\
    docs/bench/method.md explains the results.")]
pub struct ShieldArgs {
    /// Run only these cases: throughput, latency, neighbour
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = ["throughput", "latency", "neighbour"])]
    cases: Vec<String>,
    /// Number of rounds; the order alternates and medians are reported
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Events per second in `latency` and `neighbour`
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Duration of a round
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_time)]
    time: Duration,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Publish to the nodes, without a Shield
    #[arg(long)]
    direct: bool,
    /// Data directory on the disk to measure; created if missing [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path to the arqon binary [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    pub json: bool,
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

struct Bench<'a> {
    args: &'a ShieldArgs,
    client: Client,
    payloads: Arc<Payloads>,
    lines: Lines,
}

/// Runs the selected cases.
///
/// # Errors
/// A case failed.
pub async fn run(args: ShieldArgs) -> Result<Table, String> {
    let wants = |case: &str| args.cases.is_empty() || args.cases.iter().any(|wanted| wanted == case);
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let temporary = temporary_directory(args.dir.as_deref())?;
    let bus = ArqonBus::start(
        Build::new("arqon", arqon.clone()),
        &temporary.path().join("arqon"),
        args.nodes.into(),
        !args.direct,
    )
    .await?;
    let cluster = bus.cluster();
    for topic in ["plain", "checked"] {
        cluster.create_topic(topic, 3).await.map_err(text)?;
    }
    let policies = Policies { arqon, dir: temporary.path().to_owned(), server: cluster.server().to_owned() };
    policies.bind(cluster.token(), "pulse", POLICY, "checked").await?;
    let payloads = Arc::new(Payloads::json(1, SIZE));
    let mut bench = Bench { args: &args, client: bus.client(true).clone(), payloads, lines: Lines::default() };
    // Warm up: the first evaluation compiles the policy.
    bench.steady("checked").await?;
    if wants("throughput") {
        bench.throughput().await?;
    }
    if wants("latency") {
        bench.latency().await?;
    }
    if wants("neighbour") {
        let token = token_of(cluster, "neighbour")?;
        policies.run(&token, &["topic", "create", "endless"]).await?;
        policies.bind(&token, "busy", ENDLESS, "endless").await?;
        bench.neighbour(Options::new([bus.client_address()], token)).await?;
    }
    Ok(Table::new(bench.lines.into_lines()))
}

/// Mints an admin token for another tenant.
pub fn token_of(cluster: &Cluster, tenant: &str) -> Result<String, String> {
    let key = std::fs::read(cluster.token_key()).map_err(text)?;
    let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, &key).map_err(text)?;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_err(text)?.as_secs();
    let claims = Claims {
        sub: "bench".to_owned(),
        tenant_id: tenant.to_owned(),
        aud: AUDIENCE_DEFAULT.to_owned(),
        exp: now + 86_400,
        iat: now,
        role: "admin".to_owned(),
        permissions: Vec::new(),
    };
    signer.mint(&claims).map_err(text)
}

/// Installs policies through the CLI.
struct Policies {
    arqon: PathBuf,
    dir: PathBuf,
    server: String,
}

impl Policies {
    async fn run(&self, token: &str, arguments: &[&str]) -> Result<(), String> {
        let mut command = Command::new(&self.arqon);
        let command = command.args(arguments).env("ARQON_SERVER", &self.server).env("ARQON_TOKEN", token);
        let output = command.output().await.map_err(text)?;
        let printed = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(()) } else { Err(format!("arqon {}: {printed}", arguments.join(" "))) }
    }

    async fn bind(&self, token: &str, name: &str, module: &[u8], topic: &str) -> Result<(), String> {
        let file = self.dir.join(format!("{name}.wasm"));
        std::fs::write(&file, module).map_err(text)?;
        let file: &Path = &file;
        self.run(token, &["overseer", "add", &file.display().to_string(), "--input", "payload"]).await?;
        self.run(token, &["overseer", "bind", name, topic]).await
    }
}

impl Bench<'_> {
    /// Measures both variants in each round, alternating which goes first.
    async fn pairs(
        &self,
        measure: impl AsyncFn(bool) -> Result<Measured, String>,
    ) -> Result<(Vec<Measured>, Vec<Measured>), String> {
        let mut without = Vec::new();
        let mut with = Vec::new();
        for round in 0..self.args.rounds {
            for is_with in [round % 2 == 0, round % 2 != 0] {
                let measured = measure(is_with).await?;
                if is_with { &mut with } else { &mut without }.push(measured);
            }
        }
        Ok((without, with))
    }

    async fn throughput(&mut self) -> Result<(), String> {
        let pace = Pace { time: self.args.time, ..PACE };
        let measured = self.pairs(async |has_policy| {
            let topic = if has_policy { "checked" } else { "plain" };
            load::publish(&self.client, topic, &Publish::at(pace, &self.payloads, SIZE)).await
        });
        let (plain, checked) = measured.await?;
        let speeds = |all: &[Measured]| all.iter().map(|one| one.messages as f64 / one.seconds).collect::<Vec<_>>();
        let plain = speeds(&plain);
        let checked = speeds(&checked);
        let ratios: Vec<f64> = checked.iter().zip(&plain).map(|(checked, plain)| checked / plain).collect();
        let line = |figure: &str, value, unit| Line::new("throughput", figure, value, unit);
        self.lines.push(line("without a policy", median(&plain), "1/s"));
        self.lines.push(line("with a policy", median(&checked), "1/s"));
        self.lines.push(line("ratio", median(&ratios), "x").target(Target::AtLeast(0.4)));
        Ok(())
    }

    async fn steady(&self, topic: &str) -> Result<Measured, String> {
        steady(&self.client, topic, &self.payloads, self.args.rate, self.args.time).await
    }

    async fn latency(&mut self) -> Result<(), String> {
        let measured = self.pairs(async |has_policy| self.steady(if has_policy { "checked" } else { "plain" }).await);
        let (plain, checked) = measured.await?;
        let line = |figure: &str, value| Line::new("latency", figure, value, "us");
        let median_p50 = |all: &[Measured]| median(&all.iter().map(|one| one.p50_us).collect::<Vec<_>>());
        self.lines.push(line("p50 without a policy", median_p50(&plain)));
        self.lines.push(line("p50 with a policy", median_p50(&checked)));
        let of = |all: &[Measured]| median(&all.iter().map(|one| one.p99_us).collect::<Vec<_>>());
        self.lines.push(line("p99 without a policy", of(&plain)));
        self.lines.push(line("p99 with a policy", of(&checked)));
        let more: Vec<f64> = checked.iter().zip(&plain).map(|(checked, plain)| checked.p99_us - plain.p99_us).collect();
        self.lines.push(line("difference", median(&more)).target(Target::AtMost(1_000.0)));
        Ok(())
    }

    async fn neighbour(&mut self, options: Options) -> Result<(), String> {
        let measured = self.pairs(async |has_neighbour| {
            let neighbour = if has_neighbour { Some(Neighbour::start(options.clone()).await?) } else { None };
            let measured = self.steady("checked").await;
            drop(neighbour);
            measured
        });
        let (alone, with_neighbour) = measured.await?;
        let line = |figure: &str, value, unit| Line::new("neighbour", figure, value, unit);
        let of = |all: &[Measured]| median(&all.iter().map(|one| one.p99_us).collect::<Vec<_>>());
        self.lines.push(line("p99 alone", of(&alone), "us"));
        self.lines.push(line("p99 with a looping neighbour", of(&with_neighbour), "us"));
        let ratios: Vec<f64> = with_neighbour
            .iter()
            .zip(&alone)
            .map(|(with_neighbour, alone)| with_neighbour.p99_us / alone.p99_us)
            .collect();
        self.lines.push(line("ratio", median(&ratios), "x").target(Target::AtMost(1.2)));
        Ok(())
    }
}

/// Another tenant that keeps publishing to a topic whose policy loops forever. Stops on drop.
struct Neighbour(JoinHandle<()>);

impl Neighbour {
    async fn start(options: Options) -> Result<Self, String> {
        let client = Client::connect(options).await.map_err(text)?;
        let producer = client.producer("endless", ProducerOptions::default()).await.map_err(text)?;
        Ok(Self(tokio::spawn(async move {
            loop {
                // The publish is rejected once the policy times out.
                let _ = producer.publish(NewEvent::new("{}")).await;
            }
        })))
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        self.0.abort();
    }
}
