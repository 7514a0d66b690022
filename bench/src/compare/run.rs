//! `arqon-bench nats` and `arqon-bench kafka`: run each case on ArqonBus and on the other system.

use std::time::Duration;

use super::{
    Build, KafkaArgs, NatsArgs, Report, RunArgs,
    cases::{self, Case, Peer},
    page,
    report::Row,
    testbed::{PeerProgram, Testbed},
};
use crate::{disk, kafka::Jars, local::temporary_directory, nats::NatsBinary, process::blocking, release};

/// Bytes that each of three writers appends to measure the disk.
const DISK_PROBE_SIZE: usize = 256 << 20;

/// Compares with NATS and returns the report.
///
/// # Errors
/// A case failed. A run that fails verification reports no figures.
pub async fn nats(args: NatsArgs) -> Result<String, String> {
    let chosen = cases::chosen(&args.run.cases, Some(Peer::Nats))?;
    let program = blocking(move || NatsBinary::find(args.nats_server.as_deref())).await?;
    run(&args.run, &chosen, PeerProgram::Nats(program), !args.nats_only, Duration::ZERO).await
}

/// Compares with Kafka and returns the report.
///
/// # Errors
/// As [`nats`].
pub async fn kafka(args: KafkaArgs) -> Result<String, String> {
    let chosen = cases::chosen(&args.run.cases, Some(Peer::Kafka))?;
    let jars = blocking(move || Jars::find(args.kafka_libs.as_deref())).await?;
    run(&args.run, &chosen, PeerProgram::Kafka(jars), true, args.warm_up).await
}

async fn run(
    args: &RunArgs,
    chosen: &[Case],
    program: PeerProgram,
    with_arqon: bool,
    warm_up: Duration,
) -> Result<String, String> {
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let builds = Vec::from_iter(with_arqon.then(|| Build::new("arqon", arqon)));
    let temporary = temporary_directory(args.load.dir.as_deref())?;
    if disk::DiskProbe::new(temporary.path())?.is_tmpfs() {
        eprintln!("warning: the data directory is on tmpfs, so no disk is measured; choose another with --dir");
    }
    let (peer, version) = match &program {
        PeerProgram::Nats(binary) => (Peer::Nats, binary.version.clone()),
        PeerProgram::Kafka(jars) => (Peer::Kafka, jars.version.clone()),
    };
    let load = args.load.of(args.plan());
    let mut report = Report { peer: Some((peer, version)), ..Report::new(&load) };
    for nodes in [3, 1] {
        let cases_for_size: Vec<&Case> = chosen.iter().filter(|case| case.nodes == nodes).collect();
        if cases_for_size.is_empty() {
            continue;
        }
        let dir = temporary.path().join(format!("nodes-{nodes}"));
        let testbed = Testbed::start(load, &builds, Some(&program), &dir, &cases_for_size).await?;
        testbed.warm_up(&cases_for_size, warm_up).await.map_err(|error| format!("warm-up: {error}"))?;
        for case in cases_for_size {
            let rows = rows(&testbed, case, peer, &mut report).await;
            report.cases.extend(rows.map_err(|error| format!("{}: {error}", case.name))?);
        }
        drop(testbed);
        // Free the disk space for the next servers. Leftovers are removed with the temporary directory.
        let _ = std::fs::remove_dir_all(&dir);
    }
    let dir = temporary.path().to_owned();
    let seconds = blocking(move || disk::copies_seconds(&dir, 3, DISK_PROBE_SIZE)).await?;
    report.disk_mb_per_s = 3.0 * DISK_PROBE_SIZE as f64 / 1e6 / seconds;
    if let Some(dir) = &args.page {
        eprintln!("wrote {}", page::write(dir, &report)?.display());
    }
    Ok(if args.json { report.json() } else { report.table() })
}

/// Runs a case and returns one row per sync mode of the other system.
async fn rows(testbed: &Testbed, case: &Case, peer: Peer, report: &mut Report) -> Result<Vec<Row>, String> {
    let sides = testbed.sides(case);
    let outcomes = testbed.case(case, &sides, false, report).await?;
    let figures = |sync| {
        let mut all = sides.iter().zip(&outcomes);
        all.find(|(side, _)| side.sync() == sync).map(|(_, outcome)| outcome.figures.clone())
    };
    let row = |&(sync, target)| Some(Row::new(case, (peer, sync), target, figures(None), figures(Some(sync))?));
    Ok(case.against(peer).iter().filter_map(row).collect())
}
