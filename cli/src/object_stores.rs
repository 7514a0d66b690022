//! The archive's stores: S3-compatible services and directories, through the `object_store` crate.

mod args;
mod bucket;
mod credentials;
mod link;
mod window;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, UNIX_EPOCH},
};

use arqon_archive::{Connector, Error, ErrorKind, Listed, ObjectStore, PutMode};
use arqon_spine::Archive as Settings;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture};
use object_store::{ObjectStoreExt, local::LocalFileSystem, path::Path as Key, prefix::PrefixStore};
use tokio::{runtime::Runtime, task::JoinSet};

pub(crate) use self::args::StoreArgs;
use self::{bucket::Bucket, link::Retries, window::Window};

/// Smaller uploads, such as manifests, do not wait behind the large ones.
const QUEUED_SIZE_MIN: usize = 256 << 10;
const REASON_LENGTH_MAX: usize = 400;

/// Signing and copying an object takes milliseconds, which must not delay the threads that run Raft.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("object-store").enable_all().build()
});

/// Opens stores with the endpoint and credentials of an `[archive]` section.
pub(crate) struct Stores {
    pub settings: Settings,
    retries: Retries,
}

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
    pub(crate) fn for_node(settings: Settings) -> Self {
        Self { settings, retries: Retries::Brief }
    }

    pub(crate) fn for_command(settings: Settings) -> Self {
        Self { settings, retries: Retries::Persistent }
    }

    fn bucket(&self, location: &str) -> Result<Store, Error> {
        let url = format!("s3://{location}");
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.is_empty() || location.contains(['@', '?', ':']) {
            return Err(invalid("an S3 URL has the form s3://BUCKET/PREFIX, without a port, credentials or a query"));
        }
        let prefix = Key::parse(prefix).map_err(invalid)?;
        let bucket = Bucket::open(&self.settings, bucket, &prefix, self.retries)
            .map_err(|problem| invalid(format_args!("{url}: {problem}")))?;
        let objects = Arc::new(PrefixStore::new(bucket.client.clone(), prefix));
        Ok(Store::new(url, objects, Backend::Bucket(Arc::new(bucket))))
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
    Ok(Store::new(path.display().to_string(), objects, Backend::Directory(path)))
}

type Objects = Arc<dyn object_store::ObjectStore>;

enum Backend {
    Bucket(Arc<Bucket>),
    Directory(PathBuf),
}

struct Store {
    url: String,
    objects: Objects,
    backend: Backend,
    uploads: Arc<Window>,
    downloads: Arc<Window>,
}

impl Store {
    fn new(url: String, objects: Objects, backend: Backend) -> Self {
        Self { url, objects, backend, uploads: Arc::default(), downloads: Arc::default() }
    }

    /// Runs `request` for the object `name`, once `window` admits it. `verb` completes "cannot be ...".
    fn run<'a, T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &'a self,
        (verb, name): (&'static str, &'a str),
        window: Option<Arc<Window>>,
        request: impl FnOnce(Objects, Key) -> F + Clone,
    ) -> BoxFuture<'a, Result<T, Error>> {
        let [first, second] = [request.clone(), request].map(|it| Box::pin(it(self.objects.clone(), Key::from(name))));
        let request = async move {
            match first.await {
                // The link's retries repeat the signature, whose key may have been replaced meanwhile.
                Err(error)
                    if matches!(error, object_store::Error::PermissionDenied { .. })
                        || has_code(&error, "ExpiredToken") =>
                {
                    second.await
                }
                done => done,
            }
        };
        let admitted = async move {
            match window {
                Some(window) => window.run(request).await,
                None => request.await,
            }
        };
        Box::pin(async move {
            let failed = |reason: String| {
                Error::of_object(ErrorKind::Unavailable, &self.url, name, format_args!("cannot be {verb}: {reason}"))
            };
            let is_directory = matches!(self.backend, Backend::Directory(_));
            on_runtime(admitted).await.map_err(failed)?.map_err(|error| match &error {
                object_store::Error::NotFound { .. }
                    if verb != "written" && (is_directory || has_code(&error, "NoSuchKey")) =>
                {
                    Error::missing(&self.url, name)
                }
                object_store::Error::AlreadyExists { .. } => {
                    Error::of_object(ErrorKind::Exists, &self.url, name, "already exists")
                }
                _ => failed(reason(&error)),
            })
        })
    }
}

/// Runs `task` on the stores' threads, and cancels it if the future is dropped.
async fn on_runtime<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> Result<T, String> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(task, RUNTIME.as_ref().map_err(ToString::to_string)?.handle());
    tasks.join_next().await.expect("the set has a task").map_err(|error| error.to_string())
}

/// The text of the first XML element `name`.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    xml.split_once(&format!("<{name}>"))?.1.split('<').next()
}

fn has_code(error: &object_store::Error, code: &str) -> bool {
    element(&error.to_string(), "Code") == Some(code)
}

