//! The command line of `arqon-sim`.

use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Args, Parser, Subcommand};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::{
    escape::{self, EscapeKind},
    failover::{self, Scenario},
    faults::{KINDS, Kind},
    found,
    progress::Progress,
    run::{Report, Settings, run},
    runner::{Runner, Totals},
};

/// Wall-clock timeout for one seed. A seed needs a few CPU seconds, which can take long on a busy machine.
const SEED_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of failed seeds listed in the summary.
const LISTED_SEED_COUNT_MAX: usize = 100;

#[derive(Parser)]
#[command(name = "arqon-sim", about = "Deterministic simulation of an ArqonBus cluster with fault injection", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run many seeds, and print a replay command for each failure.
    Run(RunArgs),
    /// Run one seed in this process and print its report as JSON.
    One(OneArgs),
    /// Rerun the seeds that found bugs, with their original options.
    Found(FoundArgs),
    /// Measure how long clients wait after one fault, and print that as JSON.
    Failover(FailoverArgs),
    /// Stop the nodes that `/may-stop` approves during random faults, and print what became unavailable as JSON.
    MayStop {
        /// Number of brokers.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
        nodes: u8,
        /// How often a node is asked.
        #[arg(long, default_value_t = 10)]
        rounds: u32,
        /// Determines the faults and the nodes.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Count the requests and log entries of a job and of idle workers, and print them as JSON.
    Costs {
        /// Determines the delays of packets and disks.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Count the packets of an idle cluster and of a metadata change, and print them as JSON.
    Scale {
        /// Number of brokers.
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=arqon_proto::limits::PEER_COUNT_MAX as i64))]
        nodes: u8,
        /// Determines the delays of packets and disks.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// List the fault kinds.
    List,
    /// Attempt an operation that cannot be simulated, to test that it is caught.
    #[command(hide = true)]
    Escape(Escape),
}

#[derive(Args, Clone)]
struct RunOptions {
    /// Simulated time during which faults are injected.
    #[arg(long, default_value = "40s", value_parser = humantime::parse_duration)]
    length: Duration,
    /// Number of brokers [default: chosen by the seed].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Inject only these faults, comma-separated [default: chosen by the seed].
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    faults: Vec<Kind>,
    /// Positive control: make the disks ignore fsync.
    #[arg(long)]
    lying_disks: bool,
    /// Draw no backlog, exclusive queue, archive, restore, reshaping, quotas, job options or queue settings.
    #[arg(long)]
    basic: bool,
    /// Always run the job option, replay and backlog workloads, with little other load.
    #[arg(long)]
    queues: bool,
    /// Always run an exclusive queue with gateways, a budget and stops, with little other load.
    #[arg(long)]
    rigs: bool,
    /// Run a compacted topic with frequent passes, with little other load.
    #[arg(long)]
    compaction: bool,
    /// Run jobs that hand over, with joins and a schedule, and with little other load.
    #[arg(long)]
    pipelines: bool,
    /// Always change retention, tokens, policies and approvals, with little other load.
    #[arg(long, conflicts_with = "restore")]
    settings: bool,
    /// Always grow a queue, change its replication factor and rebalance, while nodes join and leave.
    #[arg(long, conflicts_with = "restore")]
    reshape: bool,
    /// Always archive to a faulty object store, with a short local retention.
    #[arg(long)]
    archive: bool,
    /// As --archive, and lose this share of the store's requests and responses [default: 0 to 5, chosen by the seed].
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(..=100))]
    store_faults: Option<u64>,
    /// As --archive, but first destroy all nodes under load and restore the cluster.
    #[arg(long)]
    restore: bool,
}

#[derive(Args)]
struct RunArgs {
    /// Number of seeds [default: 200, unless --time is given].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Run at least this many seeds, even after --time is up.
    #[arg(long, default_value_t = 1, requires = "time", conflicts_with = "seeds")]
    seeds_min: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start no more seeds after this time.
    #[arg(long, value_parser = humantime::parse_duration)]
    time: Option<Duration>,
    /// Number of parallel processes [default: one per CPU].
    #[arg(long)]
    jobs: Option<usize>,
    /// Start no more seeds after a failure.
    #[arg(long)]
    stop_at_first: bool,
    /// Run each seed twice and check that both runs are identical.
    #[arg(long)]
    twice: bool,
    /// Run only the --from seed and print its event trace.
    #[arg(long, conflicts_with_all = ["seeds", "seeds_min", "time", "jobs", "twice", "json", "stop_at_first"])]
    trace: bool,
    /// Print a JSON report for each seed.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: RunOptions,
}

#[derive(Args)]
struct FoundArgs {
    /// List the seeds and their bugs without running them.
    #[arg(long, conflicts_with_all = ["twice", "json"])]
    list: bool,
    /// Use only the newest N seeds.
    #[arg(long)]
    newest: Option<usize>,
    /// Run each seed twice and check that both runs are identical.
    #[arg(long)]
    twice: bool,
    /// Print a JSON report for each seed.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct FailoverArgs {
    /// The fault.
    #[arg(value_enum)]
    scenario: Scenario,
    /// Number of brokers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: u8,
    /// The seed, which also selects the node.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the event trace; give it twice to include packets.
    #[arg(long, action = clap::ArgAction::Count)]
    trace: u8,
}

