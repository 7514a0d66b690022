//! Each replica confirms that the store has an object before it deletes its own copy, and uploads a lost one again.
//!
//! This runs beside the rest of retention, so that expiry and trims do not wait for the store.

use arqon_archive::{Archive, check::loss_marker, extents};
use arqon_proto::wire::{ArchiveIndex, Extent, LogStart};
use arqon_spine_core::{
    archive::not_configured,
    error::{Error, ErrorKind},
};
use tokio::time::timeout;

use super::{CHECK_INTERVAL, Retention};

/// The result of the last round of confirmations.
#[derive(Default, PartialEq)]
pub(super) struct Confirmed {
    /// The store has the local entries before this.
    start: Option<LogStart>,
    /// Why it ends early.
    problem: Option<String>,
}

impl Retention {
    /// `wanted`, or as much of it as deletes only entries that are expired or confirmed.
    pub(super) fn limit_to_confirmed(&self, wanted: Option<LogStart>) -> Option<LogStart> {
        let expired = *self.replica.machine.log_start().borrow();
        let limit = expired.into_iter().chain(self.confirmed.borrow().start).max_by_key(|start| start.index);
        [wanted?, limit?].into_iter().min_by_key(|start| start.index)
    }

    /// Why this replica keeps entries beyond their local retention, if it does.
    pub(crate) fn confirmation_problem(&self) -> Option<String> {
        self.confirmed.borrow().problem.clone()
    }

    /// Runs until it is dropped.
    pub(super) async fn confirm_objects(&self) {
        let mut indexes = self.replica.machine.watch_archive_index();
        loop {
            let index = indexes.borrow_and_update().clone();
            let mut confirmed = Confirmed::default();
            if let Some(index) = &index
                && let Err(cause) = Box::pin(self.confirm(index, &mut confirmed.start)).await
            {
                let problem = format!("local retention of {} is paused: {}", self.replica.name(), cause.message);
                if self.confirmation_problem().is_none() {
                    tracing::warn!("{problem}; will retry");
                }
                confirmed.problem = Some(problem);
            }
            if *self.confirmed.borrow() != confirmed {
                self.confirmed.send_replace(confirmed);
            }
            if index.is_some() {
                timeout(CHECK_INTERVAL, indexes.changed()).await.ok();
            } else {
                indexes.changed().await.ok();
            }
        }
    }

    /// Advances `confirmed` through the objects whose entries this replica is about to delete.
    async fn confirm(&self, index: &ArchiveIndex, confirmed: &mut Option<LogStart>) -> Result<(), Error> {
        let replica = &self.replica;
        let proposed = replica.leading_term().and_then(|_| self.local_start(index));
        let wanted = proposed.into_iter().chain(index.local_start).max_by_key(|start| start.index);
        let first_local = replica.group.log().purged().map_or(0, |purged| purged.index.0 + 1);
        let first_index = first_local.max(extents::first_index(*replica.machine.log_start().borrow()));
        let Some(wanted) = wanted.filter(|wanted| wanted.index >= first_index) else { return Ok(()) };
        let archive = replica.services.archive()?.ok_or_else(not_configured)?.writable(index.archive_id).await?;
        let mut unvisited: Vec<_> = index.extents.iter().rev().cloned().collect();
        while let Some(extent) = unvisited.pop().filter(|extent| extent.first_index <= wanted.index) {
            if extent.last_index < first_index {
                continue;
            }
            let found = if extent.level > 0 {
                // Not from the cache, which would hide the loss of the page.
                archive.page(&extent).await.map(Some)
            } else {
                archive.confirm(extents::object_of(&extent)).await.map(|()| None)
            };
            match found {
                Ok(Some(children)) => {
                    unvisited.extend(children.into_iter().rev());
                    continue;
                }
                Ok(None) => {}
                Err(cause) if cause.is_loss() => self.resolve_loss(&archive, &extent, cause.into()).await?,
                Err(cause) => return Err(cause.into()),
            }
            *confirmed = Some(extents::start_after(&extent));
        }
        *confirmed = Some(wanted);
        Ok(())
    }

    /// Succeeds if the lost object is uploaded again, or the administrator has accepted its loss.
    async fn resolve_loss(&self, archive: &Archive, extent: &Extent, cause: Error) -> Result<(), Error> {
        let object = extents::object_of(extent);
        let is_uploaded = match extent.level {
            0 => match self.replica.upload_again(extent).await {
                Err(local) if local.kind == ErrorKind::Damaged => false,
                uploaded => uploaded?,
            },
            _ => false,
        };
        if is_uploaded || archive.is_loss_accepted(object).await? {
            return Ok(());
        }
        let message = format!(
            "{}; run `arqon archive verify --repair`, or put the object back. To give up offsets {}..{} instead, \
             which are still on this disk, create the empty object {} in {}",
            cause.message,
            extent.first_offset.max(self.replica.group.log().log_start().0),
            extent.next_offset,
            loss_marker(object),
            archive.url()
        );
        Err(Error { message, ..cause })
    }
}
