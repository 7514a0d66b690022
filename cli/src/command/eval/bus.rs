//! The bus on which a set runs. It never comes from the environment, which may point to production.

use std::path::PathBuf;

use arqon_admin::{Connector, Control, Error, control_addresses, read_text};
use arqon_sdk::Client;
use futures_util::future::BoxFuture;
use tempfile::TempDir;

use crate::local_cluster::LocalCluster;
use crate::progress::warn;
use crate::{Failure, connect};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct BusArgs {
    /// Use this running test bus, without TLS, and leave the queues and the replay on it [default: a temporary bus]
    #[arg(long, value_name = "ADDRESS", requires = "token_file")]
    bus: Option<String>,
    /// File with an administrator's token for --bus
    #[arg(long, value_name = "FILE", requires = "bus")]
    token_file: Option<PathBuf>,
}

pub(super) struct Bus {
    pub servers: String,
    pub token: String,
}

/// Dropping it kills the processes, and then deletes their data.
pub(super) struct TemporaryBus {
    pub cluster: LocalCluster,
    _data: TempDir,
}

impl BusArgs {
    pub(super) fn is_temporary(&self) -> bool {
        self.bus.is_none()
    }

    pub(super) async fn open(&self) -> Result<(Bus, Option<TemporaryBus>), Failure> {
        if let (Some(servers), Some(file)) = (&self.bus, &self.token_file) {
            return Ok((Bus { servers: servers.clone(), token: read_text(file)?.trim().to_owned() }, None));
        }
        let data = tempfile::Builder::new().prefix("arqon-eval-").tempdir().map_err(Failure::failed)?;
        let cluster = LocalCluster::start(&data.path().join("bus"), 1, false).await?;
        let bus = Bus { servers: cluster.layout().servers(), token: cluster.layout().token().to_owned() };
        Ok((bus, Some(TemporaryBus { cluster, _data: data })))
    }
}

impl Connector for Bus {
    fn client(&self) -> BoxFuture<'_, Result<Client, Error>> {
        Box::pin(async { Ok(connect::client(&self.servers, &self.token).await?) })
    }

    fn control(&self) -> BoxFuture<'_, Result<Control, Error>> {
        Box::pin(async { Control::connect(&control_addresses(&self.servers, None)?, None, &self.token, &warn).await })
    }
}
