//! Chooses the sides of a comparison, and gives each its turns.

use std::{pin::pin, sync::mpsc, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{
    Build, Comparison, RunArgs,
    cases::{self, Case},
    delay, page,
    report::{CONTROL, Report},
    side::System,
    text,
    turn::{self, Turn},
};
use crate::{
    disk::DiskProbe,
    kafka::Jars,
    local::temporary_directory,
    nats::NatsBinary,
    process::{blocking, stop_signal},
    release,
    sync::Sync,
};

/// Runs a comparison and returns the report.
///
/// # Errors
/// A turn failed, or a signal stopped the run. The other results are still printed.
pub async fn run(comparison: Comparison) -> Result<String, String> {
    let (args, has_peers) = match &comparison {
        Comparison::Compare(peers) | Comparison::Nats(peers) | Comparison::Kafka(peers) => (&peers.run, true),
        Comparison::Builds { run, .. }
        | Comparison::Backends(run)
        | Comparison::Control(run)
        | Comparison::Run(run) => (run, false),
    };
    let mut chosen = cases::chosen(&args.cases)?;
    match &comparison {
        _ if !args.cases.is_empty() => {}
        Comparison::Control(_) => chosen = vec![cases::PUBLISH],
        Comparison::Nats(_) => chosen.retain(|case| case.on_nats),
        Comparison::Kafka(_) => chosen.retain(|case| case.on_kafka),
        _ => {}
    }
    let systems = systems(&comparison, args).await?;
    if !systems.iter().all(System::has_java_client) {
        release::check_self()?;
    }
    // A thousand workers have a connection each.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(text)?;

    let temporary = temporary_directory(args.dir.as_deref())?;
    let mut disk = DiskProbe::new(temporary.path())?;
    let mut report = Report::new(args, &systems);
    if disk.is_tmpfs() {
        report.warn("the data directory is on tmpfs, so no disk is measured; choose another with --dir".to_owned());
    }
    if args.quick {
        report.warn("--quick does not reach a steady state".to_owned());
    }
    match turn::cgroup(args, 0) {
        Ok(_) => report.memory_limit_mib = Some(args.memory_mib),
        Err(error) => report.warn(format!("no memory limit could be set: {error}")),
    }
    if chosen.iter().any(|case| case.round_trip.is_some())
        && let Err(error) = delay::check()
    {
        report.warn(format!("the rtt cases are not measured: {error}"));
        chosen.retain(|case| case.round_trip.is_none());
    }

    let turns = plan(args, &chosen, &systems, has_peers, report.memory_limit_mib.is_some());
    let minutes = turns.iter().map(Turn::estimate).sum::<Duration>().as_secs().div_ceil(60);
    eprintln!(
        "this takes about {minutes} min; --cases, --time and --quick shorten it, and Ctrl-C prints the finished cases"
    );
    let is_complete = take_turns(turns, &mut disk, &mut report).await;
    report.finish(systems[0].name(), disk.disk().mb_per_s);
    conclude(args, &report, is_complete)
}

/// All turns. The order of the sides reverses after every round.
fn plan(args: &RunArgs, chosen: &[Case], systems: &[System], has_peers: bool, limits_memory: bool) -> Vec<Turn> {
    let mut turns = Vec::new();
    let mut order: Vec<&System> = systems.iter().collect();
    for group in chosen.chunk_by(Case::shares_servers) {
        for _ in 0..args.rounds {
            for &system in &order {
                let cases: Vec<_> = group.iter().copied().filter(|case| system.runs(case, has_peers)).collect();
                if !cases.is_empty() {
                    turns.push(Turn { args: args.clone(), system: system.clone(), cases, limits_memory });
                }
            }
            order.reverse();
        }
    }
    turns
}

/// Adds the results of `turns` to `report`. Returns `false` if a signal stopped them.
async fn take_turns(turns: Vec<Turn>, disk: &mut DiskProbe, report: &mut Report) -> bool {
    let mut stop = pin!(stop_signal());
    for turn in turns {
        let cases = turn.cases.clone();
        let side = turn.system.name();
        let (sender, finished) = mpsc::channel();
        let running = async {
            disk.measure()?;
            turn.run(sender).await
        };
        tokio::select! {
            biased;
            reason = &mut stop => {
                cases.iter().zip(finished.try_iter()).for_each(|(case, round)| report.add(*case, side, round));
                report.fail(reason);
                return false;
            }
            outcome = running => match outcome {
                Ok(rounds) => cases.iter().zip(rounds).for_each(|(case, round)| report.add(*case, side, round)),
                Err(error) => report.fail(format!("{} on {side}: {error}", cases[0].name)),
            },
        }
    }
    true
}

fn conclude(args: &RunArgs, report: &Report, is_complete: bool) -> Result<String, String> {
    let output = if args.json { serde_json::to_string(report).map_err(text)? } else { page::markdown(report) };
    let mut failures = report.failures.clone();
    failures.extend(args.page.as_ref().filter(|_| is_complete).and_then(|dir| page::write(dir, report).err()));
    if failures.is_empty() {
        return Ok(output);
    }
    println!("{output}");
    Err(failures.join("; "))
}

/// The sides. Ratios divide the first by each of the others.
async fn systems(comparison: &Comparison, args: &RunArgs) -> Result<Vec<System>, String> {
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let ours = |name| System::ArqonBus(Build::new(name, arqon.clone()));
    let (peers, has_nats, has_kafka) = match comparison {
        Comparison::Run(_) => return Ok(vec![ours("arqon")]),
        Comparison::Control(_) => return Ok(vec![ours("arqon"), ours(CONTROL)]),
        Comparison::Backends(_) => {
            let plain = Build { name: "plain", arqon: arqon.clone(), plain_io: true };
            return Ok(vec![System::ArqonBus(plain), ours("default")]);
        }
        Comparison::Builds { before, .. } => {
            release::check(before).await.map_err(|error| format!("--before: {error}"))?;
            return Ok(vec![ours("after"), System::ArqonBus(Build::new("before", before.clone()))]);
        }
        Comparison::Compare(peers) => (peers, true, true),
        Comparison::Nats(peers) => (peers, true, false),
        Comparison::Kafka(peers) => (peers, false, true),
    };
    let syncs: &[Sync] = if peers.fsync { &[Sync::Default, Sync::Always] } else { &[Sync::Default] };
    let mut systems = vec![ours("arqon")];
    let server = peers.nats_server.clone();
    let libs = peers.kafka_libs.clone();
    if has_nats {
        let binary = blocking(move || NatsBinary::find(server.as_deref())).await?;
        systems.extend(syncs.iter().map(|sync| System::Nats(binary.clone(), *sync)));
    }
    if has_kafka {
        let jars = blocking(move || Jars::find(libs.as_deref())).await?;
        systems.push(System::ArqonKafka(jars.clone(), arqon.clone()));
        systems.extend(syncs.iter().map(|sync| System::Kafka(jars.clone(), *sync)));
    }
    if has_nats && has_kafka {
        systems.push(ours(CONTROL));
    }
    let names: Vec<_> = systems.iter().map(System::name).collect();
    if let Some(side) = peers.sides.iter().find(|side| !names.contains(&side.as_str())) {
        return Err(format!("--sides {side}: no such side; with these options, the sides are {}", names.join(", ")));
    }
    systems.retain(|system| peers.sides.is_empty() || peers.sides.iter().any(|side| side == system.name()));
    if systems[0].name() != "arqon" && systems.iter().any(|system| system.name() == CONTROL) {
        return Err("--sides control: the control is compared with arqon; add that side".to_owned());
    }
    Ok(systems)
}
