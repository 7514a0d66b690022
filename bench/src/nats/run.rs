//! `arqon-bench nats`: runs each case on ArqonBus and NATS.

use std::sync::Arc;

use arqon_jepsen::find_arqon;

use super::{
    NatsArgs, Report,
    cases::{self, Case},
    page,
    report::Row,
    server::{NatsBinary, Servers},
    testbed::{Side, Testbed, blocking},
};
use crate::local::temporary_directory;

/// Runs the selected cases and returns the report.
///
/// # Errors
/// A case failed. A run that fails verification reports no figures.
pub async fn run(args: NatsArgs) -> Result<String, String> {
    let chosen = cases::chosen(&args.cases)?;
    let arqon = find_arqon(args.arqon.clone()).await.map_err(|error| error.to_string())?;
    let given = args.nats_server.clone();
    let program = blocking(move || NatsBinary::find(given.as_deref())).await?;
    let temporary = temporary_directory(args.load.dir.as_deref())?;
    if crate::disk::DiskProbe::new(temporary.path())?.is_tmpfs() {
        eprintln!("warning: the data directory is on tmpfs, so no disk is measured; choose another with --dir");
    }
    let plan = args.plan();
    let (round_s, linger_ms) = (plan.round_time.as_secs_f64(), args.load.linger.as_secs_f64() * 1e3);
    let mut report = Report::new(program.version.clone(), plan.rounds, round_s, linger_ms);
    for nodes in [3, 1] {
        let cases_for_size: Vec<&Case> = chosen.iter().filter(|case| case.nodes == nodes).collect();
        if cases_for_size.is_empty() {
            continue;
        }
        let dir = temporary.path().join(format!("nodes-{nodes}"));
        let load = args.load.of(plan);
        let programs = if args.nats_only { Vec::new() } else { vec![("arqon", arqon.clone())] };
        let testbed = Testbed::start(load, &programs, Some(&program), &dir, &cases_for_size).await?;
        for case in cases_for_size {
            let rows = rows(&testbed, case, &mut report).await.map_err(|error| format!("{}: {error}", case.name))?;
            report.cases.extend(rows);
        }
        drop(testbed);
        // Free the disk space for the next servers. Leftovers are removed with the temporary directory.
        let _ = std::fs::remove_dir_all(&dir);
    }
    if let Some(dir) = &args.page {
        page::write(dir, &report)?;
        eprintln!("wrote {}", dir.join("nats.md").display());
    }
    Ok(if args.json { report.json() } else { report.table() })
}

/// Runs a case and returns one row per NATS sync mode.
async fn rows(testbed: &Testbed, case: &Case, report: &mut Report) -> Result<Vec<Row>, String> {
    let sides = testbed.sides(case);
    let outcomes = testbed.case(case, &sides, false, report).await?;
    let mut figures: Vec<_> = outcomes.into_iter().map(|outcome| outcome.figures).collect();
    let own = matches!(sides.first(), Some(Side::ArqonBus(_))).then(|| figures.remove(0));
    let mut rows = Vec::new();
    for (servers, nats) in sides.iter().filter_map(nats_of).zip(figures) {
        for (_, target) in case.against.iter().filter(|(sync, _)| *sync == servers.sync) {
            rows.push(Row::new(case, servers.sync, *target, own.clone(), nats.clone()));
        }
    }
    Ok(rows)
}

fn nats_of<'a>(side: &'a Side<'_>) -> Option<&'a Arc<Servers>> {
    match side {
        Side::ArqonBus(_) => None,
        Side::Nats(servers) => Some(servers),
    }
}
