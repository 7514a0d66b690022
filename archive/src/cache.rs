//! Downloaded objects, in memory. All readers of a node share one cache, and with it one limit on memory and one on
//! concurrent downloads. Nothing is written to disk, so old data never competes with the log for space.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    Batch,
    wire::{Extent, LostObject},
};
use futures_util::future::join_all;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use crate::{Archive, Error, ErrorKind, archive::parse_partition_object, extents::object_of};

const DOWNLOAD_COUNT_MAX: usize = 8;
/// How long a failure is reported to all readers before the store is asked again.
const FAILURE_LIFETIME: Duration = Duration::from_secs(1);
/// Bounds the number of objects in the cache.
const COST_MIN: u64 = 16 << 10;
/// Lost objects that are remembered. The check that they prompt looks for more.
const LOSS_COUNT_MAX: usize = 16;

/// A decoded object.
#[derive(Default)]
pub(crate) struct Content {
    pub entries: Vec<Batch>,
    pub extents: Vec<Extent>,
}

/// `None` while the object is being downloaded.
type Download = watch::Receiver<Option<Result<Arc<Content>, (Error, Instant)>>>;

struct Slot {
    download: Download,
    cost: u64,
    last_use: u64,
}

#[derive(Default)]
struct Slots {
    by_name: BTreeMap<String, Slot>,
    cost: u64,
    use_count: u64,
}

impl Slots {
    fn remove(&mut self, name: &str) {
        self.cost -= self.by_name.remove(name).map_or(0, |slot| slot.cost);
    }
}

/// Keeps the most recently used objects.
pub struct Cache {
    slots: Mutex<Slots>,
    size_max: u64,
    downloads: Arc<Semaphore>,
    /// The objects that a download found missing or damaged, by name.
    losses: Arc<Mutex<BTreeMap<String, (Extent, Error)>>>,
}

impl Cache {
    /// A cache of about `size_max` bytes, including objects that are being downloaded.
    #[must_use]
    pub fn new(size_max: u64) -> Self {
        Self {
            slots: Mutex::default(),
            size_max,
            downloads: Arc::new(Semaphore::new(DOWNLOAD_COUNT_MAX)),
            losses: Arc::default(),
        }
    }

    /// Bytes in use.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.slots.lock().cost
    }

    /// The objects that reads found missing or damaged, without those that are back or have expired. It reads them again,
    /// and waits up to `wait` for that. `is_retained` gets a group and the index of an entry.
    pub async fn losses(
        &self,
        archive: &Archive,
        wait: Duration,
        is_retained: impl Fn(u64, u64) -> bool,
    ) -> Vec<LostObject> {
        let known = self.losses.lock().clone();
        let mut reads = Vec::new();
        for (name, (extent, _)) in &known {
            if parse_partition_object(name).is_some_and(|(group, _)| is_retained(group, extent.last_index)) {
                reads.push(timeout(wait, self.get(archive, extent)));
            } else {
                self.losses.lock().remove(name);
            }
        }
        join_all(reads).await;
        let remaining = self.losses.lock().clone();
        remaining.into_iter().map(|(name, (_, cause))| LostObject { name, problem: cause.message }).collect()
    }

    /// The content of the extent's object. If the future is dropped after its first poll, the download continues.
    pub(crate) async fn get(&self, archive: &Archive, extent: &Extent) -> Result<Arc<Content>, Error> {
        let mut download = self.start(archive, extent);
        let done = download.wait_for(Option::is_some).await.ok().and_then(|done| done.clone());
        let stopped = || Error::new(ErrorKind::Unavailable, "the node is shutting down");
        done.ok_or_else(stopped)?.map_err(|(error, _)| error)
    }

    /// Starts downloading the first of `extents`, up to a quarter of the cache and unless readers wait for the store.
    pub(crate) fn prefetch(&self, archive: &Archive, extents: &[Extent]) {
        let mut size = 0;
        for extent in extents.iter().take(self.downloads.available_permits()) {
            size += cost_of(extent);
            if size > self.size_max / 4 {
                return;
            }
            self.start(archive, extent);
        }
    }

    fn start(&self, archive: &Archive, extent: &Extent) -> Download {
        let name = &object_of(extent).name;
        let mut slots = self.slots.lock();
        slots.use_count += 1;
        let last_use = slots.use_count;
        if let Some(slot) = slots.by_name.get_mut(name)
            && !matches!(&*slot.download.borrow(), Some(Err((_, at))) if at.elapsed() >= FAILURE_LIFETIME)
        {
            slot.last_use = last_use;
            return slot.download.clone();
        }
        slots.remove(name);
        let cost = cost_of(extent);
        while slots.cost + cost > self.size_max
            && let Some((oldest, _)) = slots.by_name.iter().min_by_key(|(_, slot)| slot.last_use)
        {
            let oldest = oldest.clone();
            slots.remove(&oldest);
        }
        let (sender, download) = watch::channel(None);
        slots.cost += cost;
        slots.by_name.insert(name.clone(), Slot { download: download.clone(), cost, last_use });
        let archive = archive.clone();
        let extent = extent.clone();
        let downloads = self.downloads.clone();
        let name = name.clone();
        let losses = self.losses.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                // It was evicted, and no reader waits for it.
                () = sender.closed() => {}
                content = async { (downloads.acquire().await, load(&archive, &extent).await).1 } => {
                    let mut losses = losses.lock();
                    match &content {
                        Ok(_) => drop(losses.remove(&name)),
                        Err(cause) if cause.is_loss() && losses.len() < LOSS_COUNT_MAX => {
                            losses.insert(name, (extent.clone(), cause.clone()));
                        }
                        Err(_) => {}
                    }
                    sender.send_replace(Some(content.map(Arc::new).map_err(|error| (error, Instant::now()))));
                }
            }
        });
        download
    }
}

fn cost_of(extent: &Extent) -> u64 {
    let entry_count = if extent.level == 0 { extent.last_index.saturating_sub(extent.first_index) + 1 } else { 0 };
    (object_of(extent).size + entry_count * size_of::<Batch>() as u64).max(COST_MIN)
}

async fn load(archive: &Archive, extent: &Extent) -> Result<Content, Error> {
    Ok(match extent.level {
        0 => Content { entries: archive.entries(extent).await?, ..Content::default() },
        _ => Content { extents: archive.page(extent).await?, ..Content::default() },
    })
}
