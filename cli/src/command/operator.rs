//! `arqon operator`: runs and lists operators (worker services).

mod list;
mod shim;

use self::list::ListArgs;
use crate::Failure;
use crate::logging::LogArgs;
use crate::role::ConfigArgs;

/// Subcommands of `arqon operator`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum OperatorCommand {
    /// Run the HTTP shim: POST each job to an HTTP worker and publish the response
    #[command(after_help = "Example: arqon operator http --config http-shim.toml")]
    Http(ConfigArgs),
    /// Run the gRPC shim: call a gRPC method for each job and publish the response
    #[command(after_help = "Example: arqon operator grpc --config grpc-shim.toml")]
    Grpc(ConfigArgs),
    /// List registered operators
    #[command(after_help = "Example: arqon operator list --json")]
    List(ListArgs),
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
    }
}