#[derive(Args)]
struct Escape {
    /// The operation to attempt.
    #[arg(value_enum)]
    way: EscapeKind,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Args)]
struct OneArgs {
    /// The seed.
    #[arg(long)]
    seed: u64,
    /// Print the event trace; give it twice to include packets.
    #[arg(long, action = clap::ArgAction::Count)]
    trace: u8,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    with_parent: bool,
    #[command(flatten)]
    options: RunOptions,
}

fn parse_kind(text: &str) -> Result<Kind, String> {
    let find = KINDS.into_iter().find(|kind| format!("{kind:?}").eq_ignore_ascii_case(text));
    find.ok_or_else(|| format!("unknown fault {text:?}; run `arqon-sim list` for the names"))
}

/// Runs the command line.
#[must_use]
pub fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Run(args) if args.trace => {
            run_one(&OneArgs { seed: args.from, trace: 1, with_parent: false, options: args.options })
        }
        Command::Run(args) => run_many(&args),
        Command::One(one) => run_one(&one),
        Command::Found(args) => run_found(&args),
        Command::Escape(Escape { way, seed }) => {
            println!("{}", escape::attempt(way, seed));
            // Exit without running destructors, as in `run_one`.
            std::process::exit(0)
        }
        Command::Scale { nodes, seed } => {
            println!("{}", serde_json::json!(crate::scale::run(nodes, seed)));
            std::process::exit(0)
        }
        Command::MayStop { nodes, rounds, seed } => {
            let report = crate::may_stop::run(nodes, rounds, seed);
            println!("{}", serde_json::json!(report));
            std::process::exit(i32::from(!report.violations.is_empty()))
        }
        Command::Costs { seed } => {
            println!("{}", serde_json::json!(crate::costs::run(seed)));
            std::process::exit(0)
        }
        Command::Failover(FailoverArgs { scenario: Scenario::Cut, nodes: nodes @ ..5, .. }) => {
            eprintln!("error: --nodes is {nodes}, but `cut` needs at least 5");
            ExitCode::from(2)
        }
        Command::Failover(FailoverArgs { scenario, nodes, seed, trace }) => {
            crate::trace::print(trace);
            println!("{}", serde_json::json!(failover::run(scenario, nodes, seed)));
            // Exit without running destructors, as in `run_one`.
            std::process::exit(0)
        }
        Command::List => {
            KINDS.iter().for_each(|kind| println!("{kind:?}"));
            ExitCode::SUCCESS
        }
    }
}

fn run_one(one: &OneArgs) -> ExitCode {
    if one.with_parent
        && let Err(error) = set_parent_process_death_signal(Some(Signal::KILL))
    {
        eprintln!("warning: cannot set the parent death signal, so a hung seed may outlive this run: {error}");
    }
    if let Some(nodes @ ..3) = one.options.nodes
        && one.options.reshape
    {
        eprintln!("error: --nodes is {nodes}, but --reshape needs at least 3");
        return ExitCode::from(2);
    }
    crate::trace::print(one.trace);
    let kinds = (!one.options.faults.is_empty()).then(|| one.options.faults.clone());
    let settings = Settings {
        seed: one.seed,
        length: one.options.length,
        node_count: one.options.nodes,
        kinds,
        lying_disks: one.options.lying_disks,
        basic: one.options.basic,
        queues: one.options.queues,
        rigs: one.options.rigs,
        compaction: one.options.compaction,
        pipelines: one.options.pipelines,
        changes_settings: one.options.settings,
        archive: one.options.archive || one.options.store_faults.is_some(),
        store_fault_percent: one.options.store_faults,
        restore: one.options.restore,
        reshape: one.options.reshape,
    };
    let report = run(&settings);
    match serde_json::to_string(&report) {
        Ok(text) => println!("{text}"),
        Err(error) => eprintln!("cannot serialize the report: {error}"),
    }
    let code = u8::from(!report.violation.is_empty());
    // Exit without running destructors: machines that are still up need a running world to shut down.
    std::process::exit(i32::from(code))
}

fn option_arguments(options: &RunOptions) -> Vec<String> {
    let mut out = vec![format!("--length={}", humantime::format_duration(options.length).to_string().replace(' ', ""))];
    out.extend(options.nodes.map(|count| format!("--nodes={count}")));
    out.extend(options.store_faults.map(|percent| format!("--store-faults={percent}")));
    let flags = [
        ("--lying-disks", options.lying_disks),
        ("--basic", options.basic),
        ("--queues", options.queues),
        ("--rigs", options.rigs),
        ("--compaction", options.compaction),
        ("--pipelines", options.pipelines),
        ("--settings", options.settings),
        ("--archive", options.archive),
        ("--restore", options.restore),
        ("--reshape", options.reshape),
    ];
    out.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()));
    if !options.faults.is_empty() {
        let names: Vec<String> = options.faults.iter().map(|kind| format!("{kind:?}")).collect();
        out.push(format!("--faults={}", names.join(",")));
    }
    out
}

