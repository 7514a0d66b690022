//! Reads the archived entries of one partition.

use std::{ops::Range, sync::Arc, time::Duration};

use arqon_proto::{
    Batch, BatchKind,
    wire::{ArchiveIndex, Extent},
};

use crate::{Archive, Cache, Error, ErrorKind, cache::Content, extents};

/// How long retention waits for a page. The download continues, for its next round.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads through the node's cache, by one version of a partition's index.
#[derive(Clone)]
pub struct Reader {
    archive: Archive,
    cache: Arc<Cache>,
    index: Arc<ArchiveIndex>,
}

impl Reader {
    /// A reader of the entries in `index`.
    #[must_use]
    pub fn new(archive: Archive, cache: Arc<Cache>, index: Arc<ArchiveIndex>) -> Self {
        Self { archive, cache, index }
    }

    /// Data batches from the one that holds `offset` on: about `size_max` bytes, at least one, and all from one object.
    /// `reads_ahead` starts downloading the following objects.
    ///
    /// # Errors
    /// An object is missing or damaged, or the store failed. `Unavailable` too if the index ends before the offset,
    /// as that of a lagging replica may.
    pub async fn read_data(&self, offset: u64, size_max: usize, reads_ahead: bool) -> Result<Vec<Batch>, Error> {
        let content = self.find(|extent| extent.next_offset > offset, reads_ahead).await?;
        let entries = content.as_ref().map_or(&[][..], |content| &content.entries);
        let rest = &entries[entries.partition_point(|entry| entry.header.next_offset().0 <= offset)..];
        if rest.first().is_none_or(|first| first.header.base_offset.0 > offset) {
            return Err(self.absent(format_args!("offset {offset}"), offset >= self.index.next_offset));
        }
        Ok(take(rest.iter().filter(|entry| entry.header.kind == BatchKind::Data), size_max))
    }

    /// Like [`Self::read_data`], for entries of any kind.
    ///
    /// # Errors
    /// As [`Self::read_data`].
    pub async fn read_entries(&self, range: Range<u64>, size_max: usize) -> Result<Vec<Batch>, Error> {
        let content = self.find(|extent| extent.last_index >= range.start, true).await?;
        let entries = content.as_ref().map_or(&[][..], |content| &content.entries);
        let Some(first) = entries.iter().position(|entry| entry.header.index.0 == range.start) else {
            return Err(self.absent(format_args!("entry {}", range.start), range.start >= self.index.next_index));
        };
        Ok(take(entries[first..].iter().take_while(|entry| entry.header.index.0 < range.end), size_max))
    }

    /// The offset of the first batch at or after `time_ms`, or the end of the archived entries.
    ///
    /// # Errors
    /// An object is missing or damaged, or the store failed.
    pub async fn offset_at_time(&self, time_ms: u64) -> Result<u64, Error> {
        let content = self.find(|extent| extent.last_time_ms >= time_ms, false).await?;
        let first = content.iter().flat_map(|content| &content.entries).find(|entry| entry.header.time_ms >= time_ms);
        Ok(first.map_or(self.index.next_offset, |entry| entry.header.base_offset.0))
    }

    /// The last of the leading extents that satisfy `is_expired`, and the bytes of the entries after it. The predicate
    /// gets that size too. A page that the store does not deliver is kept until all its extents have expired.
    pub async fn last_expired(&self, is_expired: impl Fn(&Extent, u64) -> bool) -> (Option<Extent>, u64) {
        let mut page = None::<Arc<Content>>;
        let mut last = None;
        let mut size = extents::size(&self.index.extents);
        loop {
            let mut candidates = page.as_ref().map_or(&self.index.extents, |page| &page.extents).iter().peekable();
            while let Some(extent) = candidates.next_if(|extent| is_expired(extent, size.saturating_sub(extent.size))) {
                (last, size) = (Some(extent.clone()), size.saturating_sub(extent.size));
            }
            let Some(kept) = candidates.next().filter(|kept| kept.level > 0) else { return (last, size) };
            let read = tokio::time::timeout(PAGE_TIMEOUT, self.cache.get(&self.archive, kept)).await;
            let Ok(Ok(content)) = read else { return (last, size) };
            page = Some(content);
        }
    }

    /// The entries of the first extent that satisfies `is_reached`, which must hold for all later ones too.
    async fn find(
        &self,
        is_reached: impl Fn(&Extent) -> bool,
        reads_ahead: bool,
    ) -> Result<Option<Arc<Content>>, Error> {
        let mut page = None::<Arc<Content>>;
        loop {
            let candidates = page.as_ref().map_or(&self.index.extents, |page| &page.extents);
            let rest = &candidates[candidates.partition_point(|extent| !is_reached(extent))..];
            let Some(extent) = rest.first() else { return Ok(None) };
            if reads_ahead && extent.level == 0 {
                self.cache.prefetch(&self.archive, rest);
            }
            let content = self.cache.get(&self.archive, extent).await?;
            if extent.level == 0 {
                return Ok(Some(content));
            }
            page = Some(content);
        }
    }

    fn absent(&self, what: std::fmt::Arguments<'_>, is_beyond_end: bool) -> Error {
        if is_beyond_end {
            return Error::new(
                ErrorKind::Unavailable,
                format_args!("this replica does not know the object of {what} yet"),
            );
        }
        Error::new(ErrorKind::Missing, format_args!("the index of the archive {} lacks {what}", self.archive.url()))
    }
}

/// About `size_max` bytes of `entries`, and at least one.
fn take<'a>(entries: impl Iterator<Item = &'a Batch>, size_max: usize) -> Vec<Batch> {
    let mut size = 0;
    let fits = |entry: &&Batch| {
        let is_first = size == 0;
        size += entry.header.batch_size();
        is_first || size <= size_max
    };
    entries.take_while(fits).cloned().collect()
}
