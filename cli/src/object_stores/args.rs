//! The flags of commands that use an object store without a node's configuration.

use std::path::PathBuf;

use arqon_spine::Archive as Settings;

use super::Stores;

/// How to reach an `s3://` URL.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// Address of an S3-compatible service [env: AWS_ENDPOINT_URL] [default: AWS]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of the bucket [env: AWS_REGION] [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    pub region: Option<String>,
    /// Address the bucket as BUCKET.HOST instead of HOST/BUCKET
    #[arg(long)]
    virtual_hosted: bool,
    /// File with the S3 access key, as `aws configure` writes it [default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Without an access key, ask the cloud for the credentials of this machine's role
    #[arg(long)]
    cloud_credentials: bool,
    /// CA certificate of the S3 service (PEM) [default: the system's]
    #[arg(long, value_name = "FILE")]
    store_ca: Option<PathBuf>,
}

impl StoreArgs {
    pub(crate) fn stores(self) -> Stores {
        let Self { endpoint, region, virtual_hosted, credentials_file, cloud_credentials, store_ca: ca_file } = self;
        Stores::for_command(Settings {
            endpoint,
            region,
            virtual_hosted,
            credentials_file,
            cloud_credentials,
            ca_file,
            ..Default::default()
        })
    }
}