fn run_many(args: &RunArgs) -> ExitCode {
    let Some(program) = current_binary() else { return ExitCode::FAILURE };
    let arguments = option_arguments(&args.options);
    let runner = runner(args, program, &arguments);
    let progress = Progress::new(args.from, runner.count, Instant::now());
    let totals = runner.run(|report| {
        print_report(report, args.json, &arguments);
        if let Some(line) = progress.add(report.seed, !report.violation.is_empty(), Instant::now()) {
            eprintln!("{line}");
        }
    });
    let code = summarise(&totals);
    if args.options.rigs && totals.cut_pulse_count == 0 {
        eprintln!("error: no pulse was interrupted or orphaned, so these runs do not count; run more seeds");
        return ExitCode::FAILURE;
    }
    code
}

fn current_binary() -> Option<PathBuf> {
    let own = std::env::current_exe();
    own.inspect_err(|error| eprintln!("error: cannot locate the arqon-sim binary: {error}")).ok()
}

fn runner(args: &RunArgs, program: PathBuf, arguments: &[String]) -> Runner {
    let count = if args.seeds.is_none() && args.time.is_none() { Some(200) } else { args.seeds };
    let parallelism = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    Runner {
        program,
        arguments: single_seed_arguments(arguments),
        from: args.from,
        count,
        count_min: args.seeds_min,
        time: args.time,
        parallelism,
        timeout: SEED_TIMEOUT,
        twice: args.twice,
        stop_at_first: args.stop_at_first,
    }
}

/// Returns the arguments of a single-seed process, except for the seed.
fn single_seed_arguments(arguments: &[String]) -> Vec<String> {
    std::iter::once("one".to_owned()).chain(arguments.iter().cloned()).collect()
}

fn run_found(args: &FoundArgs) -> ExitCode {
    let Some(program) = current_binary() else { return ExitCode::FAILURE };
    let all = found::all();
    let skipped = all.len().saturating_sub(args.newest.unwrap_or(usize::MAX));
    let mut totals = Totals::default();
    for found in all.iter().skip(skipped) {
        let arguments = found.arguments();
        let seed = found.seed;
        let rules = found.found.join(", ");
        if args.list {
            let tested =
                found.test.as_ref().map_or(String::new(), |(file, name)| format!("; tested by {name} in {file}"));
            println!("seed {seed} {}", arguments.join(" "));
            println!("  {rules}: {} (fixed in {}{tested})", found.what, found.fixed);
            continue;
        }
        let runner = Runner {
            program: program.clone(),
            arguments: single_seed_arguments(&arguments),
            from: seed,
            count: Some(1),
            count_min: 1,
            time: None,
            parallelism: 1,
            timeout: SEED_TIMEOUT,
            twice: args.twice,
            stop_at_first: false,
        };
        totals.join(runner.run(|report| print_report(report, args.json, &arguments)));
    }
    if args.list { ExitCode::SUCCESS } else { summarise(&totals) }
}

fn print_report(report: &Report, as_json: bool, arguments: &[String]) {
    if as_json {
        match serde_json::to_string(report) {
            Ok(text) => println!("{text}"),
            Err(error) => eprintln!("cannot serialize the report: {error}"),
        }
    } else if !report.violation.is_empty() {
        println!("seed {} failed:", report.seed);
        println!("  features: {}", report.features.join(", "));
        for (name, what) in report.violation.iter().take(5) {
            println!("  {name}: {what}");
        }
        let differs = report.violation.iter().any(|(name, _)| name == "same-run-twice");
        let how = if differs { "--seeds 1 --twice" } else { "--trace" };
        println!("  replay: arqon-sim run --from {} {how} {}", report.seed, arguments.join(" "));
    }
}

/// Prints the summary and returns the exit code.
fn summarise(totals: &Totals) -> ExitCode {
    let simulated_s = totals.simulated_ms as f64 / 1_000.0;
    let seconds = totals.took.as_secs_f64();
    eprintln!(
        "{} seeds in {seconds:.0} s, {:.0} per minute: {} failed; {simulated_s:.0} s simulated at {:.1} \
         ms of CPU per second, \
         {} faults, {} acknowledged, {} jobs completed",
        totals.count,
        totals.count as f64 * 60.0 / seconds.max(0.001),
        totals.failed.len(),
        totals.cpu_ms as f64 / simulated_s.max(0.001),
        totals.fault_count,
        totals.acked_count,
        totals.completed_count,
    );
    if totals.pulse_count > 0 {
        eprintln!("{} pulses, {} interrupted or orphaned", totals.pulse_count, totals.cut_pulse_count);
    }
    if !totals.operations.is_empty() {
        eprintln!("completed during the faults: {:?}", totals.operations);
    }
    if totals.remote_count > 0 {
        eprintln!("{} events were only in the archive", totals.remote_count);
    }
    if totals.failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    let seeds: Vec<String> = totals.failed.iter().take(LISTED_SEED_COUNT_MAX).map(u64::to_string).collect();
    eprintln!("failed seeds: {}", seeds.join(", "));
    ExitCode::FAILURE
}
