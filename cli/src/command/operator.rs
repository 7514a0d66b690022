//! `arqon operator`: runs, lists, stops, load-tests and approves operators (worker services).

mod approve;
mod describe;
mod list;
mod load_test;
mod records;
mod shim;
mod stop;
mod watch;

use self::list::ListArgs;
use crate::Failure;
use crate::logging::LogArgs;
use crate::role::ConfigArgs;

/// Subcommands of `arqon operator`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum OperatorCommand {
    /// Run the HTTP shim: POST each job to an HTTP service and publish the response
    #[command(after_help = "Example: arqon operator http --config http-shim.toml")]
    Http(ConfigArgs),
    /// Run the gRPC shim: call a gRPC method for each job and publish the response
    #[command(after_help = "Example: arqon operator grpc --config grpc-shim.toml")]
    Grpc(ConfigArgs),
    /// List registered workers
    #[command(after_help = "Example: arqon operator list --json")]
    List(ListArgs),
    /// Follow the tenant's workers: registrations, changes of health, stops and resumes
    #[command(after_help = "Example: arqon operator watch --json\n\n\
        It first lists the known workers, and checks for changes twice a second.")]
    Watch(watch::WatchArgs),
    /// Show the stage, jobs, errors, latency and SLO state of each worker version
    #[command(after_help = "Examples:\n  arqon operator describe\n  arqon operator describe genesis@2 --since 10m\n\n\
        The figures cover live jobs, and are read from the results topics. Errors are failed and dead-lettered\n\
        jobs. Latency is the run time of the attempt that produced the result, without time in the queue.")]
    Describe(describe::DescribeArgs),
    /// Measure and record the throughput, latency and errors of a worker version
    #[command(after_help = "Examples:\n  arqon operator load-test genesis@2\n  \
        arqon operator load-test genesis@2 --jobs samples.jsonl --count 5000\n\n\
        The test is a replay, so a worker of the version must be running and accept replays. Without --allow-effects,\n\
        it must also declare replay_safe.\n\
        Samples go only to that version, and are never written to the queue. The exit code is 1 if no job succeeds.")]
    LoadTest(load_test::LoadTestArgs),
    /// Approve a worker version for staging or production
    #[command(
        after_help = "Example: arqon operator approve genesis@2 --stage production --slo-success 99.9% --slo-latency 2s\n\n\
        Production requires a load test, an SLO, a quota for the tenant and a policy on the queue. With\n\
        auth.require_approval, live jobs go only to workers whose token has execute:TYPE@VERSION for such a version."
    )]
    Approve(approve::ApproveArgs),
    /// Withdraw the approval of a worker version
    #[command(after_help = "Example: arqon operator withdraw genesis@2\n\n\
        With auth.require_approval, its workers get no more live jobs and may not fire. Running jobs may finish.")]
    Withdraw(approve::WithdrawArgs),
    /// Stop a worker type, a rig or all rigs: no job starts and no hardware fires
    #[command(
        after_help = "Examples:\n  arqon operator stop nvm --now --reason \"smoke in the lab\"\n  arqon operator stop helios\n  \
        arqon operator stop lamp.jobs --now\n  arqon operator stop --all-rigs --now\n\n\
        The stop holds until `arqon operator resume`, even across restarts. With --now, the exit code is 0 only if\n\
        the log shows that every pulse has ended. Otherwise the stop is unconfirmed: check the hardware."
    )]
    Stop(stop::StopArgs),
    /// Resume a worker type or rig after `arqon operator stop`
    #[command(after_help = "Example: arqon operator resume nvm")]
    Resume(stop::TypeArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// The configuration is invalid, or the cluster is unreachable or rejects the request.
pub async fn operator(command: OperatorCommand, log: LogArgs) -> Result<(), Failure> {
    match command {
        OperatorCommand::Http(args) => shim::http(args, log).await,
        OperatorCommand::Grpc(args) => shim::grpc(args, log).await,
        OperatorCommand::List(args) => list::list(args).await,
        OperatorCommand::Watch(args) => watch::watch(args).await,
        OperatorCommand::Describe(args) => describe::describe(args).await,
        OperatorCommand::LoadTest(args) => load_test::load_test(args).await,
        OperatorCommand::Approve(args) => approve::approve(args).await,
        OperatorCommand::Withdraw(args) => approve::withdraw(args).await,
        OperatorCommand::Stop(args) => stop::stop(args).await,
        OperatorCommand::Resume(args) => stop::resume(args).await,
    }
}