/// The service's own code and message if it responded, and otherwise the innermost cause.
fn reason(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    let reason = match (element(&text, "Code"), element(&text, "Message")) {
        (Some(code), message) => format!("{code}: {}", message.unwrap_or_default()),
        _ => {
            std::iter::successors(Some(error), |error| error.source()).last().map_or(text.clone(), ToString::to_string)
        }
    };
    reason.chars().map(|it| if it.is_control() { ' ' } else { it }).take(REASON_LENGTH_MAX).collect()
}

async fn read(objects: Objects, key: Key) -> object_store::Result<Bytes> {
    objects.get(&key).await?.bytes().await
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
        let window = (bytes.len() >= QUEUED_SIZE_MIN).then(|| self.uploads.clone());
        self.run(("written", name), window, move |objects, key| async move {
            let put = objects.put_opts(&key, bytes.clone().into(), mode.into()).await;
            // A retry after a lost response finds its own object.
            if matches!(put, Err(object_store::Error::AlreadyExists { .. }))
                && read(objects, key).await.is_ok_and(|stored| stored == bytes)
            {
                return Ok(());
            }
            put.map(drop)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        let has_entries = Path::new(name).extension().is_some_and(|extension| extension == "log");
        self.run(("read", name), has_entries.then(|| self.downloads.clone()), read)
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64, Error>> {
        self.run(("read", name), None, |objects, key| async move {
            match objects.head(&key).await {
                // Only the body of a response tells the store's 404 from that of a proxy.
                Err(object_store::Error::NotFound { .. }) => objects.get(&key).await.map(|found| found.meta.size),
                found => found.map(|found| found.size),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>> {
        let listed = |object: object_store::ObjectMeta| Listed {
            name: object.location.into(),
            size: object.size,
            modified_ms: object.last_modified.timestamp_millis().try_into().unwrap_or(0),
        };
        self.run(("listed", prefix), None, move |objects, key| async move {
            objects.list(Some(&key)).map_ok(listed).try_collect().await
        })
    }

    fn names_after<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        count_max: usize,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        // A directory is listed in any order.
        let listed_count = if matches!(self.backend, Backend::Bucket(_)) { count_max } else { usize::MAX };
        let after = Key::from(after);
        self.run(("listed", prefix), None, move |objects, key| async move {
            let listed = objects.list_with_offset(Some(&key), &after);
            // Some stores ignore the offset.
            let listed = listed.try_filter(move |object| std::future::ready(object.location > after)).boxed();
            let listed: Vec<object_store::ObjectMeta> = listed.take(listed_count).try_collect().await?;
            let mut names = Vec::from_iter(listed.into_iter().map(|object| String::from(object.location)));
            names.sort_unstable();
            names.truncate(count_max);
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        let delete = self.run(("deleted", name), None, |objects, key| async move { objects.delete(&key).await });
        Box::pin(async {
            delete.await.or_else(|error| if error.kind == ErrorKind::Missing { Ok(()) } else { Err(error) })
        })
    }

    fn check_deletions(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Backend::Bucket(bucket) = &self.backend else { return Ok(()) };
            let checked = on_runtime(bucket.clone().check_versions()).await.unwrap_or_else(Err);
            checked.map_err(|problem| invalid(format_args!("{}: {problem}", self.url)))
        })
    }

    fn delete_partial_writes(&self, time_ms: u64) -> BoxFuture<'_, Result<(), Error>> {
        let Backend::Directory(root) = &self.backend else { return Box::pin(std::future::ready(Ok(()))) };
        let directories = ["backups", "metadata", "partitions"].map(|it| root.join(it));
        let delete = move || directories.iter().for_each(|directory| delete_staged(directory, time_ms));
        self.run(("swept", ""), None, move |_, _| async move { Ok(tokio::task::spawn_blocking(delete).await?) })
    }
}

/// Deletes the files `NAME#NUMBER`, to which a write goes first, and empty directories, such as those of deleted topics.
/// A failure here only leaves them for the next sweep.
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
            // This fails unless it is empty. A write creates it again.
            if is_old() {
                std::fs::remove_dir(entry.path()).ok();
            }
        } else if is_staged && is_old() {
            std::fs::remove_file(entry.path()).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sweep_removes_the_old_empty_directories() {
        let root = tempfile::tempdir().unwrap();
        let store = directory(root.path()).unwrap();
        let put = async |name| store.put(name, Bytes::new(), PutMode::Create).await.unwrap();
        let existing = || ["partitions/1", "partitions/2"].map(|name| root.path().join(name).exists());
        put("partitions/1/a").await;
        put("partitions/2/a").await;
        store.delete("partitions/2/a").await.unwrap();
        store.delete_partial_writes(0).await.unwrap();
        assert_eq!(existing(), [true, true]);
        store.delete_partial_writes(u64::MAX).await.unwrap();
        assert_eq!(existing(), [true, false]);
        put("partitions/2/b").await;
    }
}
