//! The archive's stores: S3-compatible services and directories, through the `object_store` crate.

mod args;
mod credentials;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, UNIX_EPOCH},
};

use arqon_archive::{Connector, Error, ErrorKind, Listed, ObjectStore, PutMode};
use arqon_spine::Archive as Settings;
use bytes::Bytes;
use futures_util::{TryStreamExt, future::BoxFuture};
use object_store::{
    Certificate, ClientOptions, ObjectStoreExt, RetryConfig, local::LocalFileSystem, path::Path as Key,
    prefix::PrefixStore,
};
use tokio::runtime::Runtime;

pub(crate) use self::args::StoreArgs;

/// Callers retry, and report a failure meanwhile, so one request gives up soon.
const RETRY_COUNT_MAX: usize = 2;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const REASON_LENGTH_MAX: usize = 400;

/// Signing and copying an object takes milliseconds, which must not delay the threads that run Raft.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("object-store").enable_all().build()
});

/// Opens stores with the endpoint and credentials of an `[archive]` section.
pub(crate) struct Stores(pub Settings);

fn invalid(message: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Connector for Stores {
    fn open(&self, url: &str) -> Result<Arc<dyn ObjectStore>, Error> {
        let store = match url.split_once("://") {
            Some(("s3", location)) => self.bucket(location.trim_end_matches('/')),
            Some(("file", path)) => directory(Path::new(path)),
            None => directory(Path::new(url)),
            Some((scheme, _)) => Err(invalid(format_args!(
                "{scheme}:// is not supported; use s3://BUCKET/PREFIX or a directory, and give a service's address as the \
                 endpoint"
            ))),
        };
        Ok(Arc::new(store?))
    }
}

impl Stores {
    fn bucket(&self, location: &str) -> Result<Store, Error> {
        let (settings, url) = (&self.0, format!("s3://{location}"));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.is_empty() || location.contains(['@', '?', ':']) {
            return Err(invalid("an S3 URL has the form s3://BUCKET/PREFIX, without a port, credentials or a query"));
        }
        // Another part of the process may have chosen the same provider before.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder =
            credentials::builder(settings).map_err(|problem| invalid(format_args!("{url}: {problem}")))?;
        let mut options = ClientOptions::new();
        let endpoint = settings
            .endpoint
            .clone()
            .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
            .or_else(|| variable("AWS_ENDPOINT_URL"));
        if let Some(endpoint) = endpoint {
            let is_valid = |it: reqwest::Url| matches!(it.scheme(), "http" | "https") && it.password().is_none();
            if !endpoint.parse().is_ok_and(is_valid) {
                return Err(invalid("the endpoint must be an http:// or https:// address, without credentials"));
            }
            let is_plain = endpoint.starts_with("http://");
            // A machine without root certificates can still use plain HTTP.
            options = options.with_allow_http(is_plain).with_no_system_certificates(is_plain);
            builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if let Some(file) = &settings.ca_file {
            let unusable = |problem: &dyn std::fmt::Display| invalid(format_args!("{}: {problem}", file.display()));
            let pem = std::fs::read(file).map_err(|error| unusable(&error))?;
            let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(&error))?;
            if certificates.is_empty() {
                return Err(unusable(&"it has no PEM certificate"));
            }
            options = certificates
                .into_iter()
                .fold(options.with_no_system_certificates(true), ClientOptions::with_root_certificate);
        }
        if let Some(region) =
            settings.region.clone().or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"))
        {
            builder = builder.with_region(region);
        }
        let retry = RetryConfig { max_retries: RETRY_COUNT_MAX, retry_timeout: RETRY_TIMEOUT, ..Default::default() };
        let built = builder.with_bucket_name(bucket).with_client_options(options).with_retry(retry).build();
        let prefix = Key::parse(prefix).map_err(invalid)?;
        Ok(Store { url, objects: Arc::new(PrefixStore::new(built.map_err(invalid)?, prefix)), directory: None })
    }
}

/// The directory is created by the first write, so that a misspelled source is not.
fn directory(path: &Path) -> Result<Store, Error> {
    let unusable = |problem: &dyn std::fmt::Display| invalid(format_args!("{}: {problem}", path.display()));
    let absolute = std::path::absolute(path).map_err(|error| unusable(&error))?;
    let resolve = |parent: &Path| Some(parent.canonicalize().ok()?.join(absolute.strip_prefix(parent).ok()?));
    let path: PathBuf = absolute.ancestors().find_map(resolve).unwrap_or(absolute.clone()).components().collect();
    if path.exists() && !path.is_dir() {
        return Err(unusable(&"it is not a directory"));
    }
    let prefix = Key::from_absolute_path(&path).map_err(|error| unusable(&error))?;
    let objects = Arc::new(PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix));
    Ok(Store { url: path.display().to_string(), objects, directory: Some(path) })
}

