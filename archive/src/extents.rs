//! The index of a partition's archived entries: a list of extents, in which runs of old ones are replaced by pages.
//!
//! ```text
//!   | level 2: 4,096 objects | level 1: 64 | level 1: 64 | 0 | 0 | 0 |
//! ```
//!
//! The list is part of the partition's replicated state, and grows with the logarithm of the number of objects.

use std::sync::LazyLock;

use arqon_proto::{
    Batch,
    wire::{ArchiveObject, Extent, LogStart},
};

/// An object is closed once it has this many bytes. It is always read whole.
pub const OBJECT_SIZE: usize = 4 << 20;
/// Extents in a page.
const PAGE_EXTENT_COUNT: usize = 64;
/// Small objects are merged up to this size, and if they end within this time of each other.
const MERGED_SIZE_MAX: u64 = OBJECT_SIZE as u64 / 2;
const MERGED_TIME_MS_MAX: u64 = 3_600_000;

/// The extent's object. An extent without one names an object that does not exist.
#[must_use]
pub fn object_of(extent: &Extent) -> &ArchiveObject {
    static NONE: LazyLock<ArchiveObject> = LazyLock::new(ArchiveObject::default);
    extent.object.as_ref().unwrap_or(&NONE)
}

/// The log start that drops `extent` and all before it.
#[must_use]
pub fn start_after(extent: &Extent) -> LogStart {
    LogStart { term: extent.last_term, index: extent.last_index, offset: extent.next_offset }
}

/// The index of the first entry that is retained from `start` on.
#[must_use]
pub fn first_index(start: Option<LogStart>) -> u64 {
    start.map_or(0, |start| start.index + 1)
}

/// The first entry that a backup needs in addition to its checkpoint.
#[must_use]
pub fn needed_index(partition: &arqon_proto::wire::PartitionBackup) -> u64 {
    partition.checkpoint.as_ref().map_or(0, |_| partition.checkpoint_index + 1)
}

/// The extent of `entries`, with which `object` starts. `None` if there are none.
#[must_use]
pub fn of_entries(entries: &[Batch], object: ArchiveObject) -> Option<Extent> {
    let first = &entries.first()?.header;
    let last = &entries.last()?.header;
    Some(Extent {
        first_index: first.index.0,
        last_index: last.index.0,
        last_term: last.term.0,
        first_offset: first.base_offset.0,
        next_offset: last.next_offset().0,
        last_time_ms: entries.iter().map(|entry| entry.header.time_ms).max()?,
        size: entries.iter().map(|entry| entry.header.batch_size() as u64).sum(),
        level: 0,
        object: Some(object),
    })
}

pub(crate) fn of_page(children: &[Extent], object: ArchiveObject) -> Option<Extent> {
    let first = children.first()?;
    let last = children.last()?;
    Some(Extent {
        first_index: first.first_index,
        first_offset: first.first_offset,
        size: size(children),
        level: last.level + 1,
        object: Some(object),
        ..last.clone()
    })
}

/// Bytes of the entries in `extents`.
#[must_use]
pub fn size(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| extent.size).sum()
}

/// Adds `extent` in place of those that it covers.
pub(crate) fn push(extents: &mut Vec<Extent>, mut extent: Extent) {
    extents.retain(|earlier| earlier.first_index < extent.first_index);
    // Raft's own entries have no time.
    extent.last_time_ms = extent.last_time_ms.max(extents.last().map_or(0, |last| last.last_time_ms));
    extents.push(extent);
}

/// Removes the last extents if they have the same level and fill a page.
pub(crate) fn take_full_page(extents: &mut Vec<Extent>) -> Option<Vec<Extent>> {
    let start = extents.len().checked_sub(PAGE_EXTENT_COUNT)?;
    extents[start..].iter().all(|extent| extent.level == extents[start].level).then(|| extents.split_off(start))
}

/// Whether `extent` has at least one entry, its offsets do not run backwards, and another entry can follow it.
#[must_use]
pub fn is_well_formed(extent: &Extent) -> bool {
    (extent.first_index..u64::MAX).contains(&extent.last_index) && extent.first_offset <= extent.next_offset
}

/// Whether `tail` adds entries to `extents`, which end before `next_index`, without a gap. It may start at `next_index`.
/// After a merge it starts at the first entry of an existing extent instead, and replaces that extent and all later ones.
/// All extents must be [well formed](is_well_formed).
#[must_use]
pub fn continues(extents: &[Extent], next_index: u64, tail: &[Extent]) -> bool {
    let (Some(first), Some(last)) = (tail.first(), tail.last()) else { return false };
    let is_joined = first.first_index == next_index || extents.iter().any(|it| it.first_index == first.first_index);
    is_joined && last.last_index >= next_index && first_gap(tail).is_none()
}

/// The first extent that does not directly follow the one before it.
#[must_use]
pub fn first_gap(extents: &[Extent]) -> Option<&Extent> {
    let follows = |earlier: &Extent, later: &Extent| {
        (earlier.last_index.checked_add(1), earlier.next_offset) == (Some(later.first_index), later.first_offset)
    };
    extents.windows(2).find(|pair| !follows(&pair[0], &pair[1])).map(|pair| &pair[1])
}

/// The earliest extent that an upload of `size` new bytes should include again, so that a quiet partition does not
/// become thousands of tiny objects. An extent is absorbed only by a run of at least half its size, so each byte is
/// uploaded a logarithmic number of times. Entries from `local_index` on are on disk.
#[must_use]
pub fn first_to_merge(extents: &[Extent], mut size: u64, local_index: u64) -> Option<&Extent> {
    let period = |extent: &Extent| extent.last_time_ms / MERGED_TIME_MS_MAX;
    let last_period = period(extents.last()?);
    let is_absorbed = |extent: &&Extent| {
        let is_small = extent.level == 0 && extent.size <= 2 * size && size + extent.size <= MERGED_SIZE_MAX;
        size += extent.size;
        is_small && extent.first_index >= local_index && period(extent) == last_period
    };
    extents.iter().rev().take_while(is_absorbed).last()
}