struct Store {
    url: String,
    objects: Arc<dyn object_store::ObjectStore>,
    directory: Option<PathBuf>,
}

impl Store {
    /// Runs `request` for the object `name`. `verb` completes "cannot be ...".
    fn run<'a, T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &'a self,
        (verb, name): (&'static str, &'a str),
        request: impl FnOnce(Arc<dyn object_store::ObjectStore>, Key) -> F,
    ) -> BoxFuture<'a, Result<T, Error>> {
        let request = request(self.objects.clone(), Key::from(name));
        let failed = move |kind, cause: &dyn std::error::Error| {
            Error::of_object(kind, &self.url, name, format_args!("cannot be {verb}: {}", reason(cause)))
        };
        Box::pin(async move {
            let runtime = RUNTIME.as_ref().map_err(|error| failed(ErrorKind::Unavailable, error))?;
            let done = runtime.spawn(request).await.map_err(|error| failed(ErrorKind::Unavailable, &error))?;
            done.map_err(|error| match &error {
                object_store::Error::NotFound { .. }
                    if verb != "written" && !error.to_string().contains("NoSuchBucket") =>
                {
                    Error::missing(&self.url, name)
                }
                object_store::Error::AlreadyExists { .. } => {
                    Error::of_object(ErrorKind::Exists, &self.url, name, "already exists")
                }
                _ => failed(ErrorKind::Unavailable, &error),
            })
        })
    }
}

/// The service's own code and message if it responded, and otherwise the innermost cause.
fn reason(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    let element = |name: &str| text.split_once(&format!("<{name}>"))?.1.split('<').next();
    let reason = match (element("Code"), element("Message")) {
        (Some(code), message) => format!("{code}: {}", message.unwrap_or_default()),
        _ => {
            std::iter::successors(Some(error), |error| error.source()).last().map_or(text.clone(), ToString::to_string)
        }
    };
    reason.chars().map(|it| if it.is_control() { ' ' } else { it }).take(REASON_LENGTH_MAX).collect()
}

impl ObjectStore for Store {
    fn url(&self) -> &str {
        &self.url
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>> {
        let mode = match mode {
            PutMode::Overwrite => object_store::PutMode::Overwrite,
            PutMode::Create => object_store::PutMode::Create,
        };
        self.run(("written", name), async |objects, key| {
            objects.put_opts(&key, bytes.into(), mode.into()).await.map(drop)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        self.run(("read", name), async |objects, key| objects.get(&key).await?.bytes().await)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>> {
        let listed = |object: object_store::ObjectMeta| Listed {
            name: object.location.into(),
            size: object.size,
            modified_ms: object.last_modified.timestamp_millis().try_into().unwrap_or(0),
        };
        self.run(("listed", prefix), move |objects, key| objects.list(Some(&key)).map_ok(listed).try_collect())
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        self.run(("deleted", name), async |objects, key| match objects.delete(&key).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        })
    }

    fn delete_partial_writes(&self, time_ms: u64) -> BoxFuture<'_, Result<(), Error>> {
        let directories =
            self.directory.iter().flat_map(|root| ["backups", "metadata", "partitions"].map(|it| root.join(it)));
        let directories: Vec<_> = directories.collect();
        let delete = move || directories.iter().for_each(|directory| delete_staged(directory, time_ms));
        self.run(("swept", ""), async |_, _| Ok(tokio::task::spawn_blocking(delete).await?))
    }
}

/// A write to a directory goes to `NAME#NUMBER` first. A failure here only leaves a file for the next sweep.
fn delete_staged(directory: &Path, time_ms: u64) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_staged =
            name.to_string_lossy().rsplit_once('#').is_some_and(|(_, number)| number.parse::<u32>().is_ok());
        let is_old = || {
            entry
                .metadata()
                .and_then(|it| it.modified())
                .is_ok_and(|at| at < UNIX_EPOCH + Duration::from_millis(time_ms))
        };
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            delete_staged(&entry.path(), time_ms);
        } else if is_staged && is_old() {
            std::fs::remove_file(entry.path()).ok();
        }
    }
}
